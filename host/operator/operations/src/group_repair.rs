//! Resubmits or skips groups of failures, as a stored job.
//!
//! The request selects the events and stores their ids as the job's parts, so later failures never join it. Each action
//! has an idempotency key, so a batch that is repeated after a crash finds its actions instead of creating them again.

mod batch;

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use futures_util::future::join_all;
use sprag_api::{
    Caller, Error, GroupAction, Result,
    view::{GroupResult, Refused},
};
use sprag_core::{
    action::ActionKind,
    ids::{Digest, EventId},
    seal::Seal,
    time::Timestamp,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking, messages::fresh_id};
use sprag_store::{
    jobs::{JobError, JobRun, NewJob, Progress, to_value},
    query::{self, EventRow},
};
use tokio::sync::OnceCell;

use self::batch::{Batch, BatchWriter, PlannedEvent, RepairRequest, check_outcome, refusal, remove_reason};
use crate::{
    job_queue::{ID_LENGTH, JobQueue, continues},
    race::{self, RaceGuard, Snapshots},
    reason::needs_reason,
};

pub(crate) struct GroupRepair {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
    pub(crate) queue: JobQueue,
}

#[derive(Default)]
struct Plan {
    batches: Vec<Batch>,
    /// The batches' refusals with the handlers' reasons, which only the response has.
    refused: Vec<Refused>,
}

impl GroupRepair {
    /// Returns when every event's action has been accepted or refused.
    pub(crate) async fn act(
        &self,
        kind: ActionKind,
        keys: &str,
        request: GroupAction,
        caller: &Caller,
    ) -> Result<GroupResult> {
        if !matches!(kind, ActionKind::Resubmit | ActionKind::Skip) {
            return Err(Error::Invalid("a group of failures can be resubmitted or skipped".to_owned()));
        }
        if kind == ActionKind::Skip {
            needs_reason("skipping a group of failures", request.reason.as_deref())?;
        }
        let cut_off = request.until.map_or_else(|| self.directory.now(), |until| until.0);
        let snapshots = Snapshots::take(&self.directory, None).await?;
        let mut caller = caller.clone();
        if caller.job.is_none() && caller.idempotency_key.is_some() && !request.dry_run {
            let identity = to_value(&(&caller.name, &caller.idempotency_key, kind, keys, &request))?;
            let id = Digest::of(identity.to_string().as_bytes()).to_string()[..ID_LENGTH].to_owned();
            if let Some(result) = self.earlier_result(&id).await? {
                return Ok(result);
            }
            caller.job = Some(id);
        }
        let mut found = self.select(keys, &request, cut_off).await?;
        let changed = request.previewed.as_deref().map(|it| keep_previewed(&mut found, it)).unwrap_or_default();
        let mut result = GroupResult {
            group: keys.to_owned(),
            kind,
            dry_run: request.dry_run,
            cut_off: cut_off.into(),
            count: (found.len() + changed.len()) as u64,
            accepted: 0,
            refused: Vec::new(),
            events: Vec::new(),
            actions: Vec::new(),
        };
        let Some(first) = found.first() else { return Ok(GroupResult { refused: changed, ..result }) };
        let endpoint = self.directory.endpoint(&first.endpoint)?;
        let Plan { mut batches, mut refused } =
            self.plan(&snapshots.at(&self.directory, endpoint)?, kind, found).await?;
        if let Some(batch) = batches.first_mut() {
            batch.refused.extend(changed.iter().cloned());
        }
        refused.extend(changed);
        let planned = result.count - refused.len() as u64;
        if request.dry_run || planned == 0 {
            result.events = batches.into_iter().flat_map(|batch| batch.planned).map(|event| event.id).collect();
            result.refused = refused;
            if request.dry_run {
                result.count = planned;
            }
            return Ok(result);
        }
        let repair = RepairRequest {
            endpoint: endpoint.name.clone(),
            target: group_target(keys, &request),
            reason: request.reason,
            planned,
            idempotency_key: caller.idempotency_key.clone().unwrap_or(fresh_id()?.to_string()),
            result,
        };
        let mut result = self.start(repair, batches, &caller).await?;
        let unplanned = BTreeSet::from_iter(refused.iter().map(|it| &it.event_id));
        result.refused.retain(|it| !unplanned.contains(&it.event_id));
        result.refused = [refused, result.refused].concat();
        Ok(result)
    }

