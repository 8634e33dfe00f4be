//! Requests with which a provider verifies the URL. They are answered and never stored.

use axum::http::Method;

use super::{authentication::TokenSource, delivery::Event, reply::Reply, selector::Condition, signature::SigningKey};

#[derive(Debug, Clone)]
pub struct Handshake {
    pub method: Method,
    pub when: Vec<Condition>,
    pub guard: Guard,
    pub reply: Reply,
}

/// How a handshake is authenticated.
#[derive(Debug, Clone)]
pub enum Guard {
    /// Anyone gets the reply.
    Open,
    /// Like an event.
    Verify,
    /// By a token of its own.
    Token(TokenSource, SigningKey),
}

impl Handshake {
    /// Whether the conditions hold, and the request has each value that the reply quotes.
    pub(super) fn matches(&self, method: &Method, request: &Event<'_>) -> bool {
        self.method == method
            && request.meets(&self.when)
            && self.reply.selectors().all(|selector| request.scalar(selector).is_some())
    }
}
