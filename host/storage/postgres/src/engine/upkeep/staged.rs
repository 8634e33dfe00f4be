//! Routes the messages of the SQL function `sprag_send`.
//!
//! A batch is the lowest visible ids, and commits only if it deletes them all. So each message is routed once, after
//! the earlier ones of its transaction and all that had committed before it was sent.
//!
//! A row that fails is retried later, and only the later rows of its session wait for it. A row that is too large to
//! read stays in the table, and a dead letter points to it.

mod header;

use std::{sync::Arc, time::Duration};

use header::Header;
use sprag_clock::{Backoff, Instant};
use sprag_core::{
    message::{Body, Message},
    reserved_ids::mark_unverified,
    time::Timestamp,
};
use sprag_engine::Rejection;
use sprag_entities::Prepared;
use sprag_sql::common::{fault::Fault, write::millis};
use sprag_store::Error;
use tokio_postgres::Row;

use crate::{
    connections::{Around, Step},
    driver::{ReadColumn as _, Text, now},
    engine::{
        catalog::Catalog,
        change,
        change::Change,
        queues::{Queues, store_error},
    },
};

const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The session of row `s` as JSON, or null. It precedes the fields of unbounded size, so only a prefix is read.
macro_rules! session {
    () => {
        r#"substring(left(s.header, 8192) FROM ', "session" : ("(?:[^"\\]|\\.)*")')"#
    };
}

/// Up to 512 messages, ending with the one that reaches 4 MiB. The opaque limit makes the planner follow the index
/// instead of sorting a backlog that its statistics do not show yet, and `id + 0` keeps it on the index of failed rows.
/// `send.sql` refuses what `fits` excludes, but the function of schema 6 did not.
///
/// The clock is read once. Between two readings, a failed row could be neither due nor in the way of its successors.
const READ: &str = concat!(
    "WITH clock AS MATERIALIZED (SELECT ",
    now!(),
    " AS now) SELECT id, entity, tries, size, fits, CASE WHEN fits THEN header ELSE left(header, 300) END, \
     CASE WHEN fits THEN body END, staged_at FROM (SELECT *, sum(size) OVER (ORDER BY id) - size AS before, \
     size <= (SELECT max_message_size FROM sprag_entity WHERE id = s.entity) + 4194304 AS fits \
     FROM (SELECT id, entity, tries, header, body, staged_at, \
     octet_length(header)::bigint + coalesce(length(body), 0) AS size \
     FROM sprag_staged s WHERE coalesce(retry_at, 0) <= (SELECT now FROM clock) \
     AND ((SELECT 1 FROM sprag_staged WHERE retry_at IS NOT NULL AND session IS NOT NULL \
     ORDER BY session LIMIT 1) IS NULL OR (SELECT 1 FROM sprag_staged f WHERE f.entity = s.entity AND f.id + 0 < s.id \
     AND f.retry_at > (SELECT now FROM clock) AND f.session = ",
    session!(),
    " LIMIT 1) IS NULL) ORDER BY id LIMIT (SELECT 512)) s) s WHERE before < 4194304 ORDER BY id"
);

const TAKE: &str = "WITH taken AS (DELETE FROM sprag_staged WHERE id = ANY ($1::bigint[]) RETURNING 1) \
     SELECT sprag_raise('SP002', 'another host routed these messages') FROM taken HAVING count(*) < cardinality($1)";

/// An update does not copy large values. Like any dead letter, the row does not hold up its session.
const SET_ASIDE: &str = "WITH kept AS (UPDATE sprag_staged \
     SET retry_at = 9223372036854775807, session = NULL, error = $2 \
     WHERE id = $1 AND retry_at IS DISTINCT FROM 9223372036854775807 RETURNING 1) \
     SELECT sprag_raise('SP002', 'another host set this message aside') FROM kept HAVING count(*) = 0";

const DEFER: &str = concat!(
    "UPDATE sprag_staged s SET tries = tries + 1, error = $2, retry_at = $3 + ",
    now!(),
    ", session = ",
    session!(),
    " WHERE id = $1 AND retry_at IS DISTINCT FROM 9223372036854775807"
);

struct Staged {
    id: i64,
    tries: u32,
    /// An error if the row cannot be routed.
    change: Result<Change, Error>,
    /// Set if `change` stores only a dead letter with this description.
    too_large: Option<String>,
}

impl Staged {
    fn may_join_batch(&self) -> bool {
        self.tries == 0 && self.change.is_ok() && self.too_large.is_none()
    }
}

