//! What a guest says, as lines of the host's log: with the message's ids, within the handler's limit, and never the payload.
//!
//! The last words before a trap are kept too: a panic has no other way to tell its name.

mod tail;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::ids::HandlerName;
use wasmtime_wasi::{
    cli::{IsTerminal, StdoutStream},
    p2::{OutputStream, Pollable, StreamResult},
};

use self::tail::LogTail;
use crate::{config::HandlerConfig, input::RunInput, recording::SecretMask};

/// Bytes kept of what was said last on the way to a trap.
const LAST_WORDS: usize = 4_096;
/// A line longer than this is written in pieces: a guest that never ends its line must not be remembered for ever.
const LONGEST_LINE: usize = 8_192;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pipe {
    Stdout,
    Stderr,
}

/// Where the lines of one instance go. Shared with its stdout and stderr.
pub(crate) struct Sink {
    handler: HandlerName,
    lines: Mutex<Lines>,
}

struct Lines {
    mask: Option<Arc<SecretMask>>,
    input: Arc<RunInput>,
    room: usize,
    /// A workflow is being replayed.
    is_muted: bool,
    dropped: u64,
    last_words: String,
    tail: LogTail,
    /// The lines of a speculative run, which are logged only if it is not aborted.
    pending: Vec<(Level, String)>,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
}

impl Sink {
    pub(crate) fn new(
        handler: HandlerName,
        mask: Option<Arc<SecretMask>>,
        input: Arc<RunInput>,
        room: usize,
    ) -> Arc<Self> {
        let lines = Lines {
            mask,
            input,
            room,
            is_muted: false,
            dropped: 0,
            last_words: String::new(),
            tail: LogTail::default(),
            pending: Vec::new(),
            stdout: Vec::new(),
            stderr: Vec::new(),
        };
        Arc::new(Self { handler, lines: Mutex::new(lines) })
    }

    /// For the next run of the same instance.
    pub(crate) fn begin(&self, input: Arc<RunInput>, room: usize) {
        let mut lines = self.lines.lock();
        lines.input = input;
        lines.room = room;
        lines.is_muted = false;
        lines.dropped = 0;
        lines.last_words.clear();
        lines.tail = LogTail::default();
        lines.stdout.clear();
        lines.stderr.clear();
    }

    /// Muted lines still count as the last words and the tail of a run that fails.
    pub(crate) fn set_muted(&self, is_muted: bool) {
        self.lines.lock().is_muted = is_muted;
    }

    pub(crate) fn line(&self, level: Level, text: &str) {
        let mut lines = self.lines.lock();
        if level == Level::Error {
            lines.remember(text);
        }
        lines.write(&self.handler, level, text);
    }

    fn bytes(&self, pipe: Pipe, bytes: &[u8]) {
        let mut lines = self.lines.lock();
        if pipe == Pipe::Stderr {
            lines.remember_bytes(bytes);
        }
        let (mut rest, level) = match pipe {
            Pipe::Stdout => (std::mem::take(&mut lines.stdout), Level::Info),
            Pipe::Stderr => (std::mem::take(&mut lines.stderr), Level::Warn),
        };
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            rest.extend_from_slice(piece.strip_suffix(b"\n").unwrap_or(piece));
            if piece.ends_with(b"\n") || rest.len() >= LONGEST_LINE {
                let mut length = rest.len();
                if let Some(mask) = lines.mask.as_ref().filter(|_| !piece.ends_with(b"\n")) {
                    // The end may be the first part of a secret, so it waits for the next piece.
                    rest = mask.apply_to_bytes(rest);
                    length = rest.len().saturating_sub(LONGEST_LINE / 2);
                }
                lines.write(&self.handler, level, &String::from_utf8_lossy(&rest[..length]));
                rest.drain(..length);
            }
        }
        match pipe {
            Pipe::Stdout => lines.stdout = rest,
            Pipe::Stderr => lines.stderr = rest,
        }
    }

    /// Ends the run: writes what has no line end yet, and says how many lines were dropped.
    pub(crate) fn end(&self) -> u64 {
        let mut lines = self.lines.lock();
        for (rest, level) in
            [(std::mem::take(&mut lines.stdout), Level::Info), (std::mem::take(&mut lines.stderr), Level::Warn)]
        {
            if !rest.is_empty() {
                lines.write(&self.handler, level, &String::from_utf8_lossy(&rest));
            }
        }
        for (level, text) in std::mem::take(&mut lines.pending) {
            lines.emit(&self.handler, level, &text);
        }
        if lines.dropped > 0 && lines.input.environment.is_none() {
            let input = &lines.input;
            tracing::warn!(
                target: "sprag::handler",
                handler = %self.handler,
                endpoint = %input.endpoint,
                event_id = %input.event_id,
                dropped = lines.dropped,
                "log lines over the handler's limit (limits.log) were dropped"
            );
        }
        lines.dropped
    }

    /// Adds the stack trace of a trap to the tail.
    pub(crate) fn record_backtrace(&self, backtrace: &str) {
        let mut lines = self.lines.lock();
        lines.tail.push("ERROR ", backtrace);
        if let Some(environment) = &lines.input.environment {
            environment.log("error", backtrace);
        }
    }

    /// The last lines of the run that has just ended. None if it logged nothing, or its log is turned off.
    pub(crate) fn take_tail(&self, config: &HandlerConfig) -> Option<String> {
        let tail = std::mem::take(&mut self.lines.lock().tail).finish().filter(|_| config.limits.log > 0)?;
        // Any setting may be a secret. Short values, such as `1` or `true`, would match all over a stack trace.
        let values = config.config.iter().flatten().flat_map(|(_, value)| value.lines()).map(str::trim);
        let mut secrets: Vec<_> = values.filter(|value| value.len() >= 6).collect();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Some(secrets.iter().fold(tail, |tail, secret| tail.replace(secret, "***")))
    }

    /// The panic's message if there was one, else the last lines of stderr and of the log at level error.
    pub(crate) fn last_words(&self) -> Option<String> {
        let lines = self.lines.lock();
        let words = lines.last_words.trim();
        let from = words.rfind("panicked at").unwrap_or(0);
        let words = &words[from..];
        (!words.is_empty()).then(|| lines.mask.as_ref().map_or_else(|| words.to_owned(), |mask| mask.apply(words)))
    }
}

