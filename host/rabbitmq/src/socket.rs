//! The stream under a lapin connection. It adds what lapin lacks: backpressure on reads, and an immediate abort.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd, AsRawFd},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use async_compat::Compat;
use async_rs::{Tokio, traits::Reactor};
use bytes::{Buf as _, BytesMut};
use futures_util::{Stream, task::AtomicWaker};
use sprag_http::connect::Wire;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::frames;

const READ_SIZE: usize = 64 << 10;

/// Controls a [`Socket`] that lapin's I/O thread owns.
pub(crate) struct SocketControl {
    bytes_read: AtomicU64,
    read_limit: AtomicU64,
    is_aborted: AtomicBool,
    reader: AtomicWaker,
}

impl SocketControl {
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(SeqCst)
    }

    /// Reading pauses after this many more bytes.
    pub(crate) fn allow(&self, bytes: u64) {
        let previous = self.read_limit.swap(self.bytes_read().saturating_add(bytes), SeqCst);
        if self.bytes_read() >= previous {
            self.reader.wake();
        }
    }

    /// Fails all further reads and writes, which ends the I/O thread and closes the socket.
    pub(crate) fn abort(&self) {
        self.is_aborted.store(true, SeqCst);
        self.reader.wake();
    }

    fn ensure_open(&self) -> io::Result<()> {
        if self.is_aborted.load(SeqCst) { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

pub(crate) struct Socket {
    stream: Box<dyn Wire>,
    control: Arc<SocketControl>,
    buffer: BytesMut,
    /// The bytes of the current frame that lapin has yet to read.
    frame_rest: usize,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Wire>) -> (Self, Arc<SocketControl>) {
        let control = Arc::new(SocketControl {
            bytes_read: 0.into(),
            read_limit: u64::MAX.into(),
            is_aborted: false.into(),
            reader: AtomicWaker::new(),
        });
        (Self { stream, control: Arc::clone(&control), buffer: BytesMut::new(), frame_rest: 0 }, control)
    }

    /// Returns whether there were bytes to copy.
    fn copy_frames(&mut self, out: &mut ReadBuf<'_>) -> bool {
        let before = out.remaining();
        loop {
            if self.frame_rest == 0 {
                self.frame_rest = frames::repair_next(&mut self.buffer).unwrap_or(0);
            }
            let count = self.frame_rest.min(self.buffer.len()).min(out.remaining());
            if count == 0 {
                return out.remaining() < before;
            }
            out.put_slice(&self.buffer[..count]);
            self.buffer.advance(count);
            self.frame_rest -= count;
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.control.reader.register(context.waker());
        this.control.ensure_open()?;
        while out.remaining() > 0 && !this.copy_frames(out) {
            if this.control.bytes_read() >= this.control.read_limit.load(SeqCst) {
                return Poll::Pending;
            }
            this.buffer.reserve(READ_SIZE);
            let count = ready!(pin!(this.stream.read_buf(&mut this.buffer)).poll(context))?;
            if count == 0 {
                break;
            }
            this.control.bytes_read.fetch_add(count as u64, SeqCst);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.control.ensure_open()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.control.ensure_open()?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// lapin calls this only for an unresponsive peer, where a TLS shutdown could hang. It then drops the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Tokio's reactor with [`Socket`] as its stream type, which is how lapin learns that type.
#[derive(Debug, Clone)]
pub(crate) struct SocketReactor(pub(crate) Tokio);

impl Reactor for SocketReactor {
    type TcpStream = Compat<Socket>;
    type Sleep = tokio::time::Sleep;

    fn register<H: io::Read + io::Write + AsFd + AsRawFd + Send + 'static>(
        &self,
        handle: H,
    ) -> io::Result<impl futures_util::AsyncRead + futures_util::AsyncWrite + Send + Unpin + 'static> {
        self.0.register(handle)
    }

    fn sleep(&self, duration: Duration) -> Self::Sleep {
        self.0.sleep(duration)
    }

    fn interval(&self, period: Duration) -> impl Stream<Item = Instant> + Send + 'static {
        self.0.interval(period)
    }

    /// lapin receives a connected socket and never opens one.
    fn tcp_connect_addr(&self, _: SocketAddr) -> impl Future<Output = io::Result<Self::TcpStream>> + Send + 'static {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn reads_pause_at_the_allowance_and_fail_after_an_abort() {
        const HEARTBEAT: [u8; 8] = [8, 0, 0, 0, 0, 0, 0, 0xce];
        let (client, mut server) = tokio::io::duplex(64);
        let (mut socket, control) = Socket::new(Box::new(client));
        let mut frame = [0; 8];
        control.allow(8);
        server.write_all(&HEARTBEAT).await.unwrap();
        socket.read_exact(&mut frame).await.unwrap();
        server.write_all(&HEARTBEAT).await.unwrap();
        assert!(socket.read(&mut frame).now_or_never().is_none());
        let (read, ()) = tokio::join!(socket.read(&mut frame), async { control.allow(8) });
        assert_eq!((read.unwrap(), frame), (8, HEARTBEAT));
        let (read, ()) = tokio::join!(socket.read(&mut frame), async { control.abort() });
        assert!(read.is_err() && socket.write(&HEARTBEAT).await.is_err());
    }
}
