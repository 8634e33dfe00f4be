//! Outgoing messages, which are sent only if the run commits.

use std::time::SystemTime;

use serde::Serialize;

use crate::imports::outgoing::{self, OutgoingMessage, ReplyAddress};
use crate::outcome::unix_millis;
use crate::{Failure, Property, PropertyValue, PublishError};

/// A message to send.
///
/// ```no_run
/// # use sprag_handler::{Failure, Outgoing};
/// # fn run() -> Result<(), Failure> {
/// Outgoing::new("payments", "PaymentRequested").property("region", "eu").json(&("o-1", 1999))?.publish()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "call `publish` or `schedule` to send the message"]
pub struct Outgoing(OutgoingMessage, Option<ReplyAddress>);

impl Outgoing {
    /// Creates a message for a queue or topic. It inherits the handled message's session and correlation id, and gets
    /// an id that stays the same when the run is repeated.
    ///
    /// For MassTransit and NServiceBus, base types can follow the type after semicolons: `Shop.Paid;Shop.IOrderEvent`.
    pub fn new(entity: impl Into<String>, event_type: impl Into<String>) -> Outgoing {
        let message = OutgoingMessage {
            entity: entity.into(),
            event_type: event_type.into(),
            message_id: None,
            session_id: None,
            correlation_id: None,
            content_type: None,
            properties: Vec::new(),
            body: Vec::new(),
        };
        Outgoing(message, None)
    }

    /// Sets a JSON body and its content type.
    pub fn json(mut self, body: &impl Serialize) -> Result<Outgoing, Failure> {
        self.0.body = crate::json::to_vec(body)?;
        self.0.content_type = Some("application/json".to_owned());
        Ok(self)
    }

    /// Sets a body and its content type.
    pub fn body(mut self, body: impl Into<Vec<u8>>, content_type: impl Into<String>) -> Outgoing {
        self.0.content_type = Some(content_type.into());
        self.bytes(body)
    }

    /// Sets a body without a content type.
    pub fn bytes(mut self, body: impl Into<Vec<u8>>) -> Outgoing {
        self.0.body = body.into();
        self
    }

    /// Overrides the generated message id.
    pub fn message_id(mut self, id: impl Into<String>) -> Outgoing {
        self.0.message_id = Some(id.into());
        self
    }

    /// Overrides the session id.
    pub fn session(mut self, id: impl Into<String>) -> Outgoing {
        self.0.session_id = Some(id.into());
        self
    }

    /// Overrides the correlation id.
    pub fn correlation(mut self, id: impl Into<String>) -> Outgoing {
        self.0.correlation_id = Some(id.into());
        self
    }

    /// Adds an application property.
    pub fn property(mut self, name: impl Into<String>, value: impl Into<PropertyValue>) -> Outgoing {
        self.0.properties.push(Property::new(name, value));
        self
    }

    /// Sets the queue or topic to which the receiver replies.
    pub fn reply_to(mut self, entity: impl Into<String>) -> Outgoing {
        self.reply_address().entity = entity.into();
        self
    }

    /// Sets the session of the reply, which needs [`reply_to`](Self::reply_to). The default is the handled message's.
    pub fn reply_to_session(mut self, id: impl Into<String>) -> Outgoing {
        self.reply_address().session_id = Some(id.into());
        self
    }

    /// Publishes the message when the run commits. Returns its id.
    pub fn publish(self) -> Result<String, PublishError> {
        match &self.1 {
            Some(address) => outgoing::publish_request(&self.0, address, None),
            None => outgoing::publish(&self.0),
        }
    }

    /// Like `publish`, but delivered at this time.
    pub fn schedule(self, at: SystemTime) -> Result<String, PublishError> {
        match &self.1 {
            Some(address) => outgoing::publish_request(&self.0, address, Some(unix_millis(at))),
            None => outgoing::schedule(&self.0, unix_millis(at)),
        }
    }

    fn reply_address(&mut self) -> &mut ReplyAddress {
        self.1.get_or_insert(ReplyAddress { entity: String::new(), session_id: None })
    }
}
