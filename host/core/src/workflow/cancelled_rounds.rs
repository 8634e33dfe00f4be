//! Counts how often a function has responded to a cancellation with an operation that could only be cancelled too.
//!
//! A cancellation stays in force, so a loop that catches every error and retries never waits and never ends.

use std::collections::BTreeMap;

use super::protocol::{Command, Operation, Resolution};

/// For one name with the same arguments, as in a retry.
const MAX_REPEATS: u32 = 1_000;
/// For any operations. A finite loop that ignores its errors, or a pool's remaining jobs, also have such rounds.
const MAX_ROUNDS: u32 = 5_000;

/// Since the function's last outcome that has not followed from a cancellation.
#[derive(Debug, Clone, Default)]
pub(super) struct CancelledRounds {
    all: Rounds,
    by_operation: BTreeMap<(String, Option<String>), Rounds>,
}

/// Operations that are open together count once.
#[derive(Debug, Clone, Copy, Default)]
struct Rounds {
    count: u32,
    /// The number of the outcome that was counted last.
    last_outcome: u64,
}

impl Rounds {
    fn add(&mut self, opened_after: u64, outcome: u64) {
        if opened_after >= self.last_outcome {
            *self = Self { count: self.count + 1, last_outcome: outcome };
        }
    }
}

impl CancelledRounds {
    /// `outcome` is this outcome's number, and `opened_after` that of the last one before the operation's opening.
    pub(super) fn note(&mut self, operation: &Operation, resolution: &Resolution, opened_after: u64, outcome: u64) {
        match (operation, resolution) {
            (Operation::Scope { .. }, Resolution::Returned(_)) => {}
            (_, Resolution::Cancelled(_)) => {
                self.all.add(opened_after, outcome);
                self.by_operation.entry(identify(operation)).or_default().add(opened_after, outcome);
            }
            _ => *self = Self::default(),
        }
    }

    /// An operation of these commands that would exceed a limit if it were cancelled, with that limit.
    pub(super) fn find_excess(&self, commands: &[Command]) -> Option<(String, u32)> {
        if self.all.count < MAX_REPEATS {
            return None;
        }
        commands.iter().find_map(|command| match command {
            Command::Open(_, Operation::Scope { .. }) => None,
            Command::Open(_, operation) if self.all.count >= MAX_ROUNDS => Some((operation.name(), MAX_ROUNDS)),
            Command::Open(_, operation) => {
                let repeats = self.by_operation.get(&identify(operation))?;
                (repeats.count >= MAX_REPEATS).then(|| (operation.name(), MAX_REPEATS))
            }
            _ => None,
        })
    }
}

fn identify(operation: &Operation) -> (String, Option<String>) {
    (operation.name(), operation.arguments())
}
