//! Tells whether a Rust instance has polled its function exactly as a replay would.
//!
//! A try takes a poll, and polls change the state of combinators such as `select!`. The SDK therefore makes two polls
//! for each step in every instance, whether or not a try uses them: an *opening poll* after the response that opens the
//! step, in the order of those commands, and a *closing poll* just before the step's outcome.

use std::collections::VecDeque;

use sprag_core::workflow::{Command, Operation, OperationId};

#[derive(Default)]
pub(crate) struct Polls {
    /// The steps whose opening polls are still to come.
    opening: VecDeque<OperationId>,
    /// The step whose closing poll a try has used. Its outcome must be next.
    closing: Option<OperationId>,
    pub(crate) differ_from_replay: bool,
}

impl Polls {
    pub(crate) fn note_commands(&mut self, commands: &[Command]) {
        for command in commands {
            if let Command::Open(id, Operation::Step { .. }) = command {
                self.opening.push_back(*id);
            }
        }
    }

    pub(crate) fn note_try(&mut self, id: OperationId) {
        while let Some(next) = self.opening.pop_front() {
            if next == id {
                return;
            }
        }
        self.differ_from_replay |= self.closing.replace(id).is_some();
    }

    pub(crate) fn note_outcome(&mut self, id: OperationId) {
        self.opening.clear();
        self.differ_from_replay |= self.closing.take().is_some_and(|step| step != id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_try_must_use_its_opening_poll_or_its_closing_poll() {
        for (events, differs) in [
            ("try-0 try-2 outcome-1 outcome-2 outcome-0", false),
            ("try-0 outcome-0 try-1 outcome-1", false),
            ("try-2 try-1 outcome-1 outcome-2", false),
            ("try-2 try-1 outcome-2", true),
            ("outcome-0 try-1 outcome-2", true),
            ("outcome-0 try-1 try-2", true),
        ] {
            let mut polls = Polls { opening: [0, 1, 2].into(), ..Polls::default() };
            for event in events.split(' ') {
                match event.split_once('-').unwrap() {
                    ("try", id) => polls.note_try(id.parse().unwrap()),
                    (_, id) => polls.note_outcome(id.parse().unwrap()),
                }
            }
            assert_eq!(polls.differ_from_replay, differs, "{events}");
        }
    }
}
