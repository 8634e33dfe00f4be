//! The options of a development host.

use std::{net::SocketAddr, path::PathBuf};

use sprag_config::Listen;

/// An address that is set here replaces the one in the configuration.
#[derive(Debug, Clone)]
pub struct DevOptions {
    /// The project's directory.
    pub dir: PathBuf,
    pub console: Option<SocketAddr>,
    pub amqp: Option<Listen>,
    pub administration: Option<Listen>,
    /// Build nothing, and only report stale components.
    pub no_build: bool,
    /// Also build projects in which no Sprag SDK is detected.
    pub build: bool,
}
