//! Caches drivers' catalog queries. An instance remembers nothing between runs, so each run would repeat them.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::{
    sql::{Rows, Statement},
    sql_catalog::is_catalog_query,
};

const LIFETIME: Duration = Duration::from_secs(5);
/// The host has one query, and a driver in an old SDK has its own. A full cache is emptied.
const CAPACITY: usize = 16;

pub(super) fn is_requested(statement: &Statement) -> bool {
    statement.mode.is_text() && statement.parameters.is_empty() && is_catalog_query(&statement.text)
}

#[derive(Default)]
pub(super) struct ResultCache(Mutex<HashMap<String, (Instant, Rows)>>);

impl ResultCache {
    pub(super) fn get(&self, text: &str) -> Option<Rows> {
        self.0.lock().get(text).filter(|(stored_at, _)| stored_at.elapsed() < LIFETIME).map(|(_, rows)| rows.clone())
    }

    pub(super) fn insert(&self, text: &str, rows: &Rows) {
        let mut entries = self.0.lock();
        if entries.len() == CAPACITY {
            entries.clear();
        }
        entries.insert(text.to_owned(), (Instant::now(), rows.clone()));
    }
}
