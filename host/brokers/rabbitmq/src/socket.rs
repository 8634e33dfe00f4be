//! The stream under a lapin connection. It adds what lapin lacks: backpressure on reads, and an immediate abort.

use std::{
    collections::VecDeque,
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
use parking_lot::Mutex;
use sprag_http::connect::Wire;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::frames::{self, Content, HEARTBEAT};

const READ_SIZE: usize = 64 << 10;

/// The messages that lapin has begun to receive and the consumer has not taken.
struct ReadAhead {
    limit: u64,
    sizes: VecDeque<u64>,
    total: u64,
}

/// Controls a [`Socket`] that lapin's I/O thread owns.
#[derive(Default)]
pub(crate) struct SocketControl {
    bytes_read: AtomicU64,
    read_ahead: Mutex<Option<ReadAhead>>,
    is_aborted: AtomicBool,
    reader: AtomicWaker,
}

impl SocketControl {
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(SeqCst)
    }

    /// Reading pauses between messages while those not yet taken have `limit` bytes. Counting starts with this call.
    pub(crate) fn limit_read_ahead(&self, limit: Option<u64>) {
        *self.read_ahead.lock() = limit.map(|limit| ReadAhead { limit, sizes: VecDeque::new(), total: 0 });
        self.reader.wake();
    }

    /// How many messages have begun to arrive and are not taken yet. `None` while they are not counted.
    pub(crate) fn messages_ahead(&self) -> Option<u64> {
        self.read_ahead.lock().as_ref().map(|ahead| ahead.sizes.len() as u64)
    }

    /// Takes the oldest message out of the read-ahead, and returns the size of its properties and body.
    pub(crate) fn take_message(&self) -> Option<u64> {
        let mut guard = self.read_ahead.lock();
        let ahead = guard.as_mut()?;
        let size = ahead.sizes.pop_front()?;
        let was_full = ahead.total >= ahead.limit;
        ahead.total = ahead.total.saturating_sub(size);
        drop(guard);
        if was_full {
            self.reader.wake();
        }
        Some(size)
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
    /// The bytes of the current message's body in frames that have not begun.
    body_rest: u64,
    /// A pause hides the broker's heartbeats, so lapin gets one for each of its own writes. Otherwise it would
    /// disconnect.
    owes_heartbeat: bool,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Wire>) -> (Self, Arc<SocketControl>) {
        let control = Arc::<SocketControl>::default();
        let socket = Self {
            stream,
            control: Arc::clone(&control),
            buffer: BytesMut::new(),
            frame_rest: 0,
            body_rest: 0,
            owes_heartbeat: false,
        };
        (socket, control)
    }

    /// A message is always read to its end, because lapin delivers only whole ones.
    fn is_paused(&self) -> bool {
        (self.frame_rest, self.body_rest) == (0, 0)
            && self.control.read_ahead.lock().as_ref().is_some_and(|ahead| ahead.total >= ahead.limit)
    }

    fn begin_frame(&mut self) {
        let Some(length) = frames::repair_next(&mut self.buffer) else { return };
        self.frame_rest = length;
        match frames::content(&self.buffer, length) {
            Some(Content::Header { properties, body }) => {
                self.body_rest = body;
                if let Some(ahead) = &mut *self.control.read_ahead.lock() {
                    let size = properties.saturating_add(body);
                    ahead.sizes.push_back(size);
                    ahead.total = ahead.total.saturating_add(size);
                }
            }
            Some(Content::Body(bytes)) => self.body_rest = self.body_rest.saturating_sub(bytes),
            None => {}
        }
    }

    /// Returns whether there were bytes to copy.
    fn copy_frames(&mut self, out: &mut ReadBuf<'_>) -> bool {
        let before = out.remaining();
        loop {
            if self.frame_rest == 0 && !self.is_paused() {
                self.begin_frame();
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
        while out.remaining() > 0 {
            // Checked first: a pause that ends during `copy_frames` could leave a whole frame in the buffer.
            if this.is_paused() {
                if out.remaining() >= HEARTBEAT.len() && std::mem::take(&mut this.owes_heartbeat) {
                    out.put_slice(&HEARTBEAT);
                    break;
                }
                return Poll::Pending;
            }
            if this.copy_frames(out) {
                break;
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
        if self.is_paused() {
            self.owes_heartbeat = true;
            self.control.reader.wake();
        }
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
        // Two bytes of property flags, and a body of two bytes in two frames.
        const HEADER: &[u8] = &[2, 0, 1, 0, 0, 0, 14, 0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0xce];
        const BODY: &[u8] = &[3, 0, 1, 0, 0, 0, 1, b'x', 0xce];
        let message = [HEADER, BODY, BODY].concat();
        let (client, mut server) = tokio::io::duplex(1024);
        let (mut socket, control) = Socket::new(Box::new(client));
        let mut frame = vec![0; 1024];
        control.limit_read_ahead(Some(1));
        server.write_all(&message.repeat(3)).await.unwrap();
        assert_eq!(socket.read(&mut frame).await.unwrap(), message.len());
        assert!(socket.read(&mut frame).now_or_never().is_none());
        socket.write_all(&HEARTBEAT).await.unwrap();
        assert_eq!(socket.read(&mut frame).await.unwrap(), HEARTBEAT.len());
        let (read, size) = tokio::join!(socket.read(&mut frame), async { control.take_message() });
        assert_eq!((&frame[..read.unwrap()], size), (&message[..], Some(4)));
        let (read, ()) = tokio::join!(socket.read(&mut frame), async { control.abort() });
        assert!(read.is_err() && socket.write(&HEARTBEAT).await.is_err());
    }
}
