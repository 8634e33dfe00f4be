//! `restate-service SERVICE_PORT COUNTER_PORT`: the Rust handlers on Restate. The second port counts `update` runs.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};

use restate_sdk::prelude::*;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

static COMPLETED: AtomicU64 = AtomicU64::new(0);

#[derive(serde::Deserialize, serde::Serialize)]
struct Job {
    amount: u64,
    #[serde(default)]
    steps: u64,
}

struct Counter;

#[object(name = "counter")]
impl Counter {
    #[handler]
    async fn update(&self, context: ObjectContext<'_>, job: Json<Job>) -> Result<u64, TerminalError> {
        let count = context.get::<u64>("count").await?.unwrap_or(0) + job.into_inner().amount;
        context.set("count", count);
        COMPLETED.fetch_add(1, Ordering::Relaxed);
        Ok(count)
    }
}

struct Steps;

#[workflow(name = "steps")]
impl Steps {
    #[handler]
    async fn run(&self, context: WorkflowContext<'_>, job: Json<Job>) -> Result<u64, TerminalError> {
        let Job { amount, steps } = job.into_inner();
        let mut total = 0;
        for _ in 0..steps {
            total = context.run(|| async move { Ok(total + amount) }).name("add").await?;
        }
        Ok(total)
    }
}

async fn listen(argument: usize) -> Result<TcpListener, Box<dyn Error>> {
    let port = std::env::args().nth(argument).ok_or("usage: restate-service SERVICE_PORT COUNTER_PORT")?;
    Ok(TcpListener::bind(("127.0.0.1", port.parse()?)).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoint = Endpoint::builder().bind(Counter).bind(Steps).build();
    tokio::spawn(HttpServer::new(endpoint).serve(listen(1).await?));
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
