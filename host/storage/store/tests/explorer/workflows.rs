//! Every schedule of one workflow: its messages, its timer, crashes, a deployment and an operator.
//!
//! The machine, the [`sprag_core::workflow::TurnRun`] and the store are the real ones. `cart` is the function, and
//! `turns` models the worker.

mod cart;
mod search;
mod state;
mod turns;

use self::search::explore;
use crate::world::Incident::*;

#[test]
fn signals_of_several_types_around_a_timeout() {
    explore(&["Add", "Remove", "Done", "Add"], &[]);
}

#[test]
fn a_signal_that_is_upstream_at_its_timeout() {
    explore(&["Add", "Done"], &[LateInput]);
}

#[test]
fn a_deployment_during_a_request() {
    explore(&["Done"], &[Deploy, Crash, Transient, Failure]);
}

#[test]
fn a_cancellation_around_a_failed_step() {
    explore(&["Done", "Cancel"], &[Failure, Resubmit]);
}

#[test]
fn a_cancellation_around_a_bad_signal() {
    explore(&["Bad", "Add", "Cancel"], &[Crash]);
}
