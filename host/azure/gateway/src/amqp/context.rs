//! The state that all connections of a gateway share.

use std::sync::Arc;

use sprag_amqp::connection as protocol;
use sprag_core::ids::EntityName;
use sprag_embedded::{Engine, client::Error};

use super::{
    config::{BuildError, Config},
    receivers::Receivers,
    token::Tokens,
};
use crate::administration::shared_port::SharedPort;

pub(super) struct Context {
    pub(super) engine: Engine,
    pub(super) config: Config,
    pub(super) administration: Option<SharedPort>,
    pub(super) tokens: Tokens,
    pub(super) protocol: Arc<protocol::Config>,
    pub(super) receivers: Arc<Receivers>,
    pub(super) connections: Gauge,
    pub(super) links: Gauge,
    pub(super) sessions: Gauge,
}

impl Context {
    pub(super) fn new(config: Config, engine: Engine) -> Result<Arc<Self>, BuildError> {
        let (max_frame_size, idle_time_out) = (config.max_frame_size, Some(config.idle_time_out));
        let administration =
            config.administration.as_ref().map(|port| SharedPort::new(port, engine.clone(), config.access.clone()));
        Ok(Arc::new(Self {
            engine,
            administration,
            tokens: Tokens::new().map_err(BuildError::Random)?,
            protocol: Arc::new(protocol::Config { max_frame_size, idle_time_out, ..protocol::Config::default() }),
            receivers: Receivers::new(config.max_receivers),
            connections: Gauge::default(),
            links: Gauge::default(),
            sessions: Gauge::default(),
            config,
        }))
    }

    /// Whether the engine emulates an Azure tier.
    pub(super) fn is_strict(&self) -> bool {
        self.engine.tier().is_some()
    }

    /// Succeeds for any existing entity, even if it is disabled or cannot be sent to.
    pub(super) fn check_exists(&self, name: &EntityName) -> Result<(), Error> {
        match self.engine.target(name) {
            Err(Error::NoSuchEntity(_)) => self.engine.source(name).map(drop),
            _ => Ok(()),
        }
    }
}

/// Counts the live values that [`Gauge::count`] has returned.
#[derive(Default)]
pub(super) struct Gauge(Arc<()>);

pub(super) type Counted = Arc<()>;

impl Gauge {
    pub(super) fn count(&self) -> Counted {
        Arc::clone(&self.0)
    }

    pub(super) fn get(&self) -> u64 {
        Arc::strong_count(&self.0) as u64 - 1
    }
}
