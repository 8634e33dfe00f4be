//! Handles requests to `$cbs` and to an entity's `$management`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_amqp::{
    connection::Delivery,
    message::Sections,
    performative::{DeliveryState, Open},
    value::{Map, Value},
};
use sprag_core::ids::SessionId;
use sprag_embedded::Operation;
use tokio::time::Instant;

use super::{
    connection::Connection,
    jobs::Done,
    links::{Kind, Links},
    replies::ReplyTo,
};
use crate::amqp::{
    address::{Node, Place, parse},
    failure::Failure,
    management::{self, Answer, Request},
    permission,
};

/// The Python SDK registers a request only after sending it. If another thread reads the response first, the caller
/// waits forever. Network latency hides this on Azure, so the requests that threads make concurrently get some here.
const PYTHON_LATENCY: Duration = Duration::from_millis(20);
const THREADED_OPERATIONS: [&str; 3] =
    ["com.microsoft:renew-lock", "com.microsoft:renew-session-lock", "com.microsoft:peek-message"];

#[derive(Default)]
pub(super) struct Requests {
    is_python_sdk: bool,
}

impl Requests {
    pub(super) fn for_client(open: &Open) -> Self {
        let product = open.properties.get("product").and_then(Value::as_str);
        Self { is_python_sdk: product == Some("azsdk-python-servicebus") }
    }

    pub(super) fn handle(&self, conn: &mut Connection, links: &mut Links, transfer: &Delivery) {
        let delivery = (!transfer.settled).then_some(transfer.key);
        let sections = Sections::find(Bytes::copy_from_slice(&transfer.payload));
        let (properties, sections) = match sections.and_then(|it| Ok((it.properties()?.unwrap_or_default(), it))) {
            Ok(decoded) => decoded,
            Err(error) => return conn.settle_incoming(delivery, &Failure::from(error).to_rejection()),
        };
        // The request's own result is in the response.
        conn.settle_incoming(delivery, &DeliveryState::Accepted);
        let to = ReplyTo {
            session: transfer.link.session(),
            place: links.place(transfer.link).cloned(),
            address: properties.reply_to,
            // The id keeps its AMQP type, because each SDK recognizes only its own.
            correlation_id: properties.message_id.or(properties.correlation_id),
        };
        let Some(place) = &to.place else {
            conn.idle.touch_connection(Instant::now());
            let answer = put_token(conn, &sections);
            return respond(conn, links, &to, &answer);
        };
        let request = match decode(conn, links, place, &sections) {
            Ok(request) => request,
            Err(failure) => return respond(conn, links, &to, &Err(failure)),
        };
        touch_links(conn, links, &request);
        let context = Arc::clone(&conn.context);
        let is_delayed = self.is_python_sdk && THREADED_OPERATIONS.contains(&request.operation.as_str());
        conn.jobs.write(async move {
            let outcome = management::carry_out(&context, request).await;
            if is_delayed {
                tokio::time::sleep(PYTHON_LATENCY).await;
            }
            Done::Executed(Box::new((to, outcome)))
        });
    }
}

/// Sends a response on the reply link that suits it best.
pub(super) fn respond(conn: &mut Connection, links: &mut Links, to: &ReplyTo, answer: &Result<Answer, Failure>) {
    let candidates = links.iter().filter_map(|(key, link)| match &link.kind {
        Kind::Replies(replies) => Some((replies.rank(link.place.as_ref(), to)?, key)),
        _ => None,
    });
    let Some((_, key)) = candidates.max() else {
        return tracing::debug!(reply_to = ?to.address, "a response has no reply link");
    };
    if let Some(Kind::Replies(replies)) = links.kind(key)
        && let Err(failure) = replies.send(&mut conn.amqp, to.encode(answer))
    {
        links.detach(conn, key, &failure);
    }
}

/// Decodes and authorizes a management request.
fn decode(conn: &Connection, links: &Links, place: &Place, sections: &Sections) -> Result<Request, Failure> {
    let properties = sections.application_properties()?;
    let operation = properties.get("operation").and_then(Value::as_str);
    let operation = operation.ok_or_else(|| Failure::argument("the request names no operation"))?.to_owned();
    let right = management::right(&operation);
    if !conn.permissions.allows_request(place, right, sprag_clock::now()) {
        return Err(permission::missing(right, place));
    }
    let body = match sections.value()? {
        Some(Value::Map(body)) => body,
        None | Some(Value::Null) => Map::new(),
        Some(_) => return Err(Failure::argument("the request body must be a map")),
    };
    let session = body.get("session-id").and_then(Value::as_str).map(SessionId::from);
    let held = links.sessions(place, session.as_ref());
    Ok(Request { operation, place: place.clone(), session, body, held })
}

/// A request counts as activity on the links that delivered its messages or hold its session. A long-running handler
/// that renews its lock thus keeps its link (A80).
fn touch_links(conn: &mut Connection, links: &Links, request: &Request) {
    conn.idle.touch_connection(Instant::now());
    for token in request.body.get("lock-tokens").and_then(Value::as_items).unwrap_or_default() {
        if let Value::Uuid(token) = token
            && let Some(unsettled) = conn.context.tokens.lock(token).and_then(|lock| conn.unsettled.get(&lock))
        {
            conn.touch(unsettled.link);
        }
    }
    let Some(id) = &request.session else { return };
    let holders = links.iter().filter(|(_, link)| link.session().is_some_and(|session| session.id() == id));
    holders.for_each(|(key, _)| conn.touch(key));
}

fn put_token(conn: &mut Connection, sections: &Sections) -> Result<Answer, Failure> {
    let properties = sections.application_properties()?;
    let operation = properties.get("operation").and_then(Value::as_str);
    if operation != Some("put-token") {
        return Err(Failure::not_implemented(format!("{operation:?} is not an operation of $cbs; put-token is")));
    }
    let token = match sections.value()? {
        Some(Value::String(token)) => token,
        Some(Value::Symbol(token)) => token.as_str().to_owned(),
        Some(Value::Binary(token)) => String::from_utf8_lossy(&token).into_owned(),
        _ => sections.data()?.iter().map(|part| String::from_utf8_lossy(part)).collect(),
    };
    conn.context.engine.meter().admit(Operation::PutToken)?;
    let now = sprag_clock::now();
    conn.permissions.put(&token, now)?;
    // Azure reports a missing entity here, before any link is attached.
    if conn.context.is_strict()
        && let Some(Node::Entity(place) | Node::Management(place)) =
            properties.get("name").and_then(Value::as_str).and_then(parse)
        && conn.permissions.allows_some(&place, now)
    {
        conn.context.check_exists(&place.name)?;
    }
    Ok(Answer::accepted())
}
