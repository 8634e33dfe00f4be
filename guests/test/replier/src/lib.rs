//! The handler of `tests/clients`. It keeps a list of each session's `Count` messages, as it received them.
//!
//! A run first requests the address in the header `gate`, where a test can hold it.

use serde_json::{Value, json};
use sprag_handler::{Content, Failure, Handler, Message, PropertyValue, Success, context, http, reply, state};

struct Replier;

impl Handler for Replier {
    const EVENT_TYPES: &[&str] = &["Count", "List", "Echo", "Silent", "HandOff", "Fail", "Refuse"];

    fn handle(message: Message) -> Result<Success, Failure> {
        if let Some(gate) = message.text_property("gate") {
            http::get(gate).send()?.success()?;
        }
        let session = message.session_id.as_deref().unwrap_or_default();
        let mut counted: Vec<Value> = state::get_json(session)?.unwrap_or_default();
        let content = match message.event_type.as_str() {
            "Count" => {
                let entry = describe(&message, counted.len() + 1);
                counted.push(entry.clone());
                state::set_json(session, &counted)?;
                Content::new("Counted").json(&entry)?
            }
            "List" => Content::new(message.text_property("reply-type").unwrap_or("Listed")).json(&counted)?,
            "Echo" => Content::new("Échø 100%").body(message.body, message.content_type.unwrap_or_default()),
            "Silent" => return Ok(Success::Done),
            "HandOff" => return Ok(Success::handoff("requested")),
            _ => return Err(Failure::failed("out-of-stock", message.text().unwrap_or_default())),
        };
        if message.reply_to.is_some() {
            reply(content)?;
        }
        Ok(Success::Done)
    }
}

fn describe(message: &Message, count: usize) -> Value {
    let header = |name| match message.property(name)? {
        PropertyValue::Text(text) => Some(json!(text)),
        PropertyValue::Integer(number) => Some(json!(number)),
        PropertyValue::Boolean(flag) => Some(json!(flag)),
        _ => None,
    };
    json!({
        "count": count,
        "endpoint": context::endpoint(),
        "id": message.message_id,
        "session": message.session_id,
        "correlationId": message.correlation_id,
        "contentType": message.content_type,
        "headers": { "text": header("text"), "number": header("number"), "flag": header("flag") },
        "traceparent": context::trace().map(|trace| trace.traceparent),
        "body": message.body,
    })
}

sprag_handler::export!(Replier);
