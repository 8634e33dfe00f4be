//! The handlers' key-value state, and how what a run read of it is held against what is there at its commit (P4).
//!
//! Who reads or writes state stands in line first: each key belongs to one of some rows of `gate`, and a commit changes the rows of its keys, all in
//! one statement, and so is alone with them until its transaction ends. Who has scanned changes all of them. That is ordinary locking of rows, which
//! every engine has, where the server's hints about ranges of keys mean something on one and nothing on another. Statements after it see what
//! the previous holder has committed.
//!
//! SQL Server pads bytes with zeros to compare them, so `a` and `a\0` are one key to it. The bytes 0 and 1 of a key are therefore written as
//! 1 1 and 1 2: no zero is left, the order stays, and so does the start of a key.

use std::collections::BTreeSet;

use sprag_core::{
    ids::{Digest, EndpointName},
    run::StateRead,
};
use sprag_sql::common::{
    plan::{self, KeyRead, Plan},
    row::{Cell, Row},
    write::{Key, Prepared, digest_key, key_range, ttl_millis},
};
use sprag_store::ENDPOINT_FENCE_KEY;

use super::{
    connections::Connection,
    fault::Fault,
    schema::{STATE_SLOT, STATE_SLOTS},
    script::{Script, Value, for_hashes, for_rows, now, values},
};

/// As much of a key as the index on its order takes.
const START: usize = 800;

const IS_LIVE: &str = concat!("(expires_at IS NULL OR expires_at > ", now!(), ")");
const VALUE: &str = ", expires_at, content";
const PUT: &str = concat!(
    "INSERT INTO #state (hash, endpoint_key, key_start, state_key, content, expires_at) \
     SELECT v.hash, v.endpoint_key, v.key_start, v.state_key, v.content, v.ttl + ",
    now!(),
    " FROM (...) AS v(used, hash, endpoint_key, key_start, state_key, content, ttl) WHERE v.used IS NOT NULL;"
);

/// A key as the table has it.
fn escaped(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len());
    for byte in key {
        match byte {
            0 => out.extend_from_slice(&[1, 1]),
            1 => out.extend_from_slice(&[1, 2]),
            other => out.push(*other),
        }
    }
    out
}

fn unescaped(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len());
    let mut rest = bytes.iter();
    while let Some(byte) = rest.next() {
        out.push(match byte {
            1 => rest.next().map_or(0, |next| next.wrapping_sub(1)),
            other => *other,
        });
    }
    out
}

fn start(key: &[u8]) -> Vec<u8> {
    key[..key.len().min(START)].to_vec()
}

fn hash(endpoint: &EndpointName, key: &str) -> Key {
    let endpoint = endpoint.as_str();
    Digest::of(format!("state {}:{endpoint}{key}", endpoint.len()).as_bytes()).0.to_vec()
}

fn slot(hash: &Key) -> i64 {
    STATE_SLOT + i64::from(hash[0]) % STATE_SLOTS
}

/// The rows of `gate` that the batch locks. A writer of the endpoint's fence takes all, so its readers need only any
/// one, and do not wait for each other.
fn slots(batch: &[&Prepared]) -> BTreeSet<i64> {
    let mut slots = BTreeSet::new();
    let mut fence_slot = None;
    for write in batch {
        let mut keys = write.state_keys();
        let writes_fence = keys.remove(ENDPOINT_FENCE_KEY);
        if write.has_scanned() || writes_fence == Some(true) {
            return (STATE_SLOT..STATE_SLOT + STATE_SLOTS).collect();
        }
        if writes_fence.is_some() {
            fence_slot = Some(write.event.as_ref().map_or(STATE_SLOT, |event| slot(&event.hash)));
        }
        slots.extend(keys.into_keys().map(|key| slot(&hash(&write.endpoint, key))));
    }
    if slots.is_empty() { BTreeSet::from_iter(fence_slot) } else { slots }
}

/// Locks the batch's keys and repeats its reads, without the values.
pub(super) async fn lock(connection: &mut Connection, batch: &[&Prepared]) -> Result<Vec<Row>, Fault> {
    let slots = slots(batch);
    if slots.is_empty() {
        return Ok(Vec::new());
    }
    let mut script = Script::default();
    let slots = script.list(slots.into_iter().map(Value::from));
    script.add(&format!("UPDATE #gate SET passed = passed + 1 WHERE slot IN {slots};"), vec![]);
    let (mut scripts, mut keys) = (vec![script], Vec::new());
    for (n, endpoint, read) in plan::reads(batch) {
        match read {
            StateRead::Key { key, .. } => keys.push((n, endpoint, key.as_str())),
            StateRead::Scan { prefix, after, limit, .. } => {
                let range = key_range(prefix, after.as_deref(), escaped);
                scripts.push(scan_script(n, "", endpoint, range, *limit));
            }
        }
    }
    scripts.extend(get_scripts("", &keys));
    state_rows(connection, scripts).await
}

/// A value is replaced by a new row, whose identity column is the new version.
pub(super) fn apply<'a>(plan: &Plan<'a>) -> Vec<Script<'a>> {
    let hashes: Vec<Key> = plan.state.keys().map(|(endpoint, key)| hash(endpoint, key)).collect();
    let mut scripts = for_hashes("DELETE FROM #state WHERE hash IN (...);", &hashes);
    let rows = plan.state.iter().zip(hashes).filter_map(|(((endpoint, key), &write), hash)| {
        let (key, value) = (escaped(key.as_bytes()), write.value.as_deref()?);
        Some(values![1, hash, digest_key(endpoint.as_str()), start(&key), key, value, ttl_millis(write)])
    });
    scripts.extend(for_rows(PUT, "(?, CAST(? AS binary(32)), ?, ?, ?, ?, ?)", rows.collect()));
    scripts
}

