//! What the ports of both faces have in common: accepting, and certificates.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::input::text::decode_pem;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig, crypto,
        pki_types::{
            CertificateDer, PrivateKeyDer,
            pem::{self, PemObject as _},
        },
    },
};

/// How long a client may take for the handshake of TLS.
pub(crate) const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// The first byte from a TLS client. HTTP and AMQP begin with a letter.
pub(crate) const TLS_FIRST_BYTE: u8 = 0x16;
/// After an accept that failed for want of something (file handles, mostly): others may give it back.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A certificate that TLS cannot be spoken with.
#[derive(Debug, thiserror::Error)]
#[error("{file} cannot be used for TLS: {problem}", file = file.display())]
pub struct TlsError {
    pub file: PathBuf,
    pub problem: String,
}

/// A listener's certificate and private key. Clones share them.
#[derive(Clone)]
pub struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    current: Arc<Mutex<TlsAcceptor>>,
}

impl Certificate {
    pub(crate) fn load(chain: &Path, key: &Path) -> Result<Self, TlsError> {
        Ok(Self { chain: chain.to_owned(), key: key.to_owned(), current: Arc::new(Mutex::new(acceptor(chain, key)?)) })
    }

    /// Re-reads both files for new connections. On error, the previous pair stays in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let reloaded = acceptor(&self.chain, &self.key)?;
        *self.current.lock() = reloaded;
        Ok(())
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.current.lock().clone()
    }
}

/// Of PEM files: the certificate with those that lead to its authority, and its private key.
fn acceptor(certificate: &Path, key: &Path) -> Result<TlsAcceptor, TlsError> {
    let problem = |file: &Path, problem: String| TlsError { file: file.to_owned(), problem };
    let read = |file: &Path| match std::fs::read(file) {
        Ok(bytes) => Ok(decode_pem(&bytes)),
        Err(error) => Err(problem(file, error.to_string())),
    };
    // The parser's other errors can quote a key.
    let unreadable = |file: &Path, error: pem::Error| {
        let reason = match error {
            pem::Error::NoItemsFound => "there is no unencrypted private key in it",
            _ => "a PEM block is damaged; check its line breaks and its END line",
        };
        problem(file, reason.to_owned())
    };
    let certificates = CertificateDer::pem_slice_iter(read(certificate)?.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unreadable(certificate, error))?;
    if certificates.is_empty() {
        return Err(problem(certificate, "there is no certificate in it".to_owned()));
    }
    let key = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes()).map_err(|error| unreadable(key, error))?;
    let provider = Arc::new(crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(certificates, key))
        .map_err(|error| problem(certificate, error.to_string()))?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// The next connection.
pub(crate) async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
