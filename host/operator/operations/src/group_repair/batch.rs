//! Accepts the actions of one batch of a group.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    mem::take,
};

use serde::{Deserialize, Serialize};
use sprag_api::{
    Caller, Error, EventAction, Result,
    view::{GroupResult, Refused},
};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, EventId},
    outcome::Outcome,
    seal::Seal,
    time::Timestamp,
};
use sprag_endpoints::MessageMasking;
use sprag_store::{
    ActionTarget, NewAction,
    query::{AuditEntry, EventRow, FailureGroup},
};
use tokio::sync::OnceCell;

use crate::{
    draft::{Draft, idempotency_key, not_kept},
    event_letters::{EventLetters, LetterIndex},
    outcome_rules::check_state,
    race::RaceGuard,
};

/// Messages stay in memory until they are written, so a batch with more takes several transactions.
const TRANSACTION_BYTES: usize = 64 << 20;

/// The stored request of a group's job.
#[derive(Serialize, Deserialize)]
pub(super) struct RepairRequest {
    pub(super) endpoint: EndpointName,
    /// For the audit log.
    pub(super) target: String,
    pub(super) reason: Option<String>,
    /// The events that have passed the request's checks. This is the audit entry's count.
    pub(super) planned: u64,
    pub(super) idempotency_key: String,
    /// Without actions and refusals.
    pub(super) result: GroupResult,
}

/// A stored part of the job. Each planned event becomes an action or a refusal.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) planned: Vec<PlannedEvent>,
    pub(super) actions: Vec<ActionId>,
    pub(super) refused: Vec<Refused>,
}

/// An event as the request has read it.
#[derive(Serialize, Deserialize)]
pub(super) struct PlannedEvent {
    pub(super) id: EventId,
    pub(super) at: Timestamp,
    pub(super) attempts: u32,
}

pub(super) struct BatchWriter<'a> {
    pub(super) guard: RaceGuard<'a>,
    pub(super) masking: &'a MessageMasking,
    pub(super) seal: &'a Seal,
    pub(super) request: &'a RepairRequest,
    /// Has an idempotency key.
    pub(super) caller: &'a Caller,
    pub(super) entry: AuditEntry,
    /// Read once for the job, before it resubmits its first dead-lettered event.
    pub(super) letters: &'a OnceCell<LetterIndex>,
}

