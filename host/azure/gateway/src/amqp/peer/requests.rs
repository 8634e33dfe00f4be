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
use crate::{
    access::Right,
    amqp::{
        address::{Node, Place, parse},
        failure::Failure,
        management::{self, Answer, Request},
        permission::{self, ReplyScope},
    },
};

/// The Python SDK registers a request only after sending it. If another thread reads the response first, the caller
/// waits forever. Network latency hides this on Azure, so the requests that threads make concurrently get some here.
const PYTHON_LATENCY: Duration = Duration::from_millis(20);
const THREADED_OPERATIONS: [&str; 3] =
    ["com.microsoft:renew-lock", "com.microsoft:renew-session-lock", "com.microsoft:peek-message"];
/// A Python thread whose response another thread has read still waits for a frame, for up to 200 ms, and holds the
/// socket's lock meanwhile. No thread can send then, and hundreds of locks expire unrenewed. So for a while after such a
/// request, empty frames end that wait.
const WAKE_INTERVAL: Duration = Duration::from_millis(10);
const WAKE_TIME: Duration = Duration::from_millis(250);
/// In these requests the Go SDK's session receiver names only its link, not its session.
const SESSION_BY_LINK: [&str; 2] = ["com.microsoft:peek-message", "com.microsoft:receive-by-sequence-number"];

#[derive(Default)]
pub(super) struct Requests {
    is_python_sdk: bool,
    is_go_sdk: bool,
    wake_ups: Option<WakeUps>,
}

struct WakeUps {
    next: Instant,
    until: Instant,
}

impl Requests {
    pub(super) fn for_client(open: &Open) -> Self {
        let product = open.properties.get("product").and_then(Value::as_str);
        Self {
            is_python_sdk: product == Some("azsdk-python-servicebus"),
            is_go_sdk: product == Some("MSGolangClient"),
            wake_ups: None,
        }
    }

    pub(super) fn next_wake_up(&self) -> Option<Instant> {
        self.wake_ups.as_ref().map(|wake_ups| wake_ups.next)
    }

    pub(super) fn wake_client(&mut self, conn: &mut Connection, now: Instant) {
        let Some(WakeUps { until, .. }) = self.wake_ups.take_if(|wake_ups| wake_ups.next <= now) else { return };
        conn.amqp.send_keep_alive();
        self.wake_ups = (now < until).then_some(WakeUps { next: now + WAKE_INTERVAL, until });
    }

    pub(super) fn handle(&mut self, conn: &mut Connection, links: &mut Links, transfer: &Delivery) {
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
            // The Go SDK recognizes a missing entity only by the status of this request.
            let checks_entity = self.is_go_sdk || conn.context.is_strict();
            let answer = put_token(conn, &sections, checks_entity);
            return respond(conn, links, &to, &answer);
        };
        let mut request = match decode(conn, links, place, &sections) {
            Ok(request) => request,
            Err(failure) => return respond(conn, links, &to, &Err(failure)),
        };
        if self.is_go_sdk {
            // The Go SDK clears a session's state by sending nil as an empty binary, and expects null afterwards.
            request.body.0.retain(|(key, value)| {
                key.as_str() != Some("session-state") || value.as_binary().is_none_or(|state| !state.is_empty())
            });
        }
        touch_links(conn, links, &request);
        let context = Arc::clone(&conn.context);
        let is_delayed = self.is_python_sdk && THREADED_OPERATIONS.contains(&request.operation.as_str());
        if is_delayed {
            let now = Instant::now();
            let next = self.next_wake_up().unwrap_or(now + PYTHON_LATENCY + WAKE_INTERVAL);
            self.wake_ups = Some(WakeUps { next, until: now + WAKE_TIME });
        }
        let bytes = transfer.payload.len();
        conn.uncommitted_bytes += bytes;
        conn.jobs.write(async move {
            let outcome = management::carry_out(&context, request).await;
            if is_delayed {
                tokio::time::sleep(PYTHON_LATENCY).await;
            }
            Done::Executed { executed: Box::new((to, outcome)), bytes }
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
    let mut session = body.get("session-id").and_then(Value::as_str).map(SessionId::from);
    if session.is_none() && SESSION_BY_LINK.contains(&operation.as_str()) {
        let link = properties.get("associated-link-name").and_then(Value::as_str);
        session = link.and_then(|name| links.session_of(place, name));
    }
    let held = links.sessions(place, session.as_ref());
    let reply_scope = if right == Right::Send { conn.permissions.reply_scope() } else { ReplyScope::default() };
    Ok(Request { operation, place: place.clone(), session, body, held, reply_scope })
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

fn put_token(conn: &mut Connection, sections: &Sections, checks_entity: bool) -> Result<Answer, Failure> {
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
    if checks_entity
        && let Some(Node::Entity(place) | Node::Management(place)) =
            properties.get("name").and_then(Value::as_str).and_then(parse)
        && conn.permissions.allows_some(&place, now)
    {
        conn.context.check_exists(&place.name)?;
    }
    Ok(Answer::accepted())
}
