//! Has a worker erase the markers that `once` keeps in the application's database.
//!
//! The host that erases may have no worker. So it stores a request, which each host with workers tries to run as a job
//! without a session. The job's lane lets one of them through, and that host stores the answer in the request.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::json;
use sprag_clock::Backoff;
use sprag_core::{
    excerpt::excerpt,
    identity::marker_scope,
    ids::{Digest, EndpointName, EventId, SessionId},
    time::Timestamp,
};
use sprag_store::Error;
use tokio::time::{Instant, sleep};

use super::{
    frames::{FORGET, WELCOME_TIMEOUT},
    hub::Hub,
    records::{Change, ErasureRequest, ErasureState, JobRecord, Lane, Lease, Row},
    run::{Job, Outcome},
};

/// How long an erasure waits for the sessions' cancelled jobs, and then for a worker to take it.
const PATIENCE: Duration = Duration::from_secs(60);
/// A worker scans its markers once per session, so a run has few sessions and much time.
const SESSIONS_PER_RUN: usize = 100;
const RUN_TIME: Duration = Duration::from_secs(300);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS: Backoff = Backoff::new(Duration::from_millis(10), MAX_POLL_INTERVAL);
const FORGOTTEN: &str = "sprag.forgotten";
const MAX_QUOTED_BYTES: usize = 1_000;

/// Why markers remain, and what to do. A worker's own words can name a session, so these must not be logged.
#[derive(Debug, thiserror::Error)]
pub enum MarkersNotErased {
    #[error("the service has no worker; start its application")]
    NoWorker,
    #[error("a cancelled job of the session still runs, and could write a marker; end it or restart its worker")]
    JobRuns,
    #[error("no worker has finished the erasure in time ({0}); check the workers with `sprag endpoints`")]
    TimedOut(String),
    #[error("{0}; correct the application")]
    Failed(String),
    #[error("the service's store has failed: {0}")]
    Store(#[from] Error),
}

impl Hub {
    /// Returns the number of markers. Call it after [`super::erase_sessions`] has cancelled the sessions' jobs.
    ///
    /// `name` identifies the caller, so that it replaces the request of its own interrupted call.
    pub async fn erase_markers(
        &self,
        name: &str,
        endpoint: &EndpointName,
        sessions: &[SessionId],
    ) -> Result<u64, MarkersNotErased> {
        let erased = async {
            let mut markers = 0u64;
            for batch in sessions.chunks(SESSIONS_PER_RUN) {
                markers = markers.saturating_add(self.erase_batch(name, endpoint, batch).await?);
            }
            Ok(markers)
        };
        let result = erased.await;
        let mut change = Change::default();
        self.records().withdraw_erasure(&mut change, name);
        change.commit(self.store()).await?;
        result
    }

    /// Whether a worker on any host has renewed its lease recently, and takes jobs or still runs one.
    pub async fn has_active_worker(&self) -> Result<bool, Error> {
        let now = self.store().now().await?;
        let is_active = |lease: Lease| {
            now.since(lease.renewed_at) < WELCOME_TIMEOUT && (lease.concurrency > 0 || lease.running > 0)
        };
        Ok(self.records().leases().await?.iter().filter_map(|row| row.value).any(is_active))
    }

    async fn erase_batch(
        &self,
        name: &str,
        endpoint: &EndpointName,
        sessions: &[SessionId],
    ) -> Result<u64, MarkersNotErased> {
        let event_id = EventId::from(format!("forget-{}", self.new_id()));
        self.await_cancelled_jobs(endpoint, sessions, &event_id).await?;
        let state = ErasureState::Waiting("no host has offered it to a worker".to_owned());
        let request = ErasureRequest { event_id, endpoint: endpoint.clone(), sessions: sessions.to_vec(), state };
        let mut change = Change::default();
        self.records().request_erasure(&mut change, name, &request);
        change.commit(self.store()).await?;
        self.erasure_due.notify_one();
        let answer = self.await_answer(name, &request).await;
        if answer.is_err() {
            // This also drops a late result, whose error could name a session.
            self.cancel(endpoint, None, &request.event_id).await?;
        }
        answer
    }

    /// A job's marker is invisible to the erasure until the job has committed it.
    async fn await_cancelled_jobs(
        &self,
        endpoint: &EndpointName,
        sessions: &[SessionId],
        event_id: &EventId,
    ) -> Result<(), MarkersNotErased> {
        let lanes = Vec::from_iter(sessions.iter().map(|session| Lane::new(endpoint, Some(session), event_id)));
        let (began, mut polls) = (Instant::now(), POLLS);
        loop {
            self.require_worker().await?;
            let rows = try_join_all(lanes.iter().map(|lane| self.read_job(lane))).await?;
            if !rows.iter().filter_map(|row| row.value.as_ref()).any(JobRecord::is_cancelled) {
                return Ok(());
            }
            if began.elapsed() >= PATIENCE {
                return Err(MarkersNotErased::JobRuns);
            }
            sleep(polls.next_delay()).await;
        }
    }

    async fn await_answer(&self, name: &str, request: &ErasureRequest) -> Result<u64, MarkersNotErased> {
        let (began, mut polls) = (Instant::now(), POLLS);
        loop {
            sleep(polls.next_delay()).await;
            // Both are read before the answer, which is stored before the job's record or its worker can go.
            let is_running = self.has_job(&request.endpoint, None, &request.event_id).await?;
            let has_worker = self.has_active_worker().await?;
            let limit = if is_running { PATIENCE + RUN_TIME } else { PATIENCE };
            match self.records().erasure(name).await?.value.map(|stored| stored.state) {
                Some(ErasureState::Erased(markers)) => return Ok(markers),
                Some(ErasureState::Failed(text)) => return Err(MarkersNotErased::Failed(text)),
                Some(ErasureState::Waiting(_)) if !has_worker => return Err(MarkersNotErased::NoWorker),
                Some(ErasureState::Waiting(_)) if began.elapsed() < limit => {}
                Some(ErasureState::Waiting(_)) if is_running => {
                    return Err(MarkersNotErased::TimedOut("it still runs".to_owned()));
                }
                Some(ErasureState::Waiting(reason)) => return Err(MarkersNotErased::TimedOut(reason)),
                None => return Err(MarkersNotErased::TimedOut("its request has expired".to_owned())),
            }
        }
    }

