//! What a host can choose about the engine and about each handler. Defaults live here and nowhere else.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use sprag_core::ids::HandlerName;

use crate::sql_address::SqlAddresses;

/// How instances get their memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PoolMode {
    /// From a pool reserved at start where the machine allows it, else on demand, with a warning.
    #[default]
    Auto,
    /// From the pool, or the runtime does not start.
    Required,
    /// On demand: two to four times slower per fresh instance, little address space.
    Off,
}

#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Where compiled code is kept. None compiles at every start.
    pub cache_dir: Option<PathBuf>,
    pub pool: PoolMode,
    /// The size of the pool. Further instances are allocated on demand.
    pub max_instances: u32,
    /// Instances kept for reuse (`isolation = "session"` or `"pooled"`), over all handlers.
    pub max_kept: u32,
}

impl Default for RuntimeConfig {
    fn default() -> Self {
        Self { cache_dir: None, pool: PoolMode::Auto, max_instances: 1_000, max_kept: 256 }
    }
}

/// Who shares an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    /// Nobody: every run gets a fresh one.
    #[default]
    Message,
    /// The messages of one session at one endpoint.
    Session,
    /// Any runs, one after the other.
    Pooled,
}

impl Isolation {
    pub const ALL: [Self; 3] = [Self::Message, Self::Session, Self::Pooled];

    /// As written in `sprag.toml`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Session => "session",
            Self::Pooled => "pooled",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|isolation| isolation.name() == name)
    }
}

/// A folder of the host that a handler may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    pub path: PathBuf,
    /// Its name inside the guest, `/data`.
    pub guest: String,
    pub write: bool,
}

/// What one run may use. Past a limit the run ends, by the limit's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Wall time, in guest code and in host calls alike (`timeout`).
    pub time: Duration,
    /// Bytes of linear memory that a run may add to its snapshot (`memory-limit`). Also bounds what the host holds for the
    /// run in state that it read.
    pub memory: usize,
    /// Elements of all tables together (`memory-limit`).
    pub tables: usize,
    /// Bytes of the guest's stack (`stack-overflow`).
    pub stack: usize,
    /// Outgoing messages (`output-limit`).
    pub outgoing: u32,
    /// Bytes of outgoing messages and of state written, together (`output-limit`).
    pub outgoing_bytes: usize,
    /// Bytes in the log, of lines and of stdout and stderr. What is over is counted and dropped; the run goes on.
    pub log: usize,
    /// How long one statement may take; on the embedded engine, how long a run may hold it from its first write (P36).
    pub sql_time: Duration,
    /// Rows of one result.
    pub sql_rows: u32,
    /// Bytes of one result.
    pub sql_bytes: usize,
    /// Requests over HTTP that one run makes, each on a connection of its own.
    pub http_requests: u32,
    /// Bytes of one answer's body.
    pub http_bytes: usize,
    /// Bytes of one outgoing message's body (`output-limit`). The target entity may allow less.
    pub body: usize,
    /// Bytes of a run's recording. Zero turns recording off.
    pub recording: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            time: Duration::from_secs(5),
            memory: 64 << 20,
            tables: 100_000,
            stack: 1 << 20,
            outgoing: 1_000,
            outgoing_bytes: 16 << 20,
            log: 64 << 10,
            sql_time: Duration::from_secs(1),
            sql_rows: 10_000,
            sql_bytes: 4 << 20,
            http_requests: 32,
            http_bytes: 4 << 20,
            body: 1 << 20,
            recording: 256 << 10,
        }
    }
}

/// One handler, as `sprag.toml` configures it.
#[derive(Debug, Clone, Default)]
pub struct HandlerConfig {
    pub name: Option<HandlerName>,
    /// `state`, `sql:NAME`, `http:HOST`. What a component imports and this does not name is refused at load.
    pub grant: Vec<String>,
    /// Files (PEM) with authorities that its HTTPS requests trust beside the platform's.
    pub authorities: Vec<PathBuf>,
    /// The table `config`; granted by being there. Texts as they are, everything else as JSON.
    pub config: Option<BTreeMap<String, String>>,
    /// The keys of `config` whose values came from `env:` or `file:`.
    pub secret_keys: BTreeSet<String>,
    /// Environment variables.
    pub env: BTreeMap<String, String>,
    /// The names in `env` whose values came from `env:` or `file:`.
    pub secret_variables: BTreeSet<String>,
    /// The names of the refusals that the handler may catch. A `*` at the end matches any rest.
    pub ignore_refusals: Vec<String>,
    /// A run may send a request with an unsafe method after a SQL write.
    pub allow_requests_after_writes: bool,
    pub sql_addresses: SqlAddresses,
    pub limits: Limits,
    pub isolation: Isolation,
    pub folders: Vec<Folder>,
    /// The handler is the application's own process instead of a component.
    pub service: bool,
}

impl HandlerConfig {
    pub fn named(name: impl Into<HandlerName>) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }

    pub(crate) fn settings(&self) -> sprag_core::workflow::Settings {
        let config = self.config.clone().unwrap_or_default();
        sprag_core::workflow::Settings::new(&self.env, &self.secret_variables, &config)
    }

    /// The secrets in `config` by their keys, and those in `env` as `env.NAME`.
    pub fn secrets(&self) -> BTreeMap<String, String> {
        self.select_values(|_, is_secret| is_secret)
    }

    /// The same for the values that `is_wanted` accepts, which also gets whether a value is a secret.
    pub(crate) fn select_values(&self, is_wanted: fn(&str, bool) -> bool) -> BTreeMap<String, String> {
        let mut selected = self.config.clone().unwrap_or_default();
        selected.retain(|key, value| is_wanted(value, self.secret_keys.contains(key)));
        for (name, value) in &self.env {
            if is_wanted(value, self.secret_variables.contains(name)) {
                selected.insert(format!("env.{name}"), value.clone());
            }
        }
        selected
    }

    pub(crate) fn name(&self) -> HandlerName {
        self.name.clone().unwrap_or_else(|| HandlerName::from("handler"))
    }

    pub(crate) fn grants(&self, capability: &str) -> bool {
        self.grant.iter().any(|grant| grant == capability)
    }

    /// One of a kind that is followed by a name: `sql:`, `http:`.
    pub(crate) fn grants_some(&self, kind: &str) -> bool {
        self.grant.iter().any(|grant| grant.starts_with(kind))
    }

    /// The line of `sprag.toml` that grants this, too.
    pub(crate) fn grant_with(&self, capability: &str) -> String {
        let all = self.grant.iter().map(String::as_str).chain([capability]);
        format!("grant = [{}]", all.map(|grant| format!("{grant:?}")).collect::<Vec<_>>().join(", "))
    }
}

/// `64.0 MiB`, `17 bytes`.
pub(crate) fn size(bytes: usize) -> String {
    #[expect(clippy::cast_precision_loss, reason = "for a screen")]
    match bytes {
        0..1_024 => format!("{bytes} bytes"),
        1_024..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1_024.0),
        _ => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
    }
}
