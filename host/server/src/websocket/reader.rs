//! Receives messages, and charges each to the memory budget while it arrives.
//!
//! Tungstenite decodes the frames. It cannot wait for memory and never shrinks its buffer, so each message gets a
//! decoder of its own, which is fed one charged chunk at a time and never a byte of the next message.

use std::{
    io::{self, Cursor, Read, Write},
    time::Duration,
};

use bytes::Bytes;
use sprag_intake::{Refusal, Reservation, Usage, listener::READ_TIMEOUT};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader, ReadHalf},
    sync::watch,
    time::timeout,
};
use tokio_tungstenite::tungstenite::{
    self, Error,
    protocol::{
        Role, WebSocketConfig, WebSocketContext,
        frame::{FrameHeader, coding::OpCode},
    },
};

use super::reason::Close;

/// Each connection has a buffer of this size. A message that is no longer is not charged, so it never waits for memory.
const BUFFER: usize = 8 << 10;
/// RFC 6455, section 5.5.
const MAX_CONTROL_PAYLOAD: usize = 125;
/// How often a message that waits for memory reports progress.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// A text message.
pub struct Message {
    /// UTF-8.
    pub text: Bytes,
    /// Covers the parsing and storing of the text. Keep it until that is over.
    pub charge: Reservation,
}

/// Why a connection has no further messages.
#[derive(Debug)]
pub enum Ended {
    /// The peer has sent a close frame, with this code.
    Closed(Option<u16>),
    /// The host has to close the connection.
    Refused(Close),
    Lost(io::Error),
}

impl From<io::Error> for Ended {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl From<Refusal> for Ended {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(match refusal {
            Refusal::Busy => Close::new(Close::TRY_AGAIN_LATER, "the host has had no memory for a frame"),
            Refusal::TooSlow => Close::new(Close::TRY_AGAIN_LATER, "a frame arrived too slowly while others waited"),
            Refusal::TooLarge { .. } => Close::new(Close::TOO_BIG, "a frame needs more memory than the host has"),
        })
    }
}

fn violation(reason: impl ToString) -> Ended {
    Ended::Refused(Close::new(Close::POLICY_VIOLATION, reason.to_string()))
}

/// The receiving half of a connection.
pub struct Reader<S> {
    input: BufReader<ReadHalf<S>>,
    max_message: usize,
    pings: watch::Sender<Bytes>,
}

/// A message that is arriving.
struct Arrival<P> {
    decoder: WebSocketContext,
    /// The lengths of its frames so far, including the current one.
    announced: usize,
    received: usize,
    charge: Reservation,
    on_progress: P,
}

impl<S: AsyncRead> Reader<S> {
    pub(super) fn new(input: ReadHalf<S>, max_message: usize, pings: watch::Sender<Bytes>) -> Self {
        Self { input: BufReader::with_capacity(BUFFER, input), max_message, pings }
    }

    /// Returns the next message. After an error or a cancellation, the connection can only be closed.
    ///
    /// A long message keeps the peer's later ones waiting. `on_progress` is called again and again meanwhile, unless
    /// the peer stops sending.
    pub async fn next(&mut self, on_progress: impl FnMut()) -> Result<Message, Ended> {
        let charge = Reservation::default();
        // An idle connection waits here, without a decoder.
        self.fill(&charge).await?;
        let config = WebSocketConfig::default().read_buffer_size(BUFFER).max_frame_size(None).max_message_size(None);
        let decoder = WebSocketContext::new(Role::Server, Some(config));
        let mut arrival = Arrival { decoder, announced: 0, received: 0, charge, on_progress };
        loop {
            match self.read_frame(&mut arrival).await? {
                Some(tungstenite::Message::Text(text)) => {
                    arrival.reserve(Usage::processing(text.len())).await?;
                    return Ok(Message { text: text.into(), charge: arrival.charge });
                }
                Some(tungstenite::Message::Binary(_)) => return Err(violation("frames must be text")),
                Some(tungstenite::Message::Close(frame)) => return Err(Ended::Closed(frame.map(|it| it.code.into()))),
                Some(tungstenite::Message::Ping(payload)) => _ = self.pings.send_replace(payload),
                _ => {}
            }
        }
    }

