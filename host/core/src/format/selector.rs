//! `type_from`, `id_from` and `session_from`: where to find a value in a message of an unknown format.

use std::{fmt, str::FromStr};

use serde_json::value::RawValue;

use super::{
    Decoded,
    decoded::check_type,
    dotnet,
    input::{Input, scalar_text},
    json,
};
use crate::message::{Message, property};

/// An application property (`x-event-name`), a system property (`sys.Subject`) or a JSON path (`$.meta.type`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    text: String,
    location: Location,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Location {
    Property,
    Subject,
    MessageId,
    CorrelationId,
    ContentType,
    Json(Vec<Step>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Member(String),
    Index(usize),
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let location = match text.trim().to_ascii_lowercase().replace('_', "").as_str() {
            "" | "$" => return Err("expected a property name, or a JSON path such as $.meta.type".into()),
            "sys.subject" | "sys.label" => Location::Subject,
            "sys.messageid" => Location::MessageId,
            "sys.correlationid" => Location::CorrelationId,
            "sys.contenttype" => Location::ContentType,
            name if name.starts_with("sys.") => {
                return Err(format!(
                    "{text:?} is not sys.Subject, sys.MessageId, sys.CorrelationId or sys.ContentType"
                ));
            }
            _ if text.starts_with("$.") || text.starts_with("$[") => {
                Location::Json(parse_path(&text[1..]).ok_or_else(|| {
                    format!(
                        "{text:?} is not a JSON path to a single value, such as $.meta.type, $.items[0].id or $['a.b']"
                    )
                })?)
            }
            _ => Location::Property,
        };
        Ok(Self { text: text.to_owned(), location })
    }
}

fn parse_path(mut path: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    while !path.is_empty() {
        let (step, rest) = if let Some(rest) = path.strip_prefix('.') {
            let (name, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
            (!matches!(name, "" | "*")).then(|| (Step::Member(name.into()), rest))?
        } else if path.starts_with("['") || path.starts_with("[\"") {
            let (name, rest) = path[2..].split_once(&path[1..2])?;
            (Step::Member(name.into()), rest.strip_prefix(']')?)
        } else {
            let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
            (Step::Index(index.parse().ok()?), rest)
        };
        steps.push(step);
        path = rest;
    }
    Some(steps)
}

/// Overrides the type and id with the values that the endpoint's selectors find.
pub(super) fn apply(
    type_from: Option<&Selector>,
    id_from: Option<&Selector>,
    input: &Input<'_>,
    decoded: &mut Decoded,
) -> Result<(), String> {
    if let Some(selector) = type_from {
        let explain = |reason| format!("cannot read `type_from` ({selector}): {reason}");
        if let Some(name) = selector.select(input, decoded).map_err(explain)? {
            check_type(&name).map_err(explain)?;
            // A class name that the format declares is the selected type under a shorter name, so it stays.
            let class = name.split('[').next().and_then(dotnet::class_name);
            let alias = decoded.event_types.iter().find(|known| Some(known.as_str()) == class).cloned();
            decoded.event_types = dotnet::with_aliases(name.into());
            if let Some(alias) = alias.filter(|alias| !decoded.event_types.contains(alias)) {
                decoded.event_types.push(alias);
            }
        }
    }
    if let Some(selector) = id_from {
        let explain = |reason| format!("cannot read `id_from` ({selector}): {reason}");
        if selector.location == Location::MessageId {
            (decoded.event_id, decoded.deduplication_id) = (None, None);
        } else {
            let id = selector.select(input, decoded).map_err(explain)?;
            // Set for the records of an endpoint's further Kafka topics, whose producers count independently.
            let scope = input.message.text_property("kafka.id_scope");
            *decoded = std::mem::take(decoded).with_scoped_id(scope.as_slice(), id);
        }
    }
    Ok(())
}

impl Selector {
    pub(super) fn is_json_path(&self) -> bool {
        matches!(self.location, Location::Json(_))
    }

    /// Fails if the body is over a limit: it may well hold the value, so a fallback could miss a duplicate.
    pub(super) fn select(&self, input: &Input<'_>, decoded: &Decoded) -> Result<Option<String>, String> {
        let message = input.message;
        let value = match &self.location {
            Location::Property => find_property(&self.text, message, decoded),
            Location::Subject => message.subject.as_deref().map(Into::into),
            Location::MessageId => message.message_id.as_ref().map(ToString::to_string),
            Location::CorrelationId => message.correlation_id.as_deref().map(Into::into),
            Location::ContentType => message.content_type.as_deref().map(Into::into),
            Location::Json(path) => {
                json::check_size(input.body()?)?;
                let in_payload = || follow_path(path, str::from_utf8(decoded.payload.as_ref()?).ok()?);
                input.text().ok().and_then(|body| follow_path(path, body)).or_else(in_payload)
            }
        };
        Ok(value.filter(|value| !value.trim().is_empty()))
    }
}

fn find_property(name: &str, message: &Message, decoded: &Decoded) -> Option<String> {
    if name == property::MESSAGE_TYPE {
        return scalar_text(message.producer_message_type()?);
    }
    scalar_text(message.property(name).or_else(|| decoded.attributes.get(name))?)
}

fn follow_path(path: &[Step], mut text: &str) -> Option<String> {
    for step in path {
        text = match step {
            Step::Member(name) => serde_json::from_str::<json::Object<'_>>(text).ok()?.raw(name)?,
            Step::Index(index) => serde_json::from_str::<Vec<&RawValue>>(text).ok()?.get(*index).copied()?.get(),
        };
    }
    json::scalar_text(text)
}