/// Routes one batch. Returns false if nothing was ready.
pub(super) async fn route(queues: &Queues) -> Result<bool, Error> {
    let rows = queues.rows(READ, Vec::new()).await?;
    let (catalog, mut batch) = (queues.catalog(), Vec::new());
    for row in rows {
        let staged = Arc::new(prepare(&catalog, &row)?);
        let is_alone = !staged.may_join_batch();
        if !is_alone || batch.is_empty() {
            batch.push(staged);
        }
        if is_alone {
            break;
        }
    }
    if batch.len() > 1 {
        match commit(queues, batch.clone()).await {
            Err(error) if !matches!(error, Error::StateConflict) => {
                tracing::debug!(%error, "a batch of staged messages failed; routing them one by one");
            }
            result => return result.map(|()| true),
        }
    }
    for staged in &batch {
        let began = Instant::now();
        match commit(queues, vec![Arc::clone(staged)]).await {
            Ok(()) => {}
            Err(Error::StateConflict) => return Err(Error::StateConflict),
            // The rest may be of the same session, so it is read again.
            Err(error) => return defer(queues, staged, &error, began.elapsed()).await.map(|()| true),
        }
    }
    Ok(!batch.is_empty())
}

fn prepare(catalog: &Catalog, row: &Row) -> Result<Staged, Fault> {
    let (id, tries) = (row.read(0)?, row.read::<i32>(2)?.unsigned_abs());
    let (size, header): (i64, &str) = (row.read(3)?, row.read(5)?);
    let Some(fits) = row.read::<Option<bool>>(4)? else {
        let change = Err(Error::Invalid("the row's entity is not in sprag_entity".into()));
        return Ok(Staged { id, tries, change, too_large: None });
    };
    let entity = catalog.by_id(row.read(1)?)?;
    if entity.is_deleted() {
        return Ok(Staged { id, tries, change: Ok(Change::default()), too_large: None });
    }
    let too_large = (!fits).then(|| {
        let (name, limit) = (&entity.spec.name, entity.spec.max_message_size);
        format!(
            "sprag_send staged {size} bytes; {name} allows at most {limit}. The message stays in the table \
             sprag_staged, with id {id}, until you delete it. It begins with {header}"
        )
    });
    let body = row.read::<Option<Vec<u8>>>(6)?.map_or(Body::None, |bytes| Body::Data(bytes.into()));
    let reject = |body, reason: &str, description| {
        (Message { body, ..Message::default() }, Some(Rejection { reason: reason.into(), description }))
    };
    let (mut message, rejection) = match (&too_large, serde_json::from_str::<Header>(header)) {
        (Some(description), _) => reject(body, "MessageSizeExceeded", description.clone()),
        (None, Ok(header)) => (header.into_message(body), None),
        (None, Err(error)) => {
            reject(body, "InvalidMessage", format!("cannot read the staged header ({error}): {header}"))
        }
    };
    mark_unverified(&mut message);
    message.first_stored_at = row.read::<Option<i64>>(7)?.map(Timestamp);
    let routed = Prepared::new(message).and_then(|it| catalog.route_inbound(entity, &it, rejection.as_ref()));
    let change = routed.map(|routed| Change { sends: vec![routed], ..Change::default() }).map_err(store_error);
    Ok(Staged { id, tries, change, too_large })
}

async fn commit(queues: &Queues, batch: Vec<Arc<Staged>>) -> Result<(), Error> {
    let owned = queues.clone();
    let committed = queues.call(move |connection| {
        Box::pin(async move {
            let changes = batch.iter().map(|it| it.change.as_ref().map(|change| (change, true)).map_err(Error::clone));
            let changes = changes.collect::<Result<Vec<_>, _>>()?;
            let Staged { id, too_large, .. } = &*batch[0];
            let mut steps = vec![match too_large {
                Some(problem) => Step { sql: SET_ASIDE, values: vec![Box::new(id), Box::new(Text(problem))] },
                None => Step { sql: TAKE, values: vec![Box::new(Vec::from_iter(batch.iter().map(|it| it.id)))] },
            }];
            steps.extend(change::steps(&changes));
            let results = connection.together(Around::Both, &steps).await?;
            change::report_unmatched(&changes, &results);
            owned.0.wake.notify(Vec::from_iter(changes.iter().flat_map(|(change, _)| change.destinations())));
            if let Some(problem) = too_large {
                tracing::warn!(problem, "a staged message is too large and was dead-lettered");
            }
            Ok(())
        })
    });
    committed.await
}

/// During an outage this fails too, and the row stays as it is.
async fn defer(queues: &Queues, staged: &Staged, error: &Error, took: Duration) -> Result<(), Error> {
    // A row that runs into a timeout must not take up most of the routing time.
    let delay = RETRY_DELAYS.delay(staged.tries).max(took * 10);
    let (id, text) = (staged.id, Text(error.to_string()));
    let deferred = queues.call(move |connection| {
        Box::pin(async move { connection.execute(DEFER, &[&id, &text, &millis(delay)]).await })
    });
    if deferred.await? > 0 {
        tracing::warn!(
            row = id,
            %error,
            retry_in = ?delay,
            "cannot route a row of sprag_staged; later messages of its session wait, and all others go on"
        );
    }
    Ok(())
}
