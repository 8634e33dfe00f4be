//! What became of an event, and every way a run can end.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{identity::utf16_len, named_enum::named_enum};

named_enum! {
    /// The outcome of an event at an endpoint.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "kebab-case")]
    pub enum Outcome {
        Pending = "pending",
        Completed = "completed",
        Failed = "failed",
        Deferred = "deferred",
        Skipped = "skipped",
        DeadLettered = "dead-lettered",
        Unsupported = "unsupported",
        Handoff = "handoff",
    }
}

impl Outcome {
    /// Nothing but an operator's resubmission changes it any more (P8).
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Skipped | Self::DeadLettered | Self::Unsupported)
    }
}

/// The kinds of failure that have a name of their own. A guest's own kinds are texts beside these.
pub mod kind {
    /// The component returned `failed` without a kind of its own.
    pub const COMPONENT_ERROR: &str = "component-error";
    pub const TIMEOUT: &str = "timeout";
    /// One of the handler's SQL statements ended its transaction.
    pub const SQL_ABORTED: &str = "sql-aborted";
    pub const MEMORY_LIMIT: &str = "memory-limit";
    pub const OUTPUT_LIMIT: &str = "output-limit";
    /// The handler has used an API or a package that the sandbox lacks.
    pub const REFUSED: &str = "refused";
    /// A service's result is outside the protocol.
    pub const SERVICE_RESPONSE: &str = "service-response";
    /// A service's workers kept ending during the job.
    pub const WORKER_ENDED: &str = "worker-ended";
    /// In an event's history: a run has had a transient result.
    pub const TRANSIENT: &str = "transient";
    /// In an event's history: a service could not run the job yet.
    pub const WAIT: &str = "wait";
    pub const NEEDS_COMPONENT: &str = "needs-component";
    pub const HTTP_DENIED: &str = "http-denied";
    pub const HTTP_TOO_MUCH: &str = "http-too-much";
    pub const SQL_TOO_MUCH: &str = "sql-too-much";
    /// A statement or a database address is not granted or not supported.
    pub const SQL_REFUSED: &str = "sql-refused";
    pub const REQUEST_AFTER_WRITE: &str = "request-after-write";
    /// The run has exceeded a count or a size.
    pub const LIMITS: [&str; 3] = [OUTPUT_LIMIT, HTTP_TOO_MUCH, SQL_TOO_MUCH];
    pub const PUBLISH_NOT_ALLOWED: &str = "publish-not-allowed";
    /// The body or its envelope cannot be read. As a dead letter's reason, it fails the event instead.
    pub const BAD_BODY: &str = "bad-body";
    pub const TRAP: &str = "trap";
    pub const STACK_OVERFLOW: &str = "stack-overflow";
    pub const BAD_RESULT: &str = "bad-result";
    pub const HOST_CAPABILITY: &str = "host-capability";
    /// The process died in the run.
    pub const HOST_ENDED: &str = "host-ended";
    /// The transport would have given the message up after this delivery (P22).
    pub const DELIVERIES_EXHAUSTED: &str = "deliveries-exhausted";
    /// The store kept failing for this message while it served others.
    pub const STORE_ERROR: &str = "store-error";
    pub const HANDOFF_EXPIRED: &str = "handoff-expired";
    pub const HANDOFF_FAILED: &str = "handoff-failed";
    /// NimBus blocked the session before this endpoint took over.
    pub const LEFT_BY_NIMBUS: &str = "left-by-nimbus";
    pub const NO_HANDLER: &str = "no-handler";
    /// A message with another type, session or payload has used the same id.
    pub const ID_REUSED: &str = "id-reused";
    /// The source takes no copy of the message: with what a host adds, it is larger than it may be (A42).
    pub const TOO_LARGE_TO_MOVE: &str = "too-large-to-move";

    /// Whether Sprag has refused one of the run's effects. Another run would repeat the requests that preceded it, and
    /// be refused again.
    pub fn is_refusal(kind: &str) -> bool {
        const OF_THE_HOST: [&str; 5] = [REFUSED, HTTP_DENIED, SQL_REFUSED, REQUEST_AFTER_WRITE, PUBLISH_NOT_ALLOWED];
        const OF_THE_SDKS: [&str; 2] = ["sql-overlap", "http-unsupported"];
        OF_THE_HOST.contains(&kind) || LIMITS.contains(&kind) || OF_THE_SDKS.contains(&kind)
    }
}

/// Why a run failed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// A host-defined kind, such as `timeout` or `trap`, or one that the handler chose.
    pub kind: String,
    pub text: String,
}

impl Failure {
    pub fn left_by_nimbus() -> Self {
        Self::new(kind::LEFT_BY_NIMBUS, "NimBus left this event failed or handed off")
    }

    pub fn new(kind: impl Into<String>, text: impl Into<String>) -> Self {
        Self { kind: kind.into(), text: text.into() }
    }

    /// The text in one line.
    pub fn summary(&self) -> String {
        crate::error_summary::summary(&self.text)
    }
}

/// Longest text kept of an error, and longest dead-letter description, in UTF-16 units: .NET, and so Service Bus, counts those.
pub const MAX_TEXT: usize = 4_096;

/// At most [`MAX_TEXT`] UTF-16 units, cut on a character and marked.
pub fn clip(text: &str) -> String {
    const MARK: &str = " … (cut)";
    if text.len() <= MAX_TEXT || utf16_len(text) <= MAX_TEXT {
        return text.to_owned();
    }
    let mut units = utf16_len(MARK);
    let fits = |character: &char| {
        units += character.len_utf16();
        units <= MAX_TEXT
    };
    text.chars().take_while(fits).chain(MARK.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_on_a_character_and_marked() {
        let text = "é".repeat(MAX_TEXT);
        assert_eq!(clip(&text), text);
        let cut = clip(&"é".repeat(MAX_TEXT + 1));
        assert_eq!(cut.chars().count(), MAX_TEXT);
        assert!(cut.ends_with("é … (cut)"));
    }

    /// In .NET, `"😀".Length` is 2.
    #[test]
    fn text_is_measured_in_utf16_units() {
        assert_eq!(clip(&"😀".repeat(2_048)), "😀".repeat(2_048));
        assert_eq!(clip(&"😀".repeat(2_049)), format!("{} … (cut)", "😀".repeat(2_044)));
        assert_eq!(clip(&format!("a{}", "😀".repeat(2_048))).encode_utf16().count(), 4_095);
    }

    #[test]
    fn names_round_trip() {
        for outcome in Outcome::ALL {
            assert_eq!(Outcome::from_name(outcome.name()), Some(outcome));
            assert_eq!(serde_json::to_value(outcome).expect("a name"), outcome.name());
        }
    }
}
