//! Replies and timers: messages that the host addresses.

use std::time::Duration;

use serde::Serialize;

use crate::imports::outgoing;
use crate::outcome::millis;
use crate::{Failure, Property, PropertyValue, PublishError};

/// The message for [`reply`] or [`set_timer`].
///
/// ```no_run
/// # use std::time::Duration;
/// # use sprag_handler::{Content, Failure, reply, set_timer};
/// # fn run() -> Result<(), Failure> {
/// reply(Content::new("OrderAccepted").json(&"o-1")?)?;
/// set_timer("payment", Duration::from_secs(900), Content::new("PaymentTimedOut"))?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "pass the content to `reply` or `set_timer`"]
pub struct Content(outgoing::Content);

impl Content {
    /// Creates a message of this event type, with an empty body.
    pub fn new(event_type: impl Into<String>) -> Self {
        Self(outgoing::Content {
            event_type: event_type.into(),
            correlation_id: None,
            content_type: None,
            properties: Vec::new(),
            body: Vec::new(),
        })
    }

    /// Sets a JSON body and its content type.
    pub fn json(self, body: &impl Serialize) -> Result<Self, Failure> {
        Ok(self.body(crate::json::to_vec(body)?, "application/json"))
    }

    /// Sets a body and its content type.
    pub fn body(mut self, body: impl Into<Vec<u8>>, content_type: impl Into<String>) -> Self {
        self.0.content_type = Some(content_type.into());
        self.bytes(body)
    }

    /// Sets a body without a content type.
    pub fn bytes(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.0.body = body.into();
        self
    }

    /// Overrides the correlation id.
    pub fn correlation(mut self, id: impl Into<String>) -> Self {
        self.0.correlation_id = Some(id.into());
        self
    }

    /// Adds an application property.
    pub fn property(mut self, name: impl Into<String>, value: impl Into<PropertyValue>) -> Self {
        self.0.properties.push(Property::new(name, value));
        self
    }
}

/// Publishes to the handled message's reply-to address and reply-to session, and returns the reply's id. The correlation
/// id defaults to the request's, or to the request's message id if it has none.
///
/// It also answers requests of MassTransit and Wolverine, whose queues must match the endpoint's `reply_queues`.
pub fn reply(content: Content) -> Result<String, PublishError> {
    outgoing::reply(&content.0)
}

/// Delivers a message to this endpoint and session after a delay. Replaces the session's timer of the same name.
pub fn set_timer(name: &str, delay: Duration, content: Content) -> Result<(), PublishError> {
    outgoing::set_timer(name, millis(delay), &content.0)
}

/// Cancels the session's timer of this name, if there is one.
pub fn cancel_timer(name: &str) -> Result<(), PublishError> {
    outgoing::cancel_timer(name)
}
