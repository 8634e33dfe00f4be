//! A pair of links for requests to `$cbs` or `entity/$management`, and their responses.
//!
//! Responses are matched by a unique id, so the response to a cancelled request is discarded.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fe2o3_amqp::{
    Receiver, Sendable, Sender,
    link::{RecvError, receiver::CreditMode},
};
use fe2o3_amqp_types::{
    definitions::{ReceiverSettleMode, SenderSettleMode},
    messaging::{AmqpValue, ApplicationProperties, Body, Message, MessageId, Properties, Target},
    primitives::{LazyValue, SimpleValue},
};
use parking_lot::Mutex;
use serde_amqp::read::SliceReader;
use sprag_amqp::{
    decode::Reader,
    encode,
    value::{Map, Value},
};
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, warn};

use crate::{
    connection::amqp::{Connection, start_transfer},
    fault::{Fault, condition, within},
    message::RawValue,
    token::Token,
};

/// Responses that may be in transit.
const CREDIT: u32 = 100;
/// Requests that wait to be written. Further callers wait for room.
const QUEUE: usize = 64;

type Request = Message<AmqpValue<LazyValue>>;
/// The callers that wait, by request id. `None` once the links have closed.
type Pending = Mutex<Option<HashMap<String, oneshot::Sender<Result<Map, Fault>>>>>;

pub(super) struct RequestLink {
    requests: mpsc::Sender<Request>,
    pending: Arc<Pending>,
    next_id: AtomicU64,
    reply_to: String,
    timeout: Duration,
}

/// Removes a request from [`Pending`] when its caller stops waiting.
struct PendingGuard<'a>(&'a Pending, String);

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        if let Some(pending) = self.0.lock().as_mut() {
            pending.remove(&self.1);
        }
    }
}

impl RequestLink {
    pub(super) async fn open(connection: &Connection, address: &str) -> Result<Self, Fault> {
        let [reply_to, sender_name, receiver_name] = ["reply", "ask", "answer"].map(|it| connection.names.unique(it));
        let builder = Receiver::builder()
            .name(&receiver_name)
            .source(address)
            .target(Target::builder().address(reply_to.clone()).build())
            .sender_settle_mode(SenderSettleMode::Settled)
            .receiver_settle_mode(ReceiverSettleMode::First)
            .credit_mode(CreditMode::Manual);
        let ((sender, mut receiver), session) = connection
            .attach(async |session| {
                let sender = connection.attach_sender(session, &sender_name, address).await?;
                let receiver = connection.interceptor.attach(&receiver_name, Box::pin(builder.attach(session))).await?;
                Ok((sender, receiver))
            })
            .await?;
        receiver.set_credit(CREDIT).await.map_err(Fault::gone)?;
        let (requests, queue) = mpsc::channel(QUEUE);
        let pending = Arc::new(Mutex::new(Some(HashMap::new())));
        let (callers, mut writer) = (Arc::clone(&pending), tokio::spawn(write(sender, queue)));
        tokio::spawn(async move {
            tokio::select! {
                _ended = &mut writer => {}
                Err(fault) = read(&mut receiver, &callers) => {
                    debug!(%fault, "a response link closed");
                    writer.abort();
                }
            }
            // Dropping their senders wakes the callers.
            *callers.lock() = None;
            drop((receiver, session));
        });
        Ok(Self { requests, pending, next_id: AtomicU64::new(1), reply_to, timeout: connection.timeout })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.requests.is_closed() && self.pending.lock().is_some()
    }

    /// Calls a management operation and returns the body of a successful response.
    pub(super) async fn call(&self, operation: &str, link: Option<&str>, body: Map) -> Result<Map, Fault> {
        // Slightly shorter than the client's, so that the broker gives up first.
        let server_timeout = u32::try_from((self.timeout * 9 / 10).as_millis()).unwrap_or(u32::MAX);
        let mut properties = ApplicationProperties::builder()
            .insert("operation", format!("com.microsoft:{operation}"))
            .insert("com.microsoft:server-timeout", server_timeout);
        if let Some(link) = link {
            properties = properties.insert("associated-link-name", link);
        }
        self.exchange(properties.build(), &Value::Map(body)).await
    }

    pub(super) async fn put_token(&self, audience: &str, token: &Token) -> Result<(), Fault> {
        let properties = ApplicationProperties::builder()
            .insert("operation", "put-token")
            .insert("type", token.kind)
            .insert("name", audience)
            .insert("expiration", SimpleValue::Timestamp(token.expires_at.0.into()));
        match self.exchange(properties.build(), &Value::String(token.text.clone())).await {
            Err(Fault::Broker { condition, text }) if condition == condition::UNAUTHORIZED => {
                Err(Fault::Unauthorized(text))
            }
            // Azure also reports a missing entity here, with status 404.
            other => other.map(drop),
        }
    }

