//! Runs the turns of workflows. The rules are in [`sprag_core::workflow`]; this module reads the store and runs code.
//!
//! `routing` recognises a workflow's message, and gives the delivery a `turn` to run. `messages` has the turns that run
//! no code. For a start or a wake, the `driver` performs the actions that the core chooses, with a function from
//! `replay`, which `versions` has chosen.

mod audit;
mod destinations;
mod driver;
mod error;
mod inputs;
mod messages;
mod moves;
mod publishing;
mod records;
mod replay;
mod routing;
mod services;
mod step_kinds;
mod turn;
mod versions;
mod warm;

pub use self::{
    error::WorkflowError,
    moves::{MoveResult, move_waiting},
    records::{JournalReader, WorkflowRecords, may_repeat_operation},
    services::unsupported_reason,
    versions::{Fit, check_fit, serving_version},
};
pub(crate) use self::{
    routing::{WorkflowFacts, may_concern, route},
    services::WorkflowServices,
    turn::PlannedTurn,
    warm::WarmInstances,
};
