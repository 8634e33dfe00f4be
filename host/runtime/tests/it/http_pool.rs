//! Reuse of outgoing connections, against a server that numbers them.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sprag_core::run::End;
use sprag_runtime::{Handler, HandlerConfig, Isolation, Limits};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpSocket,
    sync::watch,
    time::advance,
};

use crate::{
    http::{acceptor, certificate, handler, read, with},
    support::*,
};

/// Stops Tokio's clock until the result is dropped. A paused clock does not skip ahead while a blocking task runs.
fn freeze_time() -> mpsc::Sender<()> {
    tokio::time::pause();
    let (guard, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv());
    guard
}

#[derive(Default)]
struct Activity {
    /// The number of each request's connection.
    requests: Vec<usize>,
    accepted: usize,
    closed: usize,
}

/// Keeps every connection open until the client closes it, unless the path says otherwise.
struct Server {
    port: u16,
    activity: watch::Sender<Activity>,
}

impl Server {
    fn start(is_tls: bool) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(1_024).unwrap();
        let server = Self { port: listener.local_addr().unwrap().port(), activity: watch::Sender::default() };
        let activity = server.activity.clone();
        tokio::spawn(async move {
            for number in 0.. {
                let (stream, activity) = (listener.accept().await.unwrap().0, activity.clone());
                activity.send_modify(|it| it.accepted += 1);
                tokio::spawn(async move {
                    match is_tls {
                        true => serve(acceptor().accept(stream).await.unwrap(), number, &activity).await,
                        false => serve(stream, number, &activity).await,
                    };
                    activity.send_modify(|it| it.closed += 1);
                });
            }
        });
        server
    }

    fn grant(&self) -> String {
        format!("http:127.0.0.1:{}", self.port)
    }

    /// The guest's input for a command such as `post /ok body`.
    fn command(&self, command: &str) -> String {
        command.replace(" /", &format!(" http://127.0.0.1:{}/", self.port))
    }

    async fn call(&self, handler: &Handler, command: &str) -> String {
        said(handler, input(&self.command(command))).await
    }

    fn requests(&self) -> Vec<usize> {
        self.activity.borrow().requests.clone()
    }

    async fn wait_for_open(&self, count: usize) {
        self.activity.subscribe().wait_for(|it| it.accepted - it.closed == count).await.unwrap();
    }
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    number: usize,
    activity: &watch::Sender<Activity>,
) -> Option<()> {
    const EMPTY: &str = "Content-Length: 0\r\n\r\n";
    const CHUNKS: &str = "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n";
    loop {
        let request = read(&mut stream).await?;
        activity.send_modify(|it| it.requests.push(number));
        let path = &request.split(' ').nth(1)?[1..];
        let (name, argument) = path.split_once('/').unwrap_or((path, ""));
        let ok = |rest: &str| format!("HTTP/1.1 200 OK\r\n{rest}");
        let response = match name {
            "ok" => ok("Content-Length: 2\r\n\r\nok"),
            "empty" | "then-close" => ok(EMPTY),
            "head" => ok("Content-Length: 2\r\n\r\n"),
            "large" => ok(&format!("Content-Length: 200000\r\n\r\n{}", "x".repeat(200_000))),
            "chunked" => ok(&format!("{CHUNKS}\r\n")),
            "trailers" => ok(&format!("{CHUNKS}X: 1\r\n\r\n")),
            "half" => ok("Content-Length: 4\r\n\r\nok"),
            "surplus" => ok(EMPTY).repeat(2),
            "close" => ok(&format!("Connection: close\r\n{EMPTY}")),
            "timeout" => ok(&format!("Keep-Alive: max=100, Timeout={argument}\r\n{EMPTY}")),
            "http-1.0" => format!("HTTP/1.0 200 OK\r\nConnection: keep-alive\r\n{EMPTY}"),
            "upgrade" => "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n".to_owned(),
            "barrier" => {
                let count: usize = argument.parse().unwrap();
                activity.subscribe().wait_for(|it| it.requests.len() >= count).await.unwrap();
                ok(EMPTY)
            }
            "hang-up" => return None,
            other => panic!("{other}"),
        };
        stream.write_all(response.as_bytes()).await.ok()?;
        stream.flush().await.ok()?;
        if name == "then-close" {
            activity.subscribe().wait_for(|it| it.requests.is_empty()).await.unwrap();
            return None;
        }
    }
}

#[tokio::test]
async fn requests_of_all_runs_share_a_connection() {
    let (_time, server) = (freeze_time(), Server::start(false));
    let handler = handler(&[server.grant()]);
    for command in [
        "get /ok",
        "get /empty",
        "head /head",
        "get /large",
        "get /chunked",
        "get /trailers",
        "post /ok body",
        "large /ok 300000",
        "stream /empty body",
        "header /ok Authorization=Bearer token",
        "leave /ok",
        "each /ok /chunked /ok",
    ] {
        server.call(&handler, command).await;
        assert_eq!(server.activity.borrow().accepted, 1, "{command}");
    }
}

