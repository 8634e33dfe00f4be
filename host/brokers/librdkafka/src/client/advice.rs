//! Rewrites librdkafka's connection errors, which name its own settings, so that they name Sprag's.

use std::{
    net::{TcpStream, ToSocketAddrs as _},
    sync::Arc,
    time::Duration,
};

use tokio_rustls::rustls::{self, CertificateError, ClientConnection, RootCertStore, pki_types::ServerName};

use super::credentials::Credentials;
use crate::options::{ClusterOptions, Sasl};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// `None` if the reason suggests no change of the configuration. Blocks.
pub(super) fn for_connection(event: &str, options: &ClusterOptions) -> Option<String> {
    let reason = without_duration(event);
    let address = broker_address(reason)?;
    let has = |words: &str| reason.contains(words);
    let has_identity = options.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
    let refuses_certificate = has("alert") && (has("certificate") || has("unknown ca"));
    let advice = if has("certificate verify failed") {
        format!("certificate verify failed: {}", for_certificate(address, options))
    } else if refuses_certificate && has_identity {
        "the broker refuses the client certificate; check that it has not expired, that the broker trusts its CA, and \
         that its file includes the intermediate certificates"
            .to_owned()
    } else if refuses_certificate {
        "the broker requires a client certificate; set `keystore`, or `certificate_file` and `key_file`".to_owned()
    } else if has("PLAINTEXT broker listener") || has("wrong version number") {
        "the broker closed the TLS handshake; if this listener is PLAINTEXT or SASL_PLAINTEXT, set `tls = false`"
            .to_owned()
    } else if options.tls.is_none() && (is_closed_at_once(event, "APIVERSION_QUERY") || has("Invalid response size")) {
        "the broker closed the connection; if this listener is SSL or SASL_SSL, set `tls = true`".to_owned()
    } else if options.sasl.is_none() && is_closed_at_once(event, "UP") {
        "the broker closed the connection; if this listener is SASL_SSL or SASL_PLAINTEXT, set `sasl`".to_owned()
    } else if has("not valid in current SASL state") {
        "this listener has no SASL; remove `sasl`, or use the port of a SASL listener".to_owned()
    } else if has("Unsupported SASL mechanism") {
        let offered = reason.split_once("supported mechanisms: ")?.1;
        format!("the broker offers only {offered}; change `mechanism` in `sasl`")
    } else if has("SASL authentication error") && matches!(options.sasl, Some(Sasl::Password { .. })) {
        let response = reason.split_once("SASL authentication error: ")?.1;
        format!("{response}; check `username`, `password` and `mechanism` in `sasl`")
    } else {
        return None;
    };
    Some(format!("{address}: {advice}"))
}

/// For a client that cannot be created.
pub(super) fn for_creation(reason: String) -> String {
    if reason.contains("key values mismatch") || reason.contains("Private key check failed") {
        "the private key does not belong to the client certificate, which must be the first in its file".to_owned()
    } else if reason.contains("ssl.key.pem failed: not in PEM format") {
        "cannot read the private key; check `key_password`, and that `openssl pkey` can read the file".to_owned()
    } else {
        reason
    }
}

/// The duration at the end would make every report differ from the one before.
pub(super) fn without_duration(event: &str) -> &str {
    event.split_once(" (after ").map_or(event, |(reason, _)| reason)
}

/// An event ends like `(after 15ms in state UP)`.
fn is_closed_at_once(event: &str, state: &str) -> bool {
    let ending = event.split_once(" (after ").and_then(|(_, rest)| rest.split_once("ms in state "));
    let Some((millis, rest)) = ending else { return false };
    event.contains("Disconnected") && rest.starts_with(state) && millis.parse::<u64>().is_ok_and(|it| it < 2_000)
}

/// A reason begins like `ssl://kafka-1:9093/bootstrap: ` or `GroupCoordinator: kafka-1:9093: `.
fn broker_address(reason: &str) -> Option<&str> {
    let has_port = |part: &&str| part.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    reason.split(": ").take(2).flat_map(|name| name.split('/')).find(has_port)
}

fn for_certificate(address: &str, options: &ClusterOptions) -> String {
    match find_certificate_error(address, options) {
        Some(CertificateError::UnknownIssuer) => {
            "the broker's CA is unknown; add its root certificate to `ca_files` or `truststore`".to_owned()
        }
        Some(error @ CertificateError::NotValidForNameContext { .. }) => {
            format!("{error}; `brokers` and the broker's `advertised.listeners` must use a name in its certificate")
        }
        Some(error @ (CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. })) => {
            format!("{error}; renew the broker's certificate, or correct this host's clock")
        }
        _ => "the broker's certificate must have this host name, and its root CA, not only an intermediate one, must \
              be in `ca_files` or `truststore`"
            .to_owned(),
    }
}

/// librdkafka has one text for all faults of a certificate, so the handshake is repeated with rustls.
fn find_certificate_error(address: &str, options: &ClusterOptions) -> Option<CertificateError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(Credentials::load(options).ok()?.trusted_certificates().ok()?);
    let config = sprag_http::tls::client_config(roots, rustls::DEFAULT_VERSIONS);
    let name = ServerName::try_from(address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned()).ok()?;
    let mut socket =
        address.to_socket_addrs().ok()?.find_map(|it| TcpStream::connect_timeout(&it, HANDSHAKE_TIMEOUT).ok())?;
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT)).ok()?;
    let error = ClientConnection::new(Arc::new(config), name).ok()?.complete_io(&mut socket).err()?;
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(error) => Some(error.clone()),
        _ => None,
    }
}
