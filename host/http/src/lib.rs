//! The HTTP client of whoever calls out: webhooks, a collector, a database's service, an identity provider, the command itself.
//!
//! Blocking: it runs where that is allowed. What must not block, the requests of handlers, gets its connections from [`connect`].
//!
//! An agent without the set-up of [`secure`] panics at the first `https` address, because `ureq` is compiled without a crypto provider of its own; so every
//! agent is made here.

pub mod connect;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio_rustls::rustls::{
    RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use ureq::{
    Agent,
    config::ConfigBuilder,
    tls::{Certificate, RootCerts, TlsConfig, TlsProvider},
    typestate::AgentScope,
};

/// An agent that can still be told more.
pub type Builder = ConfigBuilder<AgentScope>;

/// Why there is nobody to trust.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{} cannot be read as certificates: {problem}", file.display())]
    File { file: PathBuf, problem: String },
    #[error("this machine has no certificates of authorities: install its package of them, or name a file of some")]
    Nobody,
}

/// Speaks in the clear, so only to this machine or one beside it, where no proxy leads.
pub fn plain(timeout: Duration) -> Builder {
    careful(timeout).proxy(None)
}

/// Speaks TLS and nothing else, through the environment's proxy. It trusts the platform's authorities and those in these files (PEM).
pub fn secure(timeout: Duration, authorities: &[PathBuf]) -> Result<Builder, Error> {
    let trusted: Vec<_> = trusted(authorities)?.iter().map(|it| Certificate::from_der(it).to_owned()).collect();
    let tls = TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .root_certs(RootCerts::new_with_certs(&trusted))
        .unversioned_rustls_crypto_provider(Arc::new(ring::default_provider()))
        .build();
    Ok(careful(timeout).https_only(true).tls_config(tls))
}

fn careful(timeout: Duration) -> Builder {
    Agent::config_builder()
        .http_status_as_error(false)
        // Nothing is shown to whoever an answer names.
        .max_redirects(0)
        .user_agent("sprag")
        .timeout_global(Some(timeout))
}

/// Platforms have some that rustls does not take; the others do.
fn trusted(files: &[PathBuf]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut taken = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::debug!(%error, "some of the platform's certificates cannot be read");
    }
    let mut all: Vec<_> = found.certs.into_iter().filter(|it| taken.add(it.clone()).is_ok()).collect();
    for file in files {
        all.extend(read_ca_file(file, &mut taken).map_err(|problem| Error::File { file: file.clone(), problem })?);
    }
    if all.is_empty() { Err(Error::Nobody) } else { Ok(all) }
}

/// Adds the certificates of a PEM file to `taken` and returns them.
pub fn read_ca_file(file: &Path, taken: &mut RootCertStore) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    // A byte order mark would hide the PEM block that follows it.
    let pem = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let certificates = certificates.map_err(|error| error.to_string())?;
    for certificate in &certificates {
        taken.add(certificate.clone()).map_err(|error| error.to_string())?;
    }
    if certificates.is_empty() { Err("there is no certificate in it".to_owned()) } else { Ok(certificates) }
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
