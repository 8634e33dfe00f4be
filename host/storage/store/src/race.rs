//! Optimistic concurrency control for operator actions.
//!
//! "One open action per event" does not decide a race alone: the winner can be accepted and applied between the loser's
//! read and its insert. So a request takes an [`ActionSnapshot`] before it reads anything else, and the store refuses
//! it if a competing action was accepted since. Stores accept actions serially, so ids rise in commit order.

use std::collections::HashMap;

use sprag_core::{
    action::{Action, ActionKind, ActionState},
    ids::{ActionId, EndpointName, EventId, SessionId},
};

pub use crate::actions::ActionSnapshot;
use crate::actions::{ActionRefused, NewAction};

/// Keeps snapshots small while a large group is being applied. An older open action still shows in its event's row.
pub const SNAPSHOT_IDS: i64 = 1_000;

/// The id above which a store must load actions to build [`Rivals`] for these requests.
pub fn oldest_snapshot(requests: &[NewAction]) -> ActionId {
    requests.iter().map(|request| request.newest_seen).min().unwrap_or(ActionId(i64::MAX))
}

/// Recently accepted actions, indexed by what they apply to.
#[derive(Debug, Default)]
pub struct Rivals<'a> {
    on_event: HashMap<(&'a EndpointName, &'a EventId), &'a Action>,
    in_session: HashMap<(&'a EndpointName, &'a SessionId), &'a Action>,
    skipping_session: HashMap<(&'a EndpointName, &'a SessionId), &'a Action>,
}

impl<'a> Rivals<'a> {
    /// `actions` are in ascending order of id.
    pub fn new(actions: &'a [Action]) -> Self {
        let mut rivals = Self::default();
        // An action that ended in a conflict changed nothing.
        for action in actions.iter().filter(|action| !matches!(action.state, ActionState::Conflict { .. })) {
            if let Some(event) = &action.event_id {
                rivals.on_event.insert((&action.endpoint, event), action);
            }
            if let Some(session) = &action.session {
                rivals.in_session.insert((&action.endpoint, session), action);
                if action.kind == ActionKind::SkipSession {
                    rivals.skipping_session.insert((&action.endpoint, session), action);
                }
            }
        }
        rivals
    }

    /// The refusal for a request that has lost a race.
    pub fn refusal(&self, request: &NewAction) -> Option<ActionRefused> {
        let by_session = if request.event_id.is_some() { &self.skipping_session } else { &self.in_session };
        let on_event = request.event_id.as_ref().and_then(|event| self.on_event.get(&(&request.endpoint, event)));
        let on_session = request.session.as_ref().and_then(|session| by_session.get(&(&request.endpoint, session)));
        let winner = on_event.into_iter().chain(on_session).find(|action| action.id > request.newest_seen)?;
        Some(ActionRefused::Superseded { id: winner.id, kind: winner.kind, by: winner.by.clone() })
    }
}
