//! Lists stored jobs, and continues interrupted group actions and erasures.

use std::sync::Arc;

use serde_json::Value;
use sprag_api::{
    Error, Page, Result,
    jobs::{self as api, FORGET, JobFilter, JobQuery},
    outcomes::OutcomeState,
    view::{ActionCounts, AuditLine, Listing},
};
use sprag_endpoints::EndpointDirectory;
use sprag_macros::async_trait;
use sprag_store::{
    Store,
    jobs::{Job, JobError, JobRun, JobWorker, Jobs, to_value},
    query,
};

use crate::{convert, erasure::ErasureService, group_repair::GroupRepair, job_queue::HOST_WAIT};

const RESUBMIT_GROUP: &str = "resubmit-group";
const SKIP_GROUP: &str = "skip-group";
/// Longer ids are not looked up, because stores limit the length of keys.
const LONGEST_ID: usize = 400;
/// How often a repair's batch is tried, which takes about an hour. A corrupt message looks like an outage of its store.
const REPAIR_TRIES: u32 = 65;

pub(crate) struct JobService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) jobs: Jobs,
    pub(crate) groups: Arc<GroupRepair>,
    pub(crate) erasure: Arc<ErasureService>,
}

#[async_trait]
impl api::Jobs for JobService {
    async fn jobs(&self, filter: JobFilter, page: Page) -> Result<Listing<api::Job>> {
        let page = query::Page { after: page.after, limit: page.limit };
        let after = page.cursor(|cursor| {
            let (at, id) = cursor.split_once(':')?;
            Some((at.parse::<i64>().ok()?, id.to_owned()))
        })?;
        let mut rows = Vec::new();
        for job in self.jobs.list().await? {
            let position = (job.created_at.0, job.id.clone());
            let is_in_scope = filter.endpoint.is_none() || filter.endpoint == job.endpoint;
            if is_in_scope && after.as_ref().is_none_or(|after| position < *after) {
                rows.push((position, job));
            }
        }
        let listing = page.cut(rows, |(at, id)| format!("{at}:{id}"))?;
        let mut items = Vec::new();
        for job in listing.items {
            items.push(self.view(job, true).await?);
        }
        Ok(Listing { items, next: listing.next })
    }

    async fn job(&self, id: &str, query: JobQuery) -> Result<api::Job> {
        let job = if id.len() <= LONGEST_ID { self.jobs.get(id).await? } else { None };
        let job = job.ok_or_else(|| Error::NotFound(format!("there is no job {id:?}; `sprag jobs` lists them")))?;
        let result = if query.result && job.ended_at.is_some() { self.jobs.result(id).await? } else { None };
        Ok(api::Job { result, ..self.view(job, query.result).await? })
    }

    async fn resume_jobs(&self) {
        self.jobs.serve(self).await;
    }
}

#[async_trait]
impl JobWorker for JobService {
    fn can_run(&self, job: &Job) -> bool {
        let is_overdue = self.directory.now().since(job.updated_at) > HOST_WAIT;
        matches!(job.kind.as_str(), FORGET | RESUBMIT_GROUP | "skip-group") && (self.has_endpoints(job) || is_overdue)
    }

    async fn work(&self, run: &JobRun) -> std::result::Result<Value, JobError> {
        if !self.has_endpoints(run.job()) {
            let text = "no host with the job's endpoints has run for a day; repeat the command";
            return Err(JobError::Failed(text.to_owned()));
        }
        if run.job().kind == FORGET {
            return self.erasure.resume(run).await;
        }
        match self.groups.run(run).await.map_err(JobError::from) {
            Err(JobError::Retry(text)) if run.job().failures + 1 >= REPAIR_TRIES => {
                Err(JobError::Failed(format!("{text}. Repeat the command")))
            }
            result => Ok(to_value(&result?)?),
        }
    }
}

impl JobService {
    fn has_endpoints(&self, job: &Job) -> bool {
        match &job.endpoint {
            Some(name) => self.directory.endpoint(name).is_ok(),
            None => self.erasure.has_endpoints(job),
        }
    }

    /// Unless `is_detailed`, the actions are only counted while some are open, because reading each is too slow for
    /// every poll of a large group.
    async fn view(&self, job: Job, is_detailed: bool) -> Result<api::Job> {
        let mut actions = None;
        let mut entry = None;
        if let Some(audit) = job.audit
            && let Some(Ok(endpoint)) = job.endpoint.as_ref().map(|name| self.directory.endpoint(name))
        {
            let counts = endpoint.store.action_counts(audit).await?;
            if is_detailed || counts.open == 0 {
                entry = audit_entry(&*endpoint.store, audit).await?;
            }
            let counted =
                ActionCounts { open: counts.open, applied: counts.applied, conflict: counts.conflict, failed: 0 };
            actions = Some(entry.as_ref().map_or(counted, |entry| entry.actions));
        }
        let accepted = match (job.audit, actions) {
            (None, _) => [RESUBMIT_GROUP, SKIP_GROUP].contains(&job.kind.as_str()).then_some(0),
            (Some(_), Some(it)) if entry.is_some() || it.open > 0 => Some(it.open + it.applied + it.conflict),
            // Another host has its endpoint, or its audit entry is purged.
            (Some(_), _) => None,
        };
        let refused = accepted.map_or(0, |accepted| job.progress.done.saturating_sub(accepted));
        let counts = actions.unwrap_or_default();
        let outcome = match job.ended_at {
            None => Some(OutcomeState::Open),
            Some(_) if counts.open > 0 => Some(OutcomeState::Open),
            Some(_) if job.error.is_some() || counts.failed > 0 => Some(OutcomeState::Failed),
            Some(_) if job.audit.is_some() && accepted.is_none() => None,
            Some(_) if refused + counts.conflict > 0 => Some(OutcomeState::Refused),
            Some(_) => Some(OutcomeState::Completed),
        };
        let state = match job.ended_at {
            Some(_) if job.error.is_some() => "failed",
            Some(_) => "completed",
            None if self.jobs.is_running(&job, self.directory.now()) => "running",
            None => "waiting",
        };
        let (target, reason) = entry.map(|entry| (entry.target, entry.reason)).unzip();
        Ok(api::Job {
            id: job.id,
            kind: job.kind,
            state: state.to_owned(),
            outcome,
            target,
            reason: reason.flatten(),
            by: job.by,
            endpoint: job.endpoint,
            done: job.progress.done,
            total: job.progress.total,
            error: job.error,
            created_at: job.created_at.into(),
            ended_at: job.ended_at.map(Into::into),
            actions,
            refused,
            result: None,
        })
    }
}

async fn audit_entry(store: &dyn Store, id: i64) -> Result<Option<AuditLine>> {
    let from = query::Page { after: Some(id.saturating_add(1).to_string()), limit: 1 };
    let row = store.audit(&query::AuditFilter::default(), &from).await?.items.pop();
    Ok(row.filter(|row| row.id == id).map(|row| convert::audit(row, id)))
}
