//! Reads some of the broker's frames before the AMQP library does.
//!
//! - The broker refuses a link with an attach that has no terminus, and then a detach with the reason: no such entity,
//!   no session available, or session held. The library would answer the first frame with its own detach, after which
//!   some brokers omit the reason or close the connection. Microsoft's .NET client waits for the second frame, so the
//!   library gets both together.
//! - The broker lists its SASL mechanisms, which the library omits from its error.
//! - The broker confirms a settlement with a disposition, which the library does not expose. Only that frame reports a
//!   lost lock.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use parking_lot::Mutex;
use sprag_amqp::{
    decode::Reader,
    frame,
    performative::{AmqpError, Attach, DeliveryState, Detach, Disposition, Performative, Role, Sasl},
    value::Symbol,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{oneshot, watch},
    time::sleep,
};

use crate::fault::{Fault, condition};

/// Ends the name of every link that requests a session.
pub(crate) const SESSION_LINK: &str = "session";
pub(crate) const SESSION_FILTER: &str = "com.microsoft:session-filter";
/// How long the detach of a refused link may take after its attach.
const DETACH_WAIT: Duration = Duration::from_secs(5);
const ATTACH: u8 = 0x12;
const FLOW: u8 = 0x13;
const DISPOSITION: u8 = 0x15;
const DETACH: u8 = 0x16;
const END: u8 = 0x17;
const CLOSE: u8 = 0x18;
const SASL_MECHANISMS: u8 = 0x40;
/// Far above the negotiated frame size. The library closes a connection that exceeds it.
const MAX_FRAME: usize = 1 << 20;

/// What the intercepted frames of one connection have reported.
#[derive(Default)]
pub(crate) struct Interceptor {
    state: Mutex<State>,
    is_abandoned: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The attaches under way, by link name. A refusal sends `None`, and then its reason.
    attaching: HashMap<String, watch::Sender<Option<Fault>>>,
    sasl_mechanisms: Option<Vec<Symbol>>,
    /// The broker's channel for each receive link.
    channels: HashMap<String, u16>,
    /// Settlements that wait for their outcome, by channel and delivery id.
    settlements: BTreeMap<(u16, u32), oneshot::Sender<Result<(), Fault>>>,
}

