//! A WebSocket to a host's route for workers. It sends whatever a test gives it.

use std::net::TcpStream;

use serde_json::Value;
use tokio_tungstenite::tungstenite::{
    self, Error, HandshakeError, Message, WebSocket, client::IntoClientRequest as _, protocol::Role,
};

use crate::host::{Answer, Host, PATIENCE};

/// What a worker reads from its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Received {
    Text(String),
    /// The code and the reason.
    Close(u16, String),
    /// The connection has ended without a close frame.
    Lost,
}

pub struct Socket(WebSocket<TcpStream>);

impl Socket {
    /// `origin` is `http://ADDRESS`. The error is the host's refusal.
    pub fn open(origin: &str, handler: &str, headers: &[(&'static str, &str)]) -> Result<Self, Answer> {
        let address = origin.trim_start_matches("http://");
        let mut request = format!("ws://{address}/api/services/{handler}").into_client_request().expect("a valid URL");
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().expect("a valid header"));
        }
        let stream = TcpStream::connect(address).expect("the host listens");
        stream.set_nodelay(true).expect("a TCP socket");
        stream.set_read_timeout(Some(PATIENCE)).expect("a TCP socket");
        match tungstenite::client(request, stream) {
            Ok((socket, _)) => Ok(Self(socket)),
            Err(HandshakeError::Failure(Error::Http(response))) => {
                let body = response.body().as_deref().unwrap_or_default();
                Err(Answer {
                    status: response.status().as_u16(),
                    json: serde_json::from_slice(body).unwrap_or_default(),
                })
            }
            Err(error) => panic!("the handshake has failed: {error}"),
        }
    }

    pub fn with_token(origin: &str, handler: &str, token: &str) -> Result<Self, Answer> {
        Self::open(origin, handler, &[("authorization", &format!("Bearer {token}"))])
    }

    /// Uses the host's own token.
    #[track_caller]
    pub fn to(host: &Host, handler: &str) -> Self {
        Self::with_token(host.address(), handler, host.token()).expect("the host accepts its own token")
    }

    /// Returns false if the connection has ended. [`Self::receive`] shows why.
    pub fn send(&mut self, frame: impl ToString) -> bool {
        self.0.send(Message::text(frame.to_string())).is_ok()
    }

    pub fn receive(&mut self) -> Received {
        loop {
            match self.0.read() {
                Ok(Message::Text(text)) => return Received::Text(text.to_string()),
                Ok(Message::Close(Some(frame))) => return Received::Close(frame.code.into(), frame.reason.to_string()),
                Ok(_) => {}
                Err(_) => return Received::Lost,
            }
        }
    }

    /// Skips frames until one of this kind arrives.
    #[track_caller]
    pub fn expect(&mut self, kind: &str) -> Value {
        loop {
            let received = self.receive();
            let Received::Text(text) = received else { panic!("{received:?} instead of a `{kind}`") };
            let frame: Value = serde_json::from_str(&text).expect("frames are JSON");
            if frame["frame"] == kind {
                return frame;
            }
        }
    }

    /// Skips frames until the host closes the connection, and returns the code and the reason.
    #[track_caller]
    pub fn expect_close(&mut self) -> (u16, String) {
        loop {
            match self.receive() {
                Received::Text(_) => {}
                Received::Close(code, reason) => return (code, reason),
                Received::Lost => panic!("the connection has ended without a close frame"),
            }
        }
    }

    /// For bytes that are no whole frame.
    pub fn stream(&mut self) -> &mut TcpStream {
        self.0.get_mut()
    }

    /// A second handle, so that one thread can send while another receives.
    pub(super) fn sender(&self) -> Self {
        let stream = self.0.get_ref().try_clone().expect("a free descriptor");
        Self(WebSocket::from_raw_socket(stream, Role::Client, None))
    }

    pub(super) fn close(&mut self) {
        let frame = tungstenite::protocol::CloseFrame { code: 1000.into(), reason: "".into() };
        self.0.close(Some(frame)).expect("the connection is open");
    }
}
