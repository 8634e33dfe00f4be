//! The closing handshake.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::{reader::Reader, reason::Close, writer::Writer};

/// How long the peer has to read the close frame.
const LINGER: Duration = Duration::from_secs(5);

/// Sends a close frame, and discards the peer's input until it hangs up. Closing a socket with unread input would reset
/// the connection, and the peer might never see the reason.
pub async fn close<S: AsyncRead + AsyncWrite>(reader: Reader<S>, writer: Writer<S>, close: &Close) {
    let closing = async { tokio::try_join!(writer.close(close), reader.discard()) };
    if let Ok(Err(error)) = tokio::time::timeout(LINGER, closing).await {
        tracing::debug!(%error, "cannot close a WebSocket cleanly");
    }
}
