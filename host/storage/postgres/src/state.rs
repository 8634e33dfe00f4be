//! The handlers' key-value state, and how what a run read of it is held against what is there at its commit (P4).
//!
//! Locks and not `SERIALIZABLE`: that would abort runs that have nothing in common but a page of an index. A write holds advisory locks until its
//! transaction ends: on its endpoint, shared unless it has scanned (who has scanned lets nobody write meanwhile); on each key that it read,
//! shared; on each that it writes, alone. All in the order of their numbers, so no two wait for each other. Statements after the locks see what
//! their previous holder has committed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use sprag_core::{
    call,
    ids::{Digest, EndpointName},
    run::{StateRead, StateWrite},
};
use sprag_sql::common::{
    plan::{self, KeyRead, Plan},
    row::Row,
    write::{Prepared, key_range, ttl_millis},
};

use crate::{
    connections::{Connection, Step, Value, borrowed, column},
    driver::{Text, convert, now},
    fault::Fault,
    locks::AdvisoryLock,
    workflows::write::index_changes,
};

/// Above this many keys a write locks its endpoint alone instead: the server's table of locks is small and shared by everybody.
const MOST_LOCKS: usize = 64;

const LOCK: &str = "SELECT sprag_lock_state($1, $2, $3, $4)";

/// Lateral lookups, because a join may scan the table. The subquery hides the array's length from the planner, which
/// would otherwise plan every small batch again.
macro_rules! get {
    ($more:literal) => {
        concat!(
            "SELECT q.n, s.* FROM unnest((SELECT $1::bigint[]), $2::text[], $3::bytea[]) AS q(n, endpoint, key), \
             LATERAL (SELECT key, version",
            $more,
            " FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key AND coalesce(expires_at > ",
            now!(once),
            ", true) LIMIT 1) s"
        )
    };
}
macro_rules! scan {
    ($more:literal) => {
        concat!(
            "SELECT $1::bigint, key, version",
            $more,
            " FROM sprag_state WHERE endpoint = $2 AND key >= $3 AND key < $4 AND coalesce(expires_at > ",
            now!(once),
            ", true) ORDER BY key LIMIT $5"
        )
    };
}
/// A key's version rises even if the sequence has been reset.
const PUT: &str = concat!(
    "INSERT INTO sprag_state (endpoint, key, value, call_owner, version, expires_at) \
     SELECT w.endpoint, w.key, w.value, w.owner, nextval('sprag_version'), w.ttl + ",
    now!(once),
    " FROM (SELECT unnest($1::text[]), unnest($2::bytea[]), unnest($3::bytea[]), unnest($4::bigint[]), \
     unnest($5::bytea[])) AS w(endpoint, key, value, ttl, owner) \
     ON CONFLICT (endpoint, key) DO UPDATE \
     SET version = greatest(EXCLUDED.version, sprag_state.version + 1), \
     value = EXCLUDED.value, expires_at = EXCLUDED.expires_at"
);
const DELETE: &str = "DELETE FROM sprag_state WHERE ctid = ANY (ARRAY(SELECT s.ctid \
     FROM unnest($1::text[], $2::bytea[]) AS q(endpoint, key), \
     LATERAL (SELECT ctid FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key LIMIT 1) s))";

/// `sql/store_lock_keys.sql` repeats this for endpoints.
fn lock_key(parts: &[&[u8]]) -> i64 {
    let mut bytes = b"sprag state".to_vec();
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    let digest = Digest::of(&bytes).0;
    i64::from_le_bytes(digest[..8].try_into().expect("eight of thirty-two bytes"))
}

/// Each lock of the batch, and whether it is exclusive. Taking a lock only in its strongest mode avoids upgrades.
fn locks_of(batch: &[&Prepared]) -> BTreeMap<i64, bool> {
    let mut locks = BTreeMap::new();
    for write in batch.iter().filter(|write| !write.reads.is_empty() || !write.writes.is_empty()) {
        let (endpoint, keys) = (write.endpoint.as_str().as_bytes(), write.state_keys());
        let takes_endpoint = keys.len() > MOST_LOCKS || write.has_scanned();
        *locks.entry(lock_key(&[endpoint])).or_default() |= takes_endpoint;
        for (key, is_written) in keys.into_iter().filter(|_| !takes_endpoint) {
            *locks.entry(lock_key(&[endpoint, key.as_bytes()])).or_default() |= is_written;
        }
    }
    locks
}

pub(super) fn lock(batch: &[&Prepared]) -> Option<Step<'static>> {
    let locks = locks_of(batch);
    (!locks.is_empty()).then(|| lock_step(locks, batch.iter().map(|write| &write.endpoint).collect()))
}

fn lock_step(locks: BTreeMap<i64, bool>, endpoints: BTreeSet<&EndpointName>) -> Step<'static> {
    let endpoints = endpoints.into_iter().map(|endpoint| lock_key(&[endpoint.as_str().as_bytes()]));
    let mut endpoints: Vec<i64> = endpoints.filter(|key| locks.contains_key(key)).collect();
    endpoints.sort_unstable();
    let (keys, exclusive): (Vec<i64>, Vec<bool>) = locks.into_iter().unzip();
    let marker = AdvisoryLock::HandlersMarker.key();
    Step { sql: LOCK, values: vec![Box::new(keys), Box::new(exclusive), Box::new(endpoints), Box::new(marker)] }
}

