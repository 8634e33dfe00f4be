//! Shadow runs: replays live runs on a candidate, and reports what it would have done differently.
//!
//! The [`Sampler`] records live runs into a bounded queue. One task replays them and collects the differences in
//! memory, and [`Shadow::flush`] adds those to the report that all hosts share.

mod comparison;
pub(crate) mod erase;
mod ids;
mod merge;
mod sampler;
pub(crate) mod stored;
pub(crate) mod upgrade;

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_api::{
    Result,
    releases::{ShadowReport, ShadowType},
    shared::SharedState,
};
use sprag_endpoints::{EndpointDirectory, MaskBudget, MessageMasking, ReportMask, caller_of};
use sprag_replay::{NotHandled, Recording, Replay, Report, Sandbox};
use sprag_runtime::{LoadError, RunInput, RunOutput, recording::DecodeError};
use sprag_worker::handlers::Handler;
use tokio::{sync::mpsc, task::JoinHandle};

use self::{
    sampler::{Sample, Sampler, ShadowThrottle},
    stored::{RETENTION, key},
};
use crate::record::StoredTrial;

/// Starts a host's shadow trials, which share one throttle.
pub(crate) struct ShadowFactory {
    directory: EndpointDirectory,
    masking: MessageMasking,
    throttle: Arc<ShadowThrottle>,
}

impl ShadowFactory {
    pub(crate) fn new(directory: EndpointDirectory, masking: MessageMasking) -> Self {
        Self { directory, masking, throttle: Arc::default() }
    }

    /// Spawns the task that runs the candidate. It ends when the result is dropped.
    pub(crate) fn start(
        &self,
        candidate: &sprag_runtime::Handler,
        trial: &StoredTrial,
    ) -> std::result::Result<Shadow, LoadError> {
        let pending = Arc::new(Mutex::new(ShadowReport {
            name: candidate.name().clone(),
            version: trial.version,
            digest: candidate.digest().to_string(),
            started_at: trial.started_at.into(),
            dropped: 0,
            types: Vec::new(),
        }));
        let runner = ShadowRunner {
            sandbox: Sandbox::candidate(candidate)?,
            directory: self.directory.clone(),
            masking: self.masking.clone(),
            pending: Arc::clone(&pending),
        };
        let recording_limit = candidate.config().limits.recording;
        let (sampler, samples) = Sampler::new(trial.percent, recording_limit, Arc::clone(&self.throttle));
        let task = tokio::spawn(runner.run(samples, Arc::clone(&self.throttle)));
        Ok(Shadow { sampler, pending, task })
    }
}

/// One host's part in a shadow trial.
pub(crate) struct Shadow {
    sampler: Sampler,
    /// The findings that are not stored yet.
    pending: Arc<Mutex<ShadowReport>>,
    task: JoinHandle<()>,
}

impl Shadow {
    /// Runs the live handler, and queues the comparison if the message is sampled and there is room.
    pub(crate) async fn run(&self, live: &dyn Handler, input: RunInput) -> RunOutput {
        self.sampler.run(live, input).await
    }

    /// Adds this host's new findings to the stored report. If that fails or is cancelled, the next call includes them.
    pub(crate) async fn flush(&self, state: &SharedState) -> Result<()> {
        self.pending.lock().dropped += self.sampler.take_dropped();
        flush(&self.pending, state).await
    }
}

impl Drop for Shadow {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn flush(pending: &Mutex<ShadowReport>, state: &SharedState) -> Result<()> {
    let mut unsaved = UnsavedFindings { pending, findings: merge::take(&mut pending.lock()) };
    if let Some(findings) = &unsaved.findings {
        let key = key(&findings.name);
        loop {
            let (stored, version) = state.get(&key).await?;
            let Some(mut report) = merge::updated(stored, findings) else { break };
            erase::remove_erased(state, &mut report).await?;
            if state.compare_and_set(&key, version, &report, Some(RETENTION)).await? {
                break;
            }
        }
    }
    unsaved.findings = None;
    Ok(())
}

/// Returns the findings to `pending` when it is dropped.
struct UnsavedFindings<'a> {
    pending: &'a Mutex<ShadowReport>,
    findings: Option<ShadowReport>,
}

