//! The fake of the `outgoing` interface.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{MAX_MILLIS, Timer, run::Run};
pub use crate::bindings::sprag::handler::outgoing::{Content, OutgoingMessage, ReplyAddress};
use crate::{Property, PropertyValue, PublishError};

/// Producers also use these reserved names. The host drops them from a forwarded message instead of rejecting it.
const FORWARDABLE: &[&str] = &["RetryCount", "DeadLetterReason", "DeadLetterErrorDescription"];
const RESERVED: &[&str] = &[
    "InboxMessageId",
    "BlockedByMessageId",
    "OriginalSessionId",
    "DeferralSequence",
    "SpragActionId",
    "SpragPlace",
    "SpragHops",
    "SpragSignal",
    "SpragSignature",
    "SpragTimer",
    "SpragCall",
    "SpragRequestId",
    "SpragWorkflow",
];
/// The reply-to address of a call or a query.
const CALLER: &str = "$caller";
/// A longer chain of messages is a loop, unless a timer in it has this delay in milliseconds.
const MAX_HOPS: u32 = 32;
const RECURRING_DELAY: u64 = 1000;
const CONTROL_TYPES: &[&str] = &[
    "RetryRequest",
    "ResubmissionRequest",
    "SkipRequest",
    "HandoffCompletedRequest",
    "HandoffFailedRequest",
    "HandoffExpired",
    "SkipSessionRequest",
    "MendSessionRequest",
    "ProcessDeferredRequest",
];

/// A message that the handler published, or set a timer for.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Published {
    pub entity: String,
    pub event_type: String,
    pub message_id: String,
    pub session_id: Option<String>,
    pub correlation_id: Option<String>,
    pub content_type: Option<String>,
    pub properties: BTreeMap<String, PropertyValue>,
    pub body: Vec<u8>,
    /// The scheduled time.
    pub at: Option<SystemTime>,
    /// The queue or topic to which the receiver replies.
    pub reply_to: Option<String>,
    /// The session of that reply.
    pub reply_to_session_id: Option<String>,
}

impl Published {
    /// Parses the body, and panics if it is not JSON of this type.
    #[track_caller]
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> T {
        super::parse_json(&self.body)
    }
}

pub fn publish(message: &OutgoingMessage) -> Result<String, PublishError> {
    Run::with(|run| add(run, message.clone(), None))
}

pub fn schedule(message: &OutgoingMessage, at: u64) -> Result<String, PublishError> {
    Run::with(|run| add(run, message.clone(), Some(UNIX_EPOCH + Duration::from_millis(at))))
}

pub fn publish_request(
    message: &OutgoingMessage,
    reply_to: &ReplyAddress,
    at: Option<u64>,
) -> Result<String, PublishError> {
    Run::with(|run| {
        run.require_step("publishing").map_err(PublishError::Invalid)?;
        check_text(("a reply-to address", &reply_to.entity, 260))?;
        if reply_to.entity.starts_with(CALLER) {
            return Err(PublishError::Invalid("a reply-to address cannot be $caller".to_owned()));
        }
        if let Some(id) = &reply_to.session_id {
            check_text(("a reply-to session id", id, 128))?;
        }
        let id = add(run, message.clone(), at.map(|at| UNIX_EPOCH + Duration::from_millis(at)))?;
        let published = run.output.published.last_mut().expect("the message was added above");
        published.reply_to = Some(reply_to.entity.clone());
        published.reply_to_session_id = reply_to.session_id.clone().or_else(|| run.message.session_id.clone());
        Ok(id)
    })
}

pub fn reply(content: &Content) -> Result<String, PublishError> {
    Run::with(|run| {
        run.require_step("replying").map_err(PublishError::Invalid)?;
        let address = run.message.reply_to.as_deref().unwrap_or_default().trim().split('?').next().unwrap_or_default();
        let path = address.split_once("://").map_or(address, |(_, rest)| rest.split_once('/').unwrap_or_default().1);
        let entity = path.trim_matches('/').to_owned();
        if entity.is_empty() || entity != CALLER && is_denied(run, &entity) {
            return Err(PublishError::Invalid(
                "cannot reply: the reply-to address is missing or not allowed".to_owned(),
            ));
        }
        check_caller(run, &entity, None)?;
        next_hop(run, describe_loop)?;
        let mut reply = build(run, addressed_to(entity, content), None)?;
        let Run { host, message, output, .. } = run;
        let id = reply.message_id.clone();
        reply.session_id = host.reply_to_session_id.clone().or(reply.session_id);
        reply.correlation_id = reply.correlation_id.or(message.correlation_id.clone()).or(message.message_id.clone());
        output.published.push(reply);
        Ok(id)
    })
}

