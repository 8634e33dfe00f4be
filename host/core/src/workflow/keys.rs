//! The state keys of workflows, and the event ids that lead to them.
//!
//! The keys lie in the range of calls, which every release has reserved and hides from handlers.

use super::protocol::OperationId;
use crate::{
    identity,
    ids::{EventType, SessionId},
    session_keys::escape,
};

/// The start of every workflow's record.
pub const RECORDS: &str = "$sprag/call/workflow/";
const DATA: &str = "$sprag/call/workflow-data/";
const CALLEES: &str = "$sprag/call/workflow-callee/";
const CALLERS: &str = "$sprag/call/workflow-caller/";
const EVENT_PREFIX: &str = "wf-";
const SLOT_LENGTH: usize = 16;

/// Stands for a type in keys and ids.
pub fn slot(event_type: &EventType) -> String {
    identity::derived(&["workflow", event_type.as_str()]).as_str()[..SLOT_LENGTH].to_owned()
}

pub fn record(session: &SessionId, slot: &str) -> String {
    format!("{}{slot}", records_of(session))
}

/// The prefix of a session's records.
pub fn records_of(session: &SessionId) -> String {
    format!("{RECORDS}{}/", escape(session))
}

/// The prefix of a session's journals, signals and answers.
pub fn data_of(session: &SessionId) -> String {
    format!("{DATA}{}/", escape(session))
}

/// The prefix of a key for each of the session's dead-lettered calls from a workflow. The rest is as in the call's key.
pub fn kept_calls_of(session: &SessionId) -> String {
    format!("{}calls/", data_of(session))
}

/// The prefix of an empty key for each session in which a workflow that this session called, directly or not, has
/// written session state. The rest is that session's id.
pub fn callees_of(session: &SessionId) -> String {
    format!("{CALLEES}{}/", escape(session))
}

/// The prefix of the keys that lead back from such a session, one for each direct caller. The value is a JSON list of
/// that caller's session and those of its own callers.
pub fn callers_of(session: &SessionId) -> String {
    format!("{CALLERS}{}/", escape(session))
}

pub fn is_key(key: &str) -> bool {
    [RECORDS, DATA, CALLEES, CALLERS].iter().any(|prefix| key.starts_with(prefix))
}

/// The id of a wake or an answer. It names the slot, because an operator's skip carries only the event id.
pub(super) fn event_id(slot: &str, rest: &str) -> String {
    format!("{EVENT_PREFIX}{slot}-{rest}")
}

/// The slot in the id of a wake or an answer. Any sender can use such an id, so only the record tells whether it counts.
pub fn slot_in(event_id: &str) -> Option<&str> {
    let (slot, _) = event_id.strip_prefix(EVENT_PREFIX)?.split_once('-')?;
    (slot.len() == SLOT_LENGTH && slot.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(slot)
}

/// The keys of one workflow's data.
pub(super) struct DataKeys(String);

impl DataKeys {
    pub(super) fn new(session: &SessionId, event_type: &EventType) -> Self {
        Self(format!("{}{}/", data_of(session), slot(event_type)))
    }

    pub(super) fn journal_prefix(&self) -> String {
        format!("{}journal/", self.0)
    }

    /// Padded, so that a scan returns the parts in order.
    pub(super) fn journal(&self, part: u32) -> String {
        format!("{}{part:06}", self.journal_prefix())
    }

    pub(super) fn signal(&self, event_type: &EventType, number: u64) -> String {
        format!("{}signal/{}/{number}", self.0, slot(event_type))
    }

    pub(super) fn answer_prefix(&self) -> String {
        format!("{}answer/", self.0)
    }

    pub(super) fn answer(&self, id: OperationId) -> String {
        format!("{}{id}", self.answer_prefix())
    }
}
