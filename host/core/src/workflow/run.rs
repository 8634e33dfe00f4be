//! The turn of a start or a wake, as a state machine without I/O.
//!
//! The worker asks [`TurnRun::next_action`], performs that [`Action`], and reports the [`Event`] that results, until the
//! action is to commit or to fail. `advance` has the ordinary path, `steps` the tries of steps, `failures` what follows
//! an error of the function, `unwinding` an error's way through its scopes, `scoped` cancellations, `callees` the
//! failures of calls, `changes` the stops that an operator confirms, and `repairs` what a resubmission changes.

mod actions;
mod advance;
mod callees;
mod changes;
mod failures;
mod repairs;
mod retractions;
mod saves;
mod scoped;
mod state;
mod steps;
mod unwinding;

pub use self::{
    actions::{
        Action, Event, FunctionError, InputBacklog, JournalPart, Repair, Replayed, RunningSteps, StepTicket, Trial,
        Trigger, TryResult, TurnContext,
    },
    state::TurnRun,
};
