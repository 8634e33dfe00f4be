//! Predicts from earlier runs whether a run will change what it has read before a request.

use parking_lot::Mutex;
use sprag_runtime::RunInput;

use super::recent::Recent;
use crate::resource::hash;

/// A write adds one to a read's score, and a run without one subtracts one. So a counter stays locked although some
/// runs leave it alone, and a cached token is unlocked by the first run after its renewal.
const MAX_SCORE: u8 = 8;

/// Identifies a read in a handler's code, from the most specific description to the most general one.
#[derive(Clone, Copy)]
pub(super) struct ReadSite {
    descriptions: [u64; 4],
    resource: u64,
}

impl ReadSite {
    /// `position` counts the run's reads. It stands for keys that no run has read yet.
    pub(super) fn new(input: &RunInput, resource: u64, position: usize) -> Self {
        let event_type = input.event_type.as_str();
        let step = input.step().map(|step| step.name.as_str());
        let descriptions = [
            hash((event_type, step, resource)),
            hash((event_type, resource)),
            hash((event_type, step, position)),
            hash((event_type, position)),
        ];
        Self { descriptions, resource }
    }

    fn score_keys(self) -> impl Iterator<Item = u64> {
        self.descriptions.into_iter().chain([self.resource])
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Unknown,
    Read,
    Update,
}

#[derive(Default)]
pub(super) struct Forecast(Mutex<Recent<u8>>);

impl Forecast {
    pub(super) fn predict(&self, site: ReadSite) -> Access {
        let scores = self.0.lock();
        match site.descriptions.into_iter().find_map(|key| scores.get(key)) {
            None => Access::Unknown,
            Some(0) => Access::Read,
            Some(_) => Access::Update,
        }
    }

    /// Whether recent runs of any event type have changed the resource after a request.
    pub(super) fn is_updated(&self, resource: u64) -> bool {
        self.0.lock().get(resource).is_some_and(|score| score > 0)
    }

    /// A run on another host has locked the resource in order to change it.
    pub(super) fn record_update_elsewhere(&self, resource: u64) {
        let mut scores = self.0.lock();
        let score = scores.get(resource).unwrap_or(0);
        scores.insert(resource, score.max(1));
    }

    /// A single write, such as a token's renewal, must not make all runs wait in turn for a provider that fails.
    pub(super) fn record_failure(&self, site: ReadSite) {
        let mut scores = self.0.lock();
        for key in site.score_keys() {
            if scores.get(key) == Some(1) {
                scores.insert(key, 0);
            }
        }
    }

    pub(super) fn record(&self, site: ReadSite, was_changed: bool) {
        let mut scores = self.0.lock();
        for key in site.score_keys() {
            let score = scores.get(key).unwrap_or(0);
            scores.insert(key, if was_changed { MAX_SCORE.min(score + 1) } else { score.saturating_sub(1) });
        }
    }
}
