//! Warns about a message that is settled without the effect that its sender expects, and without a failure (P43).

use sprag_core::{
    effect::{Commit, HistoryKind},
    ids::{EventType, SessionId},
    machine::{Answer, Arrival},
    message::{MessageType, Origin},
    outcome::Outcome,
};
use tracing::warn;

use crate::{endpoint::Endpoint, inbox::identify::Identified, workflows::WorkflowFacts};

pub(super) enum Unapplied {
    Duplicate,
    Explained(String),
}

impl Unapplied {
    pub(super) fn of(arrival: &Arrival, workflow: Option<&WorkflowFacts>, commit: &Commit) -> Option<Self> {
        let write = commit.write()?;
        let line = write.history.as_ref()?;
        match (line.kind, line.outcome) {
            (HistoryKind::Duplicate, _) if arrival.kind == MessageType::Event => Some(Self::Duplicate),
            (HistoryKind::Run, Some(Outcome::Completed)) if workflow?.is_early_signal() => Some(Self::Explained(
                "its workflow has not started in this session of this endpoint; the signal is kept until it does"
                    .into(),
            )),
            (HistoryKind::Run, Some(Outcome::Skipped)) if workflow?.is_refusable(arrival) => {
                write.outcome.as_ref()?.reason.clone().map(Self::Explained)
            }
            _ => None,
        }
    }

    pub(super) async fn report(self, endpoint: &Endpoint, identified: &Identified) {
        let Identified { arrival, answer, .. } = identified;
        let mut suppressed = 0;
        let reason = match self {
            // Early signals and repeated starts are routine in some applications.
            Self::Explained(reason) => {
                let Some(count) = endpoint.workflow_warnings.admit() else { return };
                suppressed = count;
                reason
            }
            Self::Duplicate => match explain_duplicate(endpoint, arrival, answer).await {
                Ok(Some(reason)) => reason,
                Ok(None) => return,
                Err(error) => format!("it is a duplicate, and its original cannot be read: {error}"),
            },
        };
        warn!(
            endpoint = %endpoint.config.name,
            session = arrival.session.as_ref().map(SessionId::as_str),
            event = %arrival.event_id,
            r#type = %arrival.event_type,
            reason,
            suppressed = (suppressed > 0).then_some(suppressed),
            "a message was settled without running"
        );
    }
}

/// `None` for an ordinary duplicate, whose original has succeeded.
async fn explain_duplicate(
    endpoint: &Endpoint,
    arrival: &Arrival,
    answer: &Answer,
) -> Result<Option<String>, sprag_store::Error> {
    let is_recorded = answer.own_recorded || answer.source_recorded;
    let explain = |event_type: &EventType, session: &Option<SessionId>, outcome: Outcome| {
        if *event_type != arrival.event_type || *session != arrival.session {
            return Some("a message of another type or session has the same id; give each message its own".to_owned());
        }
        let has_succeeded = is_recorded || matches!(outcome, Outcome::Completed | Outcome::Handoff);
        (!has_succeeded).then(|| {
            format!("an event with the same id is {}; use `sprag resubmit`, or send it with a new id", outcome.name())
        })
    };
    match (&answer.owner, answer.outcome.as_ref().map(|stored| stored.outcome)) {
        // An operator has skipped it while it was parked.
        (_, Some(Outcome::Skipped)) if arrival.origin == Origin::Parked => return Ok(None),
        // The copy of a blocker has a warning of its own.
        (Some(owner), Some(Outcome::Failed)) if owner.session.is_some() && owner.session == arrival.session => {
            return Ok(None);
        }
        (Some(owner), Some(outcome)) if outcome != Outcome::Deferred => {
            return Ok(explain(&owner.event_type, &owner.session, outcome));
        }
        _ => {}
    }
    let Some(source_id) = arrival.source_id() else { return Ok(None) };
    let original = endpoint.originals.find(&endpoint.config, source_id).await?;
    Ok(original.and_then(|event| explain(&event.event_type, &event.session, event.outcome)))
}
