//! Tells the requests that share a call's id apart.

use std::{fmt, str::FromStr};

use super::{Record, Ticket, record::body_digest};
use crate::message::Message;

/// One request of a caller. Its text form lets the caller keep waiting for exactly this request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// As in [`Ticket`].
    pub fingerprint: String,
    nonce: String,
    body_digest: String,
}

/// An answer belongs to an earlier request with the same id, type and session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repeat {
    /// `None` if the record has no digest of the body.
    pub body_differs: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("copy it unchanged from the Location of the call's 202 response")]
pub struct InvalidRequest;

impl Request {
    /// `None` if the message is not a call.
    pub fn of(message: &Message) -> Option<Self> {
        let ticket = Ticket::of(message)?;
        Some(Self {
            fingerprint: ticket.fingerprint.to_owned(),
            nonce: ticket.nonce.to_owned(),
            body_digest: body_digest(message),
        })
    }

    /// `None` if the record is this request's own.
    pub fn repeat_of(&self, record: &Record) -> Option<Repeat> {
        let body_differs = record.body_digest.as_ref().map(|digest| *digest != self.body_digest);
        (record.nonce != self.nonce).then_some(Repeat { body_differs })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.fingerprint, self.nonce, self.body_digest)
    }
}

impl FromStr for Request {
    type Err = InvalidRequest;

    fn from_str(text: &str) -> Result<Self, InvalidRequest> {
        let is_hash = |part: &str| part.len() == 16 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        match text.split('.').collect::<Vec<_>>()[..] {
            [fingerprint, nonce, body_digest] if is_hash(fingerprint) && is_hash(body_digest) => Ok(Self {
                fingerprint: fingerprint.to_owned(),
                nonce: nonce.to_owned(),
                body_digest: body_digest.to_owned(),
            }),
            _ => Err(InvalidRequest),
        }
    }
}
