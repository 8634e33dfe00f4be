//! The turn of a start or a wake, as a state machine without I/O.
//!
//! The worker asks [`TurnRun::next_action`], performs that [`Action`], and reports the [`Event`] that results, until the
//! action is to commit or to fail. `advance` has the ordinary path, `steps` the tries of steps, `failures` what follows
//! an error of the function, `substitution` the cancellation of a failed workflow, `callees` the failures of calls,
//! `previews` the signals for a race's losers, and `repairs` what an operator's resubmission changes. Edition 2027 has
//! `scoped` and `unwinding` in place of `substitution`, `previews` and the probes of `callees`.

mod actions;
mod advance;
mod callees;
mod changes;
mod failures;
mod previews;
mod repairs;
mod scoped;
mod state;
mod steps;
mod substitution;
mod unwinding;

pub use self::{
    actions::{
        Action, Event, FunctionError, InputBacklog, JournalPart, Repair, Replayed, RunningSteps, StepTicket, Trial,
        Trigger, TryResult, TurnContext,
    },
    state::TurnRun,
};