impl Drop for UnsavedFindings<'_> {
    fn drop(&mut self) {
        if let Some(findings) = self.findings.take() {
            merge::add(&mut self.pending.lock(), findings);
        }
    }
}

/// Why a sample was not compared. The texts are the host's own, and quote no message data.
#[derive(Debug, thiserror::Error)]
enum SampleError {
    #[error(transparent)]
    Recording(#[from] DecodeError),
    #[error(transparent)]
    NotHandled(#[from] NotHandled),
}

/// Replays samples on the candidate, one at a time.
struct ShadowRunner {
    sandbox: Sandbox,
    directory: EndpointDirectory,
    masking: MessageMasking,
    pending: Arc<Mutex<ShadowReport>>,
}

impl ShadowRunner {
    async fn run(self, mut samples: mpsc::Receiver<Sample>, throttle: Arc<ShadowThrottle>) {
        while let Some(sample) = samples.recv().await {
            let mut turn = throttle.turn().await;
            let started = sprag_clock::real::instant();
            let comparison = self.compare(sample).await;
            merge::add_type(&mut self.pending.lock().types, comparison);
            throttle.pause(&mut turn, started.elapsed()).await;
        }
    }

    async fn compare(&self, sample: Sample) -> ShadowType {
        let origin = &sample.origin;
        match self.replay(&sample).await {
            // Most runs are equal, and need no mask.
            Ok(report) if report.conclusive && report.differences.is_empty() => origin.unchanged(),
            Ok(report) => {
                let endpoint = self.directory.endpoint(&origin.endpoint);
                let formats = endpoint.map(|endpoint| endpoint.formats.clone()).unwrap_or_default();
                let mask = ReportMask::new(self.masking.masks(), &formats, &sample.message, &report);
                let caller = caller_of(&sample.message);
                match self.masking.caller_words(caller.as_ref(), &mut MaskBudget::for_item()).await {
                    Ok(inherited) => origin.compare(&report, &mask.with_words(inherited)),
                    Err(error) => origin.not_replayed(&error.to_string()),
                }
            }
            Err(error) => origin.not_replayed(&error.to_string()),
        }
    }

    async fn replay(&self, sample: &Sample) -> std::result::Result<Report, SampleError> {
        let replay = Replay {
            recording: Recording::decode(&sample.recording)?,
            message: Arc::clone(&sample.message),
            decoded: Arc::clone(&sample.decoded),
            destinations: Arc::clone(&sample.destinations),
            current_state: None,
        };
        Ok(self.sandbox.replay(replay).await?)
    }
}

#[cfg(test)]
mod tests {
    use sprag_core::time::Timestamp;
    use sprag_store::memory::MemoryStore;

    use super::{stored::read_report, *};

    fn findings(started_at: i64, dropped: u64) -> Mutex<ShadowReport> {
        let started_at = Timestamp(started_at).into();
        Mutex::new(ShadowReport {
            name: "orders".into(),
            version: 2,
            digest: String::new(),
            started_at,
            dropped,
            types: Vec::new(),
        })
    }

    #[tokio::test]
    async fn hosts_add_to_the_report_of_the_newest_trial() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        for (started_at, dropped, expected) in [(10, 1, (10, 1)), (10, 2, (10, 3)), (20, 4, (20, 4)), (10, 8, (20, 4))]
        {
            flush(&findings(started_at, dropped), &state).await.unwrap();
            let stored = read_report(&state, &"orders".into()).await.unwrap().unwrap();
            assert_eq!((stored.started_at.0.0, stored.dropped), expected);
        }
    }

    #[tokio::test]
    async fn findings_survive_a_failed_flush_and_are_written_once() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let pending = findings(10, 5);
        let key = key(&"orders".into());
        state.set(&key, &"not a report", RETENTION).await.unwrap();
        flush(&pending, &state).await.unwrap_err();
        state.delete(&key).await.unwrap();

        flush(&pending, &state).await.unwrap();
        let first = state.get::<ShadowReport>(&key).await.unwrap();
        assert_eq!(first.0.as_ref().unwrap().dropped, 5);
        flush(&pending, &state).await.unwrap();
        assert_eq!(state.get::<ShadowReport>(&key).await.unwrap(), first);
    }
}
