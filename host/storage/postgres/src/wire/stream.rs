//! The two users of a stream, and their turns.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsStream};

use super::framing::Traffic;

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

#[derive(Default)]
struct State {
    /// `None` before the connection is open, and after it has been closed.
    stream: Option<Box<dyn Stream>>,
    traffic: Traffic,
    is_borrowed: bool,
    driver: Option<Waker>,
    borrower: Option<Waker>,
}

impl State {
    fn stream(&mut self) -> io::Result<Pin<&mut Box<dyn Stream>>> {
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

fn register(slot: &mut Option<Waker>, context: &Context<'_>) {
    if !slot.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
        *slot = Some(context.waker().clone());
    }
}

fn wake(slot: &mut Option<Waker>) {
    if let Some(waker) = slot.take() {
        waker.wake();
    }
}

#[derive(Clone, Default)]
pub(crate) struct Wire(Arc<Mutex<State>>);

impl Wire {
    /// Waits until the driver has read all of its responses. Only the holder of the connection may call this.
    pub(crate) async fn borrow(&self) -> io::Result<BorrowedStream<'_>> {
        poll_fn(|context| {
            let mut state = self.0.lock();
            state.stream()?;
            if !state.traffic.is_idle() {
                register(&mut state.borrower, context);
                return Poll::Pending;
            }
            state.is_borrowed = true;
            Poll::Ready(Ok(BorrowedStream { wire: self, is_complete: false }))
        })
        .await
    }
}

/// Dropping it without [`release`](Self::release) closes the connection, because a response may be unread.
pub(crate) struct BorrowedStream<'a> {
    wire: &'a Wire,
    is_complete: bool,
}

impl BorrowedStream<'_> {
    pub(crate) fn release(mut self) {
        self.is_complete = true;
    }

    fn poll_with<T>(&self, context: &mut Context<'_>, operation: impl Operation<T>) -> Poll<io::Result<T>> {
        let mut state = self.wire.0.lock();
        register(&mut state.borrower, context);
        operation(&mut state, context)
    }
}

trait Operation<T>: FnOnce(&mut State, &mut Context<'_>) -> Poll<io::Result<T>> {}

impl<T, F: FnOnce(&mut State, &mut Context<'_>) -> Poll<io::Result<T>>> Operation<T> for F {}

impl Drop for BorrowedStream<'_> {
    fn drop(&mut self) {
        let mut state = self.wire.0.lock();
        state.is_borrowed = false;
        state.borrower = None;
        if !self.is_complete {
            state.stream = None;
        }
        // The socket keeps only its last reader's waker, so the driver must poll again to notice a disconnect.
        wake(&mut state.driver);
    }
}

impl AsyncRead for &BorrowedStream<'_> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_with(context, |state, context| state.stream()?.poll_read(context, buffer))
    }
}

impl AsyncWrite for &BorrowedStream<'_> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_with(context, |state, context| state.stream()?.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(context, |state, context| state.stream()?.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(context, |state, context| state.stream()?.poll_shutdown(context))
    }
}

/// The driver's side. Dropping it closes the connection, which also interrupts a borrower after a failover.
pub(crate) struct DriverStream {
    wire: Wire,
    /// The driver asks for it once, during the login.
    channel_binding: Mutex<Option<ChannelBinding>>,
}

impl DriverStream {
    pub(super) fn new(wire: Wire, stream: Box<dyn Stream>, channel_binding: Option<ChannelBinding>) -> Self {
        wire.0.lock().stream = Some(stream);
        Self { wire, channel_binding: Mutex::new(channel_binding) }
    }

    fn poll_with<T>(&self, context: &mut Context<'_>, operation: impl Operation<T>) -> Poll<io::Result<T>> {
        let mut state = self.wire.0.lock();
        register(&mut state.driver, context);
        if state.is_borrowed { Poll::Pending } else { operation(&mut state, context) }
    }
}

impl Drop for DriverStream {
    fn drop(&mut self) {
        let mut state = self.wire.0.lock();
        state.stream = None;
        state.driver = None;
        wake(&mut state.borrower);
    }
}

impl AsyncRead for DriverStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_with(context, |state, context| {
            let start = buffer.filled().len();
            ready!(state.stream()?.poll_read(context, buffer))?;
            state.traffic.record_received(&buffer.filled()[start..]);
            wake(&mut state.borrower);
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for DriverStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_with(context, |state, context| {
            let length = ready!(state.stream()?.poll_write(context, bytes))?;
            state.traffic.record_sent(&bytes[..length]);
            Poll::Ready(Ok(length))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(context, |state, context| state.stream()?.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(context, |state, context| state.stream()?.poll_shutdown(context))
    }
}

impl TlsStream for DriverStream {
    fn channel_binding(&self) -> ChannelBinding {
        self.channel_binding.lock().take().unwrap_or_else(ChannelBinding::none)
    }
}
