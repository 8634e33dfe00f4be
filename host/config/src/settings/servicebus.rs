//! A Service Bus namespace and the options of its client.

use std::{num::NonZeroU32, ops::Deref, path::PathBuf, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_servicebus::{ConnectionString, Proxy};

use crate::{
    schema::{duration, one_of, size},
    secrets::{CREDENTIALS, SecretFile},
    units::show_duration,
};

/// A Service Bus namespace.
#[derive(Debug, Clone)]
pub struct ServiceBus {
    pub connection: ConnectionString,
    pub connection_file: Option<SecretFile>,
    /// Use the `azservicebus` crate as the client.
    pub by_azservicebus: bool,
    pub settle: sprag_servicebus::Settle,
    /// `None` leaves it to the connection string.
    pub websockets: Option<bool>,
    pub proxy: Option<Proxy>,
    pub(crate) options: ServiceBusOptions,
}

/// The client announces half of its idle timeout, and Azure refuses a connection that announces less than 10 s.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

impl ServiceBus {
    /// Lower values are raised rather than rejected, because earlier releases accepted them.
    pub fn usable_idle_timeout(&self) -> Duration {
        if self.connection.plain { self.idle_timeout } else { self.idle_timeout.max(MIN_IDLE_TIMEOUT) }
    }

    pub(crate) fn warning(&self, name: &str) -> Option<String> {
        (self.usable_idle_timeout() != self.idle_timeout).then(|| {
            let given = show_duration(self.idle_timeout);
            let used = show_duration(MIN_IDLE_TIMEOUT);
            format!(
                "servicebus.{name}.idle_timeout is {given}, but Azure refuses connections below {used}, so Sprag uses \
                 {used}; set it to {used} or more"
            )
        })
    }
}

impl Deref for ServiceBus {
    type Target = ServiceBusOptions;

    fn deref(&self) -> &ServiceBusOptions {
        &self.options
    }
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct ServiceBusOptions {
    /// Authenticate with Microsoft Entra ID instead of a key.
    #[schemars(transform = one_of(CREDENTIALS), example = &"managed-identity")]
    pub credential: Option<String>,
    /// Messages per second that listings and counts may peek.
    #[schemars(range(min = 100, max = 1_000_000), extend("default" = 400))]
    pub peek_rate: NonZeroU32,
    /// How often to poll for messages that the broker has dead-lettered.
    #[schemars(transform = duration("1s", "1h"), extend("default" = "1m"))]
    pub dead_letter_interval: Duration,
    /// Timeout for a request or link attach. A send may take ten times as long.
    #[schemars(transform = duration("1s", "5m"), extend("default" = "30s"))]
    pub operation_timeout: Duration,
    /// Treat the connection as lost after this long without traffic or heartbeats.
    #[schemars(transform = duration("2s", "4m"), extend("default" = "30s"))]
    pub idle_timeout: Duration,
    /// Maximum body size of the namespace: 256 KiB in the Standard tier.
    #[schemars(transform = size("1KiB", "100MiB"), extend("default" = "256KiB"))]
    pub max_message_size: u64,
    /// Administration API port, for counts, `sprag topology` and `sprag check`. Default: 443, or 5300 with
    /// UseDevelopmentEmulator=true.
    #[schemars(range(min = 1, max = 65_535), example = 5300)]
    pub administration_port: Option<u16>,
    /// PEM files with CA certificates to trust in addition to the system's.
    #[serde(rename = "ca_files")]
    #[schemars(example = ["ca.pem"])]
    pub authorities: Vec<PathBuf>,
}
