//! SASL. An anonymous client presents tokens later; PLAIN presents a key at once.

use bytes::Bytes;
use sprag_amqp::{connection::Connection, performative::SaslCode};

use crate::amqp::permission::Permissions;

pub(super) fn log_in(amqp: &mut Connection, permissions: &mut Permissions, mechanism: &str, response: Option<&[u8]>) {
    let sent = match (mechanism.to_ascii_uppercase().as_str(), response) {
        // The broker has no client certificates, so EXTERNAL grants nothing.
        ("ANONYMOUS" | "MSSBCBS" | "EXTERNAL", _) => amqp.sasl_accept(),
        ("PLAIN", None | Some([])) => amqp.sasl_challenge(Bytes::new()),
        ("PLAIN", Some(response)) if check_plain(permissions, response) => amqp.sasl_accept(),
        _ => amqp.sasl_refuse(SaslCode::Auth),
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "a client disconnected during login");
    }
}

/// Checks `[authorization id] NUL name NUL key` (RFC 4616).
fn check_plain(permissions: &mut Permissions, response: &[u8]) -> bool {
    let mut parts = response.split(|byte| *byte == 0).map(std::str::from_utf8);
    let (Some(Ok(_)), Some(Ok(name)), Some(Ok(key)), None) = (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        tracing::info!("a login was refused: malformed SASL PLAIN response");
        return false;
    };
    permissions.log_in(name, key).inspect_err(|denied| tracing::info!(%denied, "a login was refused")).is_ok()
}