    async fn require_worker(&self) -> Result<(), MarkersNotErased> {
        if self.has_active_worker().await? { Ok(()) } else { Err(MarkersNotErased::NoWorker) }
    }

    /// Offers each waiting request to this host's workers once. Returns whether none still waits.
    pub(super) async fn serve_erasures(self: &Arc<Self>) -> Result<bool, Error> {
        if self.roster.lock().peers().next().is_none() {
            return Ok(false);
        }
        let rows = self.records().erasures().await?;
        let waiting = rows.iter().filter_map(|row| Some((row.name(), row.value.as_ref().filter(|it| is_waiting(it))?)));
        let served = Vec::from_iter(waiting.map(|(name, request)| self.serve_erasure(name, request)));
        Ok(try_join_all(served).await?.into_iter().all(|has_ended| has_ended))
    }

    /// Returns whether the request needs no further try.
    async fn serve_erasure(self: &Arc<Self>, name: &str, request: &ErasureRequest) -> Result<bool, Error> {
        let job = to_job(request, self.roster.lock().now());
        // After an error of the store, the job is not sent, and the next try repeats it.
        let confirm = || async { matches!(self.read_waiting(name, request).await, Ok(Some(_))) };
        let outcome = tokio::select! {
            biased;
            outcome = self.run_job(job, confirm) => outcome?,
            ended = self.await_withdrawal(name, request) => return ended.map(|()| true),
        };
        let failed = |text: &str| ErasureState::Failed(text.to_owned());
        let (state, receipt) = match outcome {
            Outcome::Result(result, receipt) => (read_result(&result.body), Some(receipt)),
            Outcome::TimedOut(receipt) => (failed("its worker has ended after the time limit"), Some(receipt)),
            Outcome::Crashed(receipt) => (failed("the erasure has ended three workers"), Some(receipt)),
            Outcome::Wait(reason) => (ErasureState::Waiting(reason), None),
        };
        let answered = ErasureRequest { state, ..request.clone() };
        while let Some(row) = self.read_waiting(name, request).await? {
            let mut change = Change::default();
            change.replace_erasure(&row, &answered);
            if change.commit(self.store()).await? {
                break;
            }
        }
        let Some(receipt) = receipt else { return Ok(false) };
        receipt.settle();
        Ok(true)
    }

    async fn await_withdrawal(&self, name: &str, request: &ErasureRequest) -> Result<(), Error> {
        loop {
            sleep(MAX_POLL_INTERVAL).await;
            if self.read_waiting(name, request).await?.is_none() {
                return Ok(());
            }
        }
    }

    /// `None` if the request has been answered, withdrawn or replaced.
    async fn read_waiting(&self, name: &str, request: &ErasureRequest) -> Result<Option<Row<ErasureRequest>>, Error> {
        let row = self.records().erasure(name).await?;
        let is_open =
            row.value.as_ref().is_some_and(|stored| stored.event_id == request.event_id && is_waiting(stored));
        Ok(is_open.then_some(row))
    }
}

fn is_waiting(request: &ErasureRequest) -> bool {
    matches!(request.state, ErasureState::Waiting(_))
}

/// The event has every attribute that a library expects of a message's.
fn to_job(request: &ErasureRequest, now: Timestamp) -> Job {
    let ErasureRequest { event_id, endpoint, sessions, .. } = request;
    let key = Digest::of(event_id.as_str().as_bytes()).to_string();
    let event = json!({
        "specversion": "1.0",
        "id": event_id,
        "source": "/forget",
        "type": FORGET,
        "time": now.to_string(),
        "spragendpoint": endpoint,
        "spragattempt": 1,
        "spragdelivery": 1,
        "spragkey": key,
        "spragdigest": key,
        "spragdispatched": now.0.to_string(),
        "datacontenttype": "application/json",
        "data": { "sessions": sessions, "scope": marker_scope(endpoint) },
    });
    Job {
        endpoint: endpoint.clone(),
        session: None,
        is_ordered: false,
        event_id: event_id.clone(),
        key,
        types: vec![FORGET.into()],
        time: RUN_TIME,
        event: event.to_string().into(),
    }
}

fn read_result(body: &[u8]) -> ErasureState {
    #[derive(Deserialize)]
    struct Answer {
        result: String,
        reply: Option<Reply>,
        kind: Option<String>,
        text: Option<String>,
    }
    #[derive(Deserialize)]
    struct Reply {
        r#type: String,
        data: Count,
    }
    #[derive(Deserialize)]
    struct Count {
        markers: u64,
    }
    let text = match serde_json::from_slice(body) {
        Ok(Answer { result, reply: Some(reply), .. }) if result == "done" && reply.r#type == FORGOTTEN => {
            return ErasureState::Erased(reply.data.markers);
        }
        Ok(Answer { result, kind, text, .. }) if result != "done" => {
            let parts = Vec::from_iter([Some(result), kind, text].into_iter().flatten());
            format!("its worker has answered {}", parts.join(": ").trim_end_matches('.'))
        }
        Ok(_) | Err(_) => format!("its worker has answered `{FORGET}` without the number of markers"),
    };
    ErasureState::Failed(excerpt(&text, MAX_QUOTED_BYTES).into_owned())
}
