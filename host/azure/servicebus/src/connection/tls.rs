//! TLS with a namespace: rustls, with the system's CA certificates and the configured ones.

use std::{io, path::PathBuf};

use parking_lot::Mutex;
use sprag_http::{connect::Wire, tls::connector};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{self, CertificateError, pki_types::ServerName},
};

use crate::config::{BuildError, Config};

pub(crate) struct Tls {
    connector: Mutex<TlsConnector>,
    ca_files: Vec<PathBuf>,
}

impl Tls {
    pub(crate) fn new(config: &Config) -> Result<Self, BuildError> {
        Ok(Self { connector: Mutex::new(connector(&config.extra_roots)?), ca_files: config.extra_roots.clone() })
    }

    /// Re-reads the CA files, and keeps the previous certificates if that fails.
    async fn reload(&self) -> io::Result<TlsConnector> {
        if !self.ca_files.is_empty() {
            let files = self.ca_files.clone();
            match tokio::task::spawn_blocking(move || connector(&files)).await? {
                Ok(connector) => *self.connector.lock() = connector,
                Err(error) => tracing::warn!("{error}; the previous CA certificates stay in use"),
            }
        }
        Ok(self.connector.lock().clone())
    }

    pub(crate) async fn connect<S: Wire>(&self, host: &str, stream: S) -> io::Result<TlsStream<S>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.reload().await?.connect(name, stream).await.map_err(|error| match advice(&error) {
            Some(advice) => io::Error::other(format!("{error}: {advice}")),
            None => error,
        })
    }
}

/// Explains why a certificate was rejected.
fn advice(error: &io::Error) -> Option<&'static str> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => Some("it is for another host than the one in the connection string"),
        rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        ) => Some("it is expired or not yet valid by this machine's clock"),
        // Includes a bad signature, which means a different CA with the same name.
        rustls::Error::InvalidCertificate(_) => Some("it is not signed by a system CA or a configured one"),
        _ => None,
    }
}
