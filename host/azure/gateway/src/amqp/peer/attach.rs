//! Resolves, authorizes and answers a client's attach.

use std::{sync::Arc, time::Duration};

use sprag_amqp::{
    connection::{Accept, LinkKey},
    performative::{Attach, Role, SenderSettle, Target},
    value::{Described, Symbol, Value},
};
use sprag_core::ids::SessionId;
use sprag_embedded::{
    DEAD_LETTER_SUFFIX, Operation,
    client::{ClientSession, Error, Mode, Source},
};

use super::{
    connection::Connection,
    jobs::{Cancel, Done},
    links::{Kind, Link, Links},
    receiver::Receiver,
    replies::Replies,
};
use crate::{
    access::Right,
    amqp::{
        address::{Node, Place, parse},
        consumer::Consumer,
        context::Context,
        failure::Failure,
        permission,
    },
};

const SESSION_FILTER: Symbol = Symbol::from_static("com.microsoft:session-filter");
const LOCKED_UNTIL: Symbol = Symbol::from_static("com.microsoft:locked-until-utc");
const MAX_BATCH_SIZE: Symbol = Symbol::from_static("com.microsoft:max-message-batch-size");
const TIMEOUT: &str = "com.microsoft:timeout";

const MAX_SESSION_WAIT: Duration = Duration::from_secs(3_600);
const REQUEST_CREDIT: u32 = 100;
/// The size limit of a request, unless the entity's largest message plus `REQUEST_OVERHEAD` is larger.
const MAX_REQUEST: u64 = 2 << 20;
const REQUEST_OVERHEAD: u64 = 64 << 10;

/// A new link and its attach response. The response is `None` while the link awaits a session.
type Opened = (Link, Option<Accept>);

pub(super) fn attach(conn: &mut Connection, links: &mut Links, key: LinkKey, attach: &Arc<Attach>) {
    match open(conn, key, attach) {
        Ok((link, response)) => {
            links.insert(conn, key, link);
            if let Some(response) = response {
                accept(conn, links, key, response);
            }
        }
        Err(failure) => refuse(conn, links, key, &failure),
    }
}

/// Answers the attach of a link that awaited a session.
pub(super) fn finish_session(
    conn: &mut Connection,
    links: &mut Links,
    key: LinkKey,
    session: Result<Option<ClientSession>, Error>,
) {
    // If the link is gone, dropping the session releases it.
    let Some(kind) = links.kind(key) else { return };
    let Kind::AwaitingSession { attach, .. } = kind else { return };
    let session = match session {
        Ok(Some(session)) if !conn.is_stopping => Arc::new(session),
        Ok(_) => return refuse(conn, links, key, &Failure::no_session_in_time()),
        Err(error) => return refuse(conn, links, key, &error.into()),
    };
    let mut response = receiver_response(attach);
    if let Some(source) = &mut response.source {
        let granted = granted_filter(source.filters.get(SESSION_FILTER.as_str()), session.id());
        source.filters.set(SESSION_FILTER, granted);
    }
    response.properties.set(LOCKED_UNTIL, Value::Long(dotnet_ticks(session.locked_until().0)));
    *kind = Kind::Receiver(Receiver::start(conn, key, Consumer::Session(Arc::clone(&session)), mode(attach)));
    links.add_session(session);
    conn.touch(key);
    accept(conn, links, key, response);
}

/// Names the session in the form of the client's filter. The Go SDK sends a described value, as AMQP 1.0 defines a
/// filter, and cannot decode a bare string. The other SDKs send and expect a bare one.
fn granted_filter(requested: Option<&Value>, session: &SessionId) -> Value {
    let id = Value::String(session.to_string());
    match requested {
        Some(Value::Described(filter)) => Value::Described(Box::new(Described { by: filter.by.clone(), value: id })),
        _ => id,
    }
}

fn accept(conn: &mut Connection, links: &mut Links, key: LinkKey, response: Accept) {
    if let Err(error) = conn.amqp.accept_attach(key, response) {
        tracing::debug!(%error, "a link closed before its attach response");
        links.remove(conn, key);
    }
}

fn refuse(conn: &mut Connection, links: &mut Links, key: LinkKey, failure: &Failure) {
    tracing::debug!(condition = %failure.condition, text = %failure.text, "a link was refused");
    // Fails if the client has detached first.
    let _ = conn.amqp.refuse_attach(key, &failure.to_error());
    links.remove(conn, key);
}

fn open(conn: &mut Connection, key: LinkKey, attach: &Arc<Attach>) -> Result<Opened, Failure> {
    if conn.is_stopping {
        return Err(Error::Unavailable("the broker is stopping".to_owned()).into());
    }
    let address = match (attach.role, &attach.target, &attach.source) {
        (_, Some(Target::Coordinator { .. }), _) => return Err(Failure::transactions()),
        (Role::Sender, Some(Target::Node(node)), _) => node.address.as_deref(),
        (Role::Receiver, _, Some(source)) => source.address.as_deref(),
        _ => None,
    };
    let address = address.ok_or_else(|| Failure::argument("the link has no address"))?;
    let right = if attach.role == Role::Sender { Right::Send } else { Right::Listen };
    let now = sprag_clock::now();
    match parse(address) {
        None => Err(Failure::not_found(format!("The messaging entity '{address}' could not be found."))),
        Some(Node::Tokens) => Ok(open_request_link(&conn.context, key, attach, None)),
        Some(Node::Management(place)) if !conn.permissions.allows_some(&place, now) => {
            Err(permission::missing(Right::Listen, &place))
        }
        Some(Node::Management(place)) => {
            conn.context.check_exists(&place.name)?;
            Ok(open_request_link(&conn.context, key, attach, Some(place)))
        }
        Some(Node::Entity(place)) if !conn.permissions.allows(&place, right, now) => {
            Err(permission::missing(right, &place))
        }
        Some(Node::Entity(place)) if right == Right::Send => open_sender(&conn.context, attach, place),
        Some(Node::Entity(place)) => open_receiver(conn, key, attach, place),
    }
}

