//! The guest conformance handler in Rust. What it does is said in `../README.md`.

mod command;
mod platform;
#[cfg(test)]
mod replay;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use command::{Command, End, Step};
use serde_json::{Value, json};
use sprag_handler::http::{self, Answer, HttpError, Request};
use sprag_handler::state::{self, StateError};
use sprag_handler::{BodyKind, Failure, Handler, Message, Outgoing, PublishError, Success, config, context, log};

struct Conformance;

impl Handler for Conformance {
    const EVENT_TYPES: &[&str] = &["Conformance"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let command: Command = match message.text_property("command") {
            Some(text) => Message::new("command", text).json()?,
            None => message.json()?,
        };
        let results = command.steps.into_iter().map(|step| run(step, &message)).collect::<Result<Vec<_>, _>>()?;
        if let Some(entity) = command.report {
            Outgoing::new(entity, "Report").json(&json!({ "results": results }))?.publish()?;
        }
        end(command.end)
    }
}

sprag_handler::export!(Conformance);

fn run(step: Step, message: &Message) -> Result<Value, Failure> {
    Ok(match step {
        Step::Echo => echo(message),
        Step::Json => message.json()?,
        Step::Envelope => envelope(message),
        Step::Eval { code } => platform::run(&code)?,
        Step::Context => json!({
            "endpoint": context::endpoint(),
            "handler": context::handler(),
            "attempt": context::attempt(),
            "remaining": context::remaining().as_millis() as u64,
            "trace": context::trace()
                .map(|trace| json!({ "traceparent": trace.traceparent, "tracestate": trace.tracestate })),
        }),
        Step::Log { level, text } => {
            match level {
                command::Level::Debug => log::debug(text),
                command::Level::Info => log::info(text),
                command::Level::Warn => log::warn(text),
                command::Level::Error => log::error(text),
            }
            Value::Null
        }
        Step::Publish(publish) => published(publish.into_outgoing()?.publish()),
        Step::Schedule { message, at } => published(message.into_outgoing()?.schedule(time(at))),
        Step::Reply(content) => published(sprag_handler::reply(content.into()).map(drop)),
        Step::SetTimer { name, delay, content } => {
            published(sprag_handler::set_timer(&name, Duration::from_millis(delay), content.into()))
        }
        Step::CancelTimer { name } => published(sprag_handler::cancel_timer(&name)),
        Step::StateGet { session, key } => {
            let get = if session { state::session::get } else { state::get };
            stored(get(&key).map(|value| json!(value.map(text))))
        }
        Step::StateSet { session, key, value, ttl: Some(ttl) } => {
            let set_with_ttl = if session { state::session::set_with_ttl } else { state::set_with_ttl };
            stored(set_with_ttl(&key, value.as_bytes(), Duration::from_millis(ttl)).map(|()| Value::Null))
        }
        Step::StateSet { session, key, value, ttl: None } => {
            let set = if session { state::session::set } else { state::set };
            stored(set(&key, value.as_bytes()).map(|()| Value::Null))
        }
        Step::StateDelete { session, key } => {
            let delete = if session { state::session::delete } else { state::delete };
            stored(delete(&key).map(|()| Value::Null))
        }
        Step::StateCas { session, key, expected, value } => {
            let compare_and_set = if session { state::session::compare_and_set } else { state::compare_and_set };
            let expected = expected.as_deref().map(str::as_bytes);
            let value = value.as_deref().map(str::as_bytes);
            stored(compare_and_set(&key, expected, value).map(Value::from))
        }
        Step::StateScan { session, prefix, after, limit } => {
            let scan_page = if session { state::session::scan_page } else { state::scan_page };
            stored(
                scan_page(&prefix, after.as_deref(), limit)
                    .map(|entries| entries.into_iter().map(|entry| json!([entry.key, text(entry.value)])).collect()),
            )
        }
        Step::ConfigGet { key } => json!(config::get(&key)),
        Step::ConfigAll => {
            let mut all = config::all();
            all.sort();
            json!(all)
        }
        Step::Http { method, url, headers, body } => {
            let request = headers.iter().fold(Request::new(method, url), |it, (name, value)| it.header(name, value));
            called(body.into_iter().fold(request, Request::body).send())
        }
        Step::HttpJson { url } => http::get(url).send()?.success()?.json()?,
    })
}

