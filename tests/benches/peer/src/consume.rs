//! A hand-written consumer that does the work of `guests/test/counter`, with one transaction per message.
//!
//! Sessions are hashed to workers, which keeps their order. Each worker has a connection with prepared statements, and
//! pipelines a transaction into two round trips.

use std::{
    env,
    hash::{BuildHasher as _, RandomState},
};

use futures_util::{
    StreamExt as _,
    future::{try_join, try_join3},
};
use lapin::{
    Channel,
    message::Delivery,
    options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions},
    types::FieldTable,
};
use tokio::{sync::mpsc, task::JoinSet};
use tokio_postgres::NoTls;

use crate::{Result, SESSION_HEADER};

/// Sprag's default. It also bounds the workers' queues.
const PREFETCH: u16 = 1000;

pub(crate) async fn run(channel: &Channel, queue: &str, workers: usize) -> Result {
    let (mut tasks, mut senders) = (JoinSet::new(), Vec::new());
    for _ in 0..workers {
        let (sender, receiver) = mpsc::unbounded_channel();
        tasks.spawn(work(receiver));
        senders.push(sender);
    }
    channel.basic_qos(PREFETCH, BasicQosOptions::default()).await?;
    let mut consumer =
        channel.basic_consume(queue.into(), "".into(), BasicConsumeOptions::default(), FieldTable::default()).await?;
    tasks.spawn(async move {
        let hasher = RandomState::new();
        while let Some(delivery) = consumer.next().await.transpose()? {
            let worker = hasher.hash_one(session(&delivery)?) as usize % workers;
            senders[worker].send(delivery).map_err(|_| "a worker has stopped")?;
        }
        Ok(())
    });
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(())
}

async fn work(mut deliveries: mpsc::UnboundedReceiver<Delivery>) -> Result {
    let (client, connection) = tokio_postgres::connect(&env::var("DATABASE")?, NoTls).await?;
    tokio::spawn(connection);
    let record = client.prepare("INSERT INTO inbox (message_id) VALUES ($1) ON CONFLICT DO NOTHING").await?;
    let read = client.prepare("SELECT applied, misplaced FROM state WHERE session = $1").await?;
    let write =
        "INSERT INTO state VALUES ($1, $2, $3) ON CONFLICT (session) DO UPDATE SET applied = $2, misplaced = $3";
    let write = client.prepare(write).await?;
    while let Some(delivery) = deliveries.recv().await {
        let id = delivery.properties.message_id().as_ref().ok_or("a message has no id")?.as_str();
        let session = session(&delivery)?;
        let position: i64 = str::from_utf8(&delivery.data)?.lines().next().unwrap_or_default().parse()?;
        let begin = client.batch_execute("BEGIN");
        let ((), recorded, state) =
            try_join3(begin, client.execute(&record, &[&id]), client.query_opt(&read, &[&session])).await?;
        if recorded == 0 {
            client.batch_execute("ROLLBACK").await?;
        } else {
            let (applied, misplaced): (i64, i64) = state.map_or((0, 0), |row| (row.get(0), row.get(1)));
            let (applied, misplaced) = (applied + 1, misplaced + i64::from(position != applied + 1));
            try_join(client.execute(&write, &[&session, &applied, &misplaced]), client.batch_execute("COMMIT")).await?;
        }
        delivery.ack(BasicAckOptions::default()).await?;
    }
    Ok(())
}

fn session(delivery: &Delivery) -> Result<&str> {
    let headers = delivery.properties.headers().as_ref();
    let value = headers.and_then(|headers| headers.inner().get(SESSION_HEADER)?.as_long_string());
    Ok(str::from_utf8(value.ok_or("a message has no session")?.as_bytes())?)
}
