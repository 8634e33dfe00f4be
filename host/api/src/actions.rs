//! Actions on events and failure groups. An action stays open until the worker applies it under the session's lock.

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, EventId, SessionId},
    message::{Body, Value},
    outcome::Outcome,
};
use sprag_macros::async_trait;

use crate::{
    Caller, Result,
    args::{ago, parse_id},
    events::{join_outcomes, split_outcomes},
    time::Time,
    view::{Action, Copied, GroupResult},
};

#[async_trait]
pub trait Actions {
    async fn act(&self, action: EventAction, caller: &Caller) -> Result<Action>;
    /// Resubmits or skips failures. `keys` is a group key, or several keys of one endpoint separated by commas.
    async fn act_on_group(
        &self,
        kind: ActionKind,
        keys: &str,
        request: GroupAction,
        caller: &Caller,
    ) -> Result<GroupResult>;
    /// Sends a copy of an event's message to another endpoint, without changing the event.
    async fn copy_to(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        to: &EndpointName,
        caller: &Caller,
    ) -> Result<Copied>;
    /// Waits up to `wait` for the action to end, and returns its status.
    async fn action(&self, id: ActionId, wait: Duration) -> Result<Action>;
}

/// An action on one event. Only a resubmission takes `body`, `body_base64`, `headers`, `original`, `again`, `steps` and
/// `to`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ActionInput")]
pub struct EventActionRequest {
    /// Replacement body. A string is sent as its text, any other value as JSON exactly as written.
    #[schemars(with = "Option<serde_json::Value>")]
    #[arg(skip)]
    pub body: Option<Box<RawValue>>,
    #[arg(skip)]
    pub body_base64: Option<String>,
    /// Application properties to add or replace.
    #[serde(default, deserialize_with = "crate::headers::read_headers")]
    #[arg(skip)]
    pub headers: BTreeMap<String, serde_json::Value>,
    /// Use the original message, without the edits of earlier resubmissions.
    #[serde(default)]
    #[arg(long)]
    pub original: bool,
    /// Send a copy to another endpoint instead.
    #[arg(long, value_name = "ENDPOINT", conflicts_with_all = ["again", "original"])]
    pub to: Option<EndpointName>,
    /// Run a completed or skipped event again, as a new event.
    #[serde(default)]
    #[arg(long)]
    pub again: bool,
    /// Failed steps of the event's workflow to try again, by name or by number in the timeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "step", value_name = "STEP", conflicts_with_all = ["again", "original", "to"])]
    #[arg(help = "Try this failed step of the event's workflow again, by its name or number; can be repeated")]
    pub steps: Vec<String>,
    /// The event's `attempts` when you read it. The request is refused if another action has run the event since.
    #[arg(skip)]
    pub seen_attempts: Option<u32>,
    /// A signal's `signal.failure` when you read it. The request is refused if its workflow has run since.
    #[arg(skip)]
    pub seen_failure: Option<String>,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
    /// Endpoint, if the id exists on more than one.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
}

/// An [`EventActionRequest`] with its target, and with its body and headers decoded.
#[derive(Debug, Clone, PartialEq)]
pub struct EventAction {
    pub kind: ActionKind,
    /// An event id, or the id of a message that carried it.
    pub event: String,
    pub endpoint: Option<EndpointName>,
    pub reason: Option<String>,
    pub body: Option<Body>,
    /// Reserved headers are refused (P31).
    pub headers: BTreeMap<String, Value>,
    pub original: bool,
    pub again: bool,
    pub steps: Vec<String>,
    pub seen_attempts: Option<u32>,
    pub seen_failure: Option<String>,
}

impl EventAction {
    /// An action that leaves the message unchanged.
    pub fn new(kind: ActionKind, event: &str, endpoint: &EndpointName) -> Self {
        let (event, endpoint, headers) = (event.to_owned(), Some(endpoint.clone()), BTreeMap::new());
        Self {
            kind,
            event,
            endpoint,
            reason: None,
            body: None,
            headers,
            original: false,
            again: false,
            steps: Vec::new(),
            seen_attempts: None,
            seen_failure: None,
        }
    }
}

/// An action on the failures in one or more groups.
// A command that includes these arguments defines `--group` and `--reason`, which it shares with single events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "GroupInput")]
pub struct GroupAction {
    /// Only failures of this session.
    #[arg(long, value_parser = parse_id::<SessionId>, requires = "group", help = "With --group: only failures of this session")]
    pub session: Option<SessionId>,
    /// Only failures of the handler version with this digest prefix.
    #[arg(
        long,
        requires = "group",
        help = "With --group: only failures of the handler version with this digest prefix"
    )]
    pub digest: Option<String>,
    /// Only failures whose error contains this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "TEXT", requires = "group")]
    #[arg(help = "With --group: only failures whose error contains this text")]
    pub error: Option<String>,
    /// Only events with these outcomes, comma-separated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(serialize_with = "join_outcomes", deserialize_with = "split_outcomes")]
    #[schemars(with = "Option<String>")]
    #[arg(skip)]
    pub outcome: Vec<Outcome>,
    /// Only failures at this time or later.
    #[arg(long, value_name = "TIME", value_parser = ago, requires = "group")]
    #[arg(help = "With --group: only failures since this time, or this long ago (1h)")]
    pub since: Option<Time>,
    /// Only failures until this time. Default: now.
    #[arg(long, value_name = "TIME", value_parser = ago, requires = "group")]
    #[arg(help = "With --group: only failures until this time, or this long ago [default: now]")]
    pub until: Option<Time>,
    /// Reason for the audit log.
    #[arg(skip)]
    pub reason: Option<String>,
    /// List the affected events without changing them.
    #[serde(default)]
    // clap waives `requires` once an event is given, and that event would then be changed.
    #[arg(long, requires = "group", conflicts_with = "event")]
    #[arg(help = "With --group: list the affected events without changing them")]
    pub dry_run: bool,
    /// The `events` of a dry run; pass its `cut_off` as `until`. The action applies to no other event, and refuses those
    /// that have changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub previewed: Option<Vec<EventId>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// How long to wait for the action, at most one minute: seconds, or a duration such as `500ms` or `PT10S`.
    pub wait: Option<String>,
}
