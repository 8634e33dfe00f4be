//! WebSockets with text messages, for programs but not for browsers.
//!
//! A route calls [`accept`], and gets a [`Reader`] and a [`Writer`] that work independently. Neither keeps a buffer
//! that has grown with a message, so an idle connection costs the same whatever it has carried.

mod close;
mod reader;
mod reason;
#[cfg(test)]
mod tests;
mod writer;

use axum::{body::Body, extract::Request, http::header, response::Response};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf},
    sync::watch,
};
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;

pub use self::{
    close::close,
    reader::{Ended, Message, Reader},
    reason::Close,
    writer::Writer,
};
use crate::problem::{BAD_REQUEST, FORBIDDEN, Problem};

pub type Socket = TokioIo<Upgraded>;

/// A connection that becomes a WebSocket once its response has been sent.
pub struct Upgrade(OnUpgrade);

/// Returns the response with status 101.
pub fn accept(mut request: Request) -> Result<(Response, Upgrade), Problem> {
    // The same-origin policy does not apply to WebSockets, and a proxy may turn a browser's cookie into a token.
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Problem::new(FORBIDDEN, "web pages cannot connect; a program must not send the header `Origin`"));
    }
    let invalid = |cause: &dyn std::fmt::Display| {
        let detail = format!(
            "this route needs a WebSocket ({cause}); a proxy must use HTTP/1.1, and forward the headers `Upgrade` and \
             `Connection`"
        );
        Problem::new(BAD_REQUEST, detail)
    };
    let response = create_response_with_body(&request, Body::empty).map_err(|error| invalid(&error))?;
    let upgrade = request.extensions_mut().remove().ok_or_else(|| invalid(&"the connection cannot be upgraded"))?;
    Ok((response, Upgrade(upgrade)))
}

impl Upgrade {
    /// `max_message` is the length in bytes of the longest message that the peer may send.
    pub async fn open(self, max_message: usize) -> Result<(Reader<Socket>, Writer<Socket>), hyper::Error> {
        Ok(split(TokioIo::new(self.0.await?), max_message))
    }
}

fn split<S: AsyncRead + AsyncWrite>(stream: S, max_message: usize) -> (Reader<S>, Writer<S>) {
    let (input, output): (ReadHalf<S>, WriteHalf<S>) = tokio::io::split(stream);
    let (pings, unanswered) = watch::channel(bytes::Bytes::new());
    (Reader::new(input, max_message, pings), Writer::new(output, unanswered))
}
