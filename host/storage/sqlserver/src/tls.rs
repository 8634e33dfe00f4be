//! TLS settings for a connection string.

use std::sync::Arc;

use sprag_http::tls;
use sprag_sql::trust::relax;
use tokio_rustls::rustls::{
    ClientConfig, DEFAULT_VERSIONS, RootCertStore,
    client::Resumption,
    pki_types::{InvalidDnsNameError, ServerName},
    version::TLS12,
};

use super::{
    address::{Address, Encrypt},
    options::OpenError,
};

pub(crate) struct Tls {
    pub(crate) mode: Encrypt,
    pub(crate) session: Arc<ClientConfig>,
    /// SqlClient does not verify the certificate when only the login is encrypted.
    pub(crate) login_only: Arc<ClientConfig>,
    certificate_name: Option<String>,
}

impl Tls {
    pub(crate) fn new(address: &Address) -> Result<Self, OpenError> {
        let mode = address.encrypt;
        let verifies = !address.trust_any && mode != Encrypt::Disable;
        let roots = match verifies.then(|| tls::roots(&address.roots)) {
            Some(Ok(roots)) => roots,
            Some(Err(sprag_http::Error::File { file, problem })) => return Err(OpenError::Roots { file, problem }),
            Some(Err(sprag_http::Error::Nobody)) if mode.is_required() => return Err(OpenError::NoRoots),
            _ => RootCertStore::empty(),
        };
        // TLS 1.3 sends messages after the handshake, which PRELOGIN framing cannot carry.
        let framed_versions = [&TLS12];
        let mut config =
            tls::client_config(roots, if mode == Encrypt::Strict { DEFAULT_VERSIONS } else { &framed_versions });
        // tiberius never resumes a session, so only the full handshake is known to work.
        config.resumption = Resumption::disabled();
        if mode == Encrypt::Strict {
            config.alpn_protocols = vec![b"tds/8.0".to_vec()];
        }
        let login_only = Arc::new(relax(config.clone(), None));
        let session = if verifies { Arc::new(config) } else { Arc::clone(&login_only) };
        let tls = Self { mode, session, login_only, certificate_name: address.certificate_name.clone() };
        if mode.is_required() && tls.server_name(&address.host).is_err() {
            return Err(OpenError::Options(
                "`Server` or `HostNameInCertificate` is not a valid name for this server's certificate".to_owned(),
            ));
        }
        Ok(tls)
    }

    /// The name to verify on this hop. JDBC strings have `*.DOMAIN`, which stands for any host in that domain.
    pub(crate) fn server_name(&self, host: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
        let covers_host = |name: &str| {
            name.strip_prefix('*')
                .is_some_and(|domain| host.to_ascii_lowercase().ends_with(&domain.to_ascii_lowercase()))
        };
        self.certificate_name.as_deref().filter(|name| !covers_host(name)).unwrap_or(host).to_owned().try_into()
    }
}
