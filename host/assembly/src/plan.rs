//! The settings of one start of a host.

use std::path::PathBuf;

use sprag_config::Config;
use sprag_releases::FilePolicy;

/// The configuration, and the differences between `dev` and `run`.
#[derive(Clone)]
pub(crate) struct Plan {
    pub config: Config,
    pub has_default_endpoint: bool,
    /// The project's directory, which gets `.sprag/host.json`.
    pub folder: PathBuf,
    /// Whether changed handler files are reloaded.
    pub watch: bool,
    /// Set by `dev`, which prints lines for a person instead of a log.
    pub show: Option<Show>,
}

impl Plan {
    pub(crate) fn file_policy(&self) -> FilePolicy {
        if self.show.is_some() { FilePolicy::Replace } else { FilePolicy::Decline }
    }
}

/// The output of `dev`.
#[derive(Debug, Clone, Copy)]
pub struct Show {
    /// Print a line per message.
    pub messages: bool,
}