/// Opens either direction of `$cbs` or of an entity's `$management`.
fn open_request_link(context: &Context, key: LinkKey, attach: &Attach, place: Option<Place>) -> Opened {
    let (kind, max_message_size) = match attach.role {
        Role::Sender => {
            let target = place.as_ref().and_then(|place| context.engine.target(&place.name).ok());
            (Kind::Requests, target.map_or(0, |target| target.max_message_size() + REQUEST_OVERHEAD).max(MAX_REQUEST))
        }
        Role::Receiver => {
            let address = attach.target.as_ref().and_then(Target::address).map(str::to_owned);
            (Kind::Replies(Replies::new(key, address)), u64::MAX)
        }
    };
    let response = Accept { credit: REQUEST_CREDIT, max_message_size, ..Accept::mirror(attach) };
    (Link::new(context, place, kind, None), Some(response))
}

fn open_sender(context: &Context, attach: &Attach, place: Place) -> Result<Opened, Failure> {
    if place.name.as_str().ends_with(DEAD_LETTER_SUFFIX) {
        return Err(Failure::not_allowed("cannot send to a dead-letter queue"));
    }
    let target = context.engine.target(&place.name)?;
    target.check()?;
    let max_message_size = target.max_message_size();
    let mut response = Accept { credit: context.config.credit, max_message_size, ..Accept::mirror(attach) };
    if let Some(tier) = context.engine.tier() {
        response.properties.set(MAX_BATCH_SIZE, Value::Ulong(tier.max_batch_size().min(max_message_size)));
    }
    Ok((Link::new(context, Some(place), Kind::Sender(target), None), Some(response)))
}

fn open_receiver(conn: &mut Connection, key: LinkKey, attach: &Arc<Attach>, place: Place) -> Result<Opened, Failure> {
    let source = conn.context.engine.source(&place.name)?;
    source.check()?;
    check_filters(attach)?;
    let seat = conn.context.receivers.seat(&source)?;
    let filter = attach.source.as_ref().and_then(|source| source.filter(SESSION_FILTER.as_str()));
    let (kind, response) = match (source.requires_session(), filter) {
        (false, None) => {
            let receiver = Receiver::start(conn, key, Consumer::Entity(source), mode(attach));
            (Kind::Receiver(receiver), Some(receiver_response(attach)))
        }
        (false, Some(_)) => return Err(Error::NoSessions(source.name().clone()).into()),
        (true, None) => return Err(Error::SessionRequired(source.name().clone()).into()),
        (true, Some(filter)) => (await_session(conn, key, attach, source, filter)?, None),
    };
    let mut link = Link::new(&conn.context, Some(place), kind, Some(seat));
    link.name = filter.map(|_| attach.name.clone());
    Ok((link, response))
}

/// The .NET SDK recognises an unsupported feature by this condition and the words "invalid filter type".
fn check_filters(attach: &Attach) -> Result<(), Failure> {
    let mut names = attach.source.iter().flat_map(|source| source.filters.iter()).map(|(name, _)| name.as_str());
    match names.find(|name| *name != Some(SESSION_FILTER.as_str())) {
        Some(name) => Err(Failure::not_allowed(format!(
            "invalid filter type {:?}: only {SESSION_FILTER} is supported",
            name.unwrap_or_default()
        ))),
        None => Ok(()),
    }
}

fn await_session(
    conn: &mut Connection,
    link: LinkKey,
    attach: &Arc<Attach>,
    source: Source,
    filter: &Value,
) -> Result<Kind, Failure> {
    let id: Option<SessionId> = match filter {
        Value::Null => None,
        Value::String(id) => Some(id.as_str().into()),
        Value::Symbol(id) => Some(id.as_str().into()),
        _ => return Err(Failure::argument("the session filter is neither a session id nor null")),
    };
    conn.context.engine.meter().admit(Operation::AcceptSession)?;
    let timeout = attach.properties.get(TIMEOUT).and_then(Value::as_u64).map(Duration::from_millis);
    let wait = timeout.unwrap_or(conn.context.config.session_wait).min(MAX_SESSION_WAIT);
    let cancel = Cancel::default();
    let kind = Kind::AwaitingSession { attach: Arc::clone(attach), cancel: cancel.clone() };
    conn.jobs.wait(async move {
        let accept = async {
            match &id {
                // Like Azure, fail at once if another receiver holds the session.
                Some(id) => source.accept(id, Duration::ZERO).await.map(Some),
                None => source.accept_next(wait).await,
            }
        };
        tokio::select! {
            biased;
            () = cancel.cancelled() => Done::Nothing,
            session = accept => Done::SessionAccepted { link, session },
        }
    });
    Ok(kind)
}

/// Ignores the receiver's message size limit. The Python SDK announces 1 MiB but accepts any size, and a message that
/// was withheld for its size would never be delivered.
fn receiver_response(attach: &Attach) -> Accept {
    Accept { max_message_size: u64::MAX, ..Accept::mirror(attach) }
}

fn mode(attach: &Attach) -> Mode {
    match attach.sender_settle {
        SenderSettle::Settled => Mode::Delete,
        SenderSettle::Unsettled | SenderSettle::Mixed => Mode::PeekLock,
    }
}

/// Converts Unix milliseconds to tenths of a microsecond since the year 1.
fn dotnet_ticks(millis: i64) -> i64 {
    millis.saturating_mul(10_000).saturating_add(621_355_968_000_000_000)
}
