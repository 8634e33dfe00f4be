//! Receives and settles messages, with or without a session.

use std::{sync::Arc, time::Duration};

use sprag_core::message::LockToken;
use sprag_embedded::client::{ClientMessage, ClientSession, Error, Mode, Settle, Source};

#[derive(Clone)]
pub(super) enum Consumer {
    Entity(Source),
    Session(Arc<ClientSession>),
}

impl Consumer {
    pub(super) fn session(&self) -> Option<&Arc<ClientSession>> {
        match self {
            Self::Entity(_) => None,
            Self::Session(session) => Some(session),
        }
    }

    /// Locks up to `max` messages.
    pub(super) async fn receive(&self, max: usize, wait: Duration) -> Result<Vec<ClientMessage>, Error> {
        match self {
            Self::Entity(source) => source.receive(max, wait, Mode::PeekLock).await,
            Self::Session(session) => session.receive(max, wait, Mode::PeekLock).await,
        }
    }

    pub(super) async fn settle(&self, lock: LockToken, how: Settle) -> Result<(), Error> {
        match self {
            Self::Entity(source) => source.settle(lock, how).await,
            Self::Session(session) => session.settle(lock, how).await,
        }
    }
}
