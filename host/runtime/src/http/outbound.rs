//! A handler's grants, connector and idle connections.

use std::sync::Arc;

use sprag_http::connect::Connector;

use super::{grant::Allowed, pool::Pool};
use crate::{component::LoadError, config::HandlerConfig};

/// Created when the handler is loaded.
pub(crate) struct Outbound {
    pub(super) allowed: Allowed,
    pub(super) connector: Arc<Connector>,
    /// Holds only connections that `connector` opened to addresses that `allowed` accepted for their origin. Neither
    /// field ever changes, so that check, the proxy and the CA certificates hold for every request on a connection.
    /// New settings get a new `Outbound`, and must not inherit the pool.
    pub(super) pool: Pool,
}

impl Outbound {
    pub(crate) fn of(config: &HandlerConfig) -> Result<Self, LoadError> {
        let connector = Connector::new(&config.authorities)
            .map_err(|error| LoadError::Http(format!("the handler's ca_files: {error}")))?;
        Self::with_connector(config, Arc::new(connector))
    }

    /// Like [`Self::of`], but keeps the CA certificates and the proxy settings that `self` has read.
    pub(crate) fn reuse_connector(&self, config: &HandlerConfig) -> Result<Self, LoadError> {
        Self::with_connector(config, Arc::clone(&self.connector))
    }

    pub(crate) fn with_connector(config: &HandlerConfig, connector: Arc<Connector>) -> Result<Self, LoadError> {
        let allowed = Allowed::of(config).map_err(LoadError::Http)?;
        Ok(Self { allowed, connector, pool: Pool::default() })
    }
}
