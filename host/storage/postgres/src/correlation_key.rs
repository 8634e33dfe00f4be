//! The column `correlation_key`, by which events' correlation ids are indexed.
//!
//! The ids are random, so a commit would touch a different page of a plain index for each event. The key is a bucket
//! number followed by 32 bits of the id's SHA-256. A host fills one bucket at a time, which keeps its writes on a few
//! pages, and a search probes every bucket.

use std::sync::atomic::{AtomicU32, Ordering};

use sprag_core::ids::Digest;

const KEYS_PER_TURN: u32 = 1024;
/// Part of the stored format, like the hash.
const BUCKETS: u32 = 256;

/// Selects the events whose ids have the [`hash`] `?`. The subquery hides the number of probes from the planner, which
/// would scan a table without statistics instead.
pub(crate) fn condition() -> String {
    format!("e.correlation_key = ANY(ARRAY(SELECT n << 32 | ? FROM generate_series(0::bigint, {}) n))", BUCKETS - 1)
}

pub(crate) fn hash(id: &str) -> i64 {
    let [a, b, c, d, ..] = Digest::of(id.as_bytes()).0;
    u32::from_be_bytes([a, b, c, d]).into()
}

/// Returns the key for an event that is about to be written.
pub(crate) fn next(id: &str) -> i64 {
    static WRITTEN: AtomicU32 = AtomicU32::new(0);
    key(WRITTEN.fetch_add(1, Ordering::Relaxed), id)
}

fn key(written: u32, id: &str) -> i64 {
    i64::from(written / KEYS_PER_TURN % BUCKETS) << 32 | hash(id)
}

#[cfg(test)]
mod tests {
    use sprag_store::{
        prelude::*,
        query::{EventFilter, Page},
    };
    use sprag_testkit::databases::migrated_database;

    use super::*;
    use crate::{Options, PostgresStore};

    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn an_id_is_found_in_every_bucket_and_a_hash_collision_is_not() {
        // FIPS 180-2, appendix B.1.
        assert_eq!(key(3 * KEYS_PER_TURN, "abc"), 0x3_ba78_16bf);

        let database = migrated_database().await;
        let store = PostgresStore::open(Options::new(database.url())).await.unwrap();
        let keys: Vec<i64> = (0..300).map(|turn| key(turn * KEYS_PER_TURN, "abc")).collect();
        let fill = "INSERT INTO sprag_event (hash, endpoint, event_id, event_type, outcome, attempts, enqueued_at, at, \
            correlation_id, correlation_key) SELECT sha256(n::text::bytea), 'e', n::text, 't', 'completed', 1, 0, n, \
            CASE n WHEN 1 THEN 'other' ELSE 'abc' END, key FROM unnest($1::bigint[]) WITH ORDINALITY AS k(key, n)";
        database.client().await.execute(fill, &[&keys]).await.unwrap();
        let filter = EventFilter { correlation_id: Some("abc".to_owned()), ..EventFilter::default() };
        let found = store.events(&filter, &Page { after: None, limit: 1000 }).await.unwrap();
        assert_eq!(found.items.len(), 299);
    }
}
