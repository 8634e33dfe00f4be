//! Sends frames without copying their payloads.

use std::io;

use bytes::{Buf as _, Bytes, buf::Chain};
use sprag_intake::listener::READ_TIMEOUT;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _, WriteHalf},
    sync::watch,
    time::timeout,
};
use tokio_tungstenite::tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Control, Data, OpCode},
};

use super::reason::Close;

/// A control frame holds 125 bytes, of which the code takes two.
const MAX_REASON: usize = 123;

/// The sending half of a connection. If a send is cancelled, the next one first completes its frame.
pub struct Writer<S> {
    output: WriteHalf<S>,
    /// The rest of the current frame's header and payload.
    unsent: Chain<Bytes, Bytes>,
    pings: watch::Receiver<Bytes>,
}

impl<S: AsyncWrite> Writer<S> {
    pub(super) fn new(output: WriteHalf<S>, pings: watch::Receiver<Bytes>) -> Self {
        Self { output, unsent: Bytes::new().chain(Bytes::new()), pings }
    }

    /// `text` must be UTF-8.
    pub async fn send(&mut self, text: Bytes) -> io::Result<()> {
        self.write(OpCode::Data(Data::Text), text).await
    }

    /// Answers the peer's pings until `next` returns. Call it between sends. `next` is never cancelled for a ping.
    pub async fn answer_pings_until<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        let mut next = std::pin::pin!(next);
        loop {
            tokio::select! {
                value = &mut next => return Ok(value),
                Ok(()) = self.pings.changed() => {}
            }
            let payload = self.pings.borrow_and_update().clone();
            self.write(OpCode::Control(Control::Pong), payload).await?;
        }
    }

    pub(super) async fn close(mut self, Close { code, reason }: &Close) -> io::Result<()> {
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON)];
        let payload = [&code.to_be_bytes()[..], reason.as_bytes()].concat();
        self.write(OpCode::Control(Control::Close), payload.into()).await?;
        self.output.shutdown().await
    }

    async fn write(&mut self, opcode: OpCode, payload: Bytes) -> io::Result<()> {
        self.flush().await?;
        let mut header = Vec::new();
        let fields = FrameHeader { opcode, ..FrameHeader::default() };
        fields.format(payload.len() as u64, &mut header).map_err(io::Error::other)?;
        self.unsent = Bytes::from(header).chain(payload);
        self.flush().await
    }

    async fn flush(&mut self) -> io::Result<()> {
        while self.unsent.has_remaining() {
            if timeout(READ_TIMEOUT, self.output.write_buf(&mut self.unsent)).await?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        // An empty `Bytes` still owns its allocation.
        self.unsent = Bytes::new().chain(Bytes::new());
        Ok(())
    }
}
