//! An operator's action and its result.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::{
    action::{self, ActionKind},
    ids::{ActionId, EndpointName, EventId, SessionId},
};

use crate::time::Time;

/// An operator's action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Action {
    pub id: ActionId,
    pub kind: ActionKind,
    pub endpoint: EndpointName,
    pub event_id: Option<EventId>,
    pub session: Option<SessionId>,
    pub reason: Option<String>,
    pub by: String,
    pub at: Time,
    /// `open`, `applied` or `conflict`.
    pub state: String,
    /// A resubmission was applied, but its event has failed again, was dead-lettered or had no handler.
    #[serde(default)]
    pub failed: bool,
    pub text: Option<String>,
    pub ended_at: Option<Time>,
}

impl Action {
    pub fn is_open(&self) -> bool {
        self.state == "open"
    }
}

impl From<action::Action> for Action {
    fn from(action: action::Action) -> Self {
        use action::ActionState::{Applied, Conflict, Open};
        let failed = action.has_failed();
        let (state, text, ended_at) = match action.state {
            Open => ("open", None, None),
            Applied { text, at } => ("applied", Some(text), Some(at.into())),
            Conflict { text, at } => ("conflict", Some(text), Some(at.into())),
        };
        Self {
            failed,
            id: action.id,
            kind: action.kind,
            endpoint: action.endpoint,
            event_id: action.event_id,
            session: action.session,
            reason: action.reason,
            by: action.by,
            at: action.at.into(),
            state: state.to_owned(),
            text,
            ended_at,
        }
    }
}