pub fn set_timer(name: &str, delay: u64, content: &Content) -> Result<(), PublishError> {
    Run::with(|run| run.require_step("setting a timer")).map_err(PublishError::Invalid)?;
    if delay > MAX_MILLIS || content.event_type.trim().is_empty() {
        return Err(PublishError::Invalid("a timer needs an event type and a delay of at most 3650 days".to_owned()));
    }
    if Run::with(|run| run.message.session_id.as_deref().is_none_or(str::is_empty)) {
        let text = "a timer needs a session, but this message has no session id; send it with one, or use `schedule`";
        return Err(PublishError::Invalid(text.to_owned()));
    }
    let hops = if delay < RECURRING_DELAY { Run::with(|run| next_hop(run, describe_timer_loop))? } else { 0 };
    let message = Run::with(|run| {
        let at = run.host.time() + Duration::from_millis(delay);
        build(run, addressed_to(run.host.endpoint.clone(), content), Some(at))
    })?;
    cancel_timer(name)?;
    Run::with(|run| {
        run.host.timers.push(Timer { name: name.to_owned(), message, hops });
        run.host.timers.sort_by_key(|timer| timer.message.at);
    });
    Ok(())
}

pub fn cancel_timer(name: &str) -> Result<(), PublishError> {
    Run::with(|run| run.require_step("cancelling a timer")).map_err(PublishError::Invalid)?;
    check_text(("a timer name", name, 128))?;
    Run::with(|run| run.host.timers.retain(|it| it.name != name || it.message.session_id != run.message.session_id));
    Ok(())
}

fn addressed_to(entity: String, content: &Content) -> OutgoingMessage {
    let Content { event_type, correlation_id, content_type, properties, body } = content.clone();
    let (message_id, session_id) = (None, None);
    OutgoingMessage { entity, event_type, message_id, session_id, correlation_id, content_type, properties, body }
}

/// Returns the hop count of a message that the run sends.
fn next_hop(run: &mut Run, describe_refusal: fn() -> String) -> Result<u32, PublishError> {
    if run.host.hops < MAX_HOPS {
        return Ok(run.host.hops + 1);
    }
    Err(PublishError::NotAllowed(run.denied_destination.insert(describe_refusal()).clone()))
}

fn describe_loop() -> String {
    format!("the message has passed through {MAX_HOPS} handlers, which indicates a loop")
}

fn describe_timer_loop() -> String {
    format!("a timer may recur {MAX_HOPS} times with a delay under 1 s; use a longer delay to recur forever")
}

fn is_denied(run: &Run, entity: &str) -> bool {
    run.host.destinations.as_ref().is_some_and(|names| names.iter().all(|name| name != entity))
}

fn check_caller(run: &mut Run, entity: &str, at: Option<SystemTime>) -> Result<(), PublishError> {
    let has_replied = run.output.published.iter().any(|earlier| earlier.entity == CALLER);
    if entity != CALLER || run.message.reply_to.as_deref() == Some(CALLER) && at.is_none() && !has_replied {
        return Ok(());
    }
    let text = "only a call or a query can reply to $caller, once and without a schedule".to_owned();
    Err(PublishError::NotAllowed(run.denied_destination.insert(text).clone()))
}

fn add(run: &mut Run, message: OutgoingMessage, at: Option<SystemTime>) -> Result<String, PublishError> {
    run.require_step("publishing").map_err(PublishError::Invalid)?;
    check_caller(run, &message.entity, at)?;
    if message.entity != CALLER && is_denied(run, &message.entity) {
        check_limits(run, &message)?;
        let text = format!("{} is not one of the test host's destinations", message.entity);
        return Err(PublishError::NotAllowed(run.denied_destination.insert(text).clone()));
    }
    next_hop(run, describe_loop)?;
    let published = build(run, message, at)?;
    let id = published.message_id.clone();
    run.output.published.push(published);
    Ok(id)
}

