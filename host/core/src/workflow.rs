//! Workflows: functions that continue across deliveries. `docs/internals/workflows.md` states the rules.
//!
//! Start at [`Turn`], which changes a workflow's [`Workflow`] record within one delivery. The worker runs the function
//! and reads the store; every decision is made here.

mod agenda;
mod calls;
pub mod control;
mod journal;
pub mod keys;
mod messages;
mod operations;
mod protocol;
mod record;
#[cfg(test)]
mod tests;
mod tries;
mod turn;

pub use self::{
    agenda::{Due, Source},
    calls::{CallAnswer, CallRoutes},
    journal::{Details, Entry, Journal, Mismatch, ReplayCheck, SentCall, StepTry},
    messages::Start,
    operations::{MAX_JOURNAL_BYTES, MAX_OPEN, MAX_OPERATIONS, notes_failed_try, quotes_error},
    protocol::{
        Blob, CANCEL_TYPE, Call, Command, Definition, Document, Ending, Operation, OperationId, Resolution,
        StoredMessage, kind,
    },
    record::{Caller, OpenOperation, Phase, PinnedVersion, StoredWorkflow, Wait, Workflow, WorkflowStatus},
    tries::FAILING_TRIES,
    turn::Turn,
};
