//! Routes the messages of the SQL function `sprag_send`.
//!
//! A batch is the lowest visible ids, and commits only if it deletes them all. So each message is routed once, after
//! the earlier ones of its transaction and all that had committed before it was sent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::Deserialize;
use sprag_core::{
    ids::{MessageId, SessionId},
    message::{Body, Message, Value, property},
    time::Timestamp,
};
use sprag_engine::Rejection;
use sprag_entities::Prepared;
use sprag_store::Error;

use super::store_error;
use crate::{
    common::fault::Fault,
    postgres::{
        PostgresEngine,
        connections::{Around, Connection, Step},
        engine::change::{self, Change},
    },
};

/// Up to 512 messages, ending with the one that reaches 4 MiB. The opaque limit makes the planner follow the index
/// instead of sorting a backlog that its statistics do not show yet.
const READ: &str = "SELECT id, entity, header, body FROM (SELECT *, sum(size) OVER (ORDER BY id) - size AS before \
     FROM (SELECT *, octet_length(header) + coalesce(length(body), 0) AS size FROM sprag_staged ORDER BY id LIMIT (SELECT 512)) s) s \
     WHERE before < 4194304 ORDER BY id";

const TAKE: &str = "WITH taken AS (DELETE FROM sprag_staged WHERE id = ANY ($1::bigint[]) RETURNING 1) \
     SELECT sprag_raise('SP002', 'another host routed these messages') FROM taken HAVING count(*) < cardinality($1)";

#[derive(Deserialize)]
struct Header {
    id: MessageId,
    event_type: Option<Arc<str>>,
    session: Option<SessionId>,
    properties: BTreeMap<Arc<str>, serde_json::Value>,
    content_type: Option<Arc<str>>,
    subject: Option<Arc<str>>,
    correlation_id: Option<Arc<str>>,
    reply_to: Option<Arc<str>>,
    reply_to_session: Option<Arc<str>>,
    scheduled_for: Option<i64>,
    ttl: Option<u64>,
}

impl Header {
    fn into_message(self, body: Body) -> Message {
        let event_type = self.event_type.map(|name| (property::EVENT_TYPE_ID.into(), Value::String(name)));
        Message {
            message_id: Some(self.id),
            session_id: self.session,
            properties: self
                .properties
                .into_iter()
                .map(|(name, json)| (name, scalar(&json)))
                .chain(event_type)
                .collect(),
            content_type: self.content_type,
            subject: self.subject,
            correlation_id: self.correlation_id,
            reply_to: self.reply_to,
            reply_to_session_id: self.reply_to_session,
            scheduled_for: self.scheduled_for.map(Timestamp),
            time_to_live: self.ttl.map(Duration::from_millis),
            body,
            ..Message::default()
        }
    }
}

/// `sprag_send` has rejected arrays and objects.
fn scalar(json: &serde_json::Value) -> Value {
    let number =
        json.as_i64().map(Value::Long).or(json.as_u64().map(Value::Ulong)).or(json.as_f64().map(Value::Double));
    number.or(json.as_bool().map(Value::Bool)).or(json.as_str().map(Value::string)).unwrap_or(Value::Null)
}

/// Routes one batch. Returns false if nothing was staged.
pub(super) async fn route(engine: &PostgresEngine) -> Result<bool, Error> {
    let owned = engine.clone();
    engine.call(|connection| Box::pin(route_on(owned, connection))).await
}

async fn route_on(engine: PostgresEngine, connection: Connection<'_>) -> Result<bool, Fault> {
    let (catalog, mut change, mut ids) = (engine.catalog(), Change::default(), Vec::<i64>::new());
    for row in connection.rows(READ, &[]).await? {
        ids.push(row.try_get(0)?);
        let (entity, header) = (catalog.by_id(row.try_get(1)?)?, row.try_get(2)?);
        let body = row.try_get::<_, Option<Vec<u8>>>(3)?.map_or(Body::None, |bytes| Body::Data(bytes.into()));
        let (message, rejection) = match serde_json::from_str::<Header>(header) {
            Ok(header) => (header.into_message(body), None),
            Err(error) => {
                let description = format!("cannot read the staged header ({error}): {header}");
                (
                    Message { body, ..Message::default() },
                    Some(Rejection { reason: "InvalidMessage".into(), description }),
                )
            }
        };
        let routed = Prepared::new(message).and_then(|it| catalog.route_inbound(entity, &it, rejection.as_ref()));
        change.sends.push(routed.map_err(store_error)?);
    }
    if ids.is_empty() {
        return Ok(false);
    }
    let mut steps = vec![Step { sql: TAKE, values: vec![Box::new(ids)] }];
    steps.extend(change::steps(&[(&change, true)]));
    connection.together(Around::Both, &steps).await?;
    engine.0.wake.notify(change.destinations());
    Ok(true)
}