fn envelope(message: &Message) -> Value {
    let metadata = context::metadata();
    let sections = [metadata.attributes, metadata.system_properties, metadata.annotations, metadata.footer];
    let sections = sections.map(|section| {
        Value::from_iter(section.iter().map(|it| (it.name.as_str(), command::show_property(it)["value"].take())))
    });
    json!({
        "payload": command::hex(message.payload()),
        "format": metadata.format,
        "event_types": metadata.event_types,
        "deduplication_id": metadata.deduplication_id,
        "payload_content_type": metadata.payload_content_type,
        "sections": sections,
    })
}

fn echo(message: &Message) -> Value {
    json!({
        "message_id": message.message_id,
        "event_id": message.event_id,
        "event_type": message.event_type,
        "session_id": message.session_id,
        "correlation_id": message.correlation_id,
        "content_type": message.content_type,
        "subject": message.subject,
        "reply_to": message.reply_to,
        "enqueued_at": message.enqueued_at,
        "properties": message.properties.iter().map(command::show_property).collect::<Vec<_>>(),
        "body": command::hex(&message.body),
        "body_kind": match &message.body_kind {
            BodyKind::None => json!("none"),
            BodyKind::Data => json!("data"),
            BodyKind::Sections(lengths) => json!({ "sections": lengths }),
            BodyKind::Value => json!("value"),
        },
    })
}

fn end(end: End) -> Result<Success, Failure> {
    let delayed = |failure: Failure, millis: Option<u64>| match millis {
        Some(millis) => failure.retry_after(Duration::from_millis(millis)),
        None => failure,
    };
    match end {
        End::Done => Ok(Success::Done),
        End::Discard { reason } => Ok(Success::discard(reason)),
        End::Handoff { reason, external_id, expected_by } => {
            let mut handoff = Success::handoff(reason);
            if let Some(id) = external_id {
                handoff = handoff.external_id(id);
            }
            if let Some(millis) = expected_by {
                handoff = handoff.expected_by(time(millis));
            }
            Ok(handoff)
        }
        End::Transient { text, retry_after } => Err(delayed(Failure::transient(text), retry_after)),
        End::Failed { kind, text, retry_after } => Err(delayed(Failure::failed(kind, text), retry_after)),
        End::DeadLetter { reason, text } => Err(Failure::dead_letter(reason, text)),
        End::Exception { text } => panic!("{text}"),
    }
}

fn time(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}

fn published(result: Result<impl serde::Serialize, PublishError>) -> Value {
    match result {
        Ok(id) => json!({ "ok": id }),
        Err(PublishError::NotAllowed(_)) => json!({ "error": "not-allowed" }),
        Err(PublishError::Invalid(_)) => json!({ "error": "invalid" }),
        Err(PublishError::TooMuch(_)) => json!({ "error": "too-much" }),
    }
}

fn called(result: Result<Answer, HttpError>) -> Value {
    match result {
        Ok(answer) => json!({ "status": answer.status, "body": text(answer.body) }),
        Err(HttpError::Denied(_)) => json!({ "error": "denied" }),
        Err(HttpError::Invalid(_)) => json!({ "error": "invalid" }),
        Err(HttpError::TooMuch(_)) => json!({ "error": "too-much" }),
        Err(HttpError::Failed(_)) => json!({ "error": "failed" }),
    }
}

fn stored(result: Result<Value, StateError>) -> Value {
    match result {
        Ok(value) => json!({ "ok": value }),
        Err(StateError::Invalid(_)) => json!({ "error": "invalid" }),
        Err(StateError::Unavailable) => json!({ "error": "unavailable" }),
    }
}
