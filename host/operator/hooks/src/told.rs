//! What leaves the host: a signal under an id of its own, the same for every try, so that who gets it twice can tell.

use serde_json::json;
use sprag_api::view::LiveEvent;
use sprag_core::{
    message::{Body, Message, Value, property},
    time::Timestamp,
};
use sprag_operations::{live_event, missed_event};
use sprag_worker::signal::{Signal, SignalKind};

/// A signal as it is told.
#[derive(Debug, Clone)]
pub(crate) struct Told {
    pub(crate) id: String,
    event: LiveEvent,
    pub(crate) body: Vec<u8>,
}

impl Told {
    /// `texts`: with what handlers wrote.
    pub(crate) fn of(mut signal: Signal, at: Timestamp, texts: bool) -> Self {
        if !texts {
            match &mut signal.kind {
                SignalKind::Outcome { reason, error, .. } => {
                    *reason = None;
                    error.iter_mut().for_each(|error| error.text.clear());
                }
                SignalKind::SessionBlocked { error, .. } => error.iter_mut().for_each(|error| error.text.clear()),
                _ => {}
            }
        }
        Self::new(live_event(signal, at))
    }

    /// So many were dropped before this.
    pub(crate) fn missed(count: u64, at: Timestamp) -> Self {
        Self::new(missed_event(count, at))
    }

    fn new(event: LiveEvent) -> Self {
        let body = json!({ "type": event.kind, "timestamp": event.at, "data": event }).to_string().into_bytes();
        Self { id: fresh_id(), event, body }
    }

    /// As a message for an endpoint of any host. It is of a session, so that a queue with sessions takes it and the signals of an endpoint stay in order.
    pub(crate) fn message(&self, hook: &str) -> Message {
        let of = self.event.endpoint.as_ref().map(AsRef::<str>::as_ref);
        let of = of.or(self.event.handler.as_ref().map(AsRef::<str>::as_ref)).unwrap_or(hook);
        let mut message = Message {
            message_id: Some(self.id.as_str().into()),
            session_id: Some(of.into()),
            content_type: Some("application/json".into()),
            body: Body::Data(self.body.clone().into()),
            ..Message::default()
        };
        message.set_property(property::EVENT_TYPE_ID, Value::string(self.event.kind.as_str()));
        message.set_property("From", Value::string(of));
        message.set_property(property::SIGNAL, Value::string(hook));
        message
    }
}

fn fresh_id() -> String {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).expect("the system gives random bytes");
    format!("sig_{:032x}", u128::from_be_bytes(bytes))
}
