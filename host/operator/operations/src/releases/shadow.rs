//! Shadow runs: replays live runs on a candidate, and reports what it would have done differently.
//!
//! The [`Sampler`] records live runs into a bounded queue. One task replays them and collects the differences in memory,
//! and [`Shadow::flush`] adds those to the report that all hosts share.

mod comparison;
pub(super) mod erase;
mod ids;
mod merge;
mod sampler;

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_api::{
    Result,
    mask::Masks,
    releases::{Percent, ShadowReport, ShadowType},
    shared::SharedState,
};
use sprag_core::{
    format::FormatConfig,
    ids::{EndpointName, HandlerName},
    time::Timestamp,
};
use sprag_replay::{Recording, Replay, Report, Sandbox};
use sprag_runtime::{LoadError, RunInput, RunOutput};
use sprag_worker::handlers::Handler;
use tokio::{sync::mpsc, task::JoinHandle};

pub(super) use self::sampler::Throttle;
use self::sampler::{Sample, Sampler};
use crate::{Host, replay::view::ReportMask};

/// How long a report is kept after its last change.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// One host's part in a shadow trial.
pub(super) struct Shadow {
    sampler: Sampler,
    /// The findings that are not stored yet.
    pending: Arc<Mutex<ShadowReport>>,
    task: JoinHandle<()>,
}

impl Shadow {
    /// Spawns the task that runs the candidate; it ends when the result is dropped. `started_at` identifies the trial.
    pub(super) fn start(
        host: &Host,
        throttle: &Arc<Throttle>,
        candidate: &sprag_runtime::Handler,
        version: u32,
        sample: Percent,
        started_at: Timestamp,
    ) -> std::result::Result<Self, LoadError> {
        let pending = Arc::new(Mutex::new(ShadowReport {
            name: candidate.name().clone(),
            version,
            digest: candidate.digest().to_string(),
            started_at: started_at.into(),
            dropped: 0,
            types: Vec::new(),
        }));
        let runner = Runner {
            sandbox: Sandbox::candidate(candidate)?,
            masks: host.config.masks.clone(),
            formats: host.config.endpoints.iter().map(|it| (it.name.clone(), it.formats.clone())).collect(),
            pending: Arc::clone(&pending),
        };
        let (sampler, samples) = Sampler::new(sample, candidate.config().limits.recording, Arc::clone(throttle));
        let task = tokio::spawn(runner.run(samples, Arc::clone(throttle)));
        Ok(Self { sampler, pending, task })
    }

    /// Runs the live handler, and queues the comparison if the message is sampled and there is room.
    pub(super) async fn run(&self, live: &dyn Handler, input: RunInput) -> RunOutput {
        self.sampler.run(live, input).await
    }

    /// Adds this host's new findings to the stored report. If that fails or is cancelled, the next call includes them.
    pub(super) async fn flush(&self, state: &SharedState) -> Result<()> {
        self.pending.lock().dropped += self.sampler.take_dropped();
        flush(&self.pending, state).await
    }
}

impl Drop for Shadow {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The stored report, which may be that of an earlier trial.
pub(super) async fn report(state: &SharedState, name: &HandlerName) -> Result<Option<ShadowReport>> {
    Ok(state.get(&key(name)).await?.0)
}

fn key(name: &HandlerName) -> String {
    format!("shadow-report/{name}")
}

async fn flush(pending: &Mutex<ShadowReport>, state: &SharedState) -> Result<()> {
    let mut unsaved = Unsaved { pending, findings: merge::take(&mut pending.lock()) };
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
struct Unsaved<'a> {
    pending: &'a Mutex<ShadowReport>,
    findings: Option<ShadowReport>,
}

impl Drop for Unsaved<'_> {
    fn drop(&mut self) {
        if let Some(findings) = self.findings.take() {
            merge::add(&mut self.pending.lock(), findings);
        }
    }
}

/// Replays samples on the candidate, one at a time.
struct Runner {
    sandbox: Sandbox,
    masks: Masks,
    formats: HashMap<EndpointName, FormatConfig>,
    pending: Arc<Mutex<ShadowReport>>,
}

impl Runner {
    async fn run(self, mut samples: mpsc::Receiver<Sample>, throttle: Arc<Throttle>) {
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
                let formats = self.formats.get(&origin.endpoint).cloned().unwrap_or_default();
                origin.compare(&report, &ReportMask::new(&self.masks, &formats, &sample.message, &report))
            }
            Err(error) => origin.not_replayed(&error),
        }
    }

    /// An error is the host's own and quotes no message data.
    async fn replay(&self, sample: &Sample) -> std::result::Result<Report, String> {
        let replay = Replay {
            recording: Recording::decode(&sample.recording).map_err(|error| error.to_string())?,
            message: Arc::clone(&sample.message),
            decoded: Arc::clone(&sample.decoded),
            destinations: Arc::clone(&sample.destinations),
            current_state: None,
        };
        self.sandbox.replay(replay).await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use sprag_store::memory::MemoryStore;

    use super::*;

    fn findings(started_at: i64, dropped: u64) -> Mutex<ShadowReport> {
        let (name, digest, started_at) = ("orders".into(), String::new(), Timestamp(started_at).into());
        Mutex::new(ShadowReport { name, version: 2, digest, started_at, dropped, types: Vec::new() })
    }

    #[tokio::test]
    async fn hosts_add_to_the_report_of_the_newest_trial() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        for (started_at, dropped, expected) in [(10, 1, (10, 1)), (10, 2, (10, 3)), (20, 4, (20, 4)), (10, 8, (20, 4))]
        {
            flush(&findings(started_at, dropped), &state).await.unwrap();
            let stored = report(&state, &"orders".into()).await.unwrap().unwrap();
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
