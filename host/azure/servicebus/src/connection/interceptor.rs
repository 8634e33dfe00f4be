//! Reads three kinds of the broker's frames before the AMQP library does.
//!
//! - The broker refuses a link with an attach that has no terminus, and then a detach with the reason. The library may
//!   drop the link after the first frame and lose the reason: no such entity, no session available, or session held.
//! - The broker confirms a settlement with a disposition, which the library does not expose. Only that frame reports a
//!   lost lock.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use sprag_amqp::{
    decode::Reader,
    frame,
    performative::{AmqpError, Attach, DeliveryState, Detach, Disposition, Performative, Role},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{Notify, oneshot},
};

use crate::fault::{Fault, condition};

/// Ends the name of every link that requests a session.
pub(crate) const SESSION_LINK: &str = "session";
pub(crate) const SESSION_FILTER: &str = "com.microsoft:session-filter";
/// The most refusals that are kept for a caller that has not collected them.
const MAX_REFUSALS: usize = 256;
/// How long the detach of a refused link may take after its attach.
const DETACH_WAIT: Duration = Duration::from_secs(2);
const ATTACH: u8 = 0x12;
const DISPOSITION: u8 = 0x15;
const DETACH: u8 = 0x16;
const CLOSE: u8 = 0x18;
/// Far above the negotiated frame size. The library closes a connection that exceeds it.
const MAX_FRAME: u32 = 1 << 20;

/// What the intercepted frames of one connection have reported.
#[derive(Default)]
pub(crate) struct Interceptor {
    state: Mutex<State>,
    changed: Notify,
    is_abandoned: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The names of refused links whose detach has not arrived, by channel and handle.
    refused: HashMap<(u16, u32), String>,
    /// Link names and reasons, oldest first.
    refusals: VecDeque<(String, Fault)>,
    /// The broker's channel for each receive link.
    channels: HashMap<String, u16>,
    /// Settlements that wait for their outcome, by channel and delivery id.
    settlements: BTreeMap<(u16, u32), oneshot::Sender<Result<(), Fault>>>,
}

impl Interceptor {
    /// The broker's reason for refusing a link, or else the library's error.
    pub(crate) async fn refusal(&self, link: &str, library: Fault) -> Fault {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                {
                    let mut state = self.state.lock();
                    if let Some(at) = state.refusals.iter().position(|(name, _)| name == link) {
                        return state.refusals.remove(at).map(|(_, fault)| fault);
                    }
                    if matches!(library, Fault::Broker { .. }) || !state.refused.values().any(|name| name == link) {
                        return None;
                    }
                }
                changed.await;
            }
        };
        tokio::time::timeout(DETACH_WAIT, wait).await.ok().flatten().unwrap_or(library)
    }

    /// Subscribes to the outcome of a settlement. `None` if the link is not attached.
    pub(crate) fn expect_outcome(&self, link: &str, delivery: u32) -> Option<oneshot::Receiver<Result<(), Fault>>> {
        let mut state = self.state.lock();
        let channel = *state.channels.get(link)?;
        let (reply, outcome) = oneshot::channel();
        state.settlements.insert((channel, delivery), reply);
        Some(outcome)
    }

    /// Drops the pending settlements of a closed link, whose channel may now be reused.
    pub(crate) fn forget(&self, link: &str) {
        let mut state = self.state.lock();
        if let Some(channel) = state.channels.remove(link) {
            state.settlements.retain(|key, _| key.0 != channel);
        }
    }

    /// Ends the stream once the library has written its close, because it would busy-loop until the broker confirms it.
    /// If the stream ended earlier, the library would close with `amqp:illegal-state`.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Relaxed);
    }

    fn on_attach(&self, channel: u16, attach: Attach) {
        let is_refused = match attach.role {
            // With no session to grant, Azure may return a source without a session id before it detaches.
            Role::Sender => attach.source.as_ref().is_none_or(|source| {
                attach.name.ends_with(SESSION_LINK)
                    && source.filter(SESSION_FILTER).is_none_or(|id| id.as_str().is_none())
            }),
            Role::Receiver => attach.target.is_none(),
        };
        let mut state = self.state.lock();
        if is_refused {
            state.refused.insert((channel, attach.handle), attach.name);
            return;
        }
        // The handle may have belonged to a refused link.
        state.refused.remove(&(channel, attach.handle));
        if attach.role == Role::Sender {
            state.channels.insert(attach.name, channel);
        }
    }

    fn on_disposition(&self, channel: u16, disposition: Disposition) {
        if disposition.role != Role::Sender || !disposition.settled {
            return;
        }
        let outcome = match disposition.state {
            // A broker may confirm a dead-lettering by echoing its outcome.
            Some(DeliveryState::Rejected(Some(error))) if error.condition.as_str() != condition::DEAD_LETTER => {
                Err(to_fault(&error))
            }
            _ => Ok(()),
        };
        let (first, last) = (disposition.first, disposition.last.unwrap_or(disposition.first));
        // Delivery ids wrap around.
        let ranges: &[_] = if first <= last { &[(first, last)] } else { &[(first, u32::MAX), (0, last)] };
        let settlements = &mut self.state.lock().settlements;
        for &(first, last) in ranges {
            for (_, reply) in settlements.extract_if((channel, first)..=(channel, last), |_, _| true) {
                drop(reply.send(outcome.clone()));
            }
        }
    }

    fn on_detach(&self, channel: u16, detach: Detach) {
        let mut state = self.state.lock();
        let Some(name) = state.refused.remove(&(channel, detach.handle)) else { return };
        state.refusals.extend(detach.error.map(|error| (name, to_fault(&error))));
        if state.refusals.len() > MAX_REFUSALS {
            state.refusals.pop_front();
        }
        drop(state);
        self.changed.notify_waiters();
    }
}

