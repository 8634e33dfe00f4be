//! An in-memory network with injected faults. It uses no sockets, so it works on virtual time.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex, split},
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

/// The socket buffer of each end, in bytes.
const BUFFER: usize = 64 << 10;
/// Reads in transit in one direction. Beyond them the sender blocks, as it does on a full TCP window.
const WINDOW: usize = 256;

/// The path from clients to one server. Clones are the same path; give each client its own to fail them separately.
#[derive(Clone)]
pub struct Network {
    serve: Arc<dyn Fn(DuplexStream) + Send + Sync>,
    faults: watch::Sender<Faults>,
}

#[derive(Default)]
struct Faults {
    latency: Duration,
    stalled: bool,
    refusing: bool,
    cuts: u64,
}

impl Network {
    /// `serve` gets the server's end of each new connection. Dropping that end closes the connection.
    pub fn new(serve: impl Fn(DuplexStream) + Send + Sync + 'static) -> Self {
        Self { serve: Arc::new(serve), faults: watch::Sender::default() }
    }

    /// Returns the client's end of a new connection. The future does not borrow the network.
    pub fn connect(&self) -> impl Future<Output = io::Result<DuplexStream>> + Send + use<> {
        let network = self.clone();
        async move {
            if network.faults.borrow().refusing {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let ((client, client_side), (server_side, server)) = (duplex(BUFFER), duplex(BUFFER));
            let cuts = network.faults.borrow().cuts;
            tokio::spawn(relay(client_side, server_side, network.faults.clone(), cuts));
            (network.serve)(server);
            Ok(client)
        }
    }

    /// Delays the bytes that are written from now on, in each direction. Their order is kept.
    pub fn set_latency(&self, latency: Duration) {
        self.faults.send_modify(|faults| faults.latency = latency);
    }

    /// While stalled, no connection delivers a byte or a close. Both arrive after the stall, unless a cut drops them.
    pub fn set_stalled(&self, stalled: bool) {
        self.faults.send_modify(|faults| faults.stalled = stalled);
    }

    /// While refusing, new connections fail. Open ones are not affected.
    pub fn set_refusing(&self, refusing: bool) {
        self.faults.send_modify(|faults| faults.refusing = refusing);
    }

    /// Closes both ends of every open connection at once, and drops the bytes in transit.
    pub fn cut(&self) {
        self.faults.send_modify(|faults| faults.cuts += 1);
    }
}

async fn relay(client: DuplexStream, server: DuplexStream, faults: watch::Sender<Faults>, cuts: u64) {
    let ((from_client, to_client), (from_server, to_server)) = (split(client), split(server));
    let mut changes = faults.subscribe();
    let both = async { tokio::join!(carry(from_client, to_server, &faults), carry(from_server, to_client, &faults)) };
    tokio::select! {
        biased;
        _cut = changes.wait_for(|faults| faults.cuts != cuts) => {}
        _closed = both => {}
    }
}

/// Carries one direction until its sender closes or its receiver is gone.
async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, faults: &watch::Sender<Faults>) {
    let (transit, mut arrivals) = mpsc::channel::<(Instant, Bytes)>(WINDOW);
    let read = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(4 << 10);
            let is_closed = !matches!(from.read_buf(&mut buffer).await, Ok(1..));
            let due = Instant::now() + faults.borrow().latency;
            // An empty chunk stands for the close.
            if transit.send((due, buffer.split().freeze())).await.is_err() || is_closed {
                return;
            }
        }
    };
    let write = async move {
        let mut changes = faults.subscribe();
        while let Some((due, chunk)) = arrivals.recv().await {
            // Tokio rounds every sleep up to a millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            changes.wait_for(|faults| !faults.stalled).await.map(drop).expect("the relay holds a sender");
            let written = if chunk.is_empty() { to.shutdown().await } else { to.write_all(&chunk).await };
            if written.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::wait::ENDLESS;

    fn echo() -> Network {
        Network::new(|stream| {
            let (mut from, mut to) = split(stream);
            tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
        })
    }

    #[tokio::test(start_paused = true)]
    async fn latency_delays_each_direction_and_keeps_the_order() {
        let (network, start) = (echo(), Instant::now());
        let mut stream = network.connect().await.unwrap();
        network.set_latency(Duration::from_secs(5));
        stream.write_u8(1).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        stream.write_u8(2).await.unwrap();
        assert_eq!((stream.read_u8().await.unwrap(), start.elapsed().as_secs()), (1, 10));
        assert_eq!((stream.read_u8().await.unwrap(), start.elapsed().as_secs()), (2, 11));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_holds_bytes_back_and_a_cut_drops_them() {
        let network = echo();
        let mut stream = network.connect().await.unwrap();
        network.set_stalled(true);
        stream.write_u8(1).await.unwrap();
        assert!(timeout(ENDLESS, stream.read_u8()).await.is_err());
        network.set_stalled(false);
        assert_eq!(stream.read_u8().await.unwrap(), 1);

        network.set_stalled(true);
        stream.write_u8(2).await.unwrap();
        network.cut();
        network.set_stalled(false);
        assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test(start_paused = true)]
    async fn refusing_affects_only_new_connections() {
        let network = echo();
        let mut open = network.connect().await.unwrap();
        network.set_refusing(true);
        assert_eq!(network.connect().await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        open.write_u8(1).await.unwrap();
        open.shutdown().await.unwrap();
        let mut rest = Vec::new();
        open.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, [1]);
    }
}
