//! TLS client set-up for all outgoing connections: rustls with `ring`, the system's CA certificates and `ca_files`.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use sprag_core::input::text::decode_pem;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, DEFAULT_VERSIONS, RootCertStore, SupportedProtocolVersion,
        crypto::ring,
        pki_types::{CertificateDer, pem::PemObject as _},
    },
};
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsProvider};

use crate::Error;

/// The system's CA certificates and those in these PEM files.
pub fn roots(ca_files: &[PathBuf]) -> Result<RootCertStore, Error> {
    Ok(load(ca_files, true)?.0)
}

/// `versions` must not be empty.
pub fn client_config(roots: RootCertStore, versions: &[&'static SupportedProtocolVersion]) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(versions)
        .expect("ring has cipher suites for every TLS version")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

pub fn connector(ca_files: &[PathBuf]) -> Result<TlsConnector, Error> {
    Ok(Arc::new(client_config(roots(ca_files)?, DEFAULT_VERSIONS)).into())
}

pub(crate) fn agent_config(ca_files: &[PathBuf]) -> Result<TlsConfig, Error> {
    let certificates: Vec<_> = load(ca_files, true)?.1.iter().map(|it| Certificate::from_der(it).to_owned()).collect();
    Ok(TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .root_certs(RootCerts::new_with_certs(&certificates))
        .unversioned_rustls_crypto_provider(Arc::new(ring::default_provider()))
        .build())
}

/// The CA certificates in these PEM files and, if `with_system`, the system's: as trust anchors and as they were read.
pub fn load(ca_files: &[PathBuf], with_system: bool) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), Error> {
    let mut roots = RootCertStore::empty();
    let system = if with_system { rustls_native_certs::load_native_certs() } else { Default::default() };
    for error in &system.errors {
        tracing::debug!(%error, "some system certificates cannot be read");
    }
    // System stores often contain a few certificates that rustls rejects.
    let mut all: Vec<_> = system.certs.into_iter().filter(|it| roots.add(it.clone()).is_ok()).collect();
    for file in ca_files {
        all.extend(read_ca_file(file, &mut roots).map_err(|problem| Error::File { file: file.clone(), problem })?);
    }
    if all.is_empty() { Err(Error::Nobody) } else { Ok((roots, all)) }
}

/// Adds the certificates of a PEM file to `roots` and returns them.
fn read_ca_file(file: &Path, roots: &mut RootCertStore) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    let pem = decode_pem(&bytes);
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let certificates = certificates.map_err(|error| error.to_string())?;
    for certificate in &certificates {
        roots.add(certificate.clone()).map_err(|error| error.to_string())?;
    }
    if certificates.is_empty() { Err("there is no certificate in it".to_owned()) } else { Ok(certificates) }
}
