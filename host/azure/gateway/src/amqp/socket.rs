//! The bytes of one connection: read, handed to the peer, written together.

use std::time::Duration;

use bytes::BytesMut;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::watch,
    time::Instant,
};

use super::{input_memory::InputMemory, peer::Peer};

/// What is read at a time, at first and for a client that sends more than that.
const READ: usize = 8 << 10;
const LARGE_READ: usize = 64 << 10;
/// An output buffer that is larger is given back when it is written: a thousand quiet connections should not hold what each needed once.
const KEPT_OUTPUT: usize = 16 << 10;
/// How long the last bytes may take to be written, and the socket to be closed.
const LAST_WRITE: Duration = Duration::from_secs(5);
/// Longer than any connection lives.
const FAR: Duration = Duration::from_secs(86_400 * 365);

/// The result of a read that the peer has yet to handle.
enum Input {
    Bytes,
    End,
}

/// Serves one connection until it has ended.
pub(super) async fn run<S: AsyncRead + AsyncWrite>(stream: S, mut peer: Peer, mut stop: watch::Receiver<bool>) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let (mut input, mut read_size) = (BytesMut::new(), READ);
    let (mut output, mut written) = (Vec::new(), 0);
    let (mut give_up, mut stopping): (Option<Instant>, bool) = (None, false);
    // TLS and WebSocket streams hold back what was written until they are flushed.
    let mut is_flushed = true;
    let timer = tokio::time::sleep(FAR);
    tokio::pin!(timer);
    let mut unhandled = None;
    let mut memory = InputMemory::default();
    loop {
        if let Some(next) = unhandled.take_if(|_| !peer.is_deleting()) {
            match next {
                Input::Bytes => peer.amqp().handle_input(&mut input, Instant::now().into_std()),
                Input::End => peer.amqp().handle_disconnect(Instant::now().into_std()),
            }
            peer.resume_fetches();
        } else if unhandled.is_some() {
            peer.hold_fetches();
        }
        peer.advance();
        memory.update(&mut peer);
        if unhandled.is_some() && !peer.is_deleting() {
            continue;
        }
        if written == output.len() {
            output.clear();
            written = 0;
            if output.capacity() > KEPT_OUTPUT {
                output = Vec::new();
            }
            peer.amqp().poll_output(&mut output, Instant::now().into_std());
            peer.resume_receivers();
            if output.is_empty() {
                peer.amqp().poll_output(&mut output, Instant::now().into_std());
            }
        }
        let now = Instant::now();
        if peer.amqp().is_finished() {
            if output.is_empty() {
                break;
            }
            give_up.get_or_insert(now + LAST_WRITE);
        }
        let due = [peer.next_timeout(), give_up].into_iter().flatten().min();
        let due = due.unwrap_or(now + FAR);
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }
        tokio::select! {
            read = async {
                input.reserve(read_size);
                reader.read_buf(&mut input).await
            }, if unhandled.is_none() && peer.wants_input() && memory.allows_input() => match read {
                Ok(0) => unhandled = Some(Input::End),
                Ok(len) => {
                    read_size = if len >= read_size { LARGE_READ } else { READ };
                    unhandled = Some(Input::Bytes);
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection broke");
                    peer.amqp().handle_disconnect(Instant::now().into_std());
                }
            },
            wrote = write_or_flush(&mut writer, &output[written..]), if written < output.len() || !is_flushed => match wrote {
                Ok(len) => (written, is_flushed) = (written + len, len == 0),
                Err(_) => {
                    peer.amqp().handle_disconnect(Instant::now().into_std());
                    peer.advance();
                    break;
                }
            },
            Some(done) = peer.next_job() => peer.finish(done),
            changed = memory.changed() => changed.unwrap_or_else(|refusal| peer.refuse(refusal)),
            () = &mut timer => {
                let now = Instant::now();
                if give_up.is_some_and(|at| at <= now) {
                    if peer.amqp().is_finished() {
                        break;
                    }
                    give_up = None;
                    peer.stop_now();
                } else {
                    peer.handle_timeout(now);
                }
            }
            changed = stop.changed(), if !stopping => {
                // A sender that is gone has nothing to say but that.
                let _ = changed;
                stopping = true;
                give_up = Some(peer.stop());
            }
        }
    }
    peer.end().await;
    // The client may have closed it already.
    let _ = tokio::time::timeout(LAST_WRITE, writer.shutdown()).await;
}

/// Writes some of the bytes and returns how many. With nothing to write, flushes and returns 0. Cancel safe.
async fn write_or_flush(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<usize> {
    if bytes.is_empty() {
        return writer.flush().await.map(|()| 0);
    }
    match writer.write(bytes).await? {
        0 => Err(std::io::ErrorKind::WriteZero.into()),
        len => Ok(len),
    }
}
