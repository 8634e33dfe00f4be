//! The HTTP client of whoever calls out: webhooks, a collector, a database's service, an identity provider, the command itself.
//!
//! Blocking: it runs where that is allowed. What must not block, the requests of handlers, gets its connections from [`connect`].
//!
//! An agent without the set-up of [`secure`] panics at the first `https` address, because `ureq` is compiled without a crypto provider of its own; so every
//! agent is made here.

pub mod connect;
pub mod tls;

use std::{path::PathBuf, time::Duration};

use ureq::{Agent, config::ConfigBuilder, typestate::AgentScope};

/// An agent that can still be told more.
pub type Builder = ConfigBuilder<AgentScope>;

/// Why there is nobody to trust.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{} cannot be read as certificates: {problem}", file.display())]
    File { file: PathBuf, problem: String },
    #[error("no CA certificates found; install the ca-certificates package or configure a CA file")]
    Nobody,
}

/// Speaks in the clear, so only to this machine or one beside it, where no proxy leads.
pub fn plain(timeout: Duration) -> Builder {
    careful(timeout).proxy(None)
}

/// Speaks TLS and nothing else, through the environment's proxy. It trusts the platform's authorities and those in these files (PEM).
pub fn secure(timeout: Duration, authorities: &[PathBuf]) -> Result<Builder, Error> {
    Ok(careful(timeout).https_only(true).tls_config(tls::agent_config(authorities)?))
}

fn careful(timeout: Duration) -> Builder {
    Agent::config_builder()
        .http_status_as_error(false)
        // Nothing is shown to whoever an answer names.
        .max_redirects(0)
        .user_agent("sprag")
        .timeout_global(Some(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(text: Option<&str>, says: &str) {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("authority.pem");
        if let Some(text) = text {
            std::fs::write(&file, text).expect("it can be written");
        }
        let error = secure(Duration::from_secs(1), std::slice::from_ref(&file)).err().expect("refused").to_string();
        assert!(error.contains(&file.display().to_string()) && error.contains(says), "{error}");
    }

    #[test]
    fn a_file_without_authorities_is_refused_by_its_name() {
        refused(None, "cannot be read as certificates");
        refused(Some("nothing of the kind"), "there is no certificate in it");
        refused(
            Some("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
            "cannot be read as certificates",
        );
    }
}
