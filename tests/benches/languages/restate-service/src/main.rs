//! `restate-service SERVICE_PORT COUNTER_PORT`: the Rust handler on Restate. The second port reports its run count.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};

use restate_sdk::prelude::*;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

static COMPLETED: AtomicU64 = AtomicU64::new(0);

struct Bench;

#[object(name = "bench")]
impl Bench {
    #[handler]
    async fn update(&self, context: ObjectContext<'_>, _body: Vec<u8>) -> Result<String, TerminalError> {
        context.get::<String>("key").await?;
        context.set("key", "v".to_owned());
        COMPLETED.fetch_add(1, Ordering::Relaxed);
        Ok("ok".to_owned())
    }
}

async fn listen(argument: usize) -> Result<TcpListener, Box<dyn Error>> {
    let port = std::env::args().nth(argument).ok_or("usage: restate-service SERVICE_PORT COUNTER_PORT")?;
    Ok(TcpListener::bind(("127.0.0.1", port.parse()?)).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tokio::spawn(HttpServer::new(Endpoint::builder().bind(Bench).build()).serve(listen(1).await?));
    let counter = listen(2).await?;
    loop {
        let (mut socket, _) = counter.accept().await?;
        // Closing a socket with an unread request would reset the connection.
        let mut lines = BufReader::new(&mut socket).lines();
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        let response = format!("HTTP/1.0 200 OK\r\n\r\n{}", COMPLETED.load(Ordering::Relaxed));
        socket.write_all(response.as_bytes()).await?;
    }
}
