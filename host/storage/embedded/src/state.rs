//! Handlers' key-value state.

use std::collections::HashMap;

use bytes::Bytes;
use rusqlite::{Connection, OptionalExtension as _, Row};
use sprag_core::{run::Version, time::Timestamp};
use sprag_store::{Versioned, rules};

const CACHE_BYTES: usize = 8 << 20;
const LARGEST_CACHED: usize = 64 << 10;

/// Recently written values, by endpoint number and key, so that reading one needs no transaction.
///
/// Only the writer changes it: it removes a key before writing it and inserts it after the commit, so a hit always
/// equals the file.
#[derive(Default)]
pub(crate) struct StateCache {
    values: HashMap<i64, HashMap<String, Versioned>>,
    bytes: usize,
}

fn cost(key: &str, entry: &Versioned) -> usize {
    192 + key.len() + entry.value.len()
}

impl StateCache {
    pub(crate) fn get(&self, endpoint: i64, key: &str, now: Timestamp) -> Option<Versioned> {
        self.values.get(&endpoint)?.get(key).filter(|entry| rules::is_live(entry.expires_at, now)).cloned()
    }

    pub(crate) fn remove(&mut self, endpoint: i64, key: &str) {
        if let Some(entry) = self.values.get_mut(&endpoint).and_then(|values| values.remove(key)) {
            self.bytes -= cost(key, &entry);
        }
    }

    /// Takes a transaction's writes in order; `None` is a deletion. A full cache starts again empty.
    pub(crate) fn update(&mut self, writes: impl Iterator<Item = (i64, String, Option<Versioned>)>) {
        for (endpoint, key, entry) in writes {
            self.remove(endpoint, &key);
            let Some(entry) = entry.filter(|it| it.value.len() <= LARGEST_CACHED) else {
                continue;
            };
            if self.bytes > CACHE_BYTES {
                *self = Self::default();
            }
            self.bytes += cost(&key, &entry);
            self.values.entry(endpoint).or_default().insert(key, entry);
        }
    }
}

pub(crate) fn get(
    connection: &Connection,
    endpoint: i64,
    key: &str,
    now: Timestamp,
) -> rusqlite::Result<Option<Versioned>> {
    let found = connection
        .prepare_cached("SELECT version, value, expires_at FROM state WHERE endpoint = ?1 AND key = ?2")?
        .query_row((endpoint, key), versioned)
        .optional()?;
    Ok(found.filter(|found| rules::is_live(found.expires_at, now)))
}

/// Entries in byte order. A prefix is plain text, so it is compared here, not by a pattern.
pub(crate) fn scan(
    connection: &Connection,
    endpoint: i64,
    prefix: &str,
    after: Option<&str>,
    limit: u32,
    now: Timestamp,
) -> rusqlite::Result<Vec<(String, Versioned)>> {
    let mut statement = connection.prepare_cached(
        "SELECT version, value, expires_at, key FROM state WHERE endpoint = ?1 AND key >= ?2 ORDER BY key",
    )?;
    let mut rows = statement.query((endpoint, after.unwrap_or_default().max(prefix)))?;
    let mut found = Vec::new();
    while found.len() < limit as usize
        && let Some(row) = rows.next()?
    {
        let key: String = row.get(3)?;
        if !key.starts_with(prefix) {
            break;
        }
        let entry = versioned(row)?;
        if after != Some(key.as_str()) && rules::is_live(entry.expires_at, now) {
            found.push((key, entry));
        }
    }
    Ok(found)
}

fn versioned(row: &Row<'_>) -> rusqlite::Result<Versioned> {
    Ok(Versioned {
        version: Version(row.get(0)?),
        value: Bytes::from(row.get::<_, Vec<u8>>(1)?),
        expires_at: row.get::<_, Option<i64>>(2)?.map(Timestamp),
    })
}
