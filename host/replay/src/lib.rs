//! Runs a component and collects its effects without committing them.
//!
//! [`Sandbox::run`] is the mechanism. `sprag invoke` gives it inputs from the command line. [`Sandbox::replay`] gives it
//! the inputs of a [`Recording`] and compares the effects.

mod diff;
mod playback;
mod report;
mod sandbox;
mod state;
pub mod stub;

pub use sprag_runtime::recording::*;

pub use self::{
    diff::{Difference, FieldDifference, diff, diff_fields},
    report::{Replay, Report, Verdict},
    sandbox::{LogLine, NotHandled, Run, Sandbox},
    state::FixedState,
};
