//! A receive link, and the task that owns its AMQP receiver.
//!
//! Credit is issued only for requested messages. A message whose caller was cancelled is buffered for the next caller.
//! Attaching and receiving can be cancelled at any point. Dropping the [`ReceiveLink`] closes it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use fe2o3_amqp::{
    Receiver,
    link::{RecvError, delivery::DeliveryInfo, receiver::CreditMode},
};
use fe2o3_amqp_types::{
    definitions::{Error as AmqpError, ErrorCondition, Fields, ReceiverSettleMode, SenderSettleMode},
    messaging::{Body, Message, Modified, Source, message::__private::Serializable},
    primitives::{OrderedMap, Symbol, Value},
};
use parking_lot::Mutex;
use sprag_core::ids::{EntityName, SessionId};
use sprag_transport::Settlement;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{Instant, timeout_at},
};
use tracing::{debug, warn};

use super::client::{Client, PooledConnection};
use crate::{
    address,
    connection::{
        amqp::{AmqpSession, Connection},
        interceptor::{SESSION_FILTER, SESSION_LINK},
    },
    fault::{Fault, condition, within},
    message::{RawValue, Received},
};

/// How long to wait for the broker to confirm a detach.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a broker that ignores the requested timeout may search for a session.
const LONGEST_ACCEPT: Duration = Duration::from_secs(60);
/// The most that a link requests ahead. Credit counts messages, so each is assumed to have the maximum size.
const PREFETCH_BYTES: u64 = 16 << 20;
/// An `amqp-value` section that holds null.
const NULL_BODY: [u8; 4] = [0, 0x53, 0x77, 0x40];

/// Which messages of an entity a link receives.
#[derive(Debug, Clone)]
pub(crate) enum Scope {
    /// All of them, if the entity has no sessions.
    Plain,
    Session(SessionId),
    /// Those of the next free session. The broker waits this long for one.
    NextSession(Duration),
}

/// A locked message.
#[derive(Clone)]
pub(crate) struct Arrival {
    pub(crate) received: Received,
    /// The lock token, in network byte order.
    pub(crate) lock: [u8; 16],
    pub(crate) info: DeliveryInfo,
    pub(crate) at: Instant,
}

pub(crate) struct ReceiveLink {
    pub(crate) client: Arc<Client>,
    /// The session that the broker has locked for this link.
    pub(crate) session: Option<SessionId>,
    pub(super) connection: Arc<PooledConnection>,
    pub(super) name: String,
    pub(crate) path: String,
    buffer: Arc<Buffer>,
    commands: mpsc::UnboundedSender<Command>,
}

#[derive(Default)]
struct Buffer {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    ready: VecDeque<Arrival>,
    /// Messages that were requested and have not arrived.
    credit: u32,
    is_revoked: bool,
    /// Why the link has closed.
    end: Option<Fault>,
}

enum Command {
    /// Sends the current credit.
    Flow,
    Settle(Box<DeliveryInfo>, Settlement),
    /// The sender is dropped when the link has closed.
    Close(oneshot::Sender<()>),
}

impl ReceiveLink {
    pub(crate) async fn open(client: &Arc<Client>, entity: &EntityName, scope: Scope) -> Result<Self, Fault> {
        let open = || Self::open_once(Arc::clone(client), address::path(entity), scope.clone());
        let opened = client.throttle.retry(open).await;
        if opened.is_ok() {
            client.receive_disabled.lock().remove(entity);
        } else if opened.as_ref().is_err_and(|fault| fault.is(condition::ENTITY_DISABLED)) {
            client.receive_disabled.lock().insert(entity.clone());
        }
        opened
    }

    async fn open_once(client: Arc<Client>, path: String, scope: Scope) -> Result<Self, Fault> {
        let (connection, slot) = client.receive_slot().await?;
        connection.authorizer.authorize(&path).await?;
        let (mut reply, opened) = oneshot::channel();
        tokio::spawn(async move {
            let amqp = Arc::clone(&connection.amqp);
            let (receiver, amqp_session) = match Box::pin(attach(&amqp, &path, &scope, reply.closed())).await {
                Ok(attached) => attached,
                Err(fault) => {
                    drop(slot);
                    return drop(reply.send(Err(fault)));
                }
            };
            let (name, session) = (receiver.name().to_owned(), locked_session(&receiver));
            let (buffer, (commands, queue)) = (Arc::<Buffer>::default(), mpsc::unbounded_channel());
            let link = Self { client, session, connection, name, path, buffer: Arc::clone(&buffer), commands };
            // If the caller was cancelled, this drops the link, which closes it.
            drop(reply.send(Ok(link)));
            run(receiver, amqp_session, &buffer, queue, &amqp).await;
            drop(slot);
        });
        opened.await.map_err(|_| Fault::gone("the attach task has stopped"))?
    }

