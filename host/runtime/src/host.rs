//! What a guest can call, but for `state`: `context`, `log`, `outgoing` and `config`.
//!
//! Nothing here has an effect outside the run: messages are held back in [`Work`](crate::run_state::Work).

use std::time::Duration;

use bytes::Bytes;
use sprag_core::{
    call, format,
    identity::{MAX_MESSAGE_ID, outgoing_id, utf16_len},
    ids::{EntityName, MessageId, SessionId},
    limits::Violation,
    message::{Body, MAX_HOPS, Message, Properties, Value, property},
    run::Outgoing,
    time::Timestamp,
    timer::{self, Timer},
};

use crate::{
    bindings::sprag::handler::{
        config, context, log,
        outgoing::{self, Content, OutgoingMessage, PublishError, ReplyAddress},
        types,
    },
    config::size,
    convert::{from_guest, is_set_by_producer, refuse_property},
    input::Trace,
    keyvalue::MAX_DURATION,
    log::Level,
    marks::Change,
    reply,
    run_state::RunState,
};

/// Longest session, correlation and content type, in UTF-16 units: Service Bus's limit for a session id.
const MAX_SHORT: usize = 128;
/// Service Bus's limit for the name of a queue or topic.
const MAX_ENTITY: usize = 260;
pub(crate) const MAX_PROPERTIES: usize = 1_000;

impl types::Host for RunState {}

impl context::Host for RunState {
    fn endpoint(&mut self) -> wasmtime::Result<String> {
        Ok(self.input.endpoint.to_string())
    }

    fn handler(&mut self) -> wasmtime::Result<String> {
        Ok(self.shared.name.to_string())
    }

    fn attempt(&mut self) -> wasmtime::Result<u32> {
        Ok(self.input.attempt)
    }

    fn delivery_count(&mut self) -> wasmtime::Result<u32> {
        Ok(self.input.delivery_count)
    }

    fn remaining(&mut self) -> wasmtime::Result<u64> {
        let left = match self.function() {
            // The same in every replay.
            Some(_) => self.shared.config.limits.time,
            None => self.clock.remaining(),
        };
        Ok(u64::try_from(left.as_millis()).unwrap_or(u64::MAX))
    }

    fn trace(&mut self) -> wasmtime::Result<Option<context::TraceContext>> {
        let trace = self.trace_context();
        Ok(trace.map(|Trace { traceparent, tracestate }| context::TraceContext { traceparent, tracestate }))
    }

    fn edition(&mut self) -> wasmtime::Result<u32> {
        Ok(crate::contract::EDITION)
    }

    fn refuse(&mut self, name: String, text: String) -> wasmtime::Result<()> {
        self.report_refusal(&name, &text)
    }

    fn classify(&mut self, error: context::RequestError) -> wasmtime::Result<context::ErrorClass> {
        Ok(crate::error_classes::classify(&error))
    }

    fn is_plain_json(&mut self, text: Vec<u8>) -> wasmtime::Result<bool> {
        Ok(crate::plain_json::as_plain(&text).is_some())
    }
}

impl log::Host for RunState {
    fn write(&mut self, level: log::Level, text: String) -> wasmtime::Result<()> {
        let level = match level {
            log::Level::Debug => Level::Debug,
            log::Level::Info => Level::Info,
            log::Level::Warn => Level::Warn,
            log::Level::Error => Level::Error,
        };
        self.sink.line(level, &text);
        Ok(())
    }
}

impl config::Host for RunState {
    fn get(&mut self, key: String) -> wasmtime::Result<Option<String>> {
        self.note_read(|| sprag_core::workflow::Setting::Config(key.clone()));
        let value = self.shared.config.config.as_ref().and_then(|config| config.get(&key));
        if let (Some(environment), Some(_)) = (&self.input.environment, value) {
            environment.config_read(&key);
        }
        Ok(value.cloned())
    }

