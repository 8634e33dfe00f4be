//! TLS with a server, in the modes of libpq.

use sprag_http::tls;
use sprag_sql::trust::{Issuers, relax};
use tokio_postgres::config::SslNegotiation;
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::rustls::{DEFAULT_VERSIONS, RootCertStore};

use super::{
    address::{Address, TlsMode},
    options::OpenError,
};

/// What opens connections in the address's mode. For [`TlsMode::Disable`] too: the driver wants one, and then does not use it.
pub(crate) fn connector(address: &Address) -> Result<MakeRustlsConnect, OpenError> {
    let verifies = matches!(address.mode, TlsMode::VerifyCa | TlsMode::VerifyFull);
    let issuers = verifies.then(|| issuers(address)).transpose()?;
    let mut config = relax(tls::client_config(RootCertStore::empty(), DEFAULT_VERSIONS), issuers);
    if address.config.get_ssl_negotiation() == SslNegotiation::Direct {
        // The server rejects a direct TLS connection that does not name its protocol.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
    }
    Ok(MakeRustlsConnect::new(config))
}

fn issuers(address: &Address) -> Result<Issuers, OpenError> {
    let (roots, certificates) = tls::load(&address.roots, address.system_roots).map_err(|problem| match problem {
        sprag_http::Error::File { file, problem } => OpenError::Roots { file, problem },
        sprag_http::Error::Nobody => OpenError::NoRoots,
    })?;
    Ok(Issuers { roots, certificates, checks_name: address.mode == TlsMode::VerifyFull })
}