    /// Why the link has closed, if it has.
    pub(crate) fn end(&self) -> Option<Fault> {
        self.buffer.state.lock().end.clone()
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.end().is_none() && !self.connection.amqp.is_dead()
    }

    /// See [`Connection::delivery_time`].
    pub(crate) fn delivery_time(&self) -> Duration {
        self.connection.amqp.delivery_time()
    }

    /// Waits until `poll` returns a value. It is called again after each arrival, and when the link closes.
    async fn wait_for<T>(&self, mut poll: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.buffer.changed.notified();
            if let Some(value) = poll(&mut self.buffer.state.lock()) {
                return value;
            }
            changed.await;
        }
    }

    pub(crate) async fn closed(&self) {
        self.wait_for(|state| state.end.is_some().then_some(())).await;
    }

    /// Waits until a message is buffered or the link has closed. Issues no credit.
    pub(crate) async fn readable(&self) {
        self.wait_for(|state| (state.end.is_some() || !state.ready.is_empty()).then_some(())).await;
    }

    /// Raises the credit so that `count` messages are buffered or requested.
    pub(crate) fn request(&self, count: usize) {
        self.raise_credit(&mut self.buffer.state.lock(), count);
    }

    /// Like [`Self::request`], but for no more messages than fit into [`PREFETCH_BYTES`], and at least one.
    pub(crate) fn prefetch(&self, count: usize) {
        let max = PREFETCH_BYTES / self.client.config.max_message_size.max(1);
        self.request(count.min(usize::try_from(max).unwrap_or(usize::MAX).max(1)));
    }

    /// Whether requested messages have not arrived yet.
    pub(crate) fn has_credit(&self) -> bool {
        self.buffer.credit() > 0
    }

    fn raise_credit(&self, state: &mut State, count: usize) {
        let missing = u32::try_from(count.saturating_sub(state.ready.len())).unwrap_or(u32::MAX);
        if missing > state.credit && !state.is_revoked {
            state.credit = missing;
            // If the task has ended, `state.end` says why.
            let _ = self.commands.send(Command::Flow);
        }
    }

    /// Withdraws the credit permanently. A message that is already in transit stays locked until the link closes.
    pub(crate) fn revoke_credit(&self) {
        let mut state = self.buffer.state.lock();
        (state.credit, state.is_revoked) = (0, true);
        // If the task has ended, no credit is left.
        let _ = self.commands.send(Command::Flow);
    }

    /// The next message, or `None` at `deadline`.
    pub(crate) async fn receive(&self, deadline: Instant) -> Result<Option<Arrival>, Fault> {
        let next = self.wait_for(|state| {
            let next = state.end.clone().map(Err).or_else(|| state.ready.pop_front().map(Ok));
            if next.is_none() {
                self.raise_credit(state, 1);
            }
            next
        });
        timeout_at(deadline, next).await.ok().transpose()
    }

    pub(crate) fn has_buffered(&self) -> bool {
        !self.buffer.state.lock().ready.is_empty()
    }

    /// Up to `max` buffered messages.
    pub(crate) fn take(&self, max: usize) -> Vec<Arrival> {
        let ready = &mut self.buffer.state.lock().ready;
        ready.drain(..max.min(ready.len())).collect()
    }

    /// The messages that have been buffered for at least `age`.
    pub(crate) fn take_older_than(&self, age: Duration) -> Vec<Arrival> {
        let ready = &mut self.buffer.state.lock().ready;
        ready.drain(..ready.partition_point(|arrival| arrival.at.elapsed() >= age)).collect()
    }

    /// Sends a disposition and waits for the broker's response.
    pub(crate) async fn settle(&self, info: DeliveryInfo, settlement: Settlement) -> Result<(), Fault> {
        let (amqp, gone) = (&self.connection.amqp, || self.end().unwrap_or_else(closed));
        let outcome = amqp.interceptor.expect_outcome(&self.name, info.delivery_id()).ok_or_else(gone)?;
        self.commands.send(Command::Settle(Box::new(info), settlement)).map_err(|_| gone())?;
        let unknown = |_| Fault::gone("the link ended before the broker confirmed the settlement");
        within(amqp.timeout, async { outcome.await.map_err(unknown)? }).await
    }

    /// Closes the link, unless it has closed already, and waits for the broker's confirmation.
    pub(crate) async fn close(&self) {
        let (done, closed) = oneshot::channel();
        drop(self.commands.send(Command::Close(done)));
        let _dropped = closed.await;
    }
}

