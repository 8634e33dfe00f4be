//! Runs the turns of workflows. The rules are in [`sprag_core::workflow`]; this module reads the store and runs code.
//!
//! `routing` recognises a workflow's message, and gives the delivery a `handler` that takes the turn. `messages` has
//! the turns that run no code. A start or a wake goes to the `driver`, with a function from `replay`, which `versions`
//! has chosen.

mod destinations;
mod driver;
mod error;
mod handler;
mod inputs;
mod messages;
mod moves;
mod publishing;
mod records;
mod replay;
mod resubmission;
mod routing;
mod services;
mod step_kinds;
mod versions;
mod warm;

pub use self::{
    error::WorkflowError,
    moves::{MoveResult, move_waiting},
    records::{JournalReader, WorkflowRecords},
    resubmission::may_repeat_operation,
    services::unsupported_reason,
    versions::{Fit, check_fit, serving_version},
};
pub(crate) use self::{
    routing::{WorkflowFacts, may_concern, route},
    services::WorkflowServices,
    warm::WarmInstances,
};