    fn all(&mut self) -> wasmtime::Result<Vec<(String, String)>> {
        self.note_read(|| sprag_core::workflow::Setting::AllConfig);
        let config = self.shared.config.config.iter().flatten();
        if let Some(environment) = &self.input.environment {
            config.clone().for_each(|(key, _)| environment.config_read(key));
        }
        Ok(config.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl outgoing::Host for RunState {
    fn publish(&mut self, message: OutgoingMessage) -> wasmtime::Result<Result<String, PublishError>> {
        if !call::is_address(&message.entity) {
            self.forbid_in_query("publish a message")?;
        }
        self.require_step("publish a message")?;
        Ok(self.hold_back(message, Route::Publish { at: None, reply_to: None }))
    }

    fn schedule(&mut self, message: OutgoingMessage, at: u64) -> wasmtime::Result<Result<String, PublishError>> {
        self.forbid_in_query("schedule a message")?;
        Ok(self.hold_back(message, Route::Publish { at: Some(timestamp(at)), reply_to: None }))
    }

    fn publish_request(
        &mut self,
        message: OutgoingMessage,
        reply_to: ReplyAddress,
        at: Option<u64>,
    ) -> wasmtime::Result<Result<String, PublishError>> {
        self.forbid_in_query("publish a message")?;
        let route = Route::Publish { at: at.map(timestamp), reply_to: Some(&reply_to) };
        Ok(check_reply_address(&reply_to).and_then(|()| self.hold_back(message, route)))
    }

    fn reply(&mut self, content: Content) -> wasmtime::Result<Result<String, PublishError>> {
        self.require_step("reply")?;
        if reply::is_unwanted(&self.input.message) {
            self.sink.line(Level::Info, "the reply is discarded: the NimBus message has no reply-to address");
            return Ok(Ok(String::new()));
        }
        let destination = reply::destination(&self.input).map_err(PublishError::Invalid);
        Ok(destination.and_then(|to| self.hold_back(addressed_to(&to.entity, content), Route::Reply(&to.queue))))
    }

    fn set_timer(&mut self, name: String, delay: u64, content: Content) -> wasmtime::Result<Result<(), PublishError>> {
        self.forbid_in_query("set a timer")?;
        let delay = Duration::from_millis(delay);
        if delay > MAX_DURATION {
            return Ok(Err(PublishError::Invalid("a timer's delay must not exceed 3650 days".into())));
        }
        if content.event_type.trim().is_empty() {
            return Ok(Err(PublishError::Invalid("a timer needs an event type".into())));
        }
        // The name alone would be shared by unrelated messages, which would replace each other's timers.
        if self.input.session.as_ref().is_none_or(|session| session.as_str().is_empty()) {
            let text =
                "a timer needs a session, but this message has no session id; send it with one, or use `schedule`";
            return Ok(Err(PublishError::Invalid(text.into())));
        }
        let message = addressed_to(&self.input.source_entity, content);
        Ok(check_text("a timer name", &name, MAX_SHORT)
            .and_then(|()| self.hold_back(message, Route::Timer { name: &name, delay }))
            .map(drop))
    }

    fn cancel_timer(&mut self, name: String) -> wasmtime::Result<Result<(), PublishError>> {
        self.forbid_in_query("cancel a timer")?;
        Ok(check_text("a timer name", &name, MAX_SHORT).and_then(|()| self.replace_timer(&name, None)))
    }

    fn mark(&mut self) -> wasmtime::Result<u32> {
        self.add_mark()
    }

    fn roll_back(&mut self, mark: u32) -> wasmtime::Result<()> {
        self.roll_back_to_mark(mark);
        Ok(())
    }

    fn release(&mut self, mark: u32) -> wasmtime::Result<()> {
        self.release_mark(mark);
        Ok(())
    }
}

/// How an outgoing message is addressed.
#[derive(Clone, Copy)]
enum Route<'a> {
    Publish { at: Option<Timestamp>, reply_to: Option<&'a ReplyAddress> },
    Reply(&'a str),
    Timer { name: &'a str, delay: Duration },
}

fn addressed_to(entity: &EntityName, content: Content) -> OutgoingMessage {
    let Content { event_type, correlation_id, content_type, properties, body } = content;
    let (entity, message_id, session_id) = (entity.to_string(), None, None);
    OutgoingMessage { entity, event_type, message_id, session_id, correlation_id, content_type, properties, body }
}

impl RunState {
    fn trace_context(&self) -> Option<Trace> {
        let input = &self.input;
        input.trace.as_ref().or(input.decoded.trace.as_ref()).cloned().or_else(|| input.message.trace())
    }

    /// Points the timer's key at a message id, or deletes it. A message that this run set for it earlier is never sent.
    fn replace_timer(&mut self, name: &str, id: Option<Bytes>) -> Result<(), PublishError> {
        self.stage_write(timer::key(self.input.session.as_ref(), name), id, None).map_err(PublishError::TooMuch)?;
        let is_replaced = |earlier: &Outgoing| Timer::of(&earlier.message).is_some_and(|timer| timer.name == name);
        if let Some(index) = self.work.outgoing.iter().position(is_replaced) {
            let replaced = self.work.outgoing.remove(index);
            if !self.work.marks.is_empty() {
                self.work.marks.record(Change::Replaced(index, Box::new(replaced)));
            }
        }
        Ok(())
    }

    fn hold_back(&mut self, message: OutgoingMessage, route: Route<'_>) -> Result<String, PublishError> {
        let ordinal = self.work.ordinal;
        self.work.ordinal = ordinal.saturating_add(1);
        let bytes = self.within_limits(&message)?;
        let is_for_caller = call::is_address(&message.entity);
        let entity = EntityName::from(if is_for_caller { call::CALLER } else { message.entity.as_str() });
        let hops = match is_for_caller {
            true => self.may_reply_to_caller(&message.entity, route)?,
            false => self.may_send(&entity, route)?,
        };
        if matches!(route, Route::Publish { .. }) && !is_for_caller {
            format::check_published_type(&message.event_type, self.input.destinations.publish_format())
                .map_err(PublishError::Invalid)?;
        }
        let mut properties = Properties::new();
        for types::PropertyResult { name, value } in message.properties {
            let value = from_guest(value).map_err(PublishError::Invalid)?;
            if let Some(text) = refuse_property(&name, &value) {
                // A handler may forward all the properties that it received. These describe the earlier delivery only.
                let received = &self.input.message;
                if received.property(&name).is_some() && is_set_by_producer(received, &name) {
                    continue;
                }
                return Err(PublishError::Invalid(text));
            }
            properties.insert(name.into(), value);
        }
        let id = match message.message_id {
            Some(id) => {
                check_text("a message id", &id, MAX_MESSAGE_ID)?;
                MessageId::from(id)
            }
            None => {
                let seed = self.input.id_seed.as_ref().unwrap_or(&self.input.source);
                outgoing_id(&self.input.endpoint, seed, self.shared.name.as_str(), ordinal)
            }
        };
        for (what, text) in [
            ("a session id", &message.session_id),
            ("a correlation id", &message.correlation_id),
            ("a content type", &message.content_type),
        ] {
            if let Some(text) = text {
                check_text(what, text, MAX_SHORT)?;
            }
        }
        self.add_host_properties(&mut properties, &message.event_type, hops);
        let mut message = Message {
            message_id: Some(id.clone()),
            session_id: message.session_id.map(SessionId::from).or_else(|| self.input.session.clone()),
            subject: properties.get(property::EVENT_TYPE_ID).and_then(Value::as_str).map(Into::into),
            content_type: message.content_type.map(Into::into),
            correlation_id: message.correlation_id.map(Into::into),
            properties,
            body: Body::Data(Bytes::from(message.body)),
            ..Message::default()
        };
        match route {
            Route::Publish { at, reply_to } => {
                message.scheduled_for = at;
                if let Some(ReplyAddress { entity, session_id }) = reply_to {
                    let own_session = self.input.session.as_ref().map(SessionId::as_str);
                    message.reply_to = Some(entity.as_str().into());
                    message.reply_to_session_id = session_id.as_deref().or(own_session).map(Into::into);
                }
            }
            Route::Reply(queue) => {
                message.to = Some(queue.into());
                reply::address(&mut message, &self.input);
            }
            Route::Timer { name, delay } => {
                message.scheduled_for = Some(self.now().after(delay));
                Timer { id: id.as_str(), name }.mark(&mut message);
            }
        }
        if message.correlation_id.is_none() {
            let inherited = reply::correlation(&self.input).filter(|(id, _)| id.len() <= MAX_SHORT);
            reply::set_correlation(&mut message, inherited);
        }
        self.input.destinations.check_message(&entity, &message).map_err(|violation| match violation {
            Violation::Invalid(text) => PublishError::Invalid(text),
            Violation::TooLarge(text) => {
                self.faults.output.get_or_insert_with(|| text.clone());
                PublishError::TooMuch(text)
            }
        })?;
        self.work.bytes += bytes;
        if let Route::Timer { name, .. } = route {
            self.replace_timer(name, Some(id.to_string().into()))?;
        }
        if !self.work.marks.is_empty() {
            self.work.marks.record(Change::Published { event_type: message.event_type().to_string() });
        }
        self.work.outgoing.push(Outgoing { entity, message });
        Ok(id.to_string())
    }

    /// The bytes the message counts, if there is room for it.
    fn within_limits(&mut self, message: &OutgoingMessage) -> Result<usize, PublishError> {
        let limits = &self.shared.config.limits;
        let (limits_body, outgoing, outgoing_bytes) = (limits.body, limits.outgoing, limits.outgoing_bytes);
        let body = limits_body.min(self.input.max_body);
        let bytes = counted(message);
        let over = if message.body.len() > body {
            format!(
                "a body of {}, where at most {} may be sent (limits.body, and the transport's limit)",
                size(message.body.len()),
                size(body)
            )
        } else if self.work.outgoing.len() >= outgoing as usize {
            format!("more than {outgoing} outgoing messages in one run (limits.outgoing)")
        } else if message.properties.len() > MAX_PROPERTIES {
            format!("{} properties on one message, where at most {MAX_PROPERTIES} are sent", message.properties.len())
        } else if self.work.bytes.saturating_add(bytes) > outgoing_bytes {
            format!("outgoing messages and state writes of more than {} (limits.outgoing_bytes)", size(outgoing_bytes))
        } else {
            return Ok(bytes);
        };
        self.faults.output.get_or_insert_with(|| over.clone());
        Err(PublishError::TooMuch(over))
    }

    /// Like [`Self::may_send`]. The caller needs no permission, and its reply reaches no further handler.
    fn may_reply_to_caller(&mut self, address: &str, route: Route<'_>) -> Result<i64, PublishError> {
        let text = if self.workflow.is_some() {
            "a workflow cannot reply to $caller: its caller receives the function's return value"
        } else if !call::expects_reply(&self.input.message) {
            "cannot publish to $caller: the handled message is not a call or a query"
        } else if address != call::CALLER && reply::caller_address(&self.input).as_deref() != Some(address) {
            "cannot publish to the $caller address of another message: only a call's own run can answer it"
        } else if matches!(route, Route::Publish { at: Some(_), .. }) {
            "cannot schedule a reply to $caller: the caller receives it when this run commits"
        } else if self.work.outgoing.iter().any(|earlier| earlier.entity.as_str() == call::CALLER) {
            "cannot reply to $caller twice: a call or a query has one reply"
        } else {
            return Ok(0);
        };
        // The run fails even if the handler ignores the error.
        self.faults.refused.get_or_insert_with(|| text.to_owned());
        Err(PublishError::NotAllowed(text.to_owned()))
    }

    /// How many handlers the message will have come through, if it may go there at all.
    fn may_send(&mut self, entity: &EntityName, route: Route<'_>) -> Result<i64, PublishError> {
        let earlier = self.input.message.property(property::HOP_COUNT).and_then(Value::as_i64).unwrap_or(0);
        let hops = earlier.max(0).saturating_add(1);
        let refused = match route {
            Route::Timer { delay, .. } if delay >= timer::RECURRING_DELAY => return Ok(0),
            Route::Timer { .. } => (hops > MAX_HOPS).then(|| {
                format!(
                    "a timer may recur {MAX_HOPS} times with a delay under 1 s; use a longer delay to recur forever"
                )
            }),
            _ if hops > MAX_HOPS => {
                Some(format!("the message has passed through {MAX_HOPS} handlers, which indicates a loop"))
            }
            // `reply::destination` has checked it.
            Route::Reply(_) => None,
            _ if reply::framework_address(&self.input) == Some(entity.as_str()) => {
                Some("cannot publish to the reply address in an envelope or a header; use `reply`".to_owned())
            }
            _ => self.input.destinations.check(entity).err(),
        };
        match refused {
            None => Ok(hops),
            Some(text) => {
                self.faults.refused.get_or_insert_with(|| text.clone());
                Err(PublishError::NotAllowed(text))
            }
        }
    }

    /// What the host writes on a guest's message: what it is, and what it came from.
    fn add_host_properties(&self, properties: &mut Properties, event_type: &str, hops: i64) {
        let origin = &self.input.message;
        if !event_type.is_empty() {
            properties.insert(property::EVENT_TYPE_ID.into(), Value::string(event_type));
        }
        properties.insert(property::HOP_COUNT.into(), Value::Long(hops));
        let mut unless_set = |name: &str, value: Option<&str>| {
            if let Some(value) = value
                && !properties.contains_key(name)
            {
                properties.insert(name.into(), Value::string(value));
            }
        };
        let parent = self.input.message_id.as_ref().map(|id| id.as_str());
        unless_set(property::PARENT_MESSAGE_ID, parent);
        // The head of the chain stays what it was; `self` is how NimBus writes that a message is its own head.
        let head = origin.text_property(property::ORIGINATING_MESSAGE_ID).filter(|id| *id != "self");
        unless_set(property::ORIGINATING_MESSAGE_ID, head.or(parent));
        // One that the guest has set is whole as it is.
        if !properties.contains_key(property::TRACEPARENT)
            && let Some(trace) = self.trace_context()
        {
            properties.insert(property::TRACEPARENT.into(), Value::string(trace.traceparent));
            if let Some(tracestate) = trace.tracestate {
                properties.insert(property::TRACESTATE.into(), Value::string(tracestate));
            }
        }
    }
}

fn counted(message: &OutgoingMessage) -> usize {
    let properties: usize = message
        .properties
        .iter()
        .map(|property| {
            property.name.len()
                + match &property.value {
                    types::PropertyValueResult::Text(text) | types::PropertyValueResult::Uuid(text) => text.len(),
                    types::PropertyValueResult::Bytes(bytes) => bytes.len(),
                    _ => 8,
                }
        })
        .sum();
    let texts = [&message.message_id, &message.session_id, &message.correlation_id, &message.content_type];
    let texts: usize = texts.into_iter().flatten().map(String::len).sum();
    message.body.len() + properties + texts + message.entity.len() + 2 * message.event_type.len() + 64
}

fn timestamp(millis: u64) -> Timestamp {
    Timestamp(i64::try_from(millis).unwrap_or(i64::MAX))
}

fn check_reply_address(address: &ReplyAddress) -> Result<(), PublishError> {
    check_text("a reply-to address", &address.entity, MAX_ENTITY)?;
    if call::is_address(&address.entity) {
        return Err(PublishError::Invalid("a reply-to address cannot be $caller".into()));
    }
    address.session_id.as_ref().map_or(Ok(()), |session| check_text("a reply-to session id", session, MAX_SHORT))
}

fn check_text(what: &str, text: &str, longest: usize) -> Result<(), PublishError> {
    let problem = if text.trim().is_empty() {
        "is blank".to_owned()
    } else if text.chars().any(char::is_control) {
        "has control characters".to_owned()
    } else if utf16_len(text) > longest {
        format!("has {} UTF-16 units, where at most {longest} are allowed", utf16_len(text))
    } else {
        return Ok(());
    };
    Err(PublishError::Invalid(format!("{what} {problem}")))
}
