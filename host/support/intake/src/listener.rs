//! Serves HTTP/1 with a time limit for request headers, which `axum::serve` does not have.

use std::{pin::pin, time::Duration};

use axum::{Router, serve::Listener};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    task::JoinSet,
};

/// How long a client may take to send a request's headers, or pause in its body. This also closes idle connections, so
/// it exceeds the 60 s for which load balancers commonly reuse them.
pub const READ_TIMEOUT: Duration = Duration::from_secs(75);

/// Accepts connections until `stop`, then finishes the requests in progress. An upgraded connection belongs to its
/// route, and stays open.
pub async fn serve(mut listener: impl Listener, router: Router, stop: impl Future<Output = ()>) {
    let mut connections = JoinSet::new();
    let mut stop = pin!(stop);
    let (running, shutdown) = watch::channel(());
    loop {
        tokio::select! {
            // This backs off and retries when the process has no file descriptors left.
            (stream, _) = listener.accept() => {
                connections.spawn(serve_connection(stream, router.clone(), shutdown.clone()));
            }
            Some(_) = connections.join_next() => {}
            () = &mut stop => break,
        }
    }
    drop((listener, running));
    while connections.join_next().await.is_some() {}
}

/// The shutdown begins when the sender of `shutdown` is dropped.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    router: Router,
    mut shutdown: watch::Receiver<()>,
) {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
    let connection = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    let mut connection = pin!(connection.with_upgrades());
    let result = tokio::select! {
        result = &mut connection => result,
        _ = shutdown.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "closed an HTTP connection");
    }
}

#[cfg(test)]
mod tests {
    use axum::{body::Bytes, routing::post};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        sync::oneshot,
        time::{Instant, timeout},
    };

    use super::*;

    async fn echo(body: Bytes) -> Bytes {
        body
    }

    #[tokio::test]
    async fn a_stop_lets_a_request_finish() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stop, stopped) = oneshot::channel();
        let server =
            tokio::spawn(serve(listener, Router::new().route("/", post(echo)), async { stopped.await.unwrap() }));
        let head = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n";
        client.write_all(head.as_bytes()).await.unwrap();
        // The interim response shows that the handler is running.
        client.read_u8().await.unwrap();
        stop.send(()).unwrap();
        tokio::task::yield_now().await;
        client.write_all(b"late").await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("200 OK") && response.ends_with("late"), "{response}");
        server.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_request_loses_its_connection() {
        for (sent, status) in [
            ("", None),
            ("POST / HTTP/1.1\r\nHost: a\r\nContent-", None),
            ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nwhole", Some("200")),
        ] {
            let (mut client, server) = tokio::io::duplex(4_096);
            let (_running, shutdown) = watch::channel(());
            tokio::spawn(serve_connection(server, Router::new().route("/", post(echo)), shutdown));
            let started = Instant::now();
            let mut response = String::new();
            client.write_all(sent.as_bytes()).await.unwrap();
            timeout(READ_TIMEOUT * 3, client.read_to_string(&mut response)).await.expect(sent).unwrap();
            assert_eq!(response.split(' ').nth(1), status, "{sent}");
            assert!(started.elapsed() >= READ_TIMEOUT, "{sent}");
        }
    }
}
