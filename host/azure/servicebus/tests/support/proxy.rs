//! An AMQP proxy that records, changes, delays or drops the frames between a client and a simulated broker.

use std::{io, sync::Arc, time::Duration};

use bytes::BytesMut;
use parking_lot::Mutex;
use sprag_amqp::{
    decode::Reader,
    frame::{self, Kind},
    performative::{Performative, Role},
};
use sprag_servicebus::{Connector, ServiceBus};
use sprag_testkit::network::Network;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex, split},
    time::sleep,
};

use super::simulated::SimulatedBroker;

/// Who has sent a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    Client,
    Broker,
}

pub enum Action {
    Forward,
    /// Also delays the frames behind it.
    Delay(Duration),
    Drop,
}

type Rule = dyn Fn(Peer, &mut Performative) -> Action + Send + Sync;

#[derive(Clone)]
pub struct Proxy {
    rule: Arc<Rule>,
    forwarded: Arc<Mutex<Vec<(Peer, Performative)>>>,
}

impl Proxy {
    pub fn new(rule: impl Fn(Peer, &mut Performative) -> Action + Send + Sync + 'static) -> Self {
        Self { rule: Arc::new(rule), forwarded: Arc::default() }
    }

    /// Makes the broker announce a size limit on each link that it sends on, and still deliver larger messages.
    pub fn with_size_limit(bytes: u64) -> Self {
        Self::new(move |peer, frame| {
            if let (Peer::Broker, Performative::Attach(attach)) = (peer, frame)
                && attach.role == Role::Sender
                && !attach.name.ends_with("answer")
            {
                attach.max_message_size = Some(bytes);
            }
            Action::Forward
        })
    }

    /// A new client, and the network between the proxy and the broker.
    pub fn connect(&self, broker: &SimulatedBroker) -> (ServiceBus, Network) {
        let (_direct, network) = broker.connect(|_| {});
        let proxy = self.clone();
        let upstream = network.clone();
        let connector = Connector::new(move || {
            let proxy = proxy.clone();
            let connecting = upstream.connect();
            async move {
                let (from_broker, to_broker) = split(connecting.await?);
                let (client, inner) = duplex(64 << 10);
                let (from_client, to_client) = split(inner);
                tokio::spawn(async move {
                    tokio::select! {
                        _closed = proxy.relay(Peer::Client, from_client, to_broker) => {}
                        _closed = proxy.relay(Peer::Broker, from_broker, to_client) => {}
                    }
                });
                Ok(client)
            }
        });
        (broker.connect(|config| config.connector = Some(connector)).0, network)
    }

    /// The frames of both directions, in the order in which they left the proxy.
    pub fn forwarded(&self) -> Vec<(Peer, Performative)> {
        self.forwarded.lock().clone()
    }

    /// How many links the client has requested for sessions.
    pub fn accepts(&self) -> usize {
        let is_accept =
            |frame: &Performative| matches!(frame, Performative::Attach(it) if it.name.ends_with("session"));
        self.forwarded.lock().iter().filter(|(peer, frame)| *peer == Peer::Client && is_accept(frame)).count()
    }

    async fn relay(
        &self,
        peer: Peer,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut input = BytesMut::new();
        loop {
            if input.len() >= frame::HEADER && input.starts_with(b"AMQP") {
                to.write_all(&input.split_to(frame::HEADER)).await?;
            } else if let Some(frame) = frame::next(&mut input, u32::MAX).expect("the frame is valid") {
                to.write_all(&self.apply_rule(peer, frame).await).await?;
            } else if from.read_buf(&mut input).await? == 0 {
                return Ok(());
            }
        }
    }

    /// Returns the bytes to forward.
    async fn apply_rule(&self, peer: Peer, frame: frame::Frame) -> Vec<u8> {
        let mut out = Vec::new();
        if frame.kind == Kind::Sasl || frame.body.is_empty() {
            frame::write(&mut out, frame.kind, frame.channel, |out| out.extend_from_slice(&frame.body));
            return out;
        }
        let mut reader = Reader::new(&frame.body);
        let mut performative = Performative::read(&mut reader).expect("the performative is valid");
        match (self.rule)(peer, &mut performative) {
            Action::Forward => {}
            Action::Delay(delay) => sleep(delay).await,
            Action::Drop => return out,
        }
        frame::write_amqp(&mut out, frame.channel, &performative, &reader.rest());
        self.forwarded.lock().push((peer, performative));
        out
    }
}
