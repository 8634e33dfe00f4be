//! Runs an erasure as a stored job, in batches of sessions.
//!
//! Only the job's cursor names sessions and state keys, and they are removed from it before the engine rewrites its
//! file. The full report therefore reaches only the request that has run the job. The stored result is a [`summary`].

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sprag_api::{
    Caller, Error, Result,
    erasure::{Forget, ForgetReport, NotReached},
    jobs::FORGET,
};
use sprag_core::{
    ids::{EndpointName, SessionId},
    time::Timestamp,
};
use sprag_store::{
    jobs::{self, JobError, JobRun, NewJob, Progress, to_value},
    query::{AuditEntry, AuditFilter, Page},
};

use super::{ErasureService, Job, callees::Callees, markers};
use crate::job_queue::{HOST_WAIT, continues};

/// How often a batch is tried when no request waits for its error. The delays add up to a few minutes.
const BACKGROUND_TRIES: u32 = 10;

#[derive(Serialize, Deserialize)]
struct ErasureRequest {
    /// Those of the host that received the request. A host without them would miss data.
    endpoints: Vec<EndpointName>,
    /// The time of the audit entries.
    at: Timestamp,
}

#[derive(Default, Serialize, Deserialize)]
struct Cursor {
    /// `None` when all rows have been erased.
    request: Option<Forget>,
    /// Empty until the called sessions are known.
    batches: Vec<Vec<SessionId>>,
    next: usize,
    summary: ForgetReport,
}

impl Cursor {
    fn progress(&self) -> Progress {
        let count = |batches: &[Vec<SessionId>]| batches.iter().flatten().count() as u64;
        Progress { done: count(&self.batches[..self.next]), total: Some(count(&self.batches)) }
    }
}

impl ErasureService {
    pub(super) async fn start(
        &self,
        request: Forget,
        not_reached: Vec<NotReached>,
        caller: &Caller,
    ) -> Result<ForgetReport> {
        let endpoints = self.directory.endpoints().iter().map(|endpoint| endpoint.name.clone()).collect();
        let empty = ForgetReport { not_reached, ..ForgetReport::default() };
        let job = NewJob {
            kind: FORGET.to_owned(),
            total: Some(request.sessions.len() as u64),
            request: to_value(&ErasureRequest { endpoints, at: self.directory.now() })?,
            cursor: to_value(&Cursor { request: Some(request), summary: empty, ..Cursor::default() })?,
            ..NewJob::default()
        };
        let run = self.queue.start(job, caller).await?;
        let id = run.job().id.clone();
        let result = run.hold(Box::pin(self.erase(&run, true))).await;
        let outcome = match &result {
            Ok(report) => conclude(&run, report),
            Err(error) => Err(JobError::Failed(log_failure(&run, error) + ". Repeat the command")),
        };
        if let Err(error) = run.end(outcome).await {
            if result.is_err() {
                return Err(continues(&id, error.into()));
            }
            // All rows are erased, and this is the only copy of the full report.
            tracing::warn!(job = id, %error, "cannot store the outcome of a job; it will continue from its cursor");
        }
        let report = result.map_err(incomplete)?;
        if markers::are_left(&report) { Err(markers::describe_failure(&report)) } else { Ok(report) }
    }

    pub(crate) async fn resume(&self, run: &JobRun) -> std::result::Result<Value, JobError> {
        self.check_still_wanted(run).await?;
        let is_last_try = run.job().failures + 1 >= BACKGROUND_TRIES;
        match self.erase(run, is_last_try).await {
            Ok(report) => conclude(run, &report),
            Err(error) if !is_last_try => Err(JobError::Retry(log_failure(run, &error))),
            Err(error) => Err(JobError::Failed(log_failure(run, &error) + ". Repeat the command")),
        }
    }

    pub(crate) fn has_endpoints(&self, job: &jobs::Job) -> bool {
        let request = ErasureRequest::deserialize(&job.request);
        request.is_ok_and(|request| request.endpoints.iter().all(|name| self.directory.endpoint(name).is_ok()))
    }