impl Interceptor {
    /// Runs the library's `attach` of a link. If the broker refuses the link, its reason replaces the library's error.
    /// After an error the caller must end the AMQP session, whose frames may have been discarded.
    pub(crate) async fn attach<T, E: Into<Fault>>(
        &self,
        link: &str,
        attach: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Fault> {
        let (report, mut refusal) = watch::channel(None);
        {
            let attaching = &mut self.state.lock().attaching;
            attaching.retain(|_, report| !report.is_closed());
            attaching.insert(link.to_owned(), report);
        }
        let overdue = async {
            // The channel stays open for as long as this receiver exists.
            let _refused = refusal.changed().await;
            sleep(DETACH_WAIT).await;
        };
        let attached = tokio::select! {
            biased;
            attached = attach => attached.map_err(Into::into),
            () = overdue => Err(unexplained_refusal()),
        };
        attached.map_err(|library| refusal.borrow().clone().unwrap_or(library))
    }

    /// The SASL mechanisms that the broker has offered, if the handshake came that far.
    pub(super) fn sasl_mechanisms(&self) -> Option<Vec<Symbol>> {
        self.state.lock().sasl_mechanisms.clone()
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

    fn report_refusal(&self, link: &str, reason: Option<Fault>) {
        if let Some(report) = self.state.lock().attaching.get(link) {
            report.send_replace(reason);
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
}

fn is_refusal(attach: &Attach) -> bool {
    match attach.role {
        // With no session to grant, Azure may return a source without a session id before it detaches.
        Role::Sender => attach.source.as_ref().is_none_or(|source| {
            attach.name.ends_with(SESSION_LINK) && source.filter(SESSION_FILTER).is_none_or(|id| id.as_str().is_none())
        }),
        Role::Receiver => attach.target.is_none(),
    }
}

fn unexplained_refusal() -> Fault {
    Fault::Link("the broker refused it without a reason".to_owned())
}

fn to_fault(error: &AmqpError) -> Fault {
    Fault::broker(error.condition.as_str(), error.description.as_deref().unwrap_or(error.condition.as_str()))
}

/// Splits the incoming bytes into frames, and decides when the library gets each.
#[derive(Default)]
struct Frames {
    /// The start of the next frame.
    input: BytesMut,
    /// What the library may read.
    output: BytesMut,
    /// By channel. An AMQP session attaches one link at a time.
    refusals: HashMap<u16, Refusal>,
    /// The bytes are not AMQP frames. They pass unchanged, so that the library reports them.
    is_invalid: bool,
}

/// The attach of a refused link, which is withheld until the link's detach arrives.
struct Refusal {
    attach: Box<Attach>,
    frame: Bytes,
}

impl Frames {
    fn feed(&mut self, bytes: &[u8], interceptor: &Interceptor) {
        self.input.extend_from_slice(bytes);
        while !self.is_invalid
            && let Some(&header) = self.input.first_chunk::<{ frame::HEADER }>()
        {
            let size = u32::from_be_bytes([header[0], header[1], header[2], header[3]]) as usize;
            let body_start = usize::from(header[4]) * 4;
            if header.starts_with(b"AMQP") {
                self.output.extend_from_slice(&self.input.split_to(frame::HEADER));
            } else if size > MAX_FRAME || !(frame::HEADER..=size).contains(&body_start) {
                self.is_invalid = true;
            } else if self.input.len() < size {
                return;
            } else {
                let frame = self.input.split_to(size).freeze();
                let channel = u16::from_be_bytes([header[6], header[7]]);
                if self.inspect(channel, &frame, body_start, interceptor) {
                    self.output.extend_from_slice(&frame);
                }
            }
        }
        if self.is_invalid {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.output.extend_from_slice(&self.input.split());
    }

    /// Returns whether the library gets the frame now.
    fn inspect(&mut self, channel: u16, frame: &Bytes, body_start: usize, interceptor: &Interceptor) -> bool {
        // A descriptor has three or ten bytes.
        let ([0, 0x53, code, ..] | [0, 0x80, _, _, _, _, _, _, _, code, ..]) = frame[body_start..] else { return true };
        let mut reader = Reader::at(frame, body_start);
        match code {
            ATTACH | DISPOSITION | DETACH => match Performative::read(&mut reader) {
                Ok(Performative::Attach(attach)) => return self.on_attach(channel, attach, frame, interceptor),
                Ok(Performative::Disposition(disposition)) => interceptor.on_disposition(channel, disposition),
                Ok(Performative::Detach(detach)) => self.on_detach(channel, &detach, interceptor),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "a frame cannot be read"),
            },
            // The library would fail on credit for a link whose attach it has not seen.
            FLOW => return !self.refusals.contains_key(&channel),
            END => drop(self.refusals.remove(&channel)),
            SASL_MECHANISMS => match Sasl::read(&mut reader) {
                Ok(Sasl::Mechanisms(offered)) => interceptor.state.lock().sasl_mechanisms = Some(offered),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "a frame cannot be read"),
            },
            _ => {}
        }
        true
    }

    /// Returns whether the library gets the frame now.
    fn on_attach(&mut self, channel: u16, attach: Box<Attach>, frame: &Bytes, interceptor: &Interceptor) -> bool {
        if is_refusal(&attach) {
            interceptor.report_refusal(&attach.name, None);
            self.refusals.insert(channel, Refusal { attach, frame: frame.clone() });
            return false;
        }
        if attach.role == Role::Sender {
            interceptor.state.lock().channels.insert(attach.name, channel);
        }
        true
    }

    fn on_detach(&mut self, channel: u16, detach: &Detach, interceptor: &Interceptor) {
        if let Entry::Occupied(entry) = self.refusals.entry(channel)
            && entry.get().attach.handle == detach.handle
        {
            let refusal = entry.remove();
            let reason = detach.error.as_ref().map_or_else(unexplained_refusal, to_fault);
            interceptor.report_refusal(&refusal.attach.name, Some(reason));
            self.output.extend_from_slice(&refusal.frame);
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
        let Self { io, interceptor, frames, .. } = &mut *self;
        while frames.output.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut *io).poll_read(cx, buf))?;
            if buf.filled().len() == before {
                frames.flush();
                break;
            }
            frames.feed(&buf.filled()[before..], interceptor);
            buf.set_filled(before);
        }
        let count = frames.output.len().min(buf.remaining());
        buf.put_slice(&frames.output[..count]);
        frames.output.advance(count);
        Poll::Ready(Ok(()))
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
    use sprag_amqp::performative::Flow;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn encode(channel: u16, performative: Performative) -> Vec<u8> {
        let mut out = Vec::new();
        frame::write_amqp(&mut out, channel, &performative, &[]);
        out
    }

    fn refusing_attach(channel: u16) -> Vec<u8> {
        encode(channel, Performative::Attach(Box::new(Attach::new("link", 0, Role::Sender))))
    }

    fn detach(channel: u16, handle: u32) -> Vec<u8> {
        let error = AmqpError::new(Symbol::from_static(condition::TIMEOUT), "no session is available");
        encode(channel, Performative::Detach(Detach { handle, closed: true, error: Some(error) }))
    }

    /// Feeds `bytes` in parts of `size` during an attach that fails. Returns its error and what the library may read.
    async fn attach_during(link: &str, bytes: &[u8], size: usize) -> (Fault, BytesMut) {
        let interceptor = Interceptor::default();
        let mut frames = Frames::default();
        let library = async {
            bytes.chunks(size).for_each(|part| frames.feed(part, &interceptor));
            Err::<(), _>(Fault::gone("illegal state"))
        };
        let fault = interceptor.attach(link, library).await.expect_err("the library fails");
        (fault, frames.output)
    }

    #[tokio::test]
    async fn only_a_refusing_attach_waits_for_its_detach_however_the_bytes_are_split() {
        let mut others = frame::Layer::Amqp.header().to_vec();
        frame::write_empty(&mut others);
        frame::write_amqp(&mut others, 1, &Performative::Transfer(Default::default()), &[0; 5_000]);
        others.extend([detach(0, 1), detach(1, 0), encode(1, Performative::Flow(Flow::default()))].concat());
        let credit = encode(0, Performative::Flow(Flow { handle: Some(0), ..Flow::default() }));
        let bytes = [refusing_attach(0), credit, others.clone(), detach(0, 0)].concat();
        for size in [1, 3, 8, 9, 50, bytes.len()] {
            let (fault, output) = attach_during("link", &bytes, size).await;
            assert!(fault.is(condition::TIMEOUT), "in parts of {size}: {fault}");
            assert_eq!(output, [others.clone(), refusing_attach(0), detach(0, 0)].concat());
        }
        let (fault, _) = attach_during("another", &bytes, 1).await;
        assert!(fault.to_string().contains("illegal state"), "{fault}");
    }

    #[tokio::test]
    async fn a_refusal_ends_with_its_amqp_session() {
        let next_session = [encode(0, Performative::End(None)), link("next", 0), detach(0, 0)].concat();
        let (fault, output) = attach_during("link", &[refusing_attach(0), next_session.clone()].concat(), 1).await;
        assert!(fault.to_string().contains("illegal state"), "{fault}");
        assert_eq!(output, next_session);
    }

    #[tokio::test]
    async fn bytes_that_are_no_frames_reach_the_library() {
        for bytes in [&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], b"\x15\x03\x03\x00\x02\x02\x46", &[0; 20]] {
            let mut read = Vec::new();
            InterceptedStream::new(bytes, Arc::default()).read_to_end(&mut read).await.expect("a slice is readable");
            assert_eq!(read, bytes);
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
        let (fault, _) = attach_during(SESSION_LINK, &[link(SESSION_LINK, 1), detach(1, 0)].concat(), 1).await;
        assert!(fault.is(condition::TIMEOUT), "{fault}");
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
}
