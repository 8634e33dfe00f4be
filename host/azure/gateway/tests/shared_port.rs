//! The administration API on the AMQP ports, compared with the administration port.

#![expect(clippy::unwrap_used, reason = "helpers of tests, where a panic is the answer")]

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use sprag_embedded::EntitySpec;
use sprag_gateway::{
    access::{Access, Key, Right, Rights},
    administration::{Server, ServerConfig},
    amqp::{Config, Tls},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex},
    net::TcpStream,
    time::{Instant, advance, timeout},
};

use crate::support::{Broker, ManualClock, PATIENCE, SimulatedBroker, file, through_tls, token, until};

const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;
const EVERYWHERE: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

fn config(listen: Ipv4Addr, administration: Option<Ipv4Addr>) -> Config {
    let administration = administration.map(|ip| ServerConfig {
        listen: (ip, 0).into(),
        tls: Some((file("certificate.pem"), file("key.pem"))),
        names: vec!["bus.example.com".to_owned()],
    });
    let send = [Right::Send].into_iter().collect();
    Config {
        listen: Some((listen, 0).into()),
        plain_beyond_loopback: true,
        tls: Some(Tls { listen: (listen, 0).into(), certificate: file("certificate.pem"), key: file("key.pem") }),
        access: Access::with_keys([Key::new("root", "secret", Rights::ALL), Key::new("sender", "secret", send)]),
        administration,
        ..Config::default()
    }
}

fn authorization(name: &str, key: &str) -> String {
    format!("Authorization: {}\r\n", token("sb://localhost/", name, key, 32_000_000_000))
}

fn request(method: &str, host: &str, headers: &str) -> String {
    format!("{method} /q?api-version=2021-05 HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n")
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    if let Err(error) = timeout(PATIENCE, stream.read_to_end(&mut response)).await.unwrap() {
        // After a request with an `Upgrade` header, hyper closes without TLS's `close_notify`.
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    }
    String::from_utf8(response).unwrap()
}

async fn ask(port: SocketAddr, is_tls: bool, request: &str) -> String {
    let address = SocketAddr::from((LOOPBACK, port.port()));
    if is_tls {
        exchange(through_tls(address).await, request).await
    } else {
        exchange(TcpStream::connect(address).await.unwrap(), request).await
    }
}

