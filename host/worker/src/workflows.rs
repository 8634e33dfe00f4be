//! Runs the turns of workflows. The rules are in [`sprag_core::workflow`]; this module reads the store and runs code.
//!
//! `routing` recognises a workflow's message, and gives the delivery a `turn` to run. `messages` has the turns that run
//! no code. For a start or a wake, the `driver` performs the actions that the core chooses, with a function from
//! `replay`, which `versions` has chosen. Two things outlive a turn: instances in the `cache`, and overlapping `tries`.

mod ahead;
mod audit;
mod cache;
mod destinations;
mod driver;
mod error;
pub(crate) mod input_backlog;
mod inputs;
mod messages;
mod moves;
mod prefetch;
mod publishing;
mod queued_answers;
pub(crate) mod queued_input;
mod records;
mod replay;
mod routing;
mod saves;
mod services;
mod signal_copies;
pub(crate) mod step_progress;
mod step_run;
mod tries;
mod turn;
mod turn_access;
pub mod upgrade;
mod versions;

pub(crate) use self::{
    cache::WorkflowCache,
    prefetch::PrefetchedRecords,
    routing::{WorkflowFacts, is_unreadable_signal, may_concern, must_pass_block, route},
    saves::{SaveFailed, Saver},
    services::WorkflowServices,
    signal_copies::drop_received_copies,
    tries::ClaimTries,
    turn::PlannedTurn,
    turn_access::RunResources,
};
pub use self::{
    error::WorkflowError,
    moves::{MoveMode, MoveTotals, WorkflowMove},
    records::{JournalReader, WorkflowRecords},
    services::unsupported_reason,
    versions::{Fit, check_fit, serving_version},
};
