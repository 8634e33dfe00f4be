//! Stores the message of an event that an operator has skipped while that message was parked or queued.
//!
//! The skip has only made the event's ids final, so the machine treats the message as a duplicate when its turn comes.

use sprag_core::{
    effect::{Commit, Effect, ExpectedEvent, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite},
    machine::{self, Answer, Arrival},
    message::MessageType,
    outcome::Outcome,
};
use sprag_store::Error;

use crate::config::EndpointConfig;

/// The row of a skipped event, with the message that it lacks.
pub(super) struct SkippedMessage(OutcomeWrite);

impl SkippedMessage {
    /// A check without I/O, which is false for ordinary messages.
    pub(super) fn is_possible(arrival: &Arrival, answer: &Answer, commit: &Commit) -> bool {
        let line = commit.write().and_then(|write| write.history.as_ref());
        arrival.kind == MessageType::Event
            && answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Skipped)
            && line.is_some_and(|line| line.kind == HistoryKind::Duplicate)
    }

    /// `None` if the delivery is a further copy.
    pub(super) async fn find(config: &EndpointConfig, arrival: &Arrival) -> Result<Option<Self>, Error> {
        let event = &arrival.event_id;
        let history = config.store.history(&config.name, event).await?;
        let is_skip = |line: &HistoryLine| line.kind == HistoryKind::Action && line.outcome == Some(Outcome::Skipped);
        // Duplicates and other actions say nothing about where the message is.
        let tells = |line: &&HistoryLine| !matches!(line.kind, HistoryKind::Duplicate | HistoryKind::Action);
        let has_waited = |line: &HistoryLine| matches!(line.kind, HistoryKind::Parked | HistoryKind::Transient);
        if !history.iter().rfind(tells).is_some_and(has_waited) || !history.iter().any(is_skip) {
            return Ok(None);
        }
        let mut rows = config.store.find_events(event.as_str()).await?.into_iter();
        let row = rows.find(|row| row.endpoint == config.name && row.outcome.event_id == *event);
        let row = row.filter(|row| !row.has_message && row.outcome.session == arrival.session);
        Ok(row.map(|row| {
            Self(OutcomeWrite { guard: OutcomeGuard::Resubmitted, keep: machine::kept(arrival), ..row.outcome })
        }))
    }

    /// Replaces the commit's record of a duplicate.
    pub(super) fn store_in(&self, commit: &mut Commit) {
        let Some(Effect::Store(write)) = commit.effects.first_mut() else { return };
        let reason = Some("its message has left the queue without running".to_owned());
        write.history = write.history.take().map(|line| HistoryLine { kind: HistoryKind::Decided, reason, ..line });
        write.expects = Some(ExpectedEvent::Decided { outcome: Outcome::Skipped, attempts: self.0.attempts });
        write.outcome = Some(self.0.clone());
    }
}