    /// The sessions may be in use again after a long interruption, or after the command was repeated. The audit log
    /// also shows a repeat on a host without jobs.
    async fn check_still_wanted(&self, run: &JobRun) -> Result<()> {
        let cursor: Cursor = run.cursor()?.unwrap_or_default();
        let Some(request) = &cursor.request else { return Ok(()) };
        let ErasureRequest { at, .. } = run.request()?;
        if self.directory.now().since(at) > HOST_WAIT {
            return Err(Error::Conflict("the erasure is incomplete and over a day old; repeat the command".into()));
        }
        let later = AuditFilter { since: Some(at.after(Duration::from_millis(1))), ..AuditFilter::default() };
        let repeated = self.audited_sessions(later).await?;
        if request.sessions.iter().chain(cursor.batches.iter().flatten()).any(|session| repeated.contains(session)) {
            let text = "a later erasure names one of its sessions. Unless that covered everything, repeat the command";
            return Err(Error::Conflict(text.into()));
        }
        Ok(())
    }

    async fn erase(&self, run: &JobRun, is_last_try: bool) -> Result<ForgetReport> {
        let mut cursor: Cursor = run.cursor()?.unwrap_or_default();
        let mut report = cursor.summary.clone();
        if let Some(request) = cursor.request.clone() {
            report = self.erase_rows(run, &request, &mut cursor).await?;
            // After a restart of the host, its workers need a moment to connect. The cursor still has the sessions.
            if markers::are_left(&report) && !is_last_try {
                return Err(Error::Unavailable(markers::SUMMARY.into()));
            }
            run.save(&Cursor { summary: summary(&report), ..Cursor::default() }, cursor.progress()).await?;
        }
        self.config()?.remnants.remove().await?;
        Ok(report)
    }

    async fn erase_rows(&self, run: &JobRun, request: &Forget, cursor: &mut Cursor) -> Result<ForgetReport> {
        let config = self.config()?;
        let mut job = Job::new(self, config, request).await?;
        job.report.counts = cursor.summary.counts.clone();
        let mut not_reached = cursor.summary.not_reached.clone();
        if cursor.batches.is_empty() {
            let requested = job.selection.sessions.clone();
            let callees = self.find_callees(run, request, &mut job).await?;
            job.note_callees(&callees, request.follow_calls, &mut not_reached);
            let levels = if request.follow_calls { callees.levels } else { vec![requested] };
            // Callers go last, because their journals and events lead to their callees.
            for level in levels.into_iter().rev() {
                cursor.batches.extend(Vec::from_iter(level).chunks(self.queue.batch_size).map(<[_]>::to_vec));
            }
            cursor.summary = summary(&job.to_report(not_reached.clone()));
            run.save(cursor, cursor.progress()).await?;
        } else {
            job.report.sessions = cursor.batches.concat();
        }
        if cursor.batches.len() > cursor.next + 1 {
            // A session of a later batch could otherwise publish to one that is already erased.
            job.selection.sessions = cursor.batches[cursor.next..].iter().flatten().cloned().collect();
            job.stop_sessions().await?;
        }
        while let Some(sessions) = cursor.batches.get(cursor.next) {
            job.selection.sessions = sessions.iter().cloned().collect();
            job.erase_selection().await?;
            cursor.next += 1;
            cursor.summary = summary(&job.to_report(not_reached.clone()));
            run.save(cursor, cursor.progress()).await?;
        }
        job.report.counts.saved_responses = config.remnants.visit_saved_responses(&job.report.sessions, true).await?;
        not_reached.extend(Box::pin(job.erase_markers(&run.job().id)).await);
        Ok(job.to_report(not_reached))
    }

