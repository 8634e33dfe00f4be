//! Enumerations as the small numbers that stand in the file. They never change: a test holds them.

use sprag_core::{action::ActionKind, effect::HistoryKind, outcome::Outcome};

pub(crate) fn outcome(outcome: Outcome) -> i64 {
    match outcome {
        Outcome::Pending => 0,
        Outcome::Completed => 1,
        Outcome::Failed => 2,
        Outcome::Deferred => 3,
        Outcome::Skipped => 4,
        Outcome::DeadLettered => 5,
        Outcome::Unsupported => 6,
        Outcome::Handoff => 7,
    }
}

/// What stands in an event's row: nothing, while it is pending.
pub(crate) fn event_outcome(of: Outcome) -> Option<i64> {
    (of != Outcome::Pending).then(|| outcome(of))
}

pub(crate) fn outcome_of(code: i64) -> Option<Outcome> {
    Outcome::ALL.into_iter().find(|known| outcome(*known) == code)
}

pub(crate) fn history(kind: HistoryKind) -> i64 {
    match kind {
        HistoryKind::Run => 0,
        HistoryKind::Parked => 1,
        HistoryKind::Duplicate => 2,
        HistoryKind::Decided => 3,
        HistoryKind::Action => 4,
        HistoryKind::Transient => 5,
    }
}

pub(crate) fn history_of(code: i64) -> Option<HistoryKind> {
    HistoryKind::ALL.into_iter().find(|known| history(*known) == code)
}

pub(crate) fn action(kind: ActionKind) -> i64 {
    match kind {
        ActionKind::Resubmit => 0,
        ActionKind::Skip => 1,
        ActionKind::HandoffComplete => 2,
        ActionKind::HandoffFail => 3,
        ActionKind::SkipSession => 4,
        ActionKind::MendSession => 5,
    }
}

pub(crate) fn action_of(code: i64) -> Option<ActionKind> {
    ActionKind::ALL.into_iter().find(|known| action(*known) == code)
}

/// The outcomes that retention applies to, for SQL. An unsupported event is final, but still waits for an operator.
pub(crate) const RESOLVED: &str = "(1, 4, 5)";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_come_back_and_stay() {
        assert_eq!(Outcome::ALL.map(outcome), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert!(Outcome::ALL.into_iter().all(|known| outcome_of(outcome(known)) == Some(known)));
        assert_eq!(HistoryKind::ALL.map(history), [0, 1, 2, 3, 4, 5]);
        assert!(HistoryKind::ALL.into_iter().all(|known| history_of(history(known)) == Some(known)));
        assert_eq!(ActionKind::ALL.map(action), [0, 1, 2, 3, 4, 5]);
        assert!(ActionKind::ALL.into_iter().all(|known| action_of(action(known)) == Some(known)));
        let resolved = [Outcome::Completed, Outcome::Skipped, Outcome::DeadLettered].map(|it| outcome(it).to_string());
        assert_eq!(RESOLVED, format!("({})", resolved.join(", ")));
    }
}
