//! The producer and the baseline consumer of the RabbitMQ benchmarks. `RABBITMQ` and `DATABASE` hold the servers' URLs.

mod consume;
mod publish;

use std::env;

use lapin::{
    Connection, ConnectionProperties,
    options::QueueDeclareOptions,
    types::{AMQPValue, FieldTable},
};

/// The same allocator as Sprag's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SESSION_HEADER: &str = "session";

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Result {
    let (url, runtime) = (env::var("RABBITMQ")?, async_rs::Runtime::tokio_current());
    let connection = Connection::connect_with_runtime(&url, ConnectionProperties::default(), runtime).await?;
    let channel = connection.create_channel().await?;
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["declare", queue, kind] => {
            let mut arguments = FieldTable::default();
            arguments.insert("x-queue-type".into(), AMQPValue::LongString(kind.into()));
            channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments).await?;
        }
        ["consume", queue, workers] => consume::run(&channel, queue, workers.parse()?).await?,
        ["publish", queue, sessions, start, end] => {
            publish::run(&channel, queue, sessions.parse()?, start.parse()?..end.parse()?).await?;
        }
        _ => return Err("usage: declare QUEUE TYPE | consume QUEUE WORKERS | publish QUEUE SESSIONS START END".into()),
    }
    Ok(connection.close(200, "done".into()).await?)
}