fn to_fault(error: &AmqpError) -> Fault {
    Fault::broker(error.condition.as_str(), error.description.as_deref().unwrap_or(error.condition.as_str()))
}

/// Splits the incoming bytes into frames.
#[derive(Default)]
struct Frames {
    pending: BytesMut,
    /// The bytes of an ignored frame that have not arrived yet.
    skip: usize,
}

impl Frames {
    fn feed(&mut self, mut bytes: &[u8], interceptor: &Interceptor) {
        let skipped = self.skip.min(bytes.len());
        self.skip -= skipped;
        bytes.advance(skipped);
        self.pending.extend_from_slice(bytes);
        while self.step(interceptor) {}
    }

    /// Consumes one frame or protocol header. Returns false if it needs more bytes.
    fn step(&mut self, interceptor: &Interceptor) -> bool {
        let Some(header) = self.pending.first_chunk::<{ frame::HEADER }>().copied() else { return false };
        if header.starts_with(b"AMQP") {
            self.pending.advance(frame::HEADER);
            return true;
        }
        let size = u32::from_be_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let body = usize::from(header[4]) * 4;
        // A descriptor has three or ten bytes.
        if self.pending.len() < size.min(body + 10) {
            return false;
        }
        let code = match self.pending.get(body..size.min(body + 10)) {
            Some([0, 0x53, code, ..]) | Some([0, 0x80, _, _, _, _, _, _, _, code]) => Some(*code),
            _ => None,
        };
        if !matches!(code, Some(ATTACH | DISPOSITION | DETACH)) || size < frame::HEADER {
            let buffered = size.max(frame::HEADER).min(self.pending.len());
            self.pending.advance(buffered);
            self.skip = size.saturating_sub(buffered);
            return true;
        }
        match frame::next(&mut self.pending, MAX_FRAME) {
            Ok(None) => false,
            Ok(Some(frame)) => {
                match Performative::read(&mut Reader::new(&frame.body)) {
                    Ok(Performative::Attach(attach)) => interceptor.on_attach(frame.channel, *attach),
                    Ok(Performative::Disposition(disposition)) => {
                        interceptor.on_disposition(frame.channel, disposition)
                    }
                    Ok(Performative::Detach(detach)) => interceptor.on_detach(frame.channel, detach),
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "a frame cannot be read"),
                }
                true
            }
            Err(error) => {
                tracing::debug!(%error, "a frame cannot be read");
                self.pending.clear();
                false
            }
        }
    }
}

/// Passes everything that is read to an [`Interceptor`].
pub(crate) struct InterceptedStream<Io> {
    io: Io,
    interceptor: Arc<Interceptor>,
    frames: Frames,
    has_ended: bool,
}

impl<Io> InterceptedStream<Io> {
    pub(crate) fn new(io: Io, interceptor: Arc<Interceptor>) -> Self {
        Self { io, interceptor, frames: Frames::default(), has_ended: false }
    }
}

