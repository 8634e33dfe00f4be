//! Erasing the data of sessions.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, EventType, SessionId};
use sprag_macros::async_trait;

use crate::{Caller, Result, args::parse_id};

#[async_trait]
pub trait Erasure {
    /// If this is interrupted, its job erases the rest. If it fails, repeating it does.
    async fn forget(&self, request: Forget, caller: &Caller) -> Result<ForgetReport>;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ForgetInput")]
pub struct Forget {
    /// The sessions to erase.
    #[arg(long = "session", value_name = "SESSION", required = true, value_parser = parse_id::<SessionId>)]
    #[arg(help = "Session to erase. Repeatable")]
    pub sessions: Vec<SessionId>,
    /// Also erase the state keys that start with one of these prefixes. Each must end with a separator, such as `/`.
    #[serde(default)]
    #[arg(long = "state-prefix", value_name = "PREFIX", value_parser = parse_id::<String>)]
    #[arg(help = "Also erase the state keys that start with this. It must end with a separator. Repeatable")]
    pub state_prefixes: Vec<String>,
    /// Also erase exactly these state keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "state-key", value_name = "KEY", value_parser = parse_id::<String>)]
    #[arg(help = "Also erase exactly this state key. Repeatable")]
    pub state_keys: Vec<String>,
    /// Erase only at these endpoints. A session or key that exists at several endpoints needs this or `all_endpoints`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "endpoint", value_name = "NAME", value_parser = parse_id::<EndpointName>)]
    #[arg(help = "Erase only at this endpoint. Repeatable")]
    pub endpoints: Vec<EndpointName>,
    /// Erase a session or key at every endpoint, and in every queue, that has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, conflicts_with = "endpoints")]
    pub all_endpoints: bool,
    /// Also erase workflows that have not ended. Their compensations never run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub force: bool,
    /// Also erase the sessions of the workflows that these sessions' workflows have called, directly or not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub follow_calls: bool,
    /// Reason for the audit log. Required to erase.
    #[arg(long)]
    pub reason: Option<String>,
    /// Erase the data. Otherwise it is only counted.
    #[serde(default)]
    #[arg(long = "yes", requires = "reason")]
    pub confirm: bool,
}

/// What was erased, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ForgetReport {
    /// False for a preview.
    pub erased: bool,
    /// With `follow_calls`, this includes `called`.
    pub sessions: Vec<SessionId>,
    /// The other sessions in which the requested ones have called workflows, directly or not.
    #[serde(default)]
    pub called: Vec<SessionId>,
    /// The open calls from other sessions' workflows. Each fails as `call-removed`, unless it has been answered.
    #[serde(default)]
    pub callers: Vec<WaitingCaller>,
    /// In a preview, the workflows that have not ended. Erasing them needs `force`.
    #[serde(default)]
    pub running: Vec<UnfinishedWorkflow>,
    pub counts: ErasureCounts,
    /// The keys behind `counts.state_keys`.
    pub state: Vec<ErasedKeys>,
    /// Other sessions that received messages from the erased ones. They are not changed.
    pub related: Vec<RelatedSession>,
    /// Other places that can hold the data in this configuration.
    pub not_reached: Vec<NotReached>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErasureCounts {
    pub active_messages: u64,
    /// Includes retries and the messages of timers.
    pub scheduled_messages: u64,
    pub parked_messages: u64,
    pub deferred_messages: u64,
    pub dead_letters: u64,
    /// Messages of the SQL function `sprag_send` that were not routed yet.
    pub staged_messages: u64,
    pub outbox_messages: u64,
    /// Replies and other messages published under another session id, in entities that no endpoint reads.
    pub replies: u64,
    /// One per entity in which a session is blocked or has other state.
    pub session_states: u64,
    pub events: u64,
    /// With their error texts.
    pub history_entries: u64,
    pub logs: u64,
    /// The events' copies of their messages, with the originals of edited ones.
    pub stored_messages: u64,
    /// Includes other sessions' recordings of runs that used an erased state key.
    pub recordings: u64,
    /// Results whose effects a remote broker has not confirmed, if they contain a message or a text.
    pub decisions: u64,
    /// Operators' actions, open or ended.
    pub actions: u64,
    pub call_answers: u64,
    /// Responses that were kept for an `Idempotency-Key`.
    pub saved_responses: u64,
    pub timers: u64,
    /// With their journals and kept signals.
    #[serde(default)]
    pub workflows: u64,
    pub state_keys: u64,
    pub shadow_examples: u64,
    pub live_events: u64,
    /// The markers of `once` that services' workers have erased. A preview does not count them.
    #[serde(default)]
    pub markers: u64,
}

/// A workflow that waits for its call to an erased session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitingCaller {
    pub endpoint: EndpointName,
    pub session: SessionId,
    #[serde(rename = "type")]
    pub event_type: EventType,
    pub called_session: SessionId,
}

/// A workflow of a selected session that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnfinishedWorkflow {
    pub endpoint: EndpointName,
    pub session: SessionId,
    #[serde(rename = "type")]
    pub event_type: EventType,
}

/// The keys under one prefix, or one exact key, at one endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErasedKeys {
    pub endpoint: EndpointName,
    pub prefix: String,
    pub keys: u64,
    /// In byte order.
    pub first: String,
    pub last: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RelatedSession {
    pub entity: EntityName,
    /// Null for messages without a session id.
    pub session: Option<SessionId>,
    pub messages: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NotReached {
    /// A stable name, such as `handler-tables`, `remote-broker` or `backups`.
    pub kind: String,
    pub text: String,
}

impl NotReached {
    pub fn new(kind: &str, text: impl Into<String>) -> Self {
        Self { kind: kind.to_owned(), text: text.into() }
    }
}