/// Validates a message, counts it towards the run's limits and fills in the defaults.
fn build(run: &mut Run, mut message: OutgoingMessage, at: Option<SystemTime>) -> Result<Published, PublishError> {
    let size = check_limits(run, &message)?;
    message.properties.retain(|it| !FORWARDABLE.contains(&&*it.name) || run.message.property(&it.name).is_none());
    message.properties.iter().try_for_each(check_property).map_err(PublishError::Invalid)?;
    text_fields(&message).try_for_each(check_text)?;
    let message_id = message.message_id.unwrap_or_else(|| format!("{}-{}", run.message.event_id, run.messages));
    let inherited = run.message.correlation_id.clone().filter(|id| id.len() <= 128);
    run.output_bytes += size;
    run.messages += 1;
    Ok(Published {
        entity: message.entity,
        event_type: message.event_type,
        message_id,
        session_id: message.session_id.or_else(|| run.message.session_id.clone()),
        correlation_id: message.correlation_id.or(inherited),
        content_type: message.content_type,
        properties: message.properties.into_iter().map(|it| (it.name, it.value)).collect(),
        body: message.body,
        at,
        reply_to: None,
        reply_to_session_id: None,
    })
}

fn check_text((field, text, max): (&str, &str, usize)) -> Result<(), PublishError> {
    if text.trim().is_empty() || text.contains(char::is_control) || text.encode_utf16().count() > max {
        let text = format!("{field} must not be blank, contain control characters or exceed {max} characters");
        return Err(PublishError::Invalid(text));
    }
    Ok(())
}

/// The name, value and maximum length of each optional field that is set.
fn text_fields(message: &OutgoingMessage) -> impl Iterator<Item = (&str, &str, usize)> {
    let fields = [
        ("message_id", &message.message_id, 512),
        ("session_id", &message.session_id, 128),
        ("correlation_id", &message.correlation_id, 128),
        ("content_type", &message.content_type, 128),
    ];
    fields.into_iter().filter_map(|(name, text, max)| Some((name, text.as_deref()?, max)))
}

/// Returns the size that counts towards the run's output.
fn check_limits(run: &mut Run, message: &OutgoingMessage) -> Result<usize, PublishError> {
    let properties = message.properties.iter().map(|Property { name, value }| match value {
        PropertyValue::Text(text) | PropertyValue::Uuid(text) => name.len() + text.len(),
        PropertyValue::Bytes(bytes) => name.len() + bytes.len(),
        _ => name.len() + 8,
    });
    let fields: usize = text_fields(message).map(|(_, text, _)| text.len()).chain(properties).sum();
    let size = fields + message.body.len() + message.entity.len() + 2 * message.event_type.len() + 64;
    let limits = &run.host.limits;
    for (name, actual, limit) in [
        ("body size", message.body.len(), limits.body),
        ("number of published messages", run.messages + 1, limits.outgoing),
        ("number of properties", message.properties.len(), 1000),
        ("size of published messages and state writes", run.output_bytes + size, limits.outgoing_bytes),
    ] {
        if actual > limit {
            let text = format!("the {name} is {actual}; the limit is {limit}");
            return Err(PublishError::TooMuch(run.exceeded_limit.insert(text).clone()));
        }
    }
    Ok(size)
}

fn check_property(Property { name, value }: &Property) -> Result<(), String> {
    if !(1..=256).contains(&name.len()) || name.contains(char::is_control) {
        return Err("a property name must have 1 to 256 bytes and no control characters".to_owned());
    }
    let is_control_type = matches!(value, PropertyValue::Text(text) if CONTROL_TYPES.contains(&text.as_str()));
    if RESERVED.iter().chain(FORWARDABLE).any(|it| it == name) || (name == "MessageType" && is_control_type) {
        return Err(format!("property {name} is reserved for the host"));
    }
    let hex_length = |group: &str| group.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(group.len());
    match value {
        PropertyValue::Uuid(text) if text.split('-').map(hex_length).ne([8, 4, 4, 4, 12].map(Some)) => {
            Err(format!("property {name} is not a valid UUID"))
        }
        _ => Ok(()),
    }
}
