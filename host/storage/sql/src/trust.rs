//! Certificate checks for the TLS modes that differ from rustls's own verification.

use std::sync::Arc;

use tokio_rustls::rustls::{
    self, CertificateError, ClientConfig, DigitallySignedStruct, PeerMisbehaved, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
};

/// Replaces the certificate check of `config`. Without `issuers`, any certificate is accepted. Handshake signatures are
/// always checked.
pub fn relax(mut config: ClientConfig, issuers: Option<Issuers>) -> ClientConfig {
    let algorithms = config.crypto_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(RelaxedVerifier { issuers, algorithms }));
    config
}

/// The CAs that may have issued the server's certificate.
#[derive(Debug)]
pub struct Issuers {
    pub roots: RootCertStore,
    /// The certificates of `roots`. As with OpenSSL, a server may present one of them as its own.
    pub certificates: Vec<CertificateDer<'static>>,
    pub checks_name: bool,
}

#[derive(Debug)]
struct RelaxedVerifier {
    issuers: Option<Issuers>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for RelaxedVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(Issuers { roots, certificates, checks_name }) = &self.issuers else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = rustls::server::ParsedCertificate::try_from(certificate)?;
        match rustls::client::verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, self.algorithms.all)
        {
            // `openssl req -x509` marks a self-signed certificate as a CA. webpki has checked its dates by this point.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(error)))
                if matches!(error.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
                    && certificates.iter().any(|trusted| trusted == certificate) => {}
            result => result?,
        }
        if *checks_name {
            rustls::client::verify_server_name(&parsed, name)?;
        }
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
        let mut schemes = self.algorithms.mapping.iter();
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
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Uses the trust anchor parser, the only one that accepts X.509 version 1. The handshake signature cannot simply be
/// skipped, because SCRAM channel binding relies on it.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let anchor = webpki::anchor_from_trusted_cert(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(webpki::spki_for_anchor(&anchor))
}

/// Adds the cause and the fix to certificate errors that rustls reports only by name.
pub fn explain(problem: String) -> String {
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
