//! Who is held back, for operators.

use std::{cmp::Reverse, collections::HashMap};

use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;

use super::quota::LimitKind;

const MAX_ROWS: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Sessions, or messages of a source without sessions.
    pub waiting: u64,
    /// The quotas with the most waiting, largest first.
    pub held: Vec<Held>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub(super) quota: String,
    /// `None` for the endpoint's quota, and for messages without a key.
    pub key: Option<String>,
    pub limit: LimitKind,
    pub waiting: u64,
    pub since: Timestamp,
}

impl Report {
    pub(super) fn new(mut held: Vec<Held>) -> Self {
        let waiting = held.iter().map(|row| row.waiting).sum();
        held.sort_by(|a, b| (Reverse(a.waiting), a.since, &a.quota).cmp(&(Reverse(b.waiting), b.since, &b.quota)));
        held.truncate(MAX_ROWS);
        Self { waiting, held }
    }

    /// Adds up the reports of several hosts.
    pub(super) fn merge(reports: Vec<Self>) -> Self {
        let waiting = reports.iter().map(|report| report.waiting).sum();
        let mut rows: HashMap<String, Held> = HashMap::new();
        for row in reports.into_iter().flat_map(|report| report.held) {
            let sum = rows.entry(row.quota.clone()).or_insert_with(|| Held { waiting: 0, ..row.clone() });
            sum.waiting += row.waiting;
            sum.since = sum.since.min(row.since);
        }
        Self { waiting, ..Self::new(rows.into_values().collect()) }
    }
}