impl<Io> std::fmt::Debug for InterceptedStream<Io> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InterceptedStream")
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for InterceptedStream<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.has_ended {
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let this = &mut *self;
        let polled = Pin::new(&mut this.io).poll_read(cx, buf);
        this.frames.feed(&buf.filled()[before..], &this.interceptor);
        polled
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for InterceptedStream<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        // The library flushes each frame, so its close is at the start of a write.
        self.has_ended |= self.interceptor.is_abandoned.load(Relaxed)
            && matches!(buf.get(frame::HEADER..), Some([0, 0x53, CLOSE, ..]));
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use sprag_amqp::{performative::AmqpError, value::Symbol};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    fn refusal(name: &str, handle: u32) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&frame::Layer::Amqp.header());
        frame::write_empty(&mut out);
        let attach = Attach::new(name, handle, Role::Sender);
        frame::write_amqp(&mut out, 3, &Performative::Attach(Box::new(attach)), &[]);
        let error = AmqpError::new(Symbol::from_static("com.microsoft:timeout"), "none in time");
        let detach = Detach { handle, closed: true, error: Some(error) };
        frame::write_amqp(&mut out, 3, &Performative::Detach(detach), &[]);
        out
    }

    #[tokio::test]
    async fn a_refusal_is_found_however_the_bytes_are_split() {
        let bytes = refusal("link-1", 7);
        for size in [1, 3, 8, 9, 50, bytes.len()] {
            let (interceptor, mut frames) = (Interceptor::default(), Frames::default());
            bytes.chunks(size).for_each(|part| frames.feed(part, &interceptor));
            let library = || Fault::Gone("illegal state".to_owned());
            assert!(interceptor.refusal("link-2", library()).await.to_string().contains("illegal"), "of another link");
            assert!(interceptor.refusal("link-1", library()).await.is("com.microsoft:timeout"), "in parts of {size}");
            assert!(!interceptor.refusal("link-1", library()).await.is("com.microsoft:timeout"), "reported once");
        }
    }

    fn link(name: &str, channel: u16) -> Vec<u8> {
        let mut out = Vec::new();
        let mut attach = Attach::new(name, 0, Role::Sender);
        attach.source = Some(sprag_amqp::performative::Source::default());
        frame::write_amqp(&mut out, channel, &Performative::Attach(Box::new(attach)), &[]);
        out
    }

    #[tokio::test]
    async fn an_attach_without_a_session_id_takes_the_condition_of_its_detach() {
        let mut bytes = link(SESSION_LINK, 1);
        let error = AmqpError::new(Symbol::from_static(condition::TIMEOUT), "no session is available");
        let detach = Detach { handle: 0, closed: true, error: Some(error) };
        frame::write_amqp(&mut bytes, 1, &Performative::Detach(detach), &[]);
        let interceptor = Interceptor::default();
        Frames::default().feed(&bytes, &interceptor);
        assert!(interceptor.refusal(SESSION_LINK, Fault::Gone(String::new())).await.is(condition::TIMEOUT));
    }

    fn disposition(channel: u16, first: u32, last: Option<u32>, state: DeliveryState) -> Vec<u8> {
        let mut out = Vec::new();
        let (role, state) = (Role::Sender, Some(state));
        let disposition = Disposition { role, first, last, settled: true, state, batchable: false };
        frame::write_amqp(&mut out, channel, &Performative::Disposition(disposition), &[]);
        out
    }

    #[tokio::test]
    async fn each_settlement_gets_the_outcome_of_its_range() {
        let (interceptor, mut frames) = (Interceptor::default(), Frames::default());
        assert!(interceptor.expect_outcome("a", 0).is_none(), "the link is not attached yet");
        frames.feed(&link("a", 1), &interceptor);
        frames.feed(&link("b", 2), &interceptor);
        let expect = |link: &str, delivery| interceptor.expect_outcome(link, delivery).expect("the link is attached");
        let (one, two, wrapped) = (expect("a", 1), expect("a", 2), expect("a", u32::MAX));
        let (other, mut never) = (expect("b", 1), expect("b", 9));
        let lost = AmqpError::new(Symbol::from_static("com.microsoft:message-lock-lost"), "lost");
        frames.feed(&disposition(2, 1, None, DeliveryState::Rejected(Some(lost))), &interceptor);
        frames.feed(&disposition(1, 0, Some(2), DeliveryState::Accepted), &interceptor);
        frames.feed(&disposition(1, u32::MAX - 1, Some(0), DeliveryState::Rejected(None)), &interceptor);
        for done in [one, two, wrapped] {
            assert!(done.await.expect("it is answered").is_ok());
        }
        assert!(other.await.expect("it is answered").is_err_and(|fault| fault.is_lock_lost()));
        assert!(never.try_recv().is_err());
        interceptor.forget("b");
        assert!(never.await.is_err());
    }

    #[tokio::test]
    async fn an_abandoned_stream_ends_only_after_the_close() {
        let mut stream = InterceptedStream::new(tokio::io::sink(), Arc::default());
        stream.interceptor.abandon();
        let mut close = Vec::new();
        frame::write_amqp(&mut close, 0, &Performative::Close(None), &[]);
        for (bytes, has_ended) in [(link("a", 1), false), (close, true)] {
            stream.write_all(&bytes).await.expect("a sink accepts writes");
            stream.flush().await.expect("a sink accepts flushes");
            assert_eq!(stream.has_ended, has_ended);
        }
    }

    #[tokio::test]
    async fn other_frames_are_skipped() {
        let mut bytes = Vec::new();
        let transfer = vec![0_u8; 5_000];
        let flow = Performative::Detach(Detach { handle: 1, closed: false, error: None });
        frame::write_amqp(&mut bytes, 1, &flow, &[]);
        // A transfer, which is not intercepted.
        frame::write(&mut bytes, frame::Kind::Amqp, 1, |out| {
            out.extend_from_slice(&[0, 0x53, 0x14]);
            out.extend_from_slice(&transfer);
        });
        bytes.extend(refusal("link", 1));
        for size in [7, 1_000, 6_000] {
            let (interceptor, mut frames) = (Interceptor::default(), Frames::default());
            bytes.chunks(size).for_each(|part| frames.feed(part, &interceptor));
            assert!(interceptor.refusal("link", Fault::Gone(String::new())).await.is("com.microsoft:timeout"));
        }
    }
}