    /// Accepts the batches from the job's cursor on, and collects the results of all.
    pub(crate) async fn run(&self, run: &JobRun) -> Result<GroupResult> {
        let job = run.job();
        let request: RepairRequest = run.request()?;
        let endpoint = self.directory.endpoint(&request.endpoint)?;
        let idempotency_key = Some(request.idempotency_key.clone());
        let caller = Caller { name: job.by.clone(), idempotency_key, ..Caller::default() };
        let next: usize = run.cursor()?.unwrap_or(0);
        let mut audit = job.audit;
        let mut result = request.result.clone();
        let letters = OnceCell::new();
        for index in 0..job.parts {
            let mut batch: Batch = run.part(index).await?;
            if index >= next {
                let snapshots = Snapshots::take(&self.directory, Some(&endpoint.name)).await?;
                let target = request.target.clone();
                let writer = BatchWriter {
                    guard: snapshots.at(&self.directory, endpoint)?,
                    masking: &self.masking,
                    seal: &self.seal,
                    request: &request,
                    caller: &caller,
                    letters: &letters,
                    entry: self.audit.entry(
                        Some(&endpoint.name),
                        &caller,
                        &job.kind,
                        target,
                        request.reason.clone(),
                        request.planned,
                    ),
                };
                writer.accept(&mut batch, &mut audit).await?;
                let done = result.actions.len() + result.refused.len() + batch.actions.len() + batch.refused.len();
                run.save_part(index, &batch, Progress { done: done as u64, total: Some(result.count) }, audit).await?;
            }
            result.actions.extend(batch.actions);
            result.refused.extend(batch.refused);
        }
        result.accepted = result.actions.len() as u64;
        Ok(result)
    }

    async fn start(&self, request: RepairRequest, batches: Vec<Batch>, caller: &Caller) -> Result<GroupResult> {
        let mut job = NewJob {
            kind: format!("{}-group", request.result.kind.name()),
            endpoint: Some(request.endpoint.clone()),
            total: Some(request.result.count),
            request: to_value(&request)?,
            ..NewJob::default()
        };
        for batch in batches {
            job.parts.push(to_value(&batch)?);
        }
        let run = self.queue.start(job, caller).await?;
        let id = run.job().id.clone();
        let result = run.hold(self.run(&run)).await;
        let outcome = match &result {
            Ok(result) => Ok(to_value(result)?),
            Err(error) => Err(JobError::from(error.clone())),
        };
        if let Err(error) = run.end(outcome).await {
            tracing::warn!(job = id, %error, "cannot store the outcome of a job; it will continue from its cursor");
        }
        result.map_err(|error| continues(&id, error))
    }

    /// The response to a repeated request, if the first one has started this job.
    async fn earlier_result(&self, id: &str) -> Result<Option<GroupResult>> {
        let Some(job) = self.queue.jobs.get(id).await? else { return Ok(None) };
        if job.ended_at.is_none() {
            return Err(continues(id, Error::Unavailable("the first request with this key is unfinished".to_owned())));
        }
        match job.error {
            Some(error) => Err(Error::Conflict(format!("job {id} has failed: {error}"))),
            None => Ok(self.queue.jobs.result(id).await?),
        }
    }

