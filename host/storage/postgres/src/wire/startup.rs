//! Adds the time zone to the startup message, for which the driver has no setting.
//!
//! A zone from the startup message is the session's default, to which `RESET` returns. Poolers accept it there,
//! whereas PgBouncer rejects it in `options`.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::stream::Stream;

const LENGTH_SIZE: usize = 4;

pub(super) struct WithTimeZone {
    stream: Box<dyn Stream>,
    /// `None` once the driver has written its startup message.
    zone: Option<String>,
    unsent: Bytes,
}

impl WithTimeZone {
    pub(super) fn new(stream: Box<dyn Stream>, zone: Option<String>) -> Self {
        Self { stream, zone, unsent: Bytes::new() }
    }

    fn poll_send_unsent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.unsent.advance(length),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// A startup message consists of its length, the protocol's version, names and values, and a zero byte.
fn add_zone(message: &[u8], zone: &str) -> io::Result<Bytes> {
    let content = match message.split_first_chunk::<LENGTH_SIZE>() {
        Some((length, [content @ .., 0])) if u32::from_be_bytes(*length) as usize == message.len() => content,
        _ => return Err(io::Error::other("the driver's first write is not a whole startup message")),
    };
    let body = [content, b"TimeZone\0", zone.as_bytes(), b"\0\0"].concat();
    let length = u32::try_from(LENGTH_SIZE + body.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes()[..], &body].concat().into())
}

impl AsyncRead for WithTimeZone {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for WithTimeZone {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(zone) = self.zone.take() {
            self.unsent = add_zone(bytes, &zone)?;
            return Poll::Ready(Ok(bytes.len()));
        }
        ready!(self.poll_send_unsent(context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_unsent(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_unsent(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
