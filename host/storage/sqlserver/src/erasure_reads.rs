//! The recordings and call records that an erasure has to examine. Neither has an index on SQL Server.

use std::future::{Ready, ready};

use sprag_core::ids::EndpointName;
use sprag_sql::common::row::{Position, Row};
use sprag_store::query::RecordingScope;

use crate::{connections::Connection, fault::Fault, script::Script};

/// Pages through all events by their key, so every position has the time 0.
pub(crate) async fn recordings(
    connection: &mut Connection,
    _: RecordingScope,
    (_, key): Position,
    limit: i64,
) -> Result<Vec<Row>, Fault> {
    let mut script = Script::default();
    let limit = script.place(limit.into());
    let key = script.hash(key.into());
    let sql = format!(
        "SELECT TOP ({limit}) 0, hash, endpoint, event_id, session_id, recording FROM #event \
         WHERE hash > {key} ORDER BY hash"
    );
    script.add(&sql, vec![]);
    connection.rows(script).await
}

pub(crate) fn call_records(
    _: &mut Connection,
    _: EndpointName,
    _: &[String],
) -> Ready<Result<Option<Vec<String>>, Fault>> {
    ready(Ok(None))
}
