//! Streams rows into `COPY ... FROM STDIN`, a bounded chunk at a time.

use std::pin::Pin;

use bytes::{Bytes, BytesMut};
use futures_util::SinkExt as _;
use sprag_entities::transfer::{Error, Result, Value};
use sprag_sql::common::text;
use tokio::runtime::Handle;
use tokio_postgres::CopyInSink;

use super::session::{Session, failed};

const CHUNK: usize = 256 << 10;

/// Dropping it aborts the statement.
pub(super) struct CopyWriter {
    runtime: Handle,
    sink: Pin<Box<CopyInSink<Bytes>>>,
    buffer: BytesMut,
}

impl CopyWriter {
    /// The signature, flags and extension length of the binary format.
    pub(super) const BINARY_HEADER: &'static [u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
    pub(super) const BINARY_TRAILER: &'static [u8] = b"\xff\xff";

    pub(super) fn start(session: &Session, statement: &str) -> Result<Self> {
        let sink = session.runtime.block_on(session.client().copy_in(statement)).map_err(failed)?;
        Ok(Self { runtime: session.runtime.clone(), sink: Box::pin(sink), buffer: BytesMut::new() })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        for piece in bytes.chunks(CHUNK) {
            self.buffer.extend_from_slice(piece);
            if self.buffer.len() >= CHUNK {
                self.flush().map_err(failed)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> std::result::Result<(), tokio_postgres::Error> {
        self.runtime.block_on(self.sink.send(self.buffer.split().freeze()))
    }

    /// The server reports a refused row only here.
    pub(super) fn finish(mut self) -> std::result::Result<(), tokio_postgres::Error> {
        self.flush()?;
        self.runtime.block_on(self.sink.as_mut().finish()).map(drop)
    }

    /// A row in the text format.
    pub(super) fn write_literals(&mut self, row: &[Option<String>]) -> Result<()> {
        for (index, literal) in row.iter().enumerate() {
            match literal {
                None => self.write(br"\N")?,
                Some(text) => {
                    let text = text.replace('\\', r"\\").replace('\n', r"\n").replace('\r', r"\r").replace('\t', r"\t");
                    self.write(text.as_bytes())?;
                }
            }
            self.write(if index + 1 == row.len() { b"\n" } else { b"\t" })?;
        }
        Ok(())
    }

    /// A field in the binary format.
    pub(super) fn write_field(&mut self, bytes: Option<&[u8]>) -> Result<()> {
        let Some(bytes) = bytes else { return self.write(&(-1_i32).to_be_bytes()) };
        self.write_length(bytes.len())?;
        self.write(bytes)
    }

    /// A `bigint`, `text` or `bytea` of Sprag's own tables, in the binary format.
    pub(super) fn write_value(&mut self, value: &Value<'_>) -> Result<()> {
        match value {
            Value::Null => self.write_field(None),
            Value::Integer(number) => self.write_field(Some(&number.to_be_bytes())),
            Value::Text(value) => self.write_field(Some(text::written(value).as_bytes())),
            Value::Bytes(bytes) => self.write_field(Some(bytes)),
            Value::Large(large) => {
                self.write_length(large.size())?;
                let mut buffer = vec![0; CHUNK];
                for offset in (0..large.size()).step_by(CHUNK) {
                    let piece = &mut buffer[..CHUNK.min(large.size() - offset)];
                    large.read(piece, offset)?;
                    self.write(piece)?;
                }
                Ok(())
            }
        }
    }

    fn write_length(&mut self, length: usize) -> Result<()> {
        self.write(&i32::try_from(length).map_err(Error::new)?.to_be_bytes())
    }
}
