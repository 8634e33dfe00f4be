//! Lists stored jobs, and continues interrupted group actions and erasures.

use std::sync::Arc;

use serde_json::Value;
use sprag_api::{
    Error, Page, Result,
    jobs::{self as api, FORGET, JobFilter, JobQuery},
    view::{ActionCounts, Listing},
};
use sprag_endpoints::EndpointDirectory;
use sprag_macros::async_trait;
use sprag_store::{
    Store,
    jobs::{Job, JobError, JobRun, JobWorker, Jobs, to_value},
    query,
};

use crate::{erasure::ErasureService, group_repair::GroupRepair, job_queue::HOST_WAIT};

const RESUBMIT_GROUP: &str = "resubmit-group";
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
                rows.push((position, self.view(job)));
            }
        }
        let listing = page.cut(rows, |(at, id)| format!("{at}:{id}"))?;
        Ok(Listing { items: listing.items, next: listing.next })
    }

    async fn job(&self, id: &str, query: JobQuery) -> Result<api::Job> {
        let job = if id.len() <= LONGEST_ID { self.jobs.get(id).await? } else { None };
        let job = job.ok_or_else(|| Error::NotFound(format!("there is no job {id:?}; `sprag jobs` lists them")))?;
        let mut actions = None;
        if let Some(audit) = job.audit
            && let Some(Ok(endpoint)) = job.endpoint.as_ref().map(|name| self.directory.endpoint(name))
        {
            let counts = endpoint.store.action_counts(audit).await?;
            // This reads every action, which is too slow for each poll of a large group.
            let counts_failed = job.kind == RESUBMIT_GROUP && (counts.open == 0 || query.result);
            let failed = if counts_failed { count_failed(&*endpoint.store, &job, audit).await? } else { 0 };
            actions =
                Some(ActionCounts { open: counts.open, applied: counts.applied, conflict: counts.conflict, failed });
        }
        let result = if query.result && job.ended_at.is_some() { self.jobs.result(id).await? } else { None };
        Ok(api::Job { actions, result, ..self.view(job) })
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

    fn view(&self, job: Job) -> api::Job {
        let state = match job.ended_at {
            Some(_) if job.error.is_some() => "failed",
            Some(_) => "completed",
            None if self.jobs.is_running(&job, self.directory.now()) => "running",
            None => "waiting",
        };
        api::Job {
            id: job.id,
            kind: job.kind,
            state: state.to_owned(),
            by: job.by,
            endpoint: job.endpoint,
            done: job.progress.done,
            total: job.progress.total,
            error: job.error,
            created_at: job.created_at.into(),
            ended_at: job.ended_at.map(Into::into),
            actions: None,
            result: None,
        }
    }
}

/// Counts the job's resubmissions that did not succeed. Its audit entry has them, and is usually the newest of its kind.
async fn count_failed(store: &dyn Store, job: &Job, audit: i64) -> Result<u64> {
    let filter = query::AuditFilter {
        endpoint: job.endpoint.clone(),
        verb: Some(job.kind.clone()),
        ..query::AuditFilter::default()
    };
    let mut page = query::Page { after: None, limit: 1 };
    loop {
        let listing = store.audit(&filter, &page).await?;
        if let Some(row) = listing.items.iter().find(|row| row.id == audit) {
            return Ok(row.actions.iter().filter(|action| action.has_failed()).count() as u64);
        }
        page.after = listing.next;
        if page.after.is_none() {
            return Ok(0);
        }
    }
}
