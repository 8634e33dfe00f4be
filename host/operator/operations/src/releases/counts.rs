//! Counts the runs and failures of each version, and compares a canary with the live version.

use std::collections::{BTreeMap, HashMap, HashSet};

use parking_lot::Mutex;
use sprag_api::{Result, releases::RunCounts, shared::SharedState};
use sprag_core::{
    ids::{Digest, EventId, HandlerName},
    time::Timestamp,
};

use super::record::{Record, Trial};

/// Beyond this many, the next failure of an event that has already failed may count again.
const REMEMBERED_FAILURES: usize = 10_000;
/// The counts of purged versions and ended trials are removed once there are this many entries.
const PRUNE_AT: usize = 30;
/// The highest probability with which chance may explain a canary's failures.
const SIGNIFICANCE: f64 = 0.001;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Bucket {
    Version(Digest),
    /// The live version during the canary that started at this time.
    Control(Timestamp),
    Canary(Timestamp),
}

impl Bucket {
    fn key(self) -> String {
        match self {
            Self::Version(digest) => digest.to_string(),
            Self::Control(started_at) => format!("control-{}", started_at.0),
            Self::Canary(started_at) => format!("canary-{}", started_at.0),
        }
    }
}

/// One handler's counts from all hosts.
pub(super) struct Stored(BTreeMap<String, RunCounts>);

impl Stored {
    pub(super) async fn read(state: &SharedState, name: &HandlerName) -> Result<Self> {
        Ok(Self(state.get(&key(name)).await?.0.unwrap_or_default()))
    }

    pub(super) fn of(&self, key: &str) -> RunCounts {
        let counts = self.0.get(key).copied().unwrap_or_default();
        // A stranded message can be saved before its run, and several hosts can blame the same run.
        RunCounts { failures: counts.failures.min(counts.runs), ..counts }
    }

    /// The live version's counts, then the candidate's.
    pub(super) fn of_trial(&self, trial: &Trial) -> [RunCounts; 2] {
        trial_keys(trial).map(|key| self.of(&key))
    }
}

fn key(name: &HandlerName) -> String {
    format!("run-counts/{name}")
}

fn trial_keys(trial: &Trial) -> [String; 2] {
    [Bucket::Control(trial.started_at).key(), Bucket::Canary(trial.started_at).key()]
}

/// This host's counts since it last saved them.
#[derive(Default)]
pub(super) struct Tally {
    unsaved: Mutex<HashMap<HandlerName, BTreeMap<Bucket, RunCounts>>>,
    failed: Mutex<HashSet<(Digest, EventId)>>,
    saving: tokio::sync::Mutex<()>,
}

impl Tally {
    /// Retries of one bad message must not make a version look bad, so an event's failure counts once.
    pub(super) fn add(&self, name: &HandlerName, digest: Digest, trial: Option<Bucket>, failed: Option<&EventId>) {
        if failed.is_none_or(|event| self.is_first_failure(digest, event)) {
            self.count(name, digest, trial, RunCounts { runs: 1, failures: failed.is_some().into(), stranded: 0 });
        }
    }

    /// A run counts as one failure, however many of its messages are stranded, because they are not independent evidence.
    pub(super) fn add_stranded(&self, name: &HandlerName, digest: Digest, side: Bucket, publisher: &EventId) {
        let failures = self.is_first_failure(digest, publisher).into();
        self.count(name, digest, Some(side), RunCounts { runs: 0, failures, stranded: 1 });
    }

    fn is_first_failure(&self, digest: Digest, event: &EventId) -> bool {
        let mut known = self.failed.lock();
        if known.len() >= REMEMBERED_FAILURES {
            known.clear();
        }
        known.insert((digest, event.clone()))
    }

    fn count(&self, name: &HandlerName, digest: Digest, trial: Option<Bucket>, added: RunCounts) {
        let mut unsaved = self.unsaved.lock();
        let buckets = unsaved.entry(name.clone()).or_default();
        for bucket in [Some(Bucket::Version(digest)), trial].into_iter().flatten() {
            add_to(buckets.entry(bucket).or_default(), added);
        }
    }

    pub(super) async fn save(&self, state: &SharedState, record: &Record) -> Result<()> {
        let _saving = self.saving.lock().await;
        let unsaved = self.unsaved.lock().clone();
        for (name, added) in unsaved {
            loop {
                let (stored, version) = state.get::<BTreeMap<String, RunCounts>>(&key(&name)).await?;
                let mut stored = stored.unwrap_or_default();
                if let Some(release) = record.get(&name).filter(|_| stored.len() >= PRUNE_AT) {
                    let of_trial = Vec::from_iter(release.trial.iter().flat_map(trial_keys));
                    stored.retain(|key, _| release.number_of(key).is_some() || of_trial.contains(key));
                }
                for (bucket, counts) in &added {
                    add_to(stored.entry(bucket.key()).or_default(), *counts);
                }
                if state.compare_and_set(&key(&name), version, &stored, None).await? {
                    break;
                }
            }
            self.subtract(name, &added);
        }
        Ok(())
    }

    fn subtract(&self, name: HandlerName, saved: &BTreeMap<Bucket, RunCounts>) {
        let mut unsaved = self.unsaved.lock();
        let mut buckets = unsaved.remove(&name).unwrap_or_default();
        buckets.retain(|bucket, left| {
            let saved = saved.get(bucket).copied().unwrap_or_default();
            left.runs -= saved.runs;
            left.failures -= saved.failures;
            left.stranded -= saved.stranded;
            *left != RunCounts::default()
        });
        unsaved.extend((!buckets.is_empty()).then_some((name, buckets)));
    }
}

fn add_to(sum: &mut RunCounts, added: RunCounts) {
    sum.runs += added.runs;
    sum.failures += added.failures;
    sum.stranded += added.stranded;
}

/// If both versions were equally good, each failure would fall on the candidate with its share of the runs. The
/// Chernoff bound limits the probability of the observed split.
pub(super) fn fails_more_often(candidate: RunCounts, live: RunCounts) -> bool {
    let rate = |it: RunCounts| it.failures as f64 / it.runs as f64;
    if candidate.failures < 2 || live.runs == 0 || rate(candidate) < 2.0 * rate(live) {
        return false;
    }
    let overall = (candidate.failures + live.failures) as f64 / (candidate.runs + live.runs) as f64;
    let evidence = |it: RunCounts| if it.failures == 0 { 0.0 } else { it.failures as f64 * (rate(it) / overall).ln() };
    evidence(candidate) + evidence(live) > -SIGNIFICANCE.ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canary_is_withdrawn_only_on_clear_evidence() {
        let cases = [
            ((4, 4), (0, 36), true),
            ((2, 2), (0, 200), true),
            ((30, 1_000), (90, 9_000), true),
            // Too few runs, a single failure, an outage that hits both, and a small but significant difference.
            ((2, 2), (0, 18), false),
            ((1, 1), (0, 100_000), false),
            ((50, 50), (450, 450), false),
            ((1_500, 100_000), (9_000, 900_000), false),
            ((5, 5), (0, 0), false),
        ];
        for (candidate, live, expected) in cases {
            let counts = |(failures, runs)| RunCounts { runs, failures, stranded: 0 };
            assert_eq!(fails_more_often(counts(candidate), counts(live)), expected, "{candidate:?} against {live:?}");
        }
    }
}
