//! Queries for the stall check. Each reads a bounded number of index entries, whatever the backlog, and locks nothing.

use std::time::Duration;

use sprag_core::ids::{EntityName, SequenceNumber};
use sprag_sql::common::fault::Fault;
use sprag_transport::{Error, Head, HeadState, Upkeep};
use tokio_postgres::Row;

use super::{
    floors::ranges,
    lane::Lane,
    queues::{Queues, transport_error},
};
use crate::{
    connections::Value,
    driver::{ReadColumn as _, now},
};

/// Longer than the pause between two rounds of upkeep, and than one turn of its lease.
const RECENT: Duration = Duration::from_secs(2);

/// The held lanes, the delayed ones, the first ready ones, and the lane of the oldest message if it is not offered.
/// A row's `xmax` is the transaction that locks it. Claims skip such rows.
const HEADS: &str = concat!(
    "WITH clock AS MATERIALIZED (SELECT ",
    now!(),
    " AS now), lanes AS (\
     (SELECT h.* FROM ",
    ranges!("$4", "$7", "$8", "9223372036854775807"),
    ", LATERAL (SELECT lane, head, xmax AS locker, \
      CASE WHEN ready_at > (SELECT now FROM clock) THEN 'held' ELSE 'ready' END AS state \
      FROM sprag_lane WHERE entity = $1 AND token IS NOT NULL AND ready_at BETWEEN low AND high \
      ORDER BY ready_at LIMIT (SELECT $2::bigint)) h LIMIT (SELECT $2::bigint)) UNION ALL \
     (SELECT lane, head, xmax, 'delayed' FROM sprag_lane WHERE entity = $1 AND token IS NULL \
      AND ready_at > (SELECT now FROM clock) ORDER BY ready_at LIMIT (SELECT $2::bigint)) UNION ALL \
     (SELECT o.*, 'ready' FROM ",
    ranges!("$5", "$7", "$8", "(SELECT now FROM clock)"),
    ", LATERAL (SELECT lane, head, xmax FROM sprag_lane WHERE entity = $1 AND token IS NULL \
      AND ready_at BETWEEN low AND high ORDER BY ready_at, head, lane LIMIT (SELECT $3::bigint)) o \
      LIMIT (SELECT $3::bigint))) \
     SELECT l.lane, m.seq, (SELECT seq FROM sprag_message WHERE lane = l.lane AND part = 2 ORDER BY parked_as, seq LIMIT 1), \
     l.state, a.pid FROM lanes l \
     CROSS JOIN LATERAL (SELECT seq FROM sprag_message WHERE lane = l.lane AND part = 0 AND seq >= l.head ORDER BY seq LIMIT 1) m \
     LEFT JOIN pg_stat_activity a ON a.backend_xid = l.locker \
     UNION ALL SELECT m.lane, m.seq, NULL, 'stranded', NULL \
     FROM (SELECT lane, seq FROM sprag_message WHERE entity = $1 AND part = (SELECT 0) AND seq >= (SELECT $6::bigint) \
     ORDER BY seq LIMIT (SELECT 1)) m \
     WHERE (SELECT ready_at IS NOT NULL AND head <= m.seq FROM sprag_lane WHERE lane = m.lane) IS NOT TRUE"
);

/// A staged row that is too large to read has become a dead letter, and no longer waits.
const PENDING: &str = concat!(
    "(SELECT true, entity, id, error FROM sprag_staged WHERE retry_at IS DISTINCT FROM 9223372036854775807 \
     ORDER BY id LIMIT 1) UNION ALL (SELECT false, entity, seq, NULL FROM sprag_message WHERE part = 1 AND due_at <= ",
    now!(once),
    " ORDER BY due_at, seq LIMIT 1)"
);

pub(super) async fn heads(queues: &Queues, source: &EntityName) -> Result<Vec<Head>, Error> {
    let entity = queues.catalog().get(source)?.id;
    let (taken, ready) = (Head::MAX_TAKEN as i64, Head::MAX_READY as i64);
    let (floors, open) = queues.0.floors.watch(entity);
    let mut values: Vec<Value<'static>> = vec![
        Box::new(entity),
        Box::new(taken),
        Box::new(ready),
        Box::new(floors.held),
        Box::new(floors.ready),
        Box::new(floors.message),
    ];
    values.extend(open.values());
    let rows = queues.rows(HEADS, values).await;
    rows.and_then(|rows| Ok(rows.iter().map(read_head).collect::<Result<_, _>>()?)).map_err(transport_error)
}

fn read_head(row: &Row) -> Result<Head, Fault> {
    let state = match (row.read::<&str>(3)?, row.read::<Option<i32>>(4)?) {
        ("held", _) => HeadState::Held,
        ("delayed", _) => HeadState::Delayed,
        ("stranded", _) => HeadState::Stranded,
        (_, Some(process)) => HeadState::Locked { process },
        (_, None) => HeadState::Ready,
    };
    Ok(Head {
        session: Lane(row.read(0)?).session_id(),
        sequence: SequenceNumber(row.read(1)?),
        parked: row.read::<Option<i64>>(2)?.map(SequenceNumber),
        state,
    })
}

pub(super) async fn upkeep(queues: &Queues) -> Result<Upkeep, Error> {
    let read =
        |row: &Row| -> Result<_, sprag_store::Error> { Ok((row.read(0)?, row.read(1)?, row.read(2)?, row.read(3)?)) };
    let (rows, catalog) = (queues.rows(PENDING, Vec::new()).await.map_err(transport_error)?, queues.catalog());
    let pending: Vec<(bool, i32, i64, Option<String>)> =
        rows.iter().map(read).collect::<Result<_, _>>().map_err(transport_error)?;
    let first = |is_staged| {
        let &(_, entity, position, _) = pending.iter().find(|row| row.0 == is_staged)?;
        let name = catalog.by_id(entity).map_or_else(|_| format!("entity {entity}").into(), |it| it.spec.name.clone());
        Some((name, position))
    };
    let (failed_at, error) = queues.0.upkeep_error.lock().clone().unzip();
    let is_failing = failed_at.is_some_and(|at| at.elapsed() < RECENT);
    let error = pending.iter().find_map(|row| row.3.clone()).or(error);
    Ok(Upkeep { staged: first(true), overdue: first(false), error, is_failing })
}