    async fn exchange(&self, properties: ApplicationProperties, body: &Value) -> Result<Map, Fault> {
        let id = format!("{}-{}", self.reply_to, self.next_id.fetch_add(1, Relaxed));
        let request = Message::builder()
            .properties(
                Properties::builder().message_id(MessageId::String(id.clone())).reply_to(self.reply_to.clone()).build(),
            )
            .application_properties(properties)
            .body(AmqpValue(pre_encode(body)?))
            .build();
        let gone = || Fault::gone("the link for requests is closed");
        let (reply, response) = oneshot::channel();
        self.pending.lock().as_mut().ok_or_else(gone)?.insert(id.clone(), reply);
        let _guard = PendingGuard(&self.pending, id);
        let exchange = async {
            self.requests.send(request).await.map_err(|_| gone())?;
            response.await.map_err(|_| gone())?
        };
        within(self.timeout, exchange).await
    }
}

/// Encodes a value so that the library sends it unchanged.
fn pre_encode(value: &Value) -> Result<LazyValue, Fault> {
    let mut bytes = Vec::new();
    encode::value(&mut bytes, value);
    LazyValue::from_reader(&mut SliceReader::new(&bytes)).map_err(|error| Fault::Refused(error.to_string()))
}

async fn write(mut sender: Sender, mut queue: mpsc::Receiver<Request>) {
    let mut is_first = true;
    while let Some(request) = queue.recv().await {
        let transfer = Sendable::builder().message(request).settled(true).build();
        if let Err(error) = start_transfer(&mut sender, &transfer, std::mem::take(&mut is_first)).await {
            return debug!(%error, "a request could not be sent");
        }
    }
}

/// Passes responses to their callers until the link fails.
async fn read(receiver: &mut Receiver, pending: &Pending) -> Result<(), Fault> {
    loop {
        for _ in 0..CREDIT / 2 {
            match receiver.recv::<Body<RawValue>>().await {
                Ok(delivery) => {
                    // Has no effect if the broker has settled the response, as it was asked to.
                    receiver.accept(&delivery).await.map_err(Fault::gone)?;
                    respond(pending, delivery.into_message());
                }
                Err(RecvError::MessageDecode(error)) => {
                    warn!(%error, "cannot decode a response from Service Bus; its request will time out");
                }
                Err(error) => return Err(error.into()),
            }
        }
        receiver.set_credit(CREDIT).await.map_err(Fault::gone)?;
    }
}

fn respond(pending: &Pending, response: Message<Body<RawValue>>) {
    let id = response.properties.as_ref().and_then(|properties| properties.correlation_id.as_ref());
    let caller = match id {
        Some(MessageId::String(id)) => pending.lock().as_mut().and_then(|pending| pending.remove(id)),
        _ => None,
    };
    match caller {
        Some(caller) => drop(caller.send(parse(response))),
        None => debug!(?id, "ignoring a response that no caller waits for"),
    }
}

/// Returns the body of a successful response, or else the broker's error.
fn parse(response: Message<Body<RawValue>>) -> Result<Map, Fault> {
    let unreadable = |problem: String| Fault::Gone(format!("a response cannot be read: {problem}"));
    let properties = response.application_properties.unwrap_or_default().0;
    let find = |names: [&str; 2]| names.iter().find_map(|name| properties.get(*name));
    let text = |names| match find(names) {
        Some(SimpleValue::String(text)) => Some(text.as_str()),
        Some(SimpleValue::Symbol(text)) => Some(text.as_str()),
        _ => None,
    };
    let status = match find(["statusCode", "status-code"]) {
        Some(SimpleValue::Int(status)) => i64::from(*status),
        Some(SimpleValue::Long(status)) => *status,
        other => return Err(unreadable(format!("its status is {other:?}"))),
    };
    if (200..300).contains(&status) {
        let Body::Value(AmqpValue(RawValue(body))) = response.body else { return Ok(Map::new()) };
        return match Reader::new(&body.into_bytes()).value().map_err(|error| unreadable(error.to_string()))? {
            Value::Map(map) => Ok(map),
            _ => Ok(Map::new()),
        };
    }
    let condition = match (status, text(["errorCondition", "error-condition"])) {
        (401, _) | (403, None) => condition::UNAUTHORIZED,
        (_, Some(condition)) => condition,
        (404, None) => condition::NOT_FOUND,
        (410, None) => condition::MESSAGE_LOCK_LOST,
        (429 | 503, None) => condition::SERVER_BUSY,
        (_, None) => &format!("status {status}"),
    };
    Err(Fault::broker(condition, text(["statusDescription", "status-description"]).unwrap_or_default()))
}
