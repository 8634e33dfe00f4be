//! Purges the rows of deleted entities, including those that a transaction committed during the deletion.

use sprag_store::Error;

use crate::{connections::Step, engine::queues::Queues};

/// Lanes go first, which fences their holders. Skipping locked rows avoids deadlocks; a later batch gets them.
const PURGE: [&str; 3] = [
    "DELETE FROM sprag_lane WHERE ctid = ANY (ARRAY(SELECT l.ctid FROM unnest($1::int[]) AS q(id), \
     LATERAL (SELECT ctid FROM sprag_lane WHERE lane >= int4send(q.id) AND lane < int4send(q.id + 1) \
     LIMIT 1000 FOR UPDATE SKIP LOCKED) l LIMIT 1000)) RETURNING 1",
    "DELETE FROM sprag_message WHERE ctid = ANY (ARRAY(SELECT ctid FROM sprag_message WHERE entity = ANY ($1::int[]) \
     LIMIT 1000 FOR UPDATE SKIP LOCKED)) RETURNING 1",
    // Routing drops the other staged rows.
    "DELETE FROM sprag_staged WHERE ctid = ANY (ARRAY(SELECT ctid FROM sprag_staged WHERE entity = ANY ($1::int[]) \
     AND retry_at IS NOT NULL LIMIT 10 FOR UPDATE SKIP LOCKED)) RETURNING 1",
];

/// Purges one batch. Returns whether it found any rows.
pub(in super::super) async fn purge_deleted(queues: &Queues) -> Result<bool, Error> {
    let ids = Vec::from_iter(queues.catalog().all().iter().filter(|it| it.is_deleted()).map(|it| it.id));
    if ids.is_empty() {
        return Ok(false);
    }
    let steps = PURGE.map(|sql| Step { sql, values: vec![Box::new(ids.clone())] });
    Ok(queues.transaction(steps.into()).await?.iter().any(|rows| !rows.is_empty()))
}