    /// Audits each session before its first change. With `follow_calls`, this empties the queues of the requested and
    /// the called sessions, until none of their workflows can call another.
    async fn find_callees(&self, run: &JobRun, request: &Forget, job: &mut Job<'_>) -> Result<Callees> {
        let requested = job.selection.sessions.clone();
        self.write_audit(run, request, &requested).await?;
        if !request.follow_calls {
            return self.search(&job.selection).find(&requested).await;
        }
        loop {
            job.stop_sessions().await?;
            let callees = self.search(&job.selection).find(&requested).await?;
            let found = &callees.called() - &job.selection.sessions;
            if found.is_empty() {
                return Ok(callees);
            }
            self.write_audit(run, request, &found).await?;
            job.selection.sessions.extend(found);
        }
    }

    async fn write_audit(&self, run: &JobRun, request: &Forget, sessions: &BTreeSet<SessionId>) -> Result<()> {
        let ErasureRequest { at, .. } = run.request()?;
        let caller = Caller { name: run.job().by.clone(), ..Caller::default() };
        let until = Some(at.after(Duration::from_millis(1)));
        let own = AuditFilter { by: Some(caller.name.clone()), since: Some(at), until, ..AuditFilter::default() };
        let audited = if run.job().runs > 1 { self.audited_sessions(own).await? } else { BTreeSet::new() };
        for session in sessions.difference(&audited) {
            let entry = self.audit.entry(None, &caller, FORGET, session.to_string(), request.reason.clone(), 1);
            self.audit.write(AuditEntry { at, ..entry }).await?;
        }
        Ok(())
    }

    /// The sessions of the erasures that match the filter.
    async fn audited_sessions(&self, filter: AuditFilter) -> Result<BTreeSet<SessionId>> {
        let filter = AuditFilter { verb: Some(FORGET.to_owned()), ..filter };
        let mut sessions = BTreeSet::new();
        for store in self.directory.stores().iter() {
            let mut page = Page { after: None, limit: 1_000 };
            loop {
                let listing = store.audit(&filter, &page).await?;
                sessions.extend(listing.items.into_iter().map(|row| SessionId::from(row.entry.target)));
                page.after = listing.next;
                if page.after.is_none() {
                    break;
                }
            }
        }
        Ok(sessions)
    }
}

/// The outcome of a job that has erased all of Sprag's own data.
fn conclude(run: &JobRun, report: &ForgetReport) -> std::result::Result<Value, JobError> {
    if markers::are_left(report) {
        tracing::warn!(job = run.job().id, "an erasure is incomplete: {}", markers::SUMMARY);
        return Err(JobError::Failed(format!("{}. Repeat the command", markers::SUMMARY)));
    }
    Ok(to_value(&summary(report))?)
}

/// The report without the ids of sessions and events, and without state keys.
fn summary(report: &ForgetReport) -> ForgetReport {
    let has_others = !report.related.is_empty() || report.called.iter().any(|it| !report.sessions.contains(it));
    let others = NotReached::new("other-sessions", "Other sessions that received messages or calls from these.");
    let mut not_reached = Vec::new();
    for note in report.not_reached.iter().chain(has_others.then_some(&others)) {
        let text = match note.kind.as_str() {
            "shared-callees" => "Called sessions that also have the workflows or calls of others.",
            "unknown-callees" => "Calls that only an unreadable or partly erased journal has.",
            "unreadable-recordings" => "Recordings that the host cannot read. Repeat the command on the newest host.",
            markers::MARKERS => markers::SUMMARY,
            _ => &note.text,
        };
        let note = NotReached::new(&note.kind, text);
        if !not_reached.contains(&note) {
            not_reached.push(note);
        }
    }
    ForgetReport { erased: true, counts: report.counts.clone(), not_reached, ..ForgetReport::default() }
}

/// Returns the text to store. The error itself can name a session or a key.
fn log_failure(run: &JobRun, error: &Error) -> String {
    tracing::warn!(job = run.job().id, %error, "an erasure is incomplete");
    format!("the erasure is incomplete ({}); the host's log has the cause", error.code())
}

fn incomplete(error: Error) -> Error {
    let text = format!("the erasure is incomplete: {error}. Run the same command again to finish it");
    if matches!(error, Error::Full(_)) { Error::Full(text) } else { Error::Unavailable(text) }
}
