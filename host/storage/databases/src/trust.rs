//! Whose certificates are trusted.

use std::{path::PathBuf, sync::Arc};

use tokio_rustls::rustls::{
    self, CertificateError, DigitallySignedStruct, PeerMisbehaved, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
};

/// Why there are no authorities to trust.
#[derive(Debug)]
pub(crate) enum NoTrust {
    File { file: PathBuf, problem: String },
    Nobody,
}

/// The platform's authorities and those that were named.
pub(crate) fn roots(files: &[PathBuf]) -> Result<RootCertStore, NoTrust> {
    let mut roots = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::debug!(%error, "some of the platform's certificates cannot be read");
    }
    // Platforms have some that rustls does not take; the others do.
    let (_taken, _passed_over) = roots.add_parsable_certificates(found.certs);
    for file in files {
        sprag_http::read_ca_file(file, &mut roots).map_err(|problem| NoTrust::File { file: file.clone(), problem })?;
    }
    if roots.is_empty() { Err(NoTrust::Nobody) } else { Ok(roots) }
}

/// Takes any certificate, for modes that only ask for encryption. Signatures of the handshake are checked all the same.
#[derive(Debug)]
pub(crate) struct Unchecked(Arc<CryptoProvider>);

impl Unchecked {
    pub(crate) fn new(provider: Arc<CryptoProvider>) -> Self {
        Self(provider)
    }
}

impl ServerCertVerifier for Unchecked {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(certificate)?;
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let mut schemes = self.0.signature_verification_algorithms.mapping.iter();
        let (_, algorithms) = schemes
            .find(|(scheme, _)| *scheme == signed.scheme)
            .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        match algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature_with_raw_key(
            message,
            &public_key(certificate)?,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Uses the trust anchor parser, the only one that accepts X.509 version 1. The handshake signature cannot simply be
/// skipped, because SCRAM channel binding relies on it.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let anchor = webpki::anchor_from_trusted_cert(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(webpki::spki_for_anchor(&anchor))
}

/// Adds the cause and the fix to certificate errors that rustls reports only by name.
pub(crate) fn explain(problem: String) -> String {
    let advice = if problem.contains("CaUsedAsEndEntity") {
        "the server's certificate is marked as a CA, which is the default of `openssl req -x509`; reissue it with \
         basicConstraints=CA:FALSE and a subjectAltName"
    } else if problem.contains("UnsupportedCertVersion") {
        "an X.509 version 1 certificate cannot be verified; reissue it with a subjectAltName"
    } else {
        return problem;
    };
    format!("{problem}: {advice}")
}