    async fn plan(&self, guard: &RaceGuard<'_>, kind: ActionKind, mut rows: Vec<EventRow>) -> Result<Plan> {
        let mut plan = Plan::default();
        for rows in rows.chunks_mut(self.queue.batch_size) {
            let mut batch = Batch::default();
            // During another repair, each check reads an open action. Concurrent reads share a statement.
            let checks = Vec::from_iter(rows.iter().map(|row| guard.check_event(row)));
            let races = join_all(checks).await;
            for (row, race) in rows.iter_mut().zip(races) {
                let id = row.outcome.event_id.clone();
                let check = |row: &EventRow| race.clone().and_then(|()| check_outcome(&self.masking, kind, row));
                if let Err(error) = check(row) {
                    plan.refused.push(refusal(id.clone(), error)?);
                }
                remove_reason(row);
                match check(row) {
                    Ok(()) => {
                        batch.planned.push(PlannedEvent { id, at: row.outcome.at, attempts: row.outcome.attempts })
                    }
                    Err(error) => batch.refused.push(refusal(id, error)?),
                }
            }
            plan.batches.push(batch);
        }
        Ok(plan)
    }

    /// In order of arrival: a session can have many unsupported events, and they must not overtake each other.
    async fn select(&self, keys: &str, request: &GroupAction, cut_off: Timestamp) -> Result<Vec<EventRow>> {
        let mut found = Vec::new();
        for key in keys.split(',').collect::<BTreeSet<_>>() {
            let events = self.group_events(request, key, cut_off).await?;
            // A mistyped key among several would let the other groups overtake the one that was meant.
            if events.is_empty() && !request.dry_run && request.previewed.is_none() {
                let group = group_target(key, request);
                let winner = race::last_in_group(&self.directory, key, request.session.as_ref()).await?;
                return Err(Error::NotFound(format!("no failures are in group {group:?} until {cut_off}{winner}")));
            }
            found.extend(events);
        }
        if found.windows(2).any(|pair| pair[0].endpoint != pair[1].endpoint) {
            let text = "these groups belong to different endpoints; act on one endpoint at a time";
            return Err(Error::Invalid(text.to_owned()));
        }
        found.sort_by_key(|row| row.ordinal);
        Ok(found)
    }

    /// The events of a group that last changed at or before `until`.
    async fn group_events(&self, request: &GroupAction, key: &str, until: Timestamp) -> Result<Vec<EventRow>> {
        let mut outcomes = query::FailureGroup::OUTCOMES.to_vec();
        outcomes.retain(|outcome| request.outcome.is_empty() || request.outcome.contains(outcome));
        if outcomes.is_empty() {
            return Ok(Vec::new());
        }
        let filter = query::EventFilter {
            outcomes,
            error_text: request.error.clone(),
            group: Some(key.to_owned()),
            session: request.session.clone(),
            digest: request.digest.clone(),
            since: request.since.map(|since| since.0),
            // The store's bound is exclusive, the operator's is not.
            until: Some(until.after(Duration::from_millis(1))),
            ..Default::default()
        };
        let mut found = Vec::new();
        for store in self.directory.stores().iter() {
            let mut page = query::Page { after: None, limit: 1_000 };
            loop {
                let listing = store.events(&filter, &page).await?;
                found.extend(listing.items);
                page.after = listing.next;
                if page.after.is_none() {
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// Removes the events that the preview did not have. Returns a refusal for each previewed one that is missing.
fn keep_previewed(found: &mut Vec<EventRow>, previewed: &[EventId]) -> Vec<Refused> {
    let mut missing = HashSet::<&EventId>::from_iter(previewed);
    found.retain(|row| missing.remove(&row.outcome.event_id));
    let text = "it has been resolved, or has run again, since the preview";
    let missing = previewed.iter().filter(|id| missing.remove(*id));
    missing.map(|id| Refused { event_id: id.clone(), text: text.to_owned() }).collect()
}

/// The audit log's target: the groups, with the filters of the request.
fn group_target(keys: &str, request: &GroupAction) -> String {
    let parts = [
        ("session", request.session.as_ref().map(ToString::to_string)),
        ("version", request.digest.clone()),
        ("since", request.since.as_ref().map(ToString::to_string)),
    ];
    let parts = parts.into_iter().filter_map(|(name, value)| Some(format!(" {name} {}", value?)));
    std::iter::once(keys.to_owned()).chain(parts).collect()
}