/// After a failure or cancellation it ends the AMQP session, which also withdraws an attach that is under way.
async fn attach(
    connection: &Connection,
    path: &str,
    scope: &Scope,
    cancelled: impl Future<Output = ()>,
) -> Result<(Receiver, AmqpSession), Fault> {
    let mut session = connection.begin().await?;
    let (mut properties, mut limit) = (Fields::new(), connection.timeout);
    let filter = match scope {
        Scope::Plain => None,
        Scope::Session(id) => Some(Value::String(id.to_string())),
        Scope::NextSession(wait) => {
            limit += LONGEST_ACCEPT.max(*wait);
            let wait = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
            properties.insert(Symbol::from(condition::TIMEOUT), Value::Uint(wait));
            Some(Value::Null)
        }
    };
    let wants_session = filter.is_some();
    let name = connection.names.unique(if wants_session { SESSION_LINK } else { "receive" });
    let mut source = Source::builder().address(path);
    if let Some(filter) = filter {
        source = source.filter(OrderedMap::from_iter([(Symbol::from(SESSION_FILTER), filter)]));
    }
    let builder = Receiver::builder()
        .name(&name)
        .source(source.build())
        .sender_settle_mode(SenderSettleMode::Unsettled)
        .receiver_settle_mode(ReceiverSettleMode::Second)
        .credit_mode(CreditMode::Manual)
        .properties(properties);
    let attach = async {
        let receiver = Box::pin(builder.attach(&mut session)).await?;
        if wants_session && locked_session(&receiver).is_none() {
            detach(receiver).await;
            return Err(Fault::gone("the broker returned no session id"));
        }
        Ok(receiver)
    };
    let receiver = tokio::select! {
        attached = within(limit, connection.interceptor.attach(&name, Box::pin(attach))) => attached?,
        () = cancelled => return Err(Fault::gone("the attach was cancelled")),
    };
    Ok((receiver, session))
}

/// The broker names the locked session in the filter of its attach.
fn locked_session(receiver: &Receiver) -> Option<SessionId> {
    let filter = match receiver.source().as_ref()?.filter.as_ref()?.get(&Symbol::from(SESSION_FILTER))? {
        Value::Described(described) => &described.value,
        plain => plain,
    };
    let Value::String(id) = filter else { return None };
    Some(id.as_str().into())
}

async fn run(
    mut receiver: Receiver,
    session: AmqpSession,
    buffer: &Buffer,
    mut queue: mpsc::UnboundedReceiver<Command>,
    connection: &Connection,
) {
    let mut closers = Vec::new();
    let served = serve(&mut receiver, buffer, &mut queue, &mut closers).await;
    // The library remembers an unsettled delivery for as long as its AMQP session lives.
    let is_reusable = matches!(served, Ok(0));
    connection.interceptor.forget(receiver.name());
    buffer.state.lock().end = Some(served.err().unwrap_or_else(closed));
    buffer.changed.notify_waiters();
    if detach(receiver).await && is_reusable {
        connection.recycle(session);
    }
}

