//! Which actions an event's outcome allows.

use sprag_api::{Error, Result};
use sprag_core::{
    action::ActionKind,
    outcome::{Outcome, kind},
};
use sprag_endpoints::MessageMasking;
use sprag_store::query;

/// Checks that the event's outcome allows the action (P13). A refusal names that outcome.
pub(super) fn check_state(
    masking: &MessageMasking,
    kind: ActionKind,
    row: &query::EventRow,
    again: bool,
) -> Result<()> {
    let event = row.outcome.event_id.as_str();
    let now = row.outcome.outcome;
    // A handler's reason can quote a masked value.
    let reason = row.outcome.reason.as_ref().filter(|_| masking.masks().is_empty());
    let since = format!(
        "event {event:?} has been {} since {}{}",
        now.name(),
        row.outcome.at,
        reason.map(|reason| format!(" ({reason})")).unwrap_or_default()
    );
    let allowed = match kind {
        ActionKind::Resubmit => match now {
            Outcome::Failed | Outcome::DeadLettered | Outcome::Unsupported => true,
            Outcome::Completed | Outcome::Skipped if again => true,
            Outcome::Completed | Outcome::Skipped => {
                return Err(Error::Conflict(format!("{since}; to run it as a new event add --again")));
            }
            // The store has no message for a pending event.
            Outcome::Pending if row.outcome.source_id.is_some() => {
                return Err(Error::Conflict(format!(
                    "{since}; wait for its next try, or skip it and then resubmit it with --again and --body"
                )));
            }
            Outcome::Pending | Outcome::Deferred | Outcome::Handoff => false,
        },
        ActionKind::Skip if now == Outcome::DeadLettered => {
            return Err(Error::Conflict(format!("{since}; it blocks no messages, so there is nothing to skip")));
        }
        // The row of a run that a crash has interrupted does not name its message, which would run as a new event.
        ActionKind::Skip if now == Outcome::Pending && row.outcome.source_id.is_none() => {
            return Err(Error::Conflict(format!("{since}; wait for the result of its next attempt")));
        }
        ActionKind::Skip => !matches!(now, Outcome::Completed | Outcome::Skipped),
        // A completion may follow the deadline while the event still blocks (P14). The worker checks that. NimBus's
        // block does not say whether it is a handoff's.
        ActionKind::HandoffComplete => {
            now == Outcome::Handoff
                || (now == Outcome::Failed
                    && row
                        .outcome
                        .error
                        .as_ref()
                        .is_some_and(|error| [kind::HANDOFF_EXPIRED, kind::LEFT_BY_NIMBUS].contains(&&*error.kind)))
        }
        ActionKind::HandoffFail => now == Outcome::Handoff,
        ActionKind::SkipSession | ActionKind::MendSession => {
            return Err(Error::Invalid(format!("{} does not apply to a single event", kind.name())));
        }
    };
    if allowed { Ok(()) } else { Err(Error::Conflict(since)) }
}
