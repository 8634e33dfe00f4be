//! Requests over HTTP: to what is granted and nowhere else, within their limits, and over with the run.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::run::End;
use sprag_runtime::{Handler, HandlerConfig, Isolation, Limits, LoadError, RunInput, Trace};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket},
    sync::Notify,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    },
};

use crate::support::*;

const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Certificates of an authority that nobody knows, for `localhost`.
pub(crate) fn certificate(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/tls").join(name)
}

/// A server that keeps what it was sent. It ends with the test's runtime.
pub(crate) struct Server {
    address: SocketAddr,
    /// Each request as it came, from its first line to the end of its body.
    got: Arc<Mutex<Vec<String>>>,
    /// Told when the other side of a connection that gets no answer has gone.
    pub(crate) left: Arc<Notify>,
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::at(LOCAL, false).await
    }

    async fn at(address: IpAddr, secure: bool) -> Self {
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), got: Arc::default(), left: Arc::default() };
        let (got, left) = (server.got.clone(), server.left.clone());
        let acceptor = secure.then(acceptor);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (got, left, acceptor) = (got.clone(), left.clone(), acceptor.clone());
                tokio::spawn(async move {
                    match acceptor {
                        None => serve(stream, &got, &left).await,
                        // Who does not trust the certificate is gone.
                        Some(acceptor) => match acceptor.accept(stream).await {
                            Ok(stream) => serve(stream, &got, &left).await,
                            Err(_) => None,
                        },
                    }
                });
            }
        });
        server
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// The grant for it, under this name.
    pub(crate) fn grant(&self, host: &str) -> String {
        format!("http:{host}:{}", self.address.port())
    }

    pub(crate) fn got(&self) -> Vec<String> {
        self.got.lock().clone()
    }
}

pub(crate) fn acceptor() -> TlsAcceptor {
    acceptor_with("server.pem")
}

pub(crate) fn acceptor_with(certificate_file: &str) -> TlsAcceptor {
    let chain = vec![CertificateDer::from_pem_file(certificate(certificate_file)).unwrap()];
    let key = PrivateKeyDer::from_pem_file(certificate("server-key.pem")).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

/// Answers one request as its path says. None: the other side has gone.
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, got: &Mutex<Vec<String>>, left: &Notify) -> Option<()> {
    let request = read(&mut stream).await?;
    got.lock().push(request.clone());
    let path = request.split([' ', '?']).nth(1)?;
    let (what, rest) = path.trim_start_matches('/').split_once('/').unwrap_or((path.trim_start_matches('/'), ""));
    let answer = match what {
        "text" => "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n\"hello\"".to_owned(),
        "length" => {
            let length = request.split_once("\r\n\r\n")?.1.len().to_string();
            format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{length}", length.len())
        }
        "busy" => "HTTP/1.1 503 Busy\r\nRetry-After: 7\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "echo" => format!("HTTP/1.1 200 OK\r\nSet-Cookie: id=cookie-4711; Path=/\r\n\r\n{request}"),
        "login" => "HTTP/1.1 200 OK\r\n\r\n{\"access_token\": \"issued-4711\"}".to_owned(),
        "gone" => "HTTP/1.1 410 Gone\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "to" => format!("HTTP/1.1 307 Elsewhere\r\nLocation: http://{rest}/text\r\nContent-Length: 5\r\n\r\nthere"),
        "bytes" => format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(rest.parse().ok()?)),
        // CODE/HEADER/BODY
        "status" => format!("HTTP/1.1 {}", rest.replacen('/', " Status\r\n", 1).replacen('/', "\r\n\r\n", 1)),
        "half" => "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf".to_owned(),
        "chunks" => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n".to_owned(),
        "nonsense" => "what?\r\n\r\n".to_owned(),
        "never" => String::new(),
        other => panic!("{other}"),
    };
    let answer = answer.replacen("\r\n", "\r\nConnection: close\r\n", 1);
    stream.write_all(answer.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;
    if what == "half" || what == "never" {
        // It says nothing more, so what ends this is that it goes.
        let _ = stream.read(&mut [0]).await;
        left.notify_one();
    }
    stream.shutdown().await.ok()
}