impl Lines {
    fn write(&mut self, handler: &HandlerName, level: Level, text: &str) {
        let masked = self.mask.as_ref().map(|mask| mask.apply(text));
        let text = masked.as_deref().unwrap_or(text);
        // Also beyond `limits.log`: a stack trace comes last.
        let label = match level {
            Level::Debug => "DEBUG ",
            Level::Info => "INFO  ",
            Level::Warn => "WARN  ",
            Level::Error => "ERROR ",
        };
        self.tail.push(label, text);
        if self.is_muted {
            return;
        }
        let size = text.len().max(1);
        if size > self.room {
            // The rest of the run is dropped too: a log with holes in the middle misleads.
            self.room = 0;
            self.dropped += 1;
            return;
        }
        self.room -= size;
        if self.input.is_speculative() {
            self.pending.push((level, text.to_owned()));
        } else {
            self.emit(handler, level, text);
        }
    }

    fn emit(&self, handler: &HandlerName, level: Level, text: &str) {
        let input = &self.input;
        if let Some(environment) = &input.environment {
            return environment.log(["debug", "info", "warn", "error"][level as usize], text);
        }
        macro_rules! event {
            ($level:ident) => {
                tracing::event!(
                    target: "sprag::handler",
                    tracing::Level::$level,
                    handler = %handler,
                    endpoint = %input.endpoint,
                    event_id = %input.event_id,
                    message_id = input.message_id.as_ref().map(tracing::field::display),
                    session = input.session.as_ref().map(tracing::field::display),
                    attempt = input.attempt,
                    trace_id = input.trace.as_ref().and_then(|trace| trace.traceparent.get(3..35)),
                    "{text}"
                )
            };
        }
        match level {
            Level::Debug => event!(DEBUG),
            Level::Info => event!(INFO),
            Level::Warn => event!(WARN),
            Level::Error => event!(ERROR),
        }
    }

    fn remember_bytes(&mut self, bytes: &[u8]) {
        self.last_words.push_str(&String::from_utf8_lossy(bytes));
        self.forget(bytes.len());
    }

    fn remember(&mut self, text: &str) {
        self.last_words.push_str(text);
        self.last_words.push('\n');
        self.forget(text.len());
    }

    fn forget(&mut self, added: usize) {
        if added <= LAST_WORDS && self.last_words.len() <= 2 * LAST_WORDS {
            return;
        }
        // The mask would not recognise the rest of a truncated secret.
        if let Some(mask) = &self.mask {
            self.last_words = mask.apply(&self.last_words);
        }
        let mut from = self.last_words.len().saturating_sub(LAST_WORDS);
        while !self.last_words.is_char_boundary(from) {
            from += 1;
        }
        self.last_words = self.last_words.split_off(from);
    }
}

/// One end of a guest's stdout or stderr.
pub(crate) struct Stdio {
    pub(crate) sink: Arc<Sink>,
    pub(crate) pipe: Pipe,
}

impl IsTerminal for Stdio {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for Stdio {
    fn async_stream(&self) -> Box<dyn tokio::io::AsyncWrite + Send + Sync> {
        Box::new(Writer { sink: self.sink.clone(), pipe: self.pipe })
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(Writer { sink: self.sink.clone(), pipe: self.pipe })
    }
}

/// Takes everything at once: the sink drops what is over the limit, so nobody has to wait for it.
struct Writer {
    sink: Arc<Sink>,
    pipe: Pipe,
}

#[wasmtime_wasi::async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {}
}

impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.sink.bytes(self.pipe, &bytes);
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(64 << 10)
    }
}

impl tokio::io::AsyncWrite for Writer {
    fn poll_write(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
        bytes: &[u8],
    ) -> std::task::Poll<std::io::Result<usize>> {
        self.sink.bytes(self.pipe, bytes);
        std::task::Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn poll_shutdown(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }
}
