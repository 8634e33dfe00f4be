//! The host's process and its listeners.

use std::{fmt, net::SocketAddr, path::PathBuf, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_api::mask::Masks;
use sprag_gateway::access::Right;

use super::store::StoreRef;
use crate::schema::{duration, name, one_of, secret, size};

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct HostOptions {
    /// Where queues and topics are stored: `embedded`, or the NAME of a PostgreSQL [store.NAME], which several hosts
    /// can share (docs/run/postgresql.md). Default: embedded.
    #[schemars(transform = name, example = &"main")]
    pub engine: Option<String>,
    /// Data directory, relative to this file. Only one process can use it at a time.
    #[schemars(extend("default" = ".sprag"))]
    pub data: PathBuf,
    /// Directory of compiled handlers. NAME.wasm is loaded as the handler NAME.
    #[schemars(extend("default" = "handlers"))]
    pub handlers: PathBuf,
    /// Directory of SQL migrations for handlers' tables, applied by `sprag migrate`, `dev` and `test`.
    #[schemars(example = &"migrations")]
    pub migrations: Option<PathBuf>,
    /// Address of the console and HTTP API. A non-loopback address requires `console_names`. Port 0 picks a free port.
    #[schemars(extend("x-kind" = "address", "default" = "127.0.0.1:8080"))]
    pub console: SocketAddr,
    /// Host names accepted by the console in addition to loopback, such as that of a TLS proxy. Default: none.
    #[schemars(example = ["sprag.example.com"])]
    pub console_names: Vec<String>,
    /// Address of a second HTTP listener that serves only sends, calls, queries, workers, incoming webhooks and health
    /// checks, so that the console can stay private. Port 0 picks a free port. Default: off.
    #[schemars(example = &"0.0.0.0:8081", extend("x-kind" = "address"))]
    pub applications: Option<SocketAddr>,
    /// How long shutdown waits for running handlers.
    #[schemars(transform = duration("0s", "1h"), extend("default" = "30s"))]
    pub shutdown_grace: Duration,
    /// How long work may wait without progress before health checks report it.
    #[schemars(transform = duration("1s", "1d"), extend("default" = "1m"))]
    pub stall_after: Duration,
    /// Size of the embedded database at which new messages are rejected.
    #[schemars(transform = size("16MiB", "16TiB"), extend("default" = "10GiB"))]
    pub max_size: u64,
    /// Memory that the host may use. Runs wait while it is spent (docs/run/concurrency.md). Default: the limit of the
    /// container, or else the machine's memory.
    #[schemars(transform = size("64MiB", "16TiB"), example = &"1GiB")]
    pub memory: Option<u64>,
    /// Reload changed handlers under `sprag run`. `sprag dev` always does.
    #[schemars(extend("default" = false))]
    pub watch: bool,
    /// Delete expired inbox records and event history. Enable this on at least one host per store.
    #[schemars(extend("default" = true))]
    pub purge: bool,
    /// Key that signs retry and control messages. Default: generated on first start and saved in the data directory,
    /// or in the `engine` database.
    #[schemars(transform = secret, example = &"env:SPRAG_CONTROL_KEY")]
    pub control_key: Option<String>,
    #[serde(skip)]
    pub masks: Masks,
}

impl HostOptions {
    pub fn default_store(&self) -> StoreRef {
        self.engine.clone().map(StoreRef::Named).unwrap_or_default()
    }
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Embedded {
    /// The file has the section, so `sprag run` serves clients.
    #[serde(skip)]
    pub is_written: bool,
    /// Address for unencrypted AMQP, or `off`. If the default port is in use, `sprag dev` starts without AMQP.
    #[schemars(with = "String", extend("x-kind" = "address-or-off", "default" = "127.0.0.1:5672"))]
    pub listen: Listen,
    /// Address of the Service Bus administration API, or `off`. A non-loopback address requires `tls`, whose
    /// certificate is used for HTTPS. Clients that can reach this address can also use the API on the AMQP ports.
    #[schemars(with = "String", extend("x-kind" = "address-or-off", "default" = "127.0.0.1:5300"))]
    pub administration: Listen,
    /// Host names accepted by the administration API in addition to loopback, such as that of a TLS proxy. Default:
    /// none.
    #[schemars(example = ["bus.example.com"])]
    pub administration_names: Vec<String>,
    /// Allow a non-loopback `listen` address. Credentials and messages then cross the network unencrypted.
    #[schemars(extend("default" = false))]
    pub plain_beyond_loopback: bool,
    /// Enforce the limits and behaviour of this Azure Service Bus tier. Default: off.
    #[schemars(with = "Option<String>", transform = one_of(&["standard", "premium"]), example = &"standard")]
    pub emulate: Option<sprag_embedded::Tier>,
    /// How long a client waits for an available session if it sets no timeout.
    #[schemars(transform = duration("100ms", "1h"), extend("default" = "60s"))]
    pub session_wait: Duration,
    /// Detach links that are idle for this long, including waiting receivers, as Azure does.
    #[schemars(transform = duration("1s", "3650d"), extend("default" = "10m"))]
    pub link_idle: Duration,
    /// Close connections that have had no entity link for this long, or after 1m if they never had one.
    #[schemars(transform = duration("1s", "3650d"), extend("default" = "5m"))]
    pub connection_idle: Duration,
    /// Maximum receiver links per queue or topic. Each held or requested session uses one.
    #[schemars(range(min = 1, max = 1_000_000), extend("default" = 5000))]
    pub max_receivers: u32,
    /// Listener for AMQP over TLS. Default: off.
    #[schemars(example = json!({ "listen": "0.0.0.0:5671", "certificate": "certificate.pem", "key": "key.pem" }))]
    pub tls: Option<Tls>,
    /// Shared access keys. Without keys, `sprag dev` accepts the emulator's key and `sprag run` serves no clients.
    #[schemars(example = json!([{ "name": "RootManageSharedAccessKey", "key": "env:SPRAG_KEY" }]))]
    pub keys: Vec<SharedKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Listen {
    /// `None` is off.
    pub address: Option<SocketAddr>,
    /// The address was set explicitly.
    #[serde(skip)]
    pub is_asked_for: bool,
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Tls {
    /// Listen address.
    #[schemars(example = &"0.0.0.0:5671", extend("x-kind" = "address"))]
    pub listen: SocketAddr,
    /// PEM file with the certificate chain.
    #[schemars(example = &"certificate.pem")]
    pub certificate: PathBuf,
    /// PEM file with the private key.
    #[schemars(example = &"key.pem")]
    pub key: PathBuf,
}

#[derive(Clone, Deserialize, JsonSchema)]
pub struct SharedKey {
    /// The connection string's `SharedAccessKeyName`.
    #[schemars(transform = name, example = &"RootManageSharedAccessKey")]
    pub name: String,
    /// The connection string's `SharedAccessKey`.
    #[schemars(transform = secret, example = &"env:SPRAG_KEY")]
    pub key: String,
    /// A second valid key, for key rotation.
    #[schemars(transform = secret, example = &"env:SPRAG_SECOND_KEY")]
    pub secondary: Option<String>,
    /// Permissions: `send`, `listen`, or `manage`, which includes both.
    #[schemars(with = "Vec<String>", transform = one_of(&["send", "listen", "manage"]))]
    #[schemars(extend("default" = ["send", "listen", "manage"]))]
    pub rights: Vec<Right>,
    /// Restrict the key to one queue or topic. Default: all.
    #[schemars(transform = name, example = &"orders")]
    pub entity: Option<String>,
}

/// Omits the secrets.
impl fmt::Debug for SharedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedKey").field("name", &self.name).field("rights", &self.rights).finish_non_exhaustive()
    }
}