/// A request whose body has a length.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Option<String> {
    let mut bytes = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&bytes);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length =
                head.lines().find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let lacks_chunks = head.contains("transfer-encoding: chunked") && !body.ends_with("0\r\n\r\n");
            if body.len() >= length.unwrap_or(0) && !lacks_chunks {
                return Some(text.into_owned());
            }
        }
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    }
}

pub(crate) fn with(grants: &[String], limits: Limits) -> HandlerConfig {
    let grant = grants.iter().cloned().chain(["state".to_owned()]).collect();
    HandlerConfig { grant, limits, ..HandlerConfig::named("http") }
}

pub(crate) fn handler(grants: &[String]) -> Arc<Handler> {
    load(&runtime(), "http", with(grants, Limits::default()))
}

async fn refused(handler: &Handler, body: &str) -> (String, String) {
    failure(run(handler, body).await.end)
}

#[test]
fn without_a_grant_it_is_refused_with_the_line_that_grants_it() {
    for (grant, fix) in [
        (
            vec!["state".to_owned()],
            r#"[handler.http] grant = ["state", "http:HOST"], where HOST is the server to allow"#,
        ),
        (vec!["state".to_owned(), "http:a b".to_owned()], "the grant \"http:a b\": "),
    ] {
        let config = HandlerConfig { grant, ..HandlerConfig::named("http") };
        let error = runtime().load(&guest("http"), config, |_| {}).err().unwrap();
        assert!(error.to_string().contains(fix), "{error}");
    }
}

/// `describe` of this guest tries to call somebody, and says in its answer how that went.
#[test]
fn nothing_leaves_before_there_is_a_message() {
    let handler = handler(&["http:localhost:1".into()]);
    let types: Vec<_> = handler.info().event_types.iter().map(|it| it.as_str()).collect();
    assert_eq!(types, ["http", "nothing-left"]);
}

#[tokio::test]
async fn a_request_arrives_as_it_was_made_and_its_answer_comes_back() {
    let server = Server::start().await;
    let handler = handler(&[server.grant("127.0.0.1")]);
    assert_eq!(said(&handler, input(&format!("get {}", server.url("/text?a=b")))).await, "200 \"hello\"");
    assert_eq!(said(&handler, input(&format!("success {}", server.url("/text")))).await, "hello");

    let trace = Some(Trace { traceparent: "00-ab-cd-01".into(), tracestate: Some("x=y".into()) });
    let post = RunInput { trace, ..input(&format!("post {} the body", server.url("/length"))) };
    assert_eq!(said(&handler, post).await, "200 8");
    let large = 300_000;
    assert_eq!(said(&handler, input(&format!("large {} {large}", server.url("/length")))).await, large.to_string());

    let got = server.got();
    assert!(got[0].starts_with("GET /text?a=b HTTP/1.1\r\n"), "{}", got[0]);
    let posted = got[2].to_ascii_lowercase();
    assert!(posted.starts_with("post /length http/1.1\r\n") && posted.ends_with("\r\n\r\nthe body"), "{posted}");
    let host = format!("host: {}", server.address);
    for header in [&*host, "idempotency-key: e-1", "traceparent: 00-ab-cd-01", "tracestate: x=y"] {
        assert_eq!(posted.lines().filter(|line| *line == header).count(), 1, "{header}: {posted}");
    }
}

