//! Operator queries and actions, over the endpoints' stores and transports. Start at [`Host`].
//!
//! `Host` implements each of the API's resource traits in the module that does the work.
//!
//! An action on an event is stored together with a control message, which the worker applies under the session's lock.

mod actions;
mod audit;
mod cluster;
mod convert;
mod detail;
pub mod entities;
pub mod erasure;
mod error_masks;
mod events;
mod exchange;
mod flow;
mod handlers;
mod history;
mod inbox;
mod intake;
mod labels;
mod letters;
mod listings;
mod live;
mod monitoring;
mod outbox;
mod race;
mod rates;
mod record;
mod releases;
mod replay;
mod scheduled;
mod sessions;
mod state;
mod storage;
mod watchdog;

use std::{fs::File, path::Path, sync::Arc};

use async_trait::async_trait;
use sprag_api::{Error, Result, mask::Masks, view};
use sprag_core::seal::Seal;
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking};
use sprag_releases::ReleaseService;
use sprag_transport::Transport;

pub use cluster::Cluster;
pub use handlers::HandlerListing;
pub use live::{event as live_event, missed as missed_event};
pub use rates::Rates;
pub use watchdog::{Watchdog, describe_skew, measure_skew};

use sprag_worker::{config::EndpointConfig, handlers::Handlers, signal::Signals};

/// What operations are built from.
pub struct HostConfig {
    pub endpoints: Vec<EndpointConfig>,
    /// Where peeks and replays go, beside the endpoints' own. An entity that several know is the first one's.
    pub transports: Vec<Arc<dyn Transport>>,
    /// Whether endpoints are ready.
    pub handlers: Arc<dyn Handlers>,
    /// The handlers that an endpoint names; none for all.
    pub listing: Arc<dyn HandlerListing>,
    pub seal: Seal,
    /// What operators do not see of payloads.
    pub masks: Masks,
    pub backup: Arc<dyn Backup>,
    /// Where what happens is heard.
    pub signals: Signals,
    /// What happened in the last hour.
    pub rates: Arc<Rates>,
    /// How other parts of the host are, which are not known here.
    pub beside: Arc<dyn Fn() -> Vec<view::HealthCheck> + Send + Sync>,
}

/// Copies what a host keeps: the engine's business, so it comes from outside.
#[async_trait]
pub trait Backup: Send + Sync + 'static {
    /// Writes everything to a file that is not there yet. Answers its size in bytes.
    async fn backup(&self, to: &Path) -> Result<u64>;
    /// The same in a file without a name, which is gone when it is closed.
    async fn take(&self) -> Result<File>;
}

/// Refuses a destructive or blocking action without a reason. The error names the field, for callers that are programs.
fn needs_reason<'r>(what: &str, reason: Option<&'r str>) -> Result<&'r str> {
    match reason.map(str::trim) {
        Some(reason) if !reason.is_empty() => Ok(reason),
        _ => Err(Error::Invalid(format!("{what} needs a `reason` for the audit log"))),
    }
}

/// The operations of one host.
pub struct Host {
    directory: EndpointDirectory,
    audit: AuditWriter,
    masking: MessageMasking,
    handlers: Arc<dyn Handlers>,
    listing: Arc<dyn HandlerListing>,
    seal: Seal,
    backup: Arc<dyn Backup>,
    signals: Signals,
    rates: Arc<Rates>,
    beside: Arc<dyn Fn() -> Vec<view::HealthCheck> + Send + Sync>,
    cluster: Option<Arc<Cluster>>,
    /// Empty unless a [`Watchdog`] runs.
    report: parking_lot::Mutex<watchdog::Report>,
    entities: Option<Arc<dyn entities::EntityStore>>,
    releases: Option<ReleaseService>,
    erasure: Option<erasure::ErasureConfig>,
}

impl Host {
    pub fn new(config: HostConfig) -> Self {
        let directory = EndpointDirectory::new(config.endpoints, config.transports);
        Self {
            audit: AuditWriter::new(directory.clone()),
            masking: MessageMasking::new(config.masks, directory.clone()),
            directory,
            handlers: config.handlers,
            listing: config.listing,
            seal: config.seal,
            backup: config.backup,
            signals: config.signals,
            rates: config.rates,
            beside: config.beside,
            cluster: None,
            report: Default::default(),
            entities: None,
            releases: None,
            erasure: None,
        }
    }

    /// Includes the other hosts in live events and counts.
    pub fn with_cluster(self, cluster: Option<Arc<Cluster>>) -> Self {
        Self { cluster, ..self }
    }
}
