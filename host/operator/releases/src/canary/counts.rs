//! Counts the runs and failures of each version, and compares a canary with the live version.

use std::collections::{BTreeMap, HashMap, HashSet};

use parking_lot::Mutex;
use sprag_api::{Result, releases::RunCounts, shared::SharedState};
use sprag_core::{
    ids::{Digest, EventId, HandlerName},
    time::Timestamp,
};
use sprag_store::query::EventRow;

use crate::record::{ReleaseRecord, StoredTrial};

/// Beyond this many, the next failure of an event that has already failed may count again.
const REMEMBERED_FAILURES: usize = 10_000;
/// The counts of purged versions and ended trials are removed once there are this many entries.
const PRUNE_AT: usize = 30;
/// The highest probability with which chance may explain a canary's failures.
const SIGNIFICANCE: f64 = 0.001;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bucket {
    Version(Digest),
    /// The live version during the canary that started at this time.
    Control(Timestamp),
    Canary(Timestamp),
}

/// Some of a bucket's failures. Each part is compared separately, so that messages which both versions strand all the
/// time, such as a type that one subscription ignores, hide neither a failed run nor another stranded type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum FailurePart {
    /// The runs that count as failed only because they stranded a message.
    Stranding,
    /// The runs that stranded one type at one endpoint. A short hash of both bounds the number of parts.
    Kind(u8),
}

type CounterId = (Bucket, Option<FailurePart>);

