//! The scenario's own account of requests, runs, actions and answers.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use sprag_core::{
    call,
    ids::{ActionId, MessageId},
    time::Timestamp,
};

use super::plan::{Action, Plan, RunResult};
use crate::simulation::trace::Step;

pub(crate) struct Record(Mutex<BTreeMap<String, EventRecord>>);

#[derive(Clone, Default)]
pub(crate) struct EventRecord {
    /// Whether a request with this id was acknowledged.
    pub(crate) is_accepted: bool,
    /// Runs are numbered from 1, in this order.
    pub(crate) runs: Vec<RunRecord>,
    pub(crate) actions: Vec<ActionRecord>,
    /// What each caller has read, by the name of its request.
    pub(crate) readings: BTreeMap<String, Vec<Reading>>,
    /// The `Location` of each call that got a 202, by the name of its request.
    pub(crate) locations: BTreeMap<String, Location>,
}

#[derive(Clone)]
pub(crate) struct RunRecord {
    /// The name of the request whose message ran.
    pub(crate) request: String,
    /// That message has a time to live.
    pub(crate) can_expire: bool,
    pub(crate) host: String,
    pub(crate) began: Step,
    pub(crate) began_at: Timestamp,
    /// Also set if the run was cancelled or its host crashed.
    pub(crate) ended_at: Option<Timestamp>,
    /// `None` if the run was interrupted.
    pub(crate) result: Option<RunResult>,
    /// The deadline of its handoff.
    pub(crate) deadline: Option<Timestamp>,
}

#[derive(Clone, Copy)]
pub(crate) struct ActionRecord {
    pub(crate) action: Action,
    pub(crate) requested: Step,
    /// When the request returned, or its host crashed.
    pub(crate) returned: Option<Step>,
    pub(crate) effect: ActionEffect,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ActionEffect {
    /// It may take effect at any time: its response was lost, or does not name an action.
    Unknown,
    Open(ActionId),
    /// No later than this step.
    Applied(Step),
    /// It was accepted, and has ended in a conflict.
    Overtaken,
    Refused,
}

/// One read of a call's state.
#[derive(Clone)]
pub(crate) struct Reading {
    pub(crate) began: Step,
    pub(crate) ended: Step,
    pub(crate) response: Response,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Response {
    /// 202.
    Waiting,
    /// 200, with the label of the run that replied.
    Completed(String),
    /// 422.
    Failed { kind: String, text: String },
    /// 409.
    Conflict,
}

/// What a 202 gives the caller to find its call again.
#[derive(Clone)]
pub(crate) struct Location {
    pub(crate) id: MessageId,
    pub(crate) request: Option<call::Request>,
}

impl Record {
    pub(super) fn new(plan: &Plan) -> Self {
        Self(Mutex::new(plan.events.iter().map(|event| (event.id.clone(), EventRecord::default())).collect()))
    }

    pub(crate) fn update<T>(&self, event: &str, change: impl FnOnce(&mut EventRecord) -> T) -> T {
        change(self.0.lock().get_mut(event).expect("the event is planned"))
    }

    pub(crate) fn event(&self, event: &str) -> EventRecord {
        self.update(event, |record| record.clone())
    }
}

impl EventRecord {
    /// The actions that may have taken effect.
    pub(crate) fn effective_actions(&self) -> impl Iterator<Item = &ActionRecord> {
        self.actions.iter().filter(|action| !matches!(action.effect, ActionEffect::Overtaken | ActionEffect::Refused))
    }

    pub(crate) fn may_have_applied(&self, actions: &[Action]) -> bool {
        self.effective_actions().any(|it| actions.contains(&it.action))
    }
}