/// Sends a request that asks to keep the connection, and reads one response.
async fn status_on(stream: &mut TcpStream, host: &str, headers: &str) -> u16 {
    let request = format!("GET /q HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    stream.read_exact(&mut vec![0; length.parse().unwrap()]).await.unwrap();
    head[9..12].parse().unwrap()
}

#[tokio::test]
async fn every_port_applies_the_same_guards() {
    let config = config(LOOPBACK, Some(LOOPBACK));
    let server = Server::bind(config.administration.clone().unwrap()).await.unwrap();
    let broker = Broker::with(vec![EntitySpec::queue("q")], config.clone()).await;
    let own = server.address();
    let plain = broker.handle.address().unwrap();
    let secure = broker.handle.tls_address().unwrap();
    tokio::spawn(server.run(broker.engine.clone(), config.access, std::future::pending()));
    let root = authorization("root", "secret");
    let page = "Origin: https://page.test\r\n";
    let preflight = format!("{page}Access-Control-Request-Method: DELETE\r\n");
    for (method, host, headers, status) in [
        ("GET", "localhost:5672", root.as_str(), 200),
        ("GET", "bus.example.com", &root, 200),
        ("GET", "localhost", &format!("{root}Upgrade: h2c\r\n"), 200),
        ("POST", "localhost", &root, 405),
        ("DELETE", "localhost", "", 401),
        ("DELETE", "localhost", &authorization("root", "wrong"), 401),
        ("DELETE", "localhost", &authorization("sender", "secret"), 401),
        ("DELETE", "rebound.test:5672", &root, 421),
        ("GET", "localhost", page, 401),
        ("OPTIONS", "localhost", &preflight, 401),
    ] {
        let request = request(method, host, headers);
        for (port, is_tls) in [(own, false), (own, true), (plain, false), (plain, true), (secure, true)] {
            let response = ask(port, is_tls, &request).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{port} {is_tls} {request}{response}");
            assert!(!response.to_lowercase().contains("access-control-"), "{response}");
        }
    }
}

#[tokio::test]
async fn an_amqp_port_allows_no_more_than_the_administration_port() {
    let request = request("GET", "localhost", &authorization("root", "secret"));
    for (listen, administration, without_tls, with_tls) in [
        (LOOPBACK, None, "The administration API is off", "The administration API is off"),
        (EVERYWHERE, Some(LOOPBACK), "use HTTPS", "QueueDescription"),
        (LOOPBACK, Some(EVERYWHERE), "use HTTPS", "QueueDescription"),
    ] {
        let broker = Broker::with(vec![EntitySpec::queue("q")], config(listen, administration)).await;
        let plain = broker.handle.address().unwrap();
        let response = ask(plain, false, &request).await;
        assert!(response.starts_with("HTTP/1.1 403") && response.contains(without_tls), "{response}");
        for port in [plain, broker.handle.tls_address().unwrap()] {
            let response = ask(port, true, &request).await;
            assert!(response.contains(with_tls), "{response}");
        }
    }
}

#[tokio::test]
async fn http_connections_count_towards_the_limit_and_end_at_a_stop() {
    let config = Config { max_connections: 1, ..config(LOOPBACK, Some(LOOPBACK)) };
    let mut broker = Broker::with(vec![EntitySpec::queue("q")], config).await;
    let address = broker.handle.address().unwrap();
    let mut kept_alive = TcpStream::connect(address).await.unwrap();
    assert_eq!(status_on(&mut kept_alive, "localhost", &authorization("root", "secret")).await, 200);
    until("it is counted", || broker.handle.counts().connections == 1).await;
    let response = ask(address, false, &request("GET", "localhost", &authorization("root", "secret"))).await;
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    broker.begin_stop();
    broker.stopped().await;
    assert_eq!(broker.handle.counts().connections, 0);
}

#[tokio::test]
async fn a_refusal_closes_the_connection() {
    let root = authorization("root", "secret");
    for (administration, host, headers, status) in [
        (Some(LOOPBACK), "localhost", "", 401),
        (None, "localhost", root.as_str(), 403),
        (Some(LOOPBACK), "rebound.test", &root, 421),
    ] {
        let broker = Broker::with(vec![EntitySpec::queue("q")], config(LOOPBACK, administration)).await;
        let mut stream = TcpStream::connect(broker.handle.address().unwrap()).await.unwrap();
        assert_eq!(status_on(&mut stream, host, headers).await, status);
        // Had the connection stayed open, it would answer this. Writing to a closed one may fail.
        let next = async {
            stream.write_all(request("GET", host, headers).as_bytes()).await?;
            stream.read_u8().await
        };
        assert!(next.await.is_err(), "{status}");
    }
}

#[test]
fn an_http_client_without_a_key_ends_at_the_handshake_deadline() {
    // The second client never reads its response, which does not fit into the stream.
    for sent in ["GET /q HTTP/1.1\r\n", "GET /q HTTP/1.1\r\nHost: localhost\r\n\r\n"] {
        sprag_clock::simulate(1, async {
            let broker = SimulatedBroker::start(Vec::new()).await;
            let (mut client, stream) = duplex(64);
            client.write_all(sent.as_bytes()).await.unwrap();
            let began = Instant::now();
            timeout(10 * PATIENCE, broker.server.clone().serve(stream)).await.expect("the connection ends");
            assert_eq!(began.elapsed().as_secs(), 30, "{sent:?}");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn an_authorised_connection_stays_open_until_it_is_idle() {
    let _clock = ManualClock::start();
    let broker = Broker::with(vec![EntitySpec::queue("q")], config(LOOPBACK, Some(LOOPBACK))).await;
    let mut stream = TcpStream::connect(broker.handle.address().unwrap()).await.unwrap();
    for idle in [70, 70, 80] {
        assert_eq!(status_on(&mut stream, "localhost", &authorization("root", "secret")).await, 200);
        advance(Duration::from_secs(idle)).await;
    }
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}