impl BatchWriter<'_> {
    /// `audit` is the entry that the job's batches share, once there is one.
    pub(super) async fn accept(&self, batch: &mut Batch, audit: &mut Option<i64>) -> Result<()> {
        let endpoint = self.guard.endpoint;
        let planned = take(&mut batch.planned);
        let ids = Vec::from_iter(planned.iter().map(|event| event.id.clone()));
        let key = |id: &EventId| idempotency_key(self.request.result.kind, endpoint, id.as_str(), self.caller);
        let keys = Vec::from_iter(ids.iter().filter_map(key));
        let targets = endpoint.store.action_targets(&endpoint.name, &ids).await?;
        let mut targets: HashMap<_, _> = targets.into_iter().map(|it| (it.row.outcome.event_id.clone(), it)).collect();
        // After the events, so that the effect of this job's own action is never taken for another operator's.
        let known = endpoint.store.actions_of_keys(&keys).await?;
        let mut letters = self.find_letters(&targets).await?;

        let mut accepted = HashSet::new();
        let mut drafts = Vec::new();
        let mut bytes = 0;
        for (event, known) in planned.into_iter().zip(known) {
            if let Some(known) = known {
                audit.get_or_insert(known.audit);
                batch.actions.push(self.guard.public_id(known.id));
                continue;
            }
            match self.draft(&event, targets.remove(&event.id)).await {
                Ok(action) => {
                    bytes += action.control.body.len();
                    drafts.push((event.id, action));
                }
                Err(error) => batch.refused.push(refusal(event.id, error)?),
            }
            if bytes >= TRANSACTION_BYTES {
                accepted.extend(self.write(take(&mut drafts), batch, audit).await?);
                bytes = 0;
            }
        }
        accepted.extend(self.write(drafts, batch, audit).await?);
        letters.retain(|event| accepted.contains(event));
        letters.remove(endpoint).await;
        Ok(())
    }

    async fn find_letters(&self, targets: &HashMap<EventId, ActionTarget>) -> Result<EventLetters> {
        let dead =
            targets.values().map(|target| &target.row.outcome).filter(|event| event.outcome == Outcome::DeadLettered);
        let events = Vec::from_iter(dead.map(|event| (event.event_id.clone(), event.source_id.clone())));
        if events.is_empty() {
            return Ok(EventLetters::default());
        }
        let endpoint = self.guard.endpoint;
        let index = self.letters.get_or_try_init(|| LetterIndex::read(endpoint, self.seal)).await?;
        index.letters_of(endpoint, self.seal, &events, &BTreeSet::new()).await
    }

    async fn draft(&self, event: &PlannedEvent, target: Option<ActionTarget>) -> Result<NewAction> {
        let Self { guard, masking, seal, caller, .. } = self;
        let kind = self.request.result.kind;
        let missing = || Error::NotFound("the event no longer exists".to_owned());
        let ActionTarget { mut row, message } = target.ok_or_else(missing)?;
        guard.check_planned(&row, event.at, event.attempts).await?;
        let group = FailureGroup::key_of_event(&row.endpoint, &row.outcome);
        guard.check_event(&row).await?;
        remove_reason(&mut row);
        check_outcome(masking, kind, &row)?;
        // An automatic retry can have handed the event off, or failed with another error.
        if !self.request.result.group.split(',').any(|key| group.as_deref() == Some(key)) {
            return Err(Error::Conflict(format!("event {:?} is no longer in the group", event.id.as_str())));
        }
        let request = EventAction::new(kind, event.id.as_str(), &row.endpoint);
        let request = EventAction { reason: self.request.reason.clone(), ..request };
        let draft = Draft { guard, seal, row: &row, request: &request, caller };
        if kind == ActionKind::Resubmit && message.is_some() {
            return draft.resubmit(message);
        }
        draft.complete(&*guard.endpoint.records).await
    }

    /// Returns the events whose actions were accepted.
    async fn write(
        &self,
        drafts: Vec<(EventId, NewAction)>,
        batch: &mut Batch,
        audit: &mut Option<i64>,
    ) -> Result<Vec<EventId>> {
        if drafts.is_empty() {
            return Ok(Vec::new());
        }
        let (events, actions): (Vec<_>, Vec<_>) = drafts.into_iter().unzip();
        let endpoint = self.guard.endpoint;
        let accepted = endpoint.store.append_actions(actions, self.entry.clone(), *audit).await?;
        endpoint.outbox.send_replace(());
        *audit = Some(accepted.audit);
        let mut resubmitted = Vec::new();
        for (event, result) in events.into_iter().zip(accepted.results) {
            match self.guard.public_result(result) {
                Ok(id) => {
                    batch.actions.push(id);
                    resubmitted.push(event);
                }
                Err(error) => batch.refused.push(refusal(event, error)?),
            }
        }
        Ok(resubmitted)
    }
}

/// A stored refusal must not quote the handler's reason, because an erasure does not search jobs.
pub(super) fn remove_reason(row: &mut EventRow) {
    row.outcome.reason = None;
}

pub(super) fn check_outcome(masking: &MessageMasking, kind: ActionKind, row: &EventRow) -> Result<()> {
    check_state(masking, kind, row, false)?;
    if kind == ActionKind::Resubmit && !row.has_message {
        return Err(not_kept(row));
    }
    Ok(())
}

/// Converts an error that concerns only this event, and returns any other.
pub(super) fn refusal(event_id: EventId, error: Error) -> Result<Refused> {
    match error {
        Error::Conflict(text) | Error::NotFound(text) => Ok(Refused { event_id, text }),
        other => Err(other),
    }
}