/// Repeats the batch's reads, without the values.
pub(super) fn reread<'a>(batch: &[&'a Prepared]) -> Vec<Step<'a>> {
    let (mut steps, mut keys) = (Vec::new(), Vec::new());
    for (n, endpoint, read) in plan::reads(batch) {
        match read {
            StateRead::Key { key, .. } => keys.push((n, endpoint, key.as_str())),
            StateRead::Scan { prefix, after, limit, .. } => {
                steps.push(Step { sql: scan!(""), values: scan_values(n, endpoint, prefix, after.as_deref(), *limit) });
            }
        }
    }
    steps.extend((!keys.is_empty()).then(|| Step { sql: get!(""), values: get_values(&keys) }));
    steps
}

pub(super) fn apply<'a>(plan: &Plan<'a>) -> Vec<Step<'a>> {
    let step = |(sql, is_put)| {
        let rows = plan.state.iter().map(|((endpoint, _), write)| (*endpoint, *write));
        let rows: Vec<_> = rows.filter(|(_, write)| write.value.is_some() == is_put).collect();
        let mut values = vec![column(&rows, |row| Text(row.0)), column(&rows, |row| row.1.key.as_bytes())];
        if is_put {
            values.extend([column(&rows, |row| row.1.value.as_deref()), column(&rows, |row| ttl_millis(row.1))]);
            values.push(column(&rows, |row| call_owner(row.1)));
        }
        (!rows.is_empty()).then_some(Step { sql, values })
    };
    let mut steps = Vec::from_iter([(PUT, true), (DELETE, false)].into_iter().filter_map(step));
    steps.extend(index_changes(plan));
    steps
}

/// The same result as `sprag_set_call_owner`, without the cost of a trigger. `None` unless the write is a call record.
fn call_owner(write: &StateWrite) -> Option<&[u8]> {
    const FINGERPRINT: Range<usize> = 15..33;
    const SESSION_FIELD: &[u8] = br#","session":"#;
    const MAX_OWNER_BYTES: usize = 256;
    let find = |bytes: &[u8], field: &[u8]| bytes.windows(field.len()).position(|window| window == field);
    if !write.key.strip_prefix(call::KEY_PREFIX)?.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let value = write.value.as_deref()?;
    let head = &value[..find(value, br#","progress":"#)?];
    let Some(start) = find(head, SESSION_FIELD) else { return head.get(FINGERPRINT) };
    let session = &head[start + SESSION_FIELD.len()..];
    Some(&session[..session.len().min(MAX_OWNER_BYTES)])
}

fn get_values<'a>(reads: &[KeyRead<'a>]) -> Vec<Value<'a>> {
    vec![column(reads, |read| read.0), column(reads, |read| Text(read.1)), column(reads, |read| read.2.as_bytes())]
}

fn scan_values<'a>(n: i64, name: &'a EndpointName, prefix: &str, after: Option<&str>, limit: u32) -> Vec<Value<'a>> {
    let (from, below) = key_range(prefix, after, <[u8]>::to_vec);
    vec![Box::new(n), Box::new(Text(name)), Box::new(from), Box::new(below), Box::new(i64::from(limit))]
}

pub(crate) async fn get(connection: Connection<'_>, reads: &[KeyRead<'_>]) -> Result<Vec<Row>, Fault> {
    convert(connection.rows(get!(", expires_at, value"), &borrowed(&get_values(reads))).await?)
}

pub(crate) async fn scan(
    connection: Connection<'_>,
    endpoint: &EndpointName,
    prefix: &str,
    after: Option<&str>,
    limit: u32,
) -> Result<Vec<Row>, Fault> {
    let values = scan_values(0, endpoint, prefix, after, limit);
    convert(connection.rows(scan!(", expires_at, value"), &borrowed(&values)).await?)
}

#[cfg(test)]
mod tests {
    use sprag_core::run::Version;
    use sprag_testkit::store::sample::changes;

    use super::*;

    #[test]
    fn a_range_is_what_starts_with_the_prefix() {
        let keys = ["", "p", "p/", "p/\0", "p/a", "p/\u{10FFFF}", "p0", "q", "\u{10FFFF}"];
        for prefix in keys {
            for after in keys.map(Some).into_iter().chain([None]) {
                let range = key_range(prefix, after, <[u8]>::to_vec);
                for key in keys {
                    let within = range.0.as_slice() <= key.as_bytes() && key.as_bytes() < range.1.as_slice();
                    let wanted = key.starts_with(prefix) && after.is_none_or(|after| key > after);
                    assert_eq!(within, wanted, "{key:?} in {prefix:?} after {after:?}");
                }
            }
        }
    }

    /// Who writes a key, or has scanned, is alone; many keys become one lock.
    #[test]
    fn locks() {
        let endpoint = EndpointName::from("e");
        let read = |key: &str| StateRead::Key { key: key.into(), version: Version(0) };
        let write = |key: &str| StateWrite { key: key.into(), value: None, ttl: None };
        let alone = |reads: Vec<StateRead>, writes: Vec<StateWrite>| {
            locks_of(&[&Prepared::new(&endpoint, changes(writes, reads)).unwrap()])
        };
        let (whole, a) = (lock_key(&[b"e"]), lock_key(&[b"e", b"a"]));
        assert_eq!(alone(vec![], vec![]), BTreeMap::new());
        assert_eq!(alone(vec![read("a")], vec![]), BTreeMap::from([(whole, false), (a, false)]));
        assert_eq!(alone(vec![read("a")], vec![write("a")]), BTreeMap::from([(whole, false), (a, true)]));
        let scan = StateRead::Scan { prefix: String::new(), after: None, limit: 1, found: vec![] };
        assert_eq!(alone(vec![scan], vec![]), BTreeMap::from([(whole, true)]));
        let many = (0..=MOST_LOCKS).map(|n| write(&n.to_string())).collect();
        assert_eq!(alone(vec![], many), BTreeMap::from([(whole, true)]));
    }
}