fn get_scripts(more: &str, reads: &[KeyRead<'_>]) -> Vec<Script<'static>> {
    let sql = format!(
        "SELECT q.n, state_key, version{more} FROM (...) AS q(n, wanted) \
         INNER JOIN #state AS s ON s.hash = q.wanted WHERE {IS_LIVE};"
    );
    let rows = reads.iter().map(|(n, endpoint, key)| values![*n, hash(endpoint, key)]);
    for_rows(&sql, "(CAST(? AS bigint), CAST(? AS binary(32)))", rows.collect())
}

fn scan_script(
    n: i64,
    more: &str,
    endpoint: &EndpointName,
    (from, below): (Vec<u8>, Vec<u8>),
    limit: u32,
) -> Script<'static> {
    let mut script = Script::default();
    let rows = format!(
        "#state WHERE endpoint_key = {} AND key_start >= {} AND key_start <= {} AND state_key >= {} \
         AND state_key < {} AND {IS_LIVE}",
        script.hash(digest_key(endpoint.as_str()).into()),
        script.place(start(&from).into()),
        script.place(start(&below).into()),
        script.place(from.into()),
        script.place(below.into()),
    );
    script.page(&format!("{n}, state_key, version{more}"), &rows, ("key_start", "ASC"), "state_key", limit);
    script
}

async fn state_rows(connection: &mut Connection, scripts: Vec<Script<'_>>) -> Result<Vec<Row>, Fault> {
    let mut rows = connection.all_rows(scripts).await?;
    for row in &mut rows {
        if let Some(Some(Cell::Bytes(key))) = row.get_mut(1) {
            *key = unescaped(key);
        }
    }
    Ok(rows)
}

pub(crate) async fn get(connection: &mut Connection, reads: &[KeyRead<'_>]) -> Result<Vec<Row>, Fault> {
    state_rows(connection, get_scripts(VALUE, reads)).await
}

pub(crate) async fn scan(
    connection: &mut Connection,
    endpoint: &EndpointName,
    prefix: &str,
    after: Option<&str>,
    limit: u32,
) -> Result<Vec<Row>, Fault> {
    let range = key_range(prefix, after, escaped);
    state_rows(connection, vec![scan_script(0, VALUE, endpoint, range, limit)]).await
}

#[cfg(test)]
mod tests {
    use sprag_core::run::{StateWrite, Version};
    use sprag_testkit::store::sample::changes;

    use super::*;

    /// As SQL Server compares: the shorter one with zeros after it.
    fn below(one: &[u8], other: &[u8]) -> bool {
        let longest = one.len().max(other.len());
        let padded = |bytes: &[u8]| bytes.iter().copied().chain(std::iter::repeat(0)).take(longest).collect::<Vec<_>>();
        padded(one) < padded(other)
    }

    #[test]
    fn a_range_is_what_starts_with_the_prefix() {
        let keys = [
            "",
            "p",
            "p/",
            "p/\0",
            "p/\0\0",
            "p/\u{1}",
            "p/\u{1}\0",
            "p/\u{2}",
            "p/a",
            "p/\u{10FFFF}",
            "p0",
            "q",
            "\0",
        ];
        for prefix in keys {
            for after in keys.map(Some).into_iter().chain([None]) {
                let range = key_range(prefix, after, escaped);
                for key in keys {
                    let written = escaped(key.as_bytes());
                    let within = !below(&written, &range.0) && below(&written, &range.1);
                    let wanted = key.starts_with(prefix) && after.is_none_or(|after| key > after);
                    assert_eq!(within, wanted, "{key:?} in {prefix:?} after {after:?}");
                }
            }
        }
    }

    #[test]
    fn keys_come_back_in_their_order() {
        let mut keys =
            ["", "\0", "\0\0", "\u{1}", "\u{1}\0", "\u{2}", "a", "a\0", "a\0b", "a\u{1}", "ab", "\u{10FFFF}"];
        keys.sort_unstable();
        for pair in keys.windows(2) {
            let (one, other) = (escaped(pair[0].as_bytes()), escaped(pair[1].as_bytes()));
            assert!(below(&one, &other), "{pair:?}");
            assert!(!one.contains(&0) && unescaped(&one) == pair[0].as_bytes());
        }
    }

    /// Who has scanned is alone; who names keys is alone with those of their slots.
    #[test]
    fn lines() {
        let endpoint = EndpointName::from("e");
        let read = |key: &str| StateRead::Key { key: key.into(), version: Version(0) };
        let write = |key: &str| StateWrite { key: key.into(), value: None, ttl: None };
        let change = |reads, writes| slots(&[&Prepared::new(&endpoint, changes(writes, reads)).unwrap()]);
        assert!(change(vec![], vec![]).is_empty());
        let one = change(vec![read("a")], vec![write("a")]);
        assert_eq!(one, BTreeSet::from([slot(&hash(&endpoint, "a"))]));
        assert_eq!(change(vec![read("a"), read(ENDPOINT_FENCE_KEY)], vec![]), one);
        assert_eq!(change(vec![read(ENDPOINT_FENCE_KEY)], vec![]).len(), 1);
        assert_eq!(change(vec![], vec![write(ENDPOINT_FENCE_KEY)]).len() as i64, STATE_SLOTS);
        let scan = StateRead::Scan { prefix: String::new(), after: None, limit: 1, found: vec![] };
        assert_eq!(change(vec![scan], vec![]).len() as i64, STATE_SLOTS);
        assert!(one.iter().all(|slot| (STATE_SLOT..STATE_SLOT + STATE_SLOTS).contains(slot)));
    }
}
