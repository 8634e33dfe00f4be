//! A way to the broker that can be cut and stopped, and may be long.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// Passes bytes on between a client and a broker.
pub struct Way {
    pub address: SocketAddr,
    cut: watch::Sender<u32>,
    stopped: Arc<AtomicBool>,
    /// Changes whenever bytes from the broker have been written to a client.
    pub broker_traffic: watch::Receiver<()>,
}

impl Way {
    pub async fn to(broker: SocketAddr) -> Self {
        Self::far(broker, Duration::ZERO).await
    }

    /// Whatever is carried takes so long, in each direction.
    pub async fn far(broker: SocketAddr, delay: Duration) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let (cut, cuts) = watch::channel(0);
        let stopped = Arc::new(AtomicBool::new(false));
        let stops = Arc::clone(&stopped);
        let (traffic, broker_traffic) = watch::channel(());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (mut cuts, stops, traffic) = (cuts.clone(), Arc::clone(&stops), traffic.clone());
                cuts.mark_unchanged();
                tokio::spawn(async move {
                    let Ok(server) = TcpStream::connect(broker).await else { return };
                    for end in [&client, &server] {
                        end.set_nodelay(true).expect("it is connected");
                    }
                    let (client_in, client_out) = client.into_split();
                    let (server_in, server_out) = server.into_split();
                    tokio::select! {
                        () = pass(client_in, server_out, &stops, delay, || ()) => {}
                        () = pass(server_in, client_out, &stops, delay, || traffic.send_replace(())) => {}
                        _cut = cuts.changed() => {}
                    }
                });
            }
        });
        Self { address, cut, stopped, broker_traffic }
    }

    /// Every connection ends.
    pub fn cut(&self) {
        self.cut.send_modify(|cuts| *cuts += 1);
    }

    /// Nothing gets through, and nothing is closed.
    pub fn stop(&self, stopped: bool) {
        self.stopped.store(stopped, SeqCst);
    }
}

async fn pass(
    mut from: impl tokio::io::AsyncRead + Unpin,
    mut to: impl tokio::io::AsyncWrite + Unpin,
    stopped: &AtomicBool,
    delay: Duration,
    on_write: impl Fn(),
) {
    let mut buffer = vec![0; 16 << 10];
    loop {
        match from.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            // What comes meanwhile is lost, as on a way that is broken.
            Ok(_) if stopped.load(SeqCst) => {}
            Ok(len) => {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                if to.write_all(&buffer[..len]).await.is_err() {
                    return;
                }
                on_write();
            }
        }
    }
}
