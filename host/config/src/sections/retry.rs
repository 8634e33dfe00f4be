//! An endpoint's retry policy.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_core::retry::{self, RetryPolicy, Rule, Schedule};

use crate::{
    document::{BAD_VALUE, Node},
    schema::{duration, mirror_enum},
};

mirror_enum!(Strategy => retry::Strategy: Fixed, Linear, Exponential);
mirror_enum!(Jitter => retry::Jitter: None, Bounded, Full);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct RetrySection {
    /// Backoff strategy.
    #[schemars(extend("default" = "exponential"))]
    strategy: Strategy,
    /// Delay before the first retry.
    #[schemars(transform = duration("1ms", "7d"), extend("default" = "10s"))]
    base: Duration,
    /// Maximum delay. Also limits a handler's `retry-after`.
    #[schemars(transform = duration("1ms", "30d"), extend("default" = "5m"))]
    max: Duration,
    /// Maximum attempts, including the first.
    #[schemars(range(min = 1, max = 1_000), extend("default" = 5))]
    attempts: u32,
    /// Randomise delays: `full` between 0 and the delay, `bounded` within 25% of it.
    #[schemars(extend("default" = "full"))]
    jitter: Jitter,
    /// Failure kinds to retry. Default: all except refusals, `bad-body`, and expired and failed handoffs.
    #[schemars(example = ["timeout", "trap"])]
    on: Vec<String>,
    /// Overrides for matching failures. Precedence: `text`, then `kind`, then `event_type`. Omitted keys are inherited
    /// from `retry`.
    #[schemars(example = json!([{ "kind": "timeout", "attempts": 2 }]))]
    rules: Vec<RetryRule>,
}

#[derive(Deserialize, JsonSchema)]
struct RetryRule {
    /// Kind of failure.
    #[schemars(example = &"timeout")]
    kind: Option<String>,
    /// Text in the error message, case-insensitive.
    #[schemars(example = &"connection refused")]
    text: Option<String>,
    /// Event type.
    #[schemars(example = &"OrderPlaced")]
    event_type: Option<String>,
    /// Backoff strategy.
    #[schemars(example = &"fixed")]
    strategy: Option<Strategy>,
    /// Delay before the first retry.
    #[schemars(transform = duration("1ms", "7d"), example = &"1s")]
    base: Option<Duration>,
    /// Maximum delay.
    #[schemars(transform = duration("1ms", "30d"), example = &"10s")]
    max: Option<Duration>,
    /// Maximum attempts, including the first; 1 disables retries.
    #[schemars(range(min = 1, max = 1_000), example = 2)]
    attempts: Option<u32>,
    /// As in `retry`.
    #[schemars(example = &"none")]
    jitter: Option<Jitter>,
}

impl RetrySection {
    pub(crate) fn resolve(self, node: &Node<'_>) -> RetryPolicy {
        let Self { base, max, attempts, on, .. } = self;
        let strategy = self.strategy.into();
        let jitter = self.jitter.into();
        if max < base {
            node.reject("max", "`max` of a retry is shorter than its `base`");
        }
        let mut rules = Vec::new();
        for (node, rule) in node.get("rules").items().iter().zip(self.rules) {
            if rule.kind.is_none() && rule.text.is_none() && rule.event_type.is_none() {
                node.report(BAD_VALUE, "a retry rule needs at least one of `kind`, `text`, `event_type`");
            }
            let schedule = Some(Schedule {
                strategy: rule.strategy.map_or(strategy, Into::into),
                base: rule.base.unwrap_or(base),
                max: rule.max.or(Some(max)),
                attempts: rule.attempts.unwrap_or(attempts),
                jitter: rule.jitter.map_or(jitter, Into::into),
            });
            rules.push(Rule { kind: rule.kind, text: rule.text, event_type: rule.event_type, schedule });
        }
        RetryPolicy { schedule: Schedule { strategy, base, max: Some(max), attempts, jitter }, on, rules }
    }
}
