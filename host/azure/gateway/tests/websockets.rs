//! The WebSocket handshake. The official SDKs exercise the transport itself in `tests/sdk`.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::support::Broker;

#[tokio::test]
async fn the_handshake_checks_path_subprotocol_and_origin() {
    let broker = Broker::start(Vec::new()).await;
    let path = "/$servicebus/websocket";
    for (path, protocols, host, origin, status) in [
        (path, "AMQPWSB10", "broker.test", None, 101),
        ("/%24servicebus/websocket/?a=b", "chat, amqp", "localhost:5672", Some("http://localhost:5672"), 101),
        ("/", "amqp", "localhost", None, 404),
        (path, "chat", "localhost", None, 400),
        (path, "amqp", "localhost", Some("https://page.test"), 403),
        (path, "amqp", "localhost", Some("null"), 403),
        (path, "amqp", "rebound.test:5672", Some("http://rebound.test:5672"), 403),
    ] {
        let origin = origin.map(|origin| format!("Origin: {origin}\r\n")).unwrap_or_default();
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\n{origin}Connection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
             Sec-WebSocket-Protocol: {protocols}\r\n\r\n"
        );
        let mut stream = TcpStream::connect(broker.handle.address().unwrap()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = [0; 12];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&response), format!("HTTP/1.1 {status}"), "{request}");
    }
}
