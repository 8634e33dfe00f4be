//! When a workflow ends, drops the copies of its received signals that are kept for workflows that have not started.
//!
//! This extends a decided commit, because a workflow can also end without a turn, as when its wake is skipped.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use sprag_core::{
    effect::{Commit, Effect, StoreWrite},
    ids::{EventId, EventType},
    outcome::clip,
    reason::ReasonKind,
    run::TurnReport,
    run::UnitOfWork,
    time::Timestamp,
    workflow::{KeptSignal, Phase, SignalSlot, StoredWorkflow, Turn, Workflow, control::RejectedSignal},
};

use super::{error::WorkflowError, records::WorkflowRecords};

/// A signal can have several megabytes.
const CONCURRENT_READS: usize = 16;

/// A workflow that ends in the commit.
struct EndedWorkflow {
    event_type: EventType,
    /// The signals that become its dead letters. Their copies stay.
    unreceived: BTreeSet<EventId>,
}

/// `concerned` are the delivery's records as they were read.
pub(crate) async fn drop_received_copies(
    records: WorkflowRecords<'_>,
    concerned: &[StoredWorkflow],
    commit: &mut Commit,
    now: Timestamp,
) -> Result<(), WorkflowError> {
    let Some(Effect::Store(write)) = commit.effects.first_mut() else { return Ok(()) };
    let ending = find_ending(concerned, &write.unit)?;
    let Some(first) = ending.first() else { return Ok(()) };
    let mut waiting = records.of_session(&first.session).await?;
    waiting.retain(|stored| {
        stored.workflow.as_ref().is_some_and(|workflow| workflow.phase == Phase::NotStarted)
            && !write.unit.writes.iter().any(|change| change.key == stored.key)
    });
    if waiting.is_empty() {
        return Ok(());
    }
    let mut ended = Vec::new();
    for workflow in ending {
        let unreceived = find_unreceived(records, &workflow, &write.unit).await?;
        ended.push(EndedWorkflow { event_type: workflow.event_type, unreceived });
    }
    for stored in &waiting {
        if let Some(turn) = drop_copies(records, stored, &ended, now).await? {
            turn.finish(&mut write.unit);
        }
    }
    if let Some(report) = write.unit.workflow.take() {
        add_notes(write, &report);
        commit.effects.splice(1..1, report.superseded_wakes.into_iter().map(Effect::CancelScheduled));
    }
    Ok(())
}

/// The new records of the workflows that end, and whose signals may have copies.
fn find_ending(concerned: &[StoredWorkflow], unit: &UnitOfWork) -> Result<Vec<Workflow>, WorkflowError> {
    let mut ending = Vec::new();
    for stored in concerned.iter().filter(|stored| stored.workflow.as_ref().is_some_and(Workflow::may_share_signals)) {
        let change = unit.writes.iter().find(|change| change.key == stored.key);
        let Some(value) = change.and_then(|change| change.value.as_ref()) else { continue };
        let workflow =
            Workflow::decode(value).map_err(|source| WorkflowError::Unreadable { key: stored.key.clone(), source })?;
        if workflow.has_ended() {
            ending.push(workflow);
        }
    }
    Ok(ending)
}

/// The signals that the commit turns into dead letters, and those that it leaves to later wakes.
async fn find_unreceived(
    records: WorkflowRecords<'_>,
    workflow: &Workflow,
    unit: &UnitOfWork,
) -> Result<BTreeSet<EventId>, WorkflowError> {
    let rejected = unit.outgoing.iter().filter_map(|outgoing| RejectedSignal::of(&outgoing.message));
    let rejected = rejected.filter(|signal| signal.workflow == workflow.event_type);
    let mut unreceived: BTreeSet<EventId> = rejected.map(|signal| signal.event_id).collect();
    visit_signals(records, workflow, |_, signal| _ = unreceived.insert(signal.message.event_id)).await?;
    Ok(unreceived)
}

/// `None` if the workflow has no such copy.
async fn drop_copies(
    records: WorkflowRecords<'_>,
    stored: &StoredWorkflow,
    ended: &[EndedWorkflow],
    now: Timestamp,
) -> Result<Option<Turn>, WorkflowError> {
    let (Some(workflow), Some(mut turn)) = (&stored.workflow, Turn::resume(stored, now)) else { return Ok(None) };
    let mut has_dropped = false;
    let drop_if_received = |slot: SignalSlot, signal: KeptSignal| {
        let has_received = |other: &&EndedWorkflow| {
            signal.was_sent_to(&other.event_type) && !other.unreceived.contains(&signal.message.event_id)
        };
        if let Some(receiver) = ended.iter().find(has_received) {
            turn.drop_copy(&slot, &signal, &receiver.event_type);
            has_dropped = true;
        }
    };
    visit_signals(records, workflow, drop_if_received).await?;
    Ok(has_dropped.then_some(turn))
}

async fn visit_signals(
    records: WorkflowRecords<'_>,
    workflow: &Workflow,
    mut visit: impl FnMut(SignalSlot, KeptSignal),
) -> Result<(), WorkflowError> {
    let read = |slot: SignalSlot| async move {
        let signal = records.data::<KeptSignal>(&workflow.signal_key(&slot)).await;
        signal.map(|signal| (slot, signal))
    };
    let mut signals = stream::iter(workflow.signal_slots()).map(read).buffered(CONCURRENT_READS);
    while let Some(read) = signals.next().await {
        let (slot, signal) = read?;
        visit(slot, signal);
    }
    Ok(())
}

fn add_notes(write: &mut StoreWrite, report: &TurnReport) {
    let notes = report.notes.join("; ");
    let outcome = write.outcome.as_mut().map(|outcome| (&mut outcome.reason, &mut outcome.reason_kind));
    let history = write.history.as_mut().map(|line| (&mut line.reason, &mut line.reason_kind));
    for (reason, kind) in outcome.into_iter().chain(history) {
        if reason.is_none() || !ReasonKind::may_quote(*kind) {
            *kind = report.reason_kind();
        }
        let text = reason.as_ref().map_or_else(|| notes.clone(), |earlier| format!("{earlier}; {notes}"));
        *reason = Some(clip(&text));
    }
}
