//! Exhaustive exploration of the decision machine in small scopes.
//!
//! The machine and the store are the real ones; the broker and the worker's loop are models. Every run can end in each
//! way that the scope allows, and a crash can follow any effect. A violation prints the shortest schedule that causes it.

mod delivery;
mod resets;
mod search;
mod workflows;
mod world;

use search::Scope;
use world::Incident::*;

#[test]
fn two_events_a_duplicate_a_failure_a_skip_and_a_crash() {
    Scope::new("aab", &[Failure, Skip, Crash]).explore();
}

#[test]
fn a_handoff_a_failure_and_a_crash() {
    Scope::new("aba", &[Handoff, Failure, SettleHandoff, Crash]).explore();
}

#[test]
fn three_events_and_a_retry_that_fails_again() {
    Scope::new("abc", &[Failure, Failure, Crash]).explore();
}

#[test]
fn resubmission() {
    Scope::new("ab", &[Failure, Failure, Resubmit, Crash]).explore();
}

#[test]
fn session_skip() {
    Scope::new("abc", &[Failure, SkipSession, Crash]).explore();
}

#[test]
fn transient_results() {
    Scope::new("ab", &[Failure, Transient, Skip, Crash]).explore();
}

#[test]
fn a_resubmission_that_ends_a_backoff() {
    Scope::new("ab", &[Transient, EndBackoff, Failure, Crash]).explore();
}

#[test]
fn unreadable_bodies_and_unknown_types() {
    Scope::new("aba", &[BadBody, Unclaimed, Resubmit, Crash]).explore();
}

#[test]
fn dead_letters_and_discards() {
    Scope::new("aba", &[Failure, DeadLetter, Discard, Crash]).explore();
}

#[test]
fn a_resubmission_that_is_dead_lettered() {
    Scope::new("ab", &[Failure, Resubmit, DeadLetter, Crash]).explore();
}

#[test]
fn different_events_with_one_message_id_on_nimbus_topology() {
    let explore =
        |messages, incidents| Scope { nimbus: true, inbox: false, ..Scope::new(messages, incidents) }.explore();
    explore("aba", &[Failure, Skip, Discard, Crash]);
    explore("ab", &[Handoff, SettleHandoff, Failure, Crash]);
    explore("ab", &[DeadLetter, Failure, Resubmit, Failure, Crash]);
}

#[test]
fn without_sessions() {
    Scope { sessions: false, ..Scope::new("aa", &[Failure, Handoff, Resubmit, Crash]) }.explore();
}

#[test]
fn a_resubmitted_dead_letter_that_fails_or_hands_off() {
    Scope::new("ab", &[DeadLetter, Resubmit, Failure, Handoff]).explore();
}

#[test]
fn actions_that_overlap_a_run() {
    let scope = Scope::new("a", &[Failure, Failure, Resubmit, Skip, Overlap]);
    Scope { sessions: false, inbox: false, ..scope }.explore();
}

#[test]
fn repeated_calls_with_sessions() {
    Scope { calls: true, inbox: false, ..Scope::new("aba", &[Failure, DeadLetter, Resubmit, Crash]) }.explore();
}

#[test]
fn repeated_calls_that_overlap() {
    let scope = Scope::new("aa", &[DeadLetter, Resubmit, Failure, Skip, Overlap]);
    Scope { calls: true, sessions: false, inbox: false, ..scope }.explore();
}

#[test]
fn leases() {
    Scope { leases: true, ..Scope::new("aab", &[Failure, Handoff, Crash]) }.explore();
}

#[test]
fn a_commit_that_comes_after_its_session_was_lost() {
    Scope::new("ab", &[Failure, Failure, Skip, FrozenHost]).explore();
}

#[test]
fn a_commit_that_comes_after_its_lease_was_lost() {
    Scope { leases: true, sessions: false, ..Scope::new("aa", &[Failure, Handoff, Skip, FrozenHost]) }.explore();
}

#[test]
fn a_batch_whose_completions_are_lost() {
    Scope::new("abca", &[LostCompletion, LostCompletion, Failure, Crash]).explore();
}

#[test]
fn a_discard_whose_completion_is_lost() {
    Scope::new("abc", &[Discard, LostCompletion, Failure]).explore();
}

#[test]
fn a_reset_between_two_failures() {
    Scope::new("abcd", &[Failure, Failure, Reset]).explore();
}

#[test]
fn a_reset_and_a_crash() {
    Scope::new("abc", &[Failure, Reset, Crash]).explore();
}

#[test]
fn a_reset_during_a_handoff() {
    Scope::new("ab", &[Handoff, Reset, Failure, SettleHandoff]).explore();
}

#[test]
fn a_duplicate_of_a_handoff_that_has_lost_its_block() {
    Scope::new("aba", &[Handoff, Reset]).explore();
}

#[test]
fn a_copy_with_its_own_event_id_after_a_reset() {
    Scope::new("aA", &[Handoff, Reset, SettleHandoff, Crash]).explore();
}

#[test]
fn a_copy_that_was_parked_before_its_original_blocked() {
    Scope::new("abcB", &[Failure, Handoff, Reset]).explore();
}

#[test]
fn a_copy_that_is_parked_before_the_retry_of_its_original() {
    Scope::new("abcB", &[Failure, Failure, Failure, Reset]).explore();
}

mod stress {
    use super::*;

    #[test]
    fn failures_of_both_events_and_two_crashes() {
        Scope::new("ab", &[Failure, Failure, Skip, Crash, Crash]).explore();
    }
}