/// Runs until the link is closed or dropped, and returns the number of unsettled deliveries.
async fn serve(
    receiver: &mut Receiver,
    buffer: &Buffer,
    queue: &mut mpsc::UnboundedReceiver<Command>,
    closers: &mut Vec<oneshot::Sender<()>>,
) -> Result<usize, Fault> {
    let (mut commands, mut unsettled) = (Vec::new(), 0_usize);
    while closers.is_empty() {
        let delivery = tokio::select! {
            count = queue.recv_many(&mut commands, usize::MAX) => {
                if count == 0 {
                    break;
                }
                let settled = commands.iter().filter(|command| matches!(command, Command::Settle(..))).count();
                unsettled = unsettled.saturating_sub(settled);
                execute(receiver, buffer, &mut commands, closers).await?;
                continue;
            }
            delivery = receiver.recv::<Body<RawValue>>() => delivery,
        };
        let decoded = match delivery {
            Ok(delivery) => {
                let (info, message) = delivery.into_parts();
                decode(info.clone(), message).map_err(|error| (info, error.to_string()))
            }
            Err(RecvError::MessageDecode(error)) => Err((error.info, error.source.to_string())),
            Err(RecvError::TransferLimitExceeded) if buffer.state.lock().is_revoked => {
                unsettled += 1;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        match decoded {
            Ok(arrival) => {
                unsettled += 1;
                buffer.push(arrival);
            }
            // Not even its session id can be read, so it cannot fail as an event.
            Err((info, problem)) => {
                warn!(problem, "dead-lettering a message that cannot be decoded");
                let reason = "UndecodableMessage".to_owned();
                dispose(receiver, info, Settlement::DeadLetter { reason, description: problem }).await?;
                receiver.set_credit(buffer.credit()).await.map_err(Fault::gone)?;
            }
        }
    }
    Ok(unsettled)
}

impl Buffer {
    fn credit(&self) -> u32 {
        self.state.lock().credit
    }

    fn push(&self, arrival: Arrival) {
        let mut state = self.state.lock();
        state.credit = state.credit.saturating_sub(1);
        state.ready.push_back(arrival);
        drop(state);
        self.changed.notify_waiters();
    }
}

/// Consecutive completions share one frame, as in the JavaScript SDK.
async fn execute(
    receiver: &mut Receiver,
    buffer: &Buffer,
    commands: &mut Vec<Command>,
    closers: &mut Vec<oneshot::Sender<()>>,
) -> Result<(), Fault> {
    // Credit goes first, so that a released message is not redelivered on credit that was revoked.
    if commands.iter().any(|command| matches!(command, Command::Flow)) {
        receiver.set_credit(buffer.credit()).await.map_err(Fault::gone)?;
    }
    let mut completed = Vec::new();
    for command in commands.drain(..) {
        match command {
            Command::Flow => {}
            Command::Settle(info, Settlement::Complete) => completed.push(*info),
            Command::Settle(info, settlement) => dispose(receiver, *info, settlement).await?,
            Command::Close(done) => closers.push(done),
        }
    }
    receiver.accept_all(completed).await.map_err(Fault::gone)
}

fn closed() -> Fault {
    Fault::gone("the link was closed")
}

async fn dispose(receiver: &Receiver, info: DeliveryInfo, settlement: Settlement) -> Result<(), Fault> {
    let sent = match settlement {
        Settlement::Complete => receiver.accept(info).await,
        Settlement::Release => receiver.release(info).await,
        Settlement::Abandon => {
            let modified =
                Modified { delivery_failed: Some(true), undeliverable_here: Some(false), message_annotations: None };
            receiver.modify(info, modified).await
        }
        Settlement::DeadLetter { reason, description } => {
            let mut fields = Fields::new();
            fields.insert(Symbol::from("DeadLetterReason"), Value::String(reason));
            fields.insert(Symbol::from("DeadLetterErrorDescription"), Value::String(description));
            let condition = ErrorCondition::Custom(Symbol::from(condition::DEAD_LETTER));
            receiver.reject(info, Some(AmqpError::new(condition, None, Some(fields)))).await
        }
    };
    sent.map_err(Fault::gone)
}

/// Encodes the library's message again, which loses nothing, and reads it with Sprag's own decoder.
fn decode(info: DeliveryInfo, mut message: Message<Body<RawValue>>) -> Result<Arrival, Box<dyn std::error::Error>> {
    let at = Instant::now();
    let (footer, has_no_body) = (message.footer.take(), message.body.is_empty());
    let mut bytes = serde_amqp::to_vec(&Serializable(message))?;
    if has_no_body {
        // The library encodes a missing body as null.
        bytes.truncate(bytes.strip_suffix(&NULL_BODY).ok_or("unexpected encoding of an empty body")?.len());
    }
    if let Some(footer) = footer {
        bytes.extend(serde_amqp::to_vec(&footer)?);
    }
    let received = Received::read(Bytes::from(bytes))?;
    let lock = lock_token(info.delivery_tag()).ok_or("its delivery tag is not a lock token")?;
    Ok(Arrival { received, lock, info, at })
}

/// A delivery tag is the lock token as a .NET GUID, whose first three fields are little-endian.
fn lock_token(tag: &[u8]) -> Option<[u8; 16]> {
    let mut token: [u8; 16] = tag.try_into().ok()?;
    token[..4].reverse();
    token[4..6].reverse();
    token[6..8].reverse();
    Some(token)
}

/// Returns whether the broker has confirmed the detach.
async fn detach(receiver: Receiver) -> bool {
    let closed = within(DETACH_TIMEOUT, async { Ok(Box::pin(receiver.close()).await?) }).await;
    closed.inspect_err(|fault| debug!(%fault, "a receiver link did not close cleanly")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A11: the tag of the token 00010203-0405-0607-0809-0a0b0c0d0e0f.
    #[test]
    fn a_tag_is_a_token_with_three_fields_swapped() {
        let tag = [3, 2, 1, 0, 5, 4, 7, 6, 8, 9, 10, 11, 12, 13, 14, 15];
        assert_eq!(lock_token(&tag), Some(std::array::from_fn(|n| n as u8)));
        assert_eq!(lock_token(b"short"), None);
    }
}