/// RFC 9110: sections 8.6 (Content-Length), 10.1.5 (User-Agent) and 8.3 (one Content-Type).
#[tokio::test]
async fn requests_have_the_headers_that_strict_servers_require() {
    let server = Server::start().await;
    let (handler, url) = (handler(&[server.grant("127.0.0.1")]), server.url("/text"));
    let agent = concat!("sprag/", env!("CARGO_PKG_VERSION"));
    let custom = "application/vnd.api+json";
    let cases: [(String, &str, &[&str]); 9] = [
        (format!("method POST {url}"), "content-length", &["0"]),
        (format!("method PUT {url}"), "content-length", &["0"]),
        (format!("method PATCH {url}"), "content-length", &["0"]),
        (format!("stream {url}"), "content-length", &["0"]),
        (format!("get {url}"), "content-length", &[]),
        (format!("get {url}"), "user-agent", &[agent]),
        (format!("header {url} User-Agent=shop"), "user-agent", &["shop"]),
        (format!("json {url}"), "content-type", &["application/json", custom, custom]),
        (format!("stream {url} abc"), "transfer-encoding", &["chunked"]),
    ];
    for (command, header, expected) in cases {
        let earlier = server.got().len();
        said(&handler, input(&command)).await;
        let requests = server.got()[earlier..].join("\n");
        let values: Vec<_> =
            requests.lines().filter_map(|line| line.strip_prefix(header)?.strip_prefix(": ")).collect();
        assert_eq!(values, expected, "{command}: {requests}");
    }
    assert!(server.got().last().unwrap().ends_with("\r\n\r\n3\r\nabc\r\n0\r\n\r\n"));
}

/// However it is written, and whatever name it has there.
#[tokio::test]
async fn nothing_else_is_reached() {
    let log = log();
    let (server, other) = (Server::start().await, Server::start().await);
    let handler = handler(&[server.grant("127.0.0.1"), "http:api.example.com".into()]);
    let (port, others) = (server.address.port(), other.address.port());
    for url in [
        format!("http://127.0.0.1:{others}/text"),
        format!("http://localhost:{port}/text"),
        format!("http://localhost.:{port}/text"),
        format!("http://127.1:{port}/text"),
        format!("http://2130706433:{port}/text"),
        format!("http://0x7f000001:{port}/text"),
        format!("http://0:{port}/text"),
        format!("http://[::1]:{port}/text"),
        "http://api.example.com/".to_owned(),
        "https://api.example.com./".to_owned(),
        "https://api.example.com:8443/".to_owned(),
        "https://sub.api.example.com/".to_owned(),
    ] {
        let (kind, text) = refused(&handler, &format!("get {url}")).await;
        assert_eq!(kind, "http-denied", "{url}: {text}");
    }
    for url in [
        format!("http://127.0.0.1:{port}@127.0.0.1:{others}/text"),
        format!("http://user@127.0.0.1:{port}/text"),
        format!("http://127.0.0.1:{port}\\@127.0.0.1:{others}/text"),
        format!("http://127.0.0.1:{port}:{others}/text"),
        "http://127.0.0.1:/text".to_owned(),
        "https://api.\u{ff45}xample.com/".to_owned(),
        "https://api%2eexample.com/".to_owned(),
        "file:///etc/passwd".to_owned(),
    ] {
        let (kind, text) = refused(&handler, &format!("get {url}")).await;
        assert_eq!(kind, "http-invalid", "{url}: {text}");
    }
    // The server is to believe what was looked at; and a tunnel leads to anywhere.
    let to_itself = server.url("/text");
    assert_eq!(refused(&handler, &format!("header {to_itself} Host=internal")).await.0, "http-invalid");
    assert_eq!(refused(&handler, &format!("header {to_itself} Transfer-Encoding=chunked")).await.0, "http-invalid");
    assert_eq!(refused(&handler, &format!("method CONNECT {to_itself}")).await.0, "http-invalid");
    assert!(server.got().is_empty() && other.got().is_empty(), "{:?} {:?}", server.got(), other.got());

    let advice = format!(
        r#"[handler.http] grant = ["{}", "http:api.example.com", "state", "http:localhost:{port}"]"#,
        server.grant("127.0.0.1")
    );
    assert_eq!(log.lines_with(&advice).len(), 1, "{:?}", log.lines_with("refused"));
}