    /// Returns `None` for a fragment that is not its message's last.
    async fn read_frame(&mut self, arrival: &mut Arrival<impl FnMut()>) -> Result<Option<tungstenite::Message>, Ended> {
        let (header, opcode, mut left) = self.read_header(&arrival.charge).await?;
        let is_data = matches!(opcode, OpCode::Data(_));
        if is_data {
            arrival.announced = arrival.announced.saturating_add(left);
        } else if left > MAX_CONTROL_PAYLOAD {
            return Err(violation("a control frame is too long"));
        }
        if arrival.announced > self.max_message {
            let reason = format!("a frame exceeds the limit of {} bytes", self.max_message);
            return Err(Ended::Refused(Close::new(Close::TOO_BIG, reason)));
        }
        let mut message = arrival.decode(&header)?;
        while left > 0 {
            let length = self.fill(&arrival.charge).await?.min(left);
            if is_data {
                arrival.received += length;
                arrival.reserve(Usage::arriving(arrival.received, arrival.announced)).await?;
            }
            message = arrival.decode(&self.input.buffer()[..length])?;
            self.input.consume(length);
            left -= length;
        }
        Ok(message)
    }

    /// Returns the header's bytes, its opcode and the length of its payload.
    async fn read_header(&mut self, charge: &Reservation) -> Result<(Vec<u8>, OpCode, usize), Ended> {
        let mut bytes = Vec::new();
        loop {
            self.fill(charge).await?;
            bytes.push(self.input.read_u8().await?);
            if let Some((header, length)) = FrameHeader::parse(&mut Cursor::new(&bytes)).map_err(violation)? {
                return Ok((bytes, header.opcode, usize::try_from(length).unwrap_or(usize::MAX)));
            }
        }
    }

    /// Waits for input, and returns the number of buffered bytes.
    async fn fill(&mut self, charge: &Reservation) -> Result<usize, Ended> {
        if self.input.buffer().is_empty() {
            tokio::select! {
                biased;
                filled = timeout(READ_TIMEOUT, self.input.fill_buf()) => {
                    filled.map_err(|_| violation(format!("nothing has arrived for {} s", READ_TIMEOUT.as_secs())))??;
                }
                refusal = charge.until_too_slow() => return Err(refusal.into()),
            }
        }
        match self.input.buffer().len() {
            0 => Err(Ended::Lost(io::ErrorKind::UnexpectedEof.into())),
            length => Ok(length),
        }
    }

    pub(super) async fn discard(mut self) -> io::Result<u64> {
        tokio::io::copy_buf(&mut self.input, &mut tokio::io::sink()).await
    }
}

impl<P: FnMut()> Arrival<P> {
    /// The connection is not read while this waits.
    async fn reserve(&mut self, usage: Usage) -> Result<(), Refusal> {
        if self.announced <= BUFFER {
            return Ok(());
        }
        loop {
            (self.on_progress)();
            if self.charge.try_charge(usage)? {
                return Ok(());
            }
            // Either outcome leads to the next try.
            _ = timeout(WAIT_REPORT_INTERVAL, self.charge.wait_for_turn()).await;
        }
    }

    fn decode(&mut self, chunk: &[u8]) -> Result<Option<tungstenite::Message>, Ended> {
        match self.decoder.read(&mut Chunk(chunk)) {
            Ok(message) => Ok(Some(message)),
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(violation(error)),
        }
    }
}

/// The decoder's stream. It drops the decoder's replies to pings and close frames, because the writer sends those.
struct Chunk<'a>(&'a [u8]);

impl Read for Chunk<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { Read::read(&mut self.0, buffer) }
    }
}

impl Write for Chunk<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