fn counter_key((bucket, part): CounterId) -> String {
    match part {
        None => bucket.key(),
        Some(FailurePart::Stranding) => format!("{}/stranding", bucket.key()),
        Some(FailurePart::Kind(kind)) => format!("{}/{kind}", bucket.key()),
    }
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
pub(crate) struct StoredCounts(BTreeMap<String, RunCounts>);

impl StoredCounts {
    pub(crate) async fn read(state: &SharedState, name: &HandlerName) -> Result<Self> {
        Ok(Self(state.get(&key(name)).await?.0.unwrap_or_default()))
    }

    pub(crate) fn of(&self, key: &str) -> RunCounts {
        let counts = self.0.get(key).copied().unwrap_or_default();
        // A stranded message can be saved before its run, and several hosts can blame the same run.
        RunCounts { failures: counts.failures.min(counts.runs), ..counts }
    }

    /// The live version's counts, then the candidate's.
    pub(crate) fn of_trial(&self, trial: &StoredTrial) -> [RunCounts; 2] {
        trial_keys(trial).map(|key| self.of(&key))
    }

    /// Why the canary must be withdrawn, if it must.
    pub(crate) fn verdict(&self, trial: &StoredTrial) -> Option<String> {
        let stored = |counter| self.0.get(&counter_key(counter)).copied().unwrap_or_default();
        let compare = |verb: &str, failures: &dyn Fn(Bucket) -> u64| {
            let [live, candidate] = [Bucket::Control(trial.started_at), Bucket::Canary(trial.started_at)].map(|side| {
                let runs = stored((side, None)).runs;
                RunCounts { runs, failures: failures(side).min(runs), stranded: 0 }
            });
            fails_more_often(candidate, live).then(|| {
                format!(
                    "{} of its {} runs {verb}, against {} of {} on the live version",
                    candidate.failures, candidate.runs, live.failures, live.runs
                )
            })
        };
        let all = |side| stored((side, None)).failures;
        let part = |side, part| stored((side, Some(part))).failures;
        let of_kind = |kind| compare("stranded a message of one type", &|side| part(side, FailurePart::Kind(kind)));
        compare("failed", &|side| all(side).saturating_sub(part(side, FailurePart::Stranding)))
            .or_else(|| (0..=u8::MAX).find_map(of_kind))
            .or_else(|| compare("failed or stranded a message", &all))
    }
}

fn key(name: &HandlerName) -> String {
    format!("run-counts/{name}")
}

fn trial_keys(trial: &StoredTrial) -> [String; 2] {
    [Bucket::Control(trial.started_at).key(), Bucket::Canary(trial.started_at).key()]
}

/// This host's counts since it last saved them.
#[derive(Default)]
pub(crate) struct RunTally {
    unsaved: Mutex<HashMap<HandlerName, BTreeMap<CounterId, RunCounts>>>,
    failed: Mutex<HashSet<(Digest, EventId, Option<FailurePart>)>>,
    saving: tokio::sync::Mutex<()>,
}

impl RunTally {
    /// Retries of one bad message must not make a version look bad, so an event's failure counts once.
    pub(crate) fn add(&self, name: &HandlerName, digest: Digest, trial: Option<Bucket>, failed: Option<&EventId>) {
        if failed.is_none_or(|event| self.is_first_failure(digest, event, None)) {
            let added = RunCounts { runs: 1, failures: failed.is_some().into(), stranded: 0 };
            for bucket in [Some(Bucket::Version(digest)), trial].into_iter().flatten() {
                self.count(name, (bucket, None), added);
            }
        }
    }

    /// A run counts as one failure, however many of its messages are stranded, because they are not independent
    /// evidence.
    pub(crate) fn add_stranded(
        &self,
        name: &HandlerName,
        digest: Digest,
        side: Bucket,
        publisher: &EventId,
        stranded: &EventRow,
    ) {
        let is_first = self.is_first_failure(digest, publisher, None);
        let Digest([kind, ..]) =
            Digest::of(format!("{} {}", stranded.endpoint, stranded.outcome.event_type).as_bytes());
        let kind = FailurePart::Kind(kind);
        let is_first_of_kind = self.is_first_failure(digest, publisher, Some(kind));
        // The part comes first, so that a concurrent save cannot take this for a failure of the run itself.
        for (counter, is_failure) in [
            ((side, Some(FailurePart::Stranding)), is_first),
            ((side, Some(kind)), is_first_of_kind),
            ((side, None), is_first),
            ((Bucket::Version(digest), None), is_first),
        ] {
            self.count(name, counter, RunCounts { runs: 0, failures: is_failure.into(), stranded: 1 });
        }
    }

    fn is_first_failure(&self, digest: Digest, event: &EventId, part: Option<FailurePart>) -> bool {
        let mut known = self.failed.lock();
        if known.len() >= REMEMBERED_FAILURES {
            known.clear();
        }
        known.insert((digest, event.clone(), part))
    }

    fn count(&self, name: &HandlerName, counter: CounterId, added: RunCounts) {
        add_to(self.unsaved.lock().entry(name.clone()).or_default().entry(counter).or_default(), added);
    }

    pub(crate) async fn save(&self, state: &SharedState, record: &ReleaseRecord) -> Result<()> {
        let _saving = self.saving.lock().await;
        let unsaved = self.unsaved.lock().clone();
        for (name, added) in unsaved {
            loop {
                let (stored, version) = state.get::<BTreeMap<String, RunCounts>>(&key(&name)).await?;
                let mut stored = stored.unwrap_or_default();
                if let Some(release) = record.get(&name).filter(|_| stored.len() >= PRUNE_AT) {
                    let of_trial = Vec::from_iter(release.trial.iter().flat_map(trial_keys));
                    let is_of_trial =
                        |key: &str| of_trial.iter().any(|side| key.split('/').next() == Some(side.as_str()));
                    stored.retain(|key, _| release.number_of(key).is_some() || is_of_trial(key));
                }
                for (counter, counts) in &added {
                    add_to(stored.entry(counter_key(*counter)).or_default(), *counts);
                }
                if state.compare_and_set(&key(&name), version, &stored, None).await? {
                    break;
                }
            }
            self.subtract(name, &added);
        }
        Ok(())
    }

    fn subtract(&self, name: HandlerName, saved: &BTreeMap<CounterId, RunCounts>) {
        let mut unsaved = self.unsaved.lock();
        let mut buckets = unsaved.remove(&name).unwrap_or_default();
        buckets.retain(|bucket, left| {
            let saved = saved.get(bucket).copied().unwrap_or_default();
            left.runs -= saved.runs;
            left.failures -= saved.failures;
            left.stranded -= saved.stranded;
            *left != RunCounts::default()
        });
        if !buckets.is_empty() {
            unsaved.insert(name, buckets);
        }
    }
}

fn add_to(sum: &mut RunCounts, added: RunCounts) {
    sum.runs += added.runs;
    sum.failures += added.failures;
    sum.stranded += added.stranded;
}

/// If both versions were equally good, each failure would fall on the candidate with its share of the runs. The
/// Chernoff bound limits the probability of the observed split.
fn fails_more_often(candidate: RunCounts, live: RunCounts) -> bool {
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
    fn messages_that_both_versions_strand_hide_no_new_fault() {
        let percent = sprag_api::releases::Percent::ALL;
        let started_at = Timestamp(1);
        let trial =
            StoredTrial { version: 2, started_at, is_shadow: false, percent, active_from: None, earlier_percent: None };
        let all = RunCounts { runs: 40, failures: 40, stranded: 40 };
        let keys = ["control-1", "control-1/stranding", "control-1/7", "canary-1", "canary-1/stranding", "canary-1/7"];
        let mut stored = StoredCounts(keys.into_iter().map(|key| (key.to_owned(), all)).collect());
        assert_eq!(stored.verdict(&trial), None);
        stored.0.insert("canary-1/8".to_owned(), all);
        assert!(stored.verdict(&trial).is_some_and(|reason| reason.starts_with("40 of its 40 runs stranded")));
        stored.0.remove("canary-1/stranding");
        assert!(stored.verdict(&trial).is_some_and(|reason| reason.starts_with("40 of its 40 runs failed,")));
    }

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