/// A name of this machine that is not `localhost`: whoever owns a name can let it lead here.
fn name_of_this_machine() -> (String, IpAddr) {
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap();
    let names = hosts.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(|line| {
        let mut words = line.split_whitespace();
        let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
        words.filter_map(move |name| Some((name.to_owned(), address?)))
    });
    let mut other = names.filter(|(name, address)| address.is_loopback() && !name.starts_with("localhost"));
    other.next().expect("/etc/hosts has a second name for this machine, as Debian writes it")
}

#[tokio::test]
async fn a_name_that_leads_to_this_machine_is_not_followed_there() {
    let log = log();
    let (name, address) = name_of_this_machine();
    let server = Server::at(address, false).await;
    let url = format!("http://{name}:{}/text", server.address.port());
    let by_name = server.grant(&name);
    let (kind, text) = refused(&handler(std::slice::from_ref(&by_name)), &format!("get {url}")).await;
    assert_eq!(kind, "http-denied", "{text}");
    assert!(server.got().is_empty());
    let literal = if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
    let by_address = server.grant(&literal);
    let lines =
        log.lines_with(&format!("its name resolves to {address}; this address also needs the grant \"{by_address}\""));
    assert_eq!(lines.len(), 1, "{:?}", log.lines_with("failed"));
    assert_eq!(said(&handler(&[by_name, by_address]), input(&format!("get {url}"))).await, "200 \"hello\"");
}

#[tokio::test]
async fn a_redirect_is_an_answer_like_others() {
    let (server, other) = (Server::start().await, Server::start().await);
    let handler = handler(&[server.grant("127.0.0.1")]);
    let url = server.url(&format!("/to/{}", other.address));
    assert_eq!(said(&handler, input(&format!("get {url}"))).await, "307 there");
    assert!(other.got().is_empty());
}

#[tokio::test]
async fn tls_trusts_whom_the_handler_is_told_to() {
    let log = log();
    let server = Server::at(LOCAL, true).await;
    let url = format!("https://localhost:{}/text", server.address.port());
    let with = |grants: &[String], authority: &str| {
        let authorities = vec![certificate(authority)];
        load(&runtime(), "http", HandlerConfig { authorities, ..with(grants, Limits::default()) })
    };
    let grants = [server.grant("localhost"), server.grant("127.0.0.1")];
    assert_eq!(said(&with(&grants, "root.pem"), input(&format!("get {url}"))).await, "200 \"hello\"");
    let by_number = url.replace("localhost", "127.0.0.1");
    for (authority, url) in [("other-root.pem", &url), ("root.pem", &by_number)] {
        let end = run(&with(&grants, authority), &format!("get {url}")).await.end;
        assert!(matches!(&end, End::Transient { text, .. } if text.contains("TlsCertificateError")), "{url}: {end:?}");
    }
    assert_eq!(log.lines_with("its certificate was rejected").len(), 2);
    assert_eq!(server.got().len(), 1);

    let error = runtime().load(
        &guest("http"),
        HandlerConfig { authorities: vec!["/nowhere.pem".into()], ..self::with(&grants, Limits::default()) },
        |_| {},
    );
    assert!(matches!(error.err(), Some(LoadError::Http(text)) if text.contains("/nowhere.pem")));
}

/// A port that refuses connections. The socket keeps other processes from taking it.
fn closed() -> (SocketAddr, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((LOCAL, 0).into()).unwrap();
    (socket.local_addr().unwrap(), socket)
}

