//! The port of the administration API: TLS and plain HTTP on one, and by which names it is asked.

use std::net::SocketAddr;

use crate::support::{PATIENCE, file, through_tls};
use sprag_embedded::{Engine, Options};
use sprag_gateway::{
    access::Access,
    administration::{BindError, Server, ServerConfig},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::oneshot,
};

fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

/// The status of a request for all queues. None: the connection was closed.
async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> Option<u16> {
    let request = format!("GET /$Resources/queues HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    let mut answer = Vec::new();
    let asked = async {
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_end(&mut answer).await
    };
    // One that is not taken is closed, in whatever way.
    let _ = tokio::time::timeout(PATIENCE, asked).await.expect("an answer in time");
    std::str::from_utf8(answer.get(9..12)?).ok()?.parse().ok()
}

/// The official clients speak HTTPS whatever one tells them; others on this machine go on in the clear.
#[tokio::test]
async fn one_port_speaks_tls_and_plain_http() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(Options::new(dir.path())).unwrap();
    let tls = Some((file("certificate.pem"), file("key.pem")));
    let config = ServerConfig { tls: tls.clone(), names: vec!["Bus.example.com".to_owned()], ..loopback().into() };
    let server = Server::bind(config).await.unwrap();
    let address = server.address();
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(server.run(engine.clone(), Access::open(), async move { drop(stopped.await) }));
    // Says nothing, and holds up nobody.
    let _silent = TcpStream::connect(address).await.unwrap();
    for (host, status) in [
        ("localhost:5300", 200),
        ("127.0.0.1", 200),
        ("bus.example.com", 200),
        ("bus.example.com:443", 200),
        ("evil.example.com", 421),
        ("", 421),
    ] {
        assert_eq!(ask(through_tls(address).await, host).await, Some(status), "{host:?}, TLS");
        assert_eq!(ask(TcpStream::connect(address).await.unwrap(), host).await, Some(status), "{host:?}, plain");
    }
    drop(stop);
    tokio::time::timeout(PATIENCE, running).await.expect("it stops in time").unwrap().unwrap();

    // Beyond this machine there is no plain HTTP.
    let everywhere = SocketAddr::from(([0, 0, 0, 0], 0));
    let refused = Server::bind(everywhere).await.err().unwrap();
    assert!(
        matches!(refused, BindError::BeyondLoopback(_)) && refused.to_string().contains("certificate"),
        "{refused}"
    );
    let server = Server::bind(ServerConfig { tls, ..everywhere.into() }).await.unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], server.address().port()));
    tokio::spawn(server.run(engine, Access::open(), std::future::pending()));
    assert_eq!(ask(TcpStream::connect(address).await.unwrap(), "localhost").await, None);
    assert_eq!(ask(through_tls(address).await, "localhost").await, Some(200));
}
