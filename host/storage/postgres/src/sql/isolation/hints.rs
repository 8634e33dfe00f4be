//! Predicts from earlier runs of an event type whether a query is followed by a write to one of its tables.
//!
//! A wrong prediction costs a lock or a second execution, and never changes a result.

use std::collections::HashMap;

use parking_lot::Mutex;
use sprag_store::run_history::Write;

/// A write adds one to a score, and a run without one subtracts one. So a rare write does not make all runs take locks.
const MAX_SCORE: u8 = 8;
/// A full table is emptied.
const CAPACITY: usize = 1 << 14;

/// The kind of the run, and the id of the query's analysis.
pub(super) type Site = (u64, u64);

#[derive(Clone, Copy, Default)]
struct Scores {
    writes: u8,
    changes: u8,
}

#[derive(Default)]
pub(super) struct Hints(Mutex<HashMap<Site, HashMap<String, Scores>>>);

pub(super) enum Hint {
    Unknown,
    Known(Option<Write>),
}

impl Hints {
    pub(super) fn predict(&self, site: Site, table: &str) -> Hint {
        match self.0.lock().get(&site).and_then(|tables| tables.get(table)) {
            None => Hint::Unknown,
            Some(Scores { changes: 1.., .. }) => Hint::Known(Some(Write::Change)),
            Some(Scores { writes: 1.., .. }) => Hint::Known(Some(Write::Insert)),
            Some(_) => Hint::Known(None),
        }
    }

    pub(super) fn record(&self, site: Site, table: &str, write: Option<Write>) {
        let mut sites = self.0.lock();
        if sites.len() >= CAPACITY {
            sites.clear();
        }
        let scores = sites.entry(site).or_default().entry(table.to_owned()).or_default();
        let next =
            |score: u8, occurred: bool| if occurred { MAX_SCORE.min(score + 1) } else { score.saturating_sub(1) };
        scores.writes = next(scores.writes, write.is_some());
        scores.changes = next(scores.changes, write == Some(Write::Change));
    }
}