/// What may pass ends the run as transient, so that the message comes again; what will not, as a failure. Neither says more of an address than its host.
#[tokio::test]
async fn trouble_ends_the_run_by_its_kind() {
    let (server, (closed, _socket)) = (Server::start().await, closed());
    let handler = handler(&[server.grant("127.0.0.1"), format!("http:{closed}")]);
    let end = run(&handler, &format!("success {}", server.url("/busy?secret"))).await.end;
    let End::Transient { text, retry_after } = end else { panic!("{end:?}") };
    assert_eq!((text, retry_after), (format!("{} answered 503", server.address), Some(Duration::from_secs(7))));
    let (kind, text) = refused(&handler, &format!("success {}", server.url("/gone?secret"))).await;
    assert_eq!((&*kind, text), ("http-status", format!("{} answered 410", server.address)));
    for url in [server.url("/nonsense?secret"), format!("http://{closed}/?secret")] {
        let end = run(&handler, &format!("get {url}")).await.end;
        assert!(matches!(&end, End::Transient { text, .. } if !text.contains("secret")), "{url}: {end:?}");
    }
}

#[tokio::test]
async fn requests_and_answers_have_limits() {
    let server = Server::start().await;
    let limits = Limits { http_requests: 2, http_bytes: 1_000, ..Limits::default() };
    let handler = load(&runtime(), "http", with(&[server.grant("127.0.0.1")], limits));
    let text = said(&handler, input(&format!("get {}", server.url("/bytes/1000")))).await;
    assert_eq!(text.len(), "200 ".len() + 1_000);
    let (kind, text) = refused(&handler, &format!("get {}", server.url("/bytes/1001"))).await;
    assert!(kind == "http-too-much" && text.contains("limits.http_bytes"), "{kind}: {text}");

    let url = server.url("/text");
    assert_eq!(said(&handler, input(&format!("each {url} {url}"))).await, "2 answers");
    assert_eq!(refused(&handler, &format!("each {url} {url} {url}")).await.0, "http-too-much");
    assert_eq!(server.got().len(), 6, "the third of a run did not leave");
}

/// As many as a run may make, and none of them has to be read before the others are answered.
#[tokio::test]
async fn requests_go_beside_each_other() {
    let server = Server::start().await;
    let handler = handler(&[server.grant("127.0.0.1")]);
    let all = vec![server.url("/bytes/100000"); Limits::default().http_requests as usize];
    assert_eq!(said(&handler, input(&format!("together {}", all.join(" ")))).await, format!("{} answers", all.len()));
}

/// A little before the run's time is over, so that the handler can still say what becomes of its message.
#[test]
fn a_server_that_does_not_answer_is_given_up_in_time() {
    let log = log();
    for (mode, path, why) in [
        ("get", "/never", "no response in time"),
        ("get", "/half", "the response stalled"),
        // The handler may want to wait for less.
        ("hurry", "/never", ""),
    ] {
        // A new executor for each, because its clock stays paused.
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let end = executor.block_on(async {
            let server = Server::start().await;
            let (handler, body) = (handler(&[server.grant("127.0.0.1")]), format!("{mode} {}", server.url(path)));
            let skip_the_wait = async {
                if mode == "get" {
                    until("the server has the request", || !server.got().is_empty()).await;
                    tokio::time::pause();
                    // The clock skips to this timer first, which lets the client read what the server has sent.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            };
            tokio::join!(run(&handler, &body), skip_the_wait).0.end
        });
        let End::Transient { text, .. } = end else { panic!("{mode} {path}: {end:?}") };
        assert_eq!(text.contains("3600s (limits.time)"), mode == "get", "{text}");
        assert!(why.is_empty() || log.lines_with(why).len() == 1, "{path}: {:?}", log.lines_with(""));
    }
}

/// Also where the instance is kept for the next message.
#[tokio::test]
async fn what_is_under_way_ends_with_the_run() {
    let server = Server::start().await;
    let config =
        HandlerConfig { isolation: Isolation::Pooled, ..with(&[server.grant("127.0.0.1")], Limits::default()) };
    let handler = load(&runtime(), "http", config);
    for _ in 0..2 {
        assert_eq!(said(&handler, input(&format!("leave {}", server.url("/half")))).await, "left");
        tokio::time::timeout(HANG_GUARD, server.left.notified()).await.expect("its connection is closed");
    }
    assert_eq!(said(&handler, input(&format!("get {}", server.url("/text")))).await, "200 \"hello\"");
}
