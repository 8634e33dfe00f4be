//! Routing key templates.

use std::str::FromStr;

use lapin::types::ShortString;
use sprag_core::{format::scalar_text, message::Message};

use super::{error::MappingError, values::short_string};

/// Text with the placeholders `{type}`, `{session}` and `{PROPERTY}`. The default is `{type}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingKey(Vec<KeySegment>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum KeySegment {
    Text(String),
    EventType,
    Session,
    Property(String),
    /// No template has this.
    ReplyQueue,
}

impl Default for RoutingKey {
    fn default() -> Self {
        Self(vec![KeySegment::EventType])
    }
}

impl FromStr for RoutingKey {
    type Err = MappingError;

    fn from_str(template: &str) -> Result<Self, MappingError> {
        short_string("the routing key", template)?;
        let invalid = || MappingError::InvalidTemplate(template.to_owned());
        let mut parts = Vec::new();
        for (index, mut text) in template.split('{').enumerate() {
            if index > 0 {
                let (name, rest) = text.split_once('}').ok_or_else(invalid)?;
                parts.push(match name.trim() {
                    "" => return Err(invalid()),
                    "type" => KeySegment::EventType,
                    "session" => KeySegment::Session,
                    name => KeySegment::Property(name.into()),
                });
                text = rest;
            }
            if text.contains('}') {
                return Err(invalid());
            }
            parts.extend((!text.is_empty()).then(|| KeySegment::Text(text.into())));
        }
        Ok(Self(parts))
    }
}

impl RoutingKey {
    pub(crate) fn reply_queue() -> Self {
        Self(vec![KeySegment::ReplyQueue])
    }

    pub(super) fn render(&self, message: &Message) -> Result<ShortString, MappingError> {
        let render = |part: &KeySegment| match part {
            KeySegment::Text(text) => Ok(text.clone()),
            KeySegment::EventType => Ok(message.event_type().to_string()),
            KeySegment::Session => {
                message.session_id.as_ref().map(ToString::to_string).ok_or(MappingError::MissingSession)
            }
            KeySegment::ReplyQueue => message.to.as_deref().map(str::to_owned).ok_or(MappingError::MissingReplyQueue),
            KeySegment::Property(name) => {
                let value = message.property(name).and_then(scalar_text);
                value.ok_or_else(|| MappingError::MissingProperty(name.clone()))
            }
        };
        short_string("the routing key", &self.0.iter().map(render).collect::<Result<String, _>>()?)
    }
}
