//! Picks up a rotated shared access key or signature without a restart.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{
    config::ConnectionSource,
    connection_string::{ConnectionString, Credential, Malformed},
};

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Source(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("changing the namespace or entity requires a restart")]
    OtherTarget,
}

pub(crate) struct Rotation {
    source: ConnectionSource,
    /// Replaced only after the broker has accepted a new credential, so a bad file causes no outage.
    accepted: Mutex<ConnectionString>,
    reported: Mutex<Option<String>>,
}

impl Rotation {
    pub(crate) fn new(source: ConnectionSource, initial: ConnectionString) -> Self {
        Self { source, accepted: Mutex::new(initial), reported: Mutex::default() }
    }

    pub(crate) fn accepted(&self) -> Credential {
        self.accepted.lock().credential.clone()
    }

    /// Returns the credential in the file, or the accepted one if the file cannot be used.
    pub(crate) async fn latest(&self) -> Credential {
        self.read().await.unwrap_or_else(|error| {
            self.report(error.to_string());
            self.accepted()
        })
    }

    async fn read(&self) -> Result<Credential, ReadError> {
        let source = Arc::clone(&self.source);
        let text = tokio::task::spawn_blocking(move || source()).await?.map_err(ReadError::Source)?;
        let new = ConnectionString::parse(&text)?;
        if !new.has_same_target(&self.accepted.lock()) {
            return Err(ReadError::OtherTarget);
        }
        Ok(new.credential)
    }

    pub(crate) fn accept(&self, credential: Credential) {
        *self.reported.lock() = None;
        let mut accepted = self.accepted.lock();
        accepted.credential = credential;
        tracing::info!(host = accepted.host, "Service Bus credentials reloaded");
    }

    /// Logs an error unless it repeats the previous one.
    pub(crate) fn report(&self, error: String) {
        let host = self.accepted.lock().host.clone();
        let mut reported = self.reported.lock();
        if reported.as_ref() != Some(&error) {
            tracing::warn!(host, "cannot use the new Service Bus credentials, keeping the old ones: {error}");
            *reported = Some(error);
        }
    }
}
