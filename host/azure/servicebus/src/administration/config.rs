//! The configuration of the administration client.

use std::{num::NonZeroU32, path::PathBuf, sync::Arc, time::Duration};

use crate::{config::Proxy, connection_string::ConnectionString, token::TokenSource};

/// Its `Debug` text holds no secret.
#[derive(Clone)]
pub struct Config {
    pub connection: ConnectionString,
    /// Replaces the connection string's credential.
    pub tokens: Option<Arc<dyn TokenSource>>,
    /// The HTTP port; the connection string's is for AMQP. Default 443, or the emulator's 5300 without TLS.
    pub port: Option<u16>,
    /// Replaces the environment's proxy.
    pub proxy: Option<Proxy>,
    /// How long one request may take. Default 60 s.
    pub request_timeout: Duration,
    /// How often a request is sent at most while the namespace is busy (429, 5xx). Default 5.
    pub tries: NonZeroU32,
    /// The first and the longest retry delay, unless the service names one. Default 1 s and 30 s.
    pub backoff: (Duration, Duration),
    /// A request fails if the service asks for a longer delay. Default 60 s.
    pub longest_wait: Duration,
    /// PEM files with CA certificates in addition to the system's.
    pub extra_roots: Vec<PathBuf>,
}

impl Config {
    pub fn new(connection: ConnectionString) -> Self {
        Self {
            connection,
            tokens: None,
            port: None,
            proxy: None,
            request_timeout: Duration::from_secs(60),
            tries: NonZeroU32::new(5).expect("five is not zero"),
            backoff: (Duration::from_secs(1), Duration::from_secs(30)),
            longest_wait: Duration::from_secs(60),
            extra_roots: Vec::new(),
        }
    }
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut text = f.debug_struct("Config");
        text.field("connection", &self.connection).field("port", &self.port).finish_non_exhaustive()
    }
}
