//! Observations that narrow down the allowed runs, in addition to a [`Timing`](crate::timing::Timing).

use std::collections::BTreeMap;

use crate::{
    case::{Id, Millis, ProgramId},
    protocol::Reply,
};

#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The replies that each program's function has got, in order. A failed function lacks its last ones.
    pub replies: BTreeMap<ProgramId, Vec<(Id, Reply)>>,
    /// The real time of each step's first request.
    pub requested_at: BTreeMap<Id, Millis>,
    /// The real time at which the function got each operation's error.
    pub raised_at: BTreeMap<Id, Millis>,
    /// With exact times, how long each try of a step takes. The default is 0.
    pub durations: BTreeMap<Id, Millis>,
    /// An operator has repaired the provider at some time.
    pub is_repaired: bool,
    /// A forced cancellation has ended the main workflow.
    pub is_forced: bool,
    /// The steps and undos in the order of their commits, if that is known.
    pub commits: Option<Vec<Id>>,
}
