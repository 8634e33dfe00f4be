//! Sends several statements in one round trip, with one `Sync`.
//!
//! After an error the server skips everything up to the `Sync`. A handler's statement therefore runs only if the
//! statements before it, which switch the role and check its names, have succeeded.

use std::{io, time::Duration};

use bytes::BytesMut;
use postgres_protocol::{
    IsNull,
    message::{
        backend::Message,
        frontend::{self, BindError},
    },
};
use sprag_core::sql::{StatementError, Value};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::errors::{ServerError, unavailable};
use crate::{pool::Lease, wire::stream::BorrowedStream};

const UNNAMED: &str = "";
const STATEMENT: u8 = b'S';
const READ_SIZE: usize = 8 << 10;

/// Each statement has a label of type `L`, which is returned with its messages or its error.
pub(super) struct Pipeline<L> {
    request: BytesMut,
    labels: Vec<L>,
}

impl<L: Copy> Pipeline<L> {
    pub(super) fn new() -> Self {
        Self { request: BytesMut::new(), labels: Vec::new() }
    }

    pub(super) fn append(&mut self, other: Self) {
        self.request.unsplit(other.request);
        self.labels.extend(other.labels);
    }

    /// Adds a statement with text parameters and results.
    pub(super) fn run(&mut self, label: L, sql: &str, parameters: &[Value]) -> io::Result<()> {
        frontend::parse(UNNAMED, sql, [], &mut self.request)?;
        self.execute(label, UNNAMED, parameters, &[])
    }

    /// Replaces any statement of that name, which a pooler's previous client can have left.
    pub(super) fn prepare(&mut self, name: &str, sql: &str) -> io::Result<()> {
        frontend::close(STATEMENT, name, &mut self.request)?;
        frontend::parse(name, sql, [], &mut self.request)
    }

    /// Parses the unnamed statement, and requests its types. The answers get the label of the next statement.
    pub(super) fn describe(&mut self, sql: &str, parameter_types: Vec<u32>) -> io::Result<()> {
        frontend::parse(UNNAMED, sql, parameter_types, &mut self.request)?;
        frontend::describe(STATEMENT, UNNAMED, &mut self.request)
    }

    /// Results are text unless `binary_columns` has a flag for each column. Only bytes are sent in binary.
    pub(super) fn execute(
        &mut self,
        label: L,
        name: &str,
        parameters: &[Value],
        binary_columns: &[bool],
    ) -> io::Result<()> {
        let formats = parameters.iter().map(|value| i16::from(matches!(value, Value::Bytes(_))));
        let encode = |value: &Value, buffer: &mut BytesMut| {
            match value {
                Value::Null => return Ok(IsNull::Yes),
                Value::Bytes(bytes) => buffer.extend_from_slice(bytes),
                value => buffer.extend_from_slice(value.to_literal().unwrap_or_default().as_bytes()),
            }
            Ok(IsNull::No)
        };
        let result_formats = binary_columns.iter().copied().map(i16::from);
        match frontend::bind(UNNAMED, name, formats, parameters, encode, result_formats, &mut self.request) {
            Ok(()) => self.labels.push(label),
            Err(BindError::Conversion(error)) => return Err(io::Error::other(error)),
            Err(BindError::Serialization(error)) => return Err(error),
        }
        frontend::execute(UNNAMED, 0, &mut self.request)
    }

    /// Returns the server's error, if there is one. After `Err`, the connection is unusable.
    pub(super) async fn send(
        mut self,
        lease: &Lease,
        time: Duration,
        on_message: impl FnMut(L, Message) -> io::Result<()>,
    ) -> Result<Option<(L, ServerError)>, StatementError> {
        frontend::sync(&mut self.request);
        let exchange = async {
            let stream = lease.client().wire.borrow().await?;
            // The server can fill the socket with notices or an error before it has read a large request.
            let ((), failure) = tokio::try_join!(biased; self.write(&stream), self.read(&stream, on_message))?;
            stream.release();
            Ok(failure)
        };
        let connection = lease.connection();
        let connection = connection.with_patience(connection.patience() + time);
        match connection.bounded(async { Ok(exchange.await) }).await.map_err(unavailable)? {
            Ok(failure) => Ok(failure),
            Err(Disconnect::Fatal(error)) => Err(error.to_outage()),
            Err(Disconnect::Io(error)) => {
                Err(StatementError::Unavailable(format!("the connection to the database was lost: {error}")))
            }
        }
    }

    async fn write(&self, mut stream: &BorrowedStream<'_>) -> Result<(), Disconnect> {
        stream.write_all(&self.request).await?;
        Ok(stream.flush().await?)
    }

    async fn read(
        &self,
        mut stream: &BorrowedStream<'_>,
        mut on_message: impl FnMut(L, Message) -> io::Result<()>,
    ) -> Result<Option<(L, ServerError)>, Disconnect> {
        let mut buffer = BytesMut::new();
        let mut completed = 0;
        let mut failure = None;
        let mut is_ready = false;
        // The driver must resume at the start of a message, and a notice can follow the response.
        while !is_ready || !buffer.is_empty() {
            let Some(message) = Message::parse(&mut buffer)? else {
                buffer.reserve(READ_SIZE);
                if stream.read_buf(&mut buffer).await? == 0 {
                    return Err(Disconnect::Io(io::ErrorKind::UnexpectedEof.into()));
                }
                continue;
            };
            // A timeout can still be reported after the last statement has completed.
            let label = *self.labels.get(completed).or(self.labels.last()).expect("a pipeline has a statement");
            match message {
                Message::ReadyForQuery(_) => is_ready = true,
                Message::ErrorResponse(body) => match ServerError::parse(&body)? {
                    error if error.is_fatal() => return Err(Disconnect::Fatal(error)),
                    error => _ = failure.get_or_insert((label, error)),
                },
                message => {
                    let is_last = matches!(message, Message::CommandComplete(_) | Message::EmptyQueryResponse);
                    completed += usize::from(is_last);
                    on_message(label, message)?;
                }
            }
        }
        Ok(failure)
    }
}

enum Disconnect {
    Fatal(ServerError),
    Io(io::Error),
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
