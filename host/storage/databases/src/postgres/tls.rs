//! TLS with a server, in the modes of libpq.

use sprag_http::tls;
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::rustls::{DEFAULT_VERSIONS, RootCertStore};

use crate::trust::relax;

use super::{
    address::{Address, TlsMode},
    options::OpenError,
};

/// What opens connections in the address's mode. For [`TlsMode::Disable`] too: the driver wants one, and then does not use it.
pub(crate) fn connector(address: &Address) -> Result<MakeRustlsConnect, OpenError> {
    let config = |roots| tls::client_config(roots, DEFAULT_VERSIONS);
    Ok(MakeRustlsConnect::new(match address.mode {
        TlsMode::Disable | TlsMode::Prefer | TlsMode::Require => relax(config(RootCertStore::empty()), None),
        TlsMode::VerifyCa => relax(config(RootCertStore::empty()), Some(roots(address)?)),
        TlsMode::VerifyFull => config(roots(address)?),
    }))
}

/// The platform's authorities and those that were named.
fn roots(address: &Address) -> Result<RootCertStore, OpenError> {
    tls::roots(&address.roots).map_err(|problem| match problem {
        sprag_http::Error::File { file, problem } => OpenError::Roots { file, problem },
        sprag_http::Error::Nobody => OpenError::NoRoots,
    })
}
