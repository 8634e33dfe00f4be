//! Shares a connection's decrypted byte stream between `tokio-postgres` and handlers' statements.
//!
//! The driver cannot request results as text, or send several statements with one `Sync`. Handlers' statements need
//! both, so they borrow the stream while the driver has no request in flight. The driver sees none of their bytes.

pub(crate) mod connect;
mod framing;
mod startup;
pub(crate) mod stream;
