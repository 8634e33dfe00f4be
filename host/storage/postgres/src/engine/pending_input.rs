//! Finds the input that a session has not processed yet.
//!
//! One statement has one snapshot, so it sees a moving message in its old place or in its new one.

use sprag_core::{
    ids::{EntityName, SessionId},
    time::Timestamp,
};
use sprag_sql::common::{fault::Fault, write};
use sprag_transport::{Error, PendingInput, Watermark};
use tokio_postgres::Row;

use super::{
    lane::Lane,
    queues::{Queues, transport_error},
};
use crate::{
    connections::Value,
    driver::{ReadColumn as _, Text},
};

/// Staged and scheduled rows have no index by session, so only this many of the oldest are examined. If the last of
/// them was durable in time, the session is assumed to have one behind it.
const MAX_EXAMINED: i64 = 512;

/// Rows that wait for an operator hold up no timer: a staged row that was set aside, and a poison row of the outbox
/// with those behind it. The opaque limits make the planner follow the indexes.
const READ: &str = "SELECT \
     EXISTS (SELECT FROM (SELECT entity, header, staged_at, row_number() OVER (ORDER BY id) AS n FROM sprag_staged \
       WHERE retry_at IS DISTINCT FROM 9223372036854775807 ORDER BY id LIMIT (SELECT $1::bigint)) s \
       WHERE staged_at <= $2::bigint AND (n = $1 OR entity = ANY ($3::int[]) \
       AND strpos(left(header, 8192), ', \"session\" : ' || to_json($4::text)::text) > 0)) \
     OR EXISTS (SELECT FROM (SELECT entity, session, row_number() OVER (ORDER BY due_at, seq) AS n FROM sprag_message \
       WHERE part = 1 AND due_at <= $2 ORDER BY due_at, seq LIMIT (SELECT $8::bigint)) m \
       WHERE n = $8 OR entity = ANY ($3) AND session = $4) \
     OR EXISTS (SELECT FROM unnest((SELECT $5::bytea[])) AS q(lane), \
       LATERAL (SELECT again_at, created_at FROM sprag_outbox WHERE lane = q.lane ORDER BY id LIMIT 1) o \
       WHERE again_at IS NOT NULL AND created_at <= $2), \
     (SELECT count(*) > 1 FROM ((SELECT seq FROM sprag_message WHERE lane = $6 AND part = 0 \
       AND seq >= (SELECT head FROM sprag_lane WHERE lane = $6) ORDER BY seq LIMIT 2) UNION ALL \
       (SELECT seq FROM sprag_message WHERE lane = $6 AND part = 2 ORDER BY parked_as, seq LIMIT 2)) m), \
     (SELECT state FROM sprag_lane WHERE lane = $7)";

pub(super) async fn read(
    queues: &Queues,
    source: &EntityName,
    session: &SessionId,
    until: Timestamp,
) -> Result<PendingInput, Error> {
    let catalog = queues.catalog();
    let source = catalog.get(source)?;
    let mut entities: Vec<i32> = Vec::new();
    let mut outbox_lanes: Vec<write::Key> = Vec::new();
    for index in catalog.topology.upstream_of(source.index()) {
        let entity = &catalog.all()[index];
        entities.push(entity.id);
        if !queues.0.external.read().contains(&entity.spec.name) {
            outbox_lanes.push(write::lane(&entity.spec.name, session));
        }
    }
    let lane = Lane::session(source.id, session);
    // A caller should not wait for other sessions' timers, so all of those are examined, by one query at a time.
    let is_awaited = !queues.0.awaited.filter([&lane].into_iter()).is_empty();
    let full_search = if is_awaited { queues.0.timer_search.try_lock().ok() } else { None };
    let values: Vec<Value<'static>> = vec![
        Box::new(MAX_EXAMINED),
        Box::new(until.0),
        Box::new(entities),
        Box::new(Text(session.to_string())),
        Box::new(outbox_lanes),
        Box::new(lane.0),
        Box::new(Lane::feed(source.id).0),
        Box::new(if full_search.is_some() { i64::MAX } else { MAX_EXAMINED }),
    ];
    let rows = queues.rows(READ, values).await.map_err(transport_error)?;
    decode(&rows[0]).map_err(|fault| transport_error(fault.into()))
}

fn decode(row: &Row) -> Result<PendingInput, Fault> {
    let watermark = row.read::<Option<&[u8]>>(2)?.and_then(stored_watermark).map_or(Watermark::Unknown, Watermark::At);
    Ok(PendingInput { is_upstream: row.read(0)?, is_queued: row.read(1)?, watermark })
}

/// See [`Lane::feed`].
pub(super) fn stored_watermark(feed_state: &[u8]) -> Option<Timestamp> {
    feed_state.as_chunks::<8>().0.get(1).map(|bytes| Timestamp(i64::from_be_bytes(*bytes)))
}
