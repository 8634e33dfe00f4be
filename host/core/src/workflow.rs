//! Workflows: functions that continue across deliveries. `docs/internals/workflows.md` states the rules.
//!
//! A [`Turn`] changes a workflow's [`Workflow`] record within one delivery. For a start or a wake, a [`TurnRun`] chooses
//! what happens next. The worker runs the function and reads the store; every decision is made here.
//!
//! From the bottom up, the layers are: `protocol` and `keys`; `control` and `journal`; `record`; `turn` and `history`;
//! `mailbox` and `scopes`; `agenda` and `scoped_agenda`; `messages`, `operations`, `cancellation`, `tries` and `calls`;
//! `run`. `settings` and `arguments` have the facts from which `run/changes` decides whether a workflow continues after
//! a change of values. `upgrade` converts the workflows that earlier releases began under other rules.
//! `ledger` precedes them all: it turns a function's single requests into responses, and `undo` adds the steps that
//! compensate to those.

mod agenda;
mod arguments;
mod calls;
mod cancellation;
mod cancelled_rounds;
pub mod control;
mod history;
mod journal;
pub mod keys;
mod ledger;
mod mailbox;
mod messages;
mod operations;
mod overlap;
mod position;
mod protocol;
mod record;
mod recovery;
mod run;
#[cfg(test)]
pub(crate) mod samples;
mod scoped_agenda;
mod scopes;
mod settings;
#[cfg(test)]
mod tests;
mod tries;
mod turn;
mod unconverted;
mod undo;
mod unshielded;
mod unused_scopes;
pub mod upgrade;

pub use self::{
    agenda::{Due, Source},
    arguments::ArgumentCheck,
    calls::{ALREADY_ANSWERED, CallAnswer, CallRoutes},
    cancellation::CancelRequest,
    history::History,
    journal::{Details, Entry, Journal, Mismatch, ReplayCheck, SentCall, StepTry},
    ledger::{Ledger, TaskEnd},
    mailbox::{KeptSignal, SignalSlot},
    messages::Start,
    operations::{MAX_JOURNAL_BYTES, MAX_OPEN, MAX_OPERATIONS},
    position::JournalPosition,
    protocol::{
        Blob, CANCEL_TYPE, Call, Command, Definition, Document, Ending, ErrorDetails, Membership, Operation,
        OperationId, Resolution, RunningStep, StepLimits, StoredMessage, WORKFLOW_SCOPE, kind, undo_id, undone_id,
    },
    record::{
        Caller, OpenOperation, Phase, PinnedVersion, ScopeWait, StoredWorkflow, UnshieldedOperations, Wait, Workflow,
        WorkflowStatus,
    },
    recovery::{CALL_REMOVED, answered_call},
    run::{
        Action, Event, FunctionError, InputBacklog, JournalPart, Repair, Replayed, RunningSteps, StepTicket, Trial,
        Trigger, TryResult, TurnContext, TurnRun,
    },
    settings::{Setting, Settings},
    tries::FAILING_TRIES,
    turn::Turn,
    undo::{Recipient, Undos},
};
pub use crate::problem::Problem;