#[tokio::test]
async fn connections_belong_to_one_handler_configuration_and_origin() {
    let (_time, server) = (freeze_time(), Server::start(true));
    let grant = format!("http:localhost:{}", server.port);
    let config = HandlerConfig { authorities: vec![certificate("root.pem")], ..with(&[grant], Limits::default()) };
    let runtime = runtime();
    let (first, second) = (load(&runtime, "http", config.clone()), load(&runtime, "http", config));
    let values = sprag_runtime::HandlerConfig { config: Some(BTreeMap::new()), ..Default::default() };
    let reconfigured = first.reconfigure(values).unwrap();
    let get = |host: &str| format!("get https://{host}:{}/ok", server.port);
    for (handler, host) in
        [(&first, "localhost"), (&first, "LOCALHOST"), (&second, "localhost"), (&reconfigured, "localhost")]
    {
        assert_eq!(said(handler, input(&get(host))).await, "200 ok");
    }
    assert_eq!(failure(run(&first, &get("127.0.0.1")).await.end).0, "http-denied");
    assert_eq!(server.requests(), [0, 0, 1, 2]);

    drop::<[Arc<Handler>; 2]>([first, second]);
    server.wait_for_open(1).await;
}

#[tokio::test]
async fn a_connection_that_is_unsafe_to_reuse_is_closed() {
    let (_time, server) = (freeze_time(), Server::start(false));
    // A pooled instance keeps the response that `leave` abandons.
    let limits = Limits { http_bytes: 1_000, ..Limits::default() };
    let config = HandlerConfig { isolation: Isolation::Pooled, ..with(&[server.grant()], limits) };
    let handler = load(&runtime(), "http", config);
    for (number, command) in [
        "get /close",
        "get /http-1.0",
        "get /upgrade",
        "get /surplus",
        "get /timeout/1",
        "get /large",
        "leave /half",
        "together /half",
        "header /ok Authorization=NTLM abc",
        "header /ok Authorization=negotiate abc",
    ]
    .into_iter()
    .enumerate()
    {
        run(&handler, &server.command(command)).await;
        assert_eq!(server.requests()[number..], [number], "{command}");
        server.wait_for_open(0).await;
    }
}

#[tokio::test]
async fn a_request_that_was_written_is_not_repeated() {
    let (_time, server) = (freeze_time(), Server::start(false));
    let handler = handler(&[server.grant()]);
    server.call(&handler, "get /ok").await;
    let end = run(&handler, &server.command("get /hang-up")).await.end;
    assert!(matches!(end, End::Transient { .. }), "{end:?}");
    server.call(&handler, "get /ok").await;
    assert_eq!(server.requests(), [0, 0, 1]);
}

#[tokio::test]
async fn a_request_avoids_an_idle_connection_that_the_server_closed() {
    let (_time, server) = (freeze_time(), Server::start(false));
    let handler = handler(&[server.grant()]);
    server.call(&handler, "get /then-close").await;
    // Makes the server close the connection.
    server.activity.send_modify(|it| it.requests.clear());
    server.wait_for_open(0).await;
    // Lets Tokio poll its sockets.
    tokio::task::yield_now().await;
    assert_eq!(server.call(&handler, "post /ok body").await, "200 ok");
    assert_eq!(server.requests(), [1]);
}

#[tokio::test]
async fn idle_connections_expire_without_further_traffic() {
    let _time = freeze_time();
    for (command, seconds) in [("get /ok", 4), ("get /timeout/3", 2), ("get /timeout/60", 4)] {
        let (server, timeout) = (Server::start(false), Duration::from_secs(seconds));
        let handler = handler(&[server.grant()]);
        for idle in [timeout - Duration::from_millis(1), timeout, timeout] {
            server.call(&handler, command).await;
            advance(idle).await;
        }
        assert_eq!(server.requests(), [0, 0, 1], "{command}");
        advance(Duration::from_secs(1)).await;
        server.wait_for_open(0).await;
    }
}

#[tokio::test]
async fn a_busy_connection_is_replaced_after_five_minutes() {
    let (_time, server) = (freeze_time(), Server::start(false));
    let handler = handler(&[server.grant()]);
    for _ in 0..=100 {
        server.call(&handler, "get /ok").await;
        advance(Duration::from_secs(3)).await;
    }
    assert_eq!(server.requests()[99..], [0, 1]);
}

#[tokio::test]
async fn idle_connections_are_bounded_per_origin_and_in_total() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let (_time, runtime) = (freeze_time(), runtime());
    let mut handlers = Vec::new();
    for kept in [256, 256, 256, 256, 0] {
        let server = Server::start(false);
        let handler =
            load(&runtime, "http", with(&[server.grant()], Limits { http_requests: 260, ..Limits::default() }));
        let command = format!("together{}", " /barrier/260".repeat(260));
        assert_eq!(server.call(&handler, &command).await, "260 answers");
        server.wait_for_open(kept).await;
        handlers.push(handler);
    }
}
