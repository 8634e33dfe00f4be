//! The commits of a workflow's turn that saves.
//!
//! The first save is the message's ordinary decision without its settlement: the event completes, and the inbox has its
//! id. The message then only *carries* the workflow's wake, until the turn's last commit completes it.

use super::{Arrival, Ended, Known, Rules, build, workflows};
use crate::{
    effect::{Commit, Effect, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    message::MessageType,
    outcome::Outcome,
    workflow::Turn,
};

/// Turns the commit of a turn that has succeeded into a save.
pub fn leave_unsettled(commit: &mut Commit) {
    commit.effects.retain(|effect| !matches!(effect, Effect::Complete));
}

/// The commit for what a turn has done since its last save.
///
/// The journal has the steps, so the event gets a line only for what the journal lacks: published messages, which flows
/// and erasures follow, and the whole error of a failed try.
pub fn conclude_saved(rules: &Rules, arrival: &Arrival, known: &Known<'_>, mut ended: Ended<'_>) -> Commit {
    let recording = ended.unit.recording.take();
    let keeps_recording = ended.unit.workflow.as_ref().is_some_and(|turn| turn.keeps_recording);
    let published = build::published(arrival, &ended.unit);
    let history = (published.is_some() || keeps_recording)
        .then(|| HistoryLine { published, ..build::run_line(arrival, known, &ended, Some(Outcome::Completed)) });
    let outcome = keeps_recording.then(|| OutcomeWrite {
        guard: OutcomeGuard::Resubmitted,
        keep: build::kept(arrival),
        ..build::outcome(arrival, known, Outcome::Completed, ended.attempt)
    });
    let recording = recording.filter(|_| keeps_recording);
    let write = StoreWrite { unit: ended.unit, history, outcome, recording, ..StoreWrite::default() };
    let mut commit = build::complete_with(rules, arrival, known, write);
    workflows::record_decision(&mut commit, rules, arrival, known);
    commit
}

/// Completes a message whose turn was interrupted after a save, and sends a wake in its place. That wake can fail
/// without involving the message's event. A turn saves only in a first delivery, so any crash has followed its last save.
pub(super) fn replace_carrier(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Option<Commit> {
    let stored = known.workflow?;
    if arrival.kind != MessageType::Event || !stored.workflow.as_ref()?.is_carried_by(&arrival.event_id) {
        return None;
    }
    let mut turn = Turn::resume(stored, known.now)?;
    turn.replace_carrier(known.host_ended);
    let mut write = StoreWrite::default();
    turn.finish(&mut write.unit);
    Some(build::complete_with(rules, arrival, known, write))
}
