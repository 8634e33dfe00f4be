//! Inspects and creates exchanges, queues and bindings. Existing ones are never changed or deleted.

use std::{fmt, time::Duration};

use lapin::{
    Channel, ExchangeKind,
    options::{ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use tokio::time::timeout;

use crate::{
    Broker, Error,
    connection::{Connection, request, short},
};

/// Practically unlimited. RabbitMQ 4 would drop a message after 20 requeues, and 3.10 does not accept -1.
const DELIVERY_LIMIT: i32 = 1_000_000;
/// A dead node keeps its lock queue, so there are spare ones for two dead nodes.
const LOCK_SUFFIXES: [&str; 3] = ["sprag-lock", "sprag-lock-2", "sprag-lock-3"];
/// A lock queue is empty, so it responds at once unless its node is down.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// `kind` is RabbitMQ's name for the type. It matters only when the entity is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entity {
    Exchange { name: String, kind: String },
    Queue { name: String, kind: String, is_ordered: bool },
    Binding { exchange: String, queue: String, routing_key: String },
}

impl Entity {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Exchange { .. } => "exchange",
            Self::Queue { .. } => "queue",
            Self::Binding { .. } => "binding",
        }
    }

    pub fn name(&self) -> String {
        match self {
            Self::Exchange { name, .. } | Self::Queue { name, .. } => name.clone(),
            Self::Binding { exchange, queue, routing_key } => format!("{exchange} -> {queue} ({routing_key})"),
        }
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.name())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existence {
    Missing,
    Exists(Option<QueueCounts>),
    /// A binding between an existing exchange and queue. AMQP has no way to look it up.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueCounts {
    pub messages: u32,
    pub consumers: u32,
}

/// The state of a queue's lock queues.
#[derive(Debug, Default)]
pub struct Locks {
    /// Whether a connected host has one. The ones after it are not inspected.
    pub is_held: bool,
    /// How many are on a node that is down.
    pub dead: u32,
    pub(crate) free: Option<String>,
}

/// A connection for administration.
pub struct TopologyClient(pub(crate) Connection);

impl TopologyClient {
    pub async fn connect(broker: &Broker) -> Result<Self, Error> {
        broker.connect("topology").await.map(Self)
    }

    pub async fn close(self) {
        self.0.shut_down().await;
    }

    pub async fn inspect(&self, entity: &Entity) -> Result<Existence, Error> {
        let found = match entity {
            Entity::Exchange { name, .. } => self.find_exchange(name).await.map(|()| Existence::Exists(None)),
            Entity::Queue { name, .. } => {
                inspect_queue(&self.0, name).await.map(|counts| Existence::Exists(Some(counts)))
            }
            Entity::Binding { exchange, queue, .. } => {
                self.find_exchange(exchange).await.and(inspect_queue(&self.0, queue).await).map(|_| Existence::Unknown)
            }
        };
        if matches!(found, Err(Error::NotFound(_))) { Ok(Existence::Missing) } else { found }
    }

    async fn find_exchange(&self, name: &str) -> Result<(), Error> {
        let options = ExchangeDeclareOptions { passive: true, ..Default::default() };
        let channel = self.0.channel().await?;
        request(channel.exchange_declare(short(name)?, ExchangeKind::Topic, options, FieldTable::default())).await
    }

    /// Whether an existing exchange is direct although another type is expected. AMQP reveals the type only in the
    /// refusal of a declaration, and not to a user without the configure permission.
    pub async fn is_unexpectedly_direct(&self, exchange: &Entity) -> Result<bool, Error> {
        match self.create(exchange).await {
            Ok(()) => Ok(false),
            Err(Error::Refused(text)) => Ok(text.contains("but current is 'direct'")),
            Err(error) => Err(error),
        }
    }

    /// Creating a binding that exists has no effect.
    pub async fn create(&self, entity: &Entity) -> Result<(), Error> {
        let channel = self.0.channel().await?;
        let mut arguments = FieldTable::default();
        match entity {
            Entity::Exchange { name, kind } => {
                let options = ExchangeDeclareOptions { durable: true, ..Default::default() };
                request(channel.exchange_declare(short(name)?, ExchangeKind::Custom(kind.clone()), options, arguments))
                    .await
            }
            Entity::Queue { name, kind, is_ordered } => {
                arguments.insert("x-queue-type".into(), AMQPValue::LongString(kind.as_str().into()));
                if *is_ordered {
                    arguments.insert("x-single-active-consumer".into(), AMQPValue::Boolean(true));
                }
                if kind == "quorum" {
                    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(DELIVERY_LIMIT));
                }
                request(channel.queue_declare(short(name)?, QueueDeclareOptions::durable(), arguments)).await.map(drop)
            }
            Entity::Binding { exchange, queue, routing_key } => {
                let options = QueueBindOptions::default();
                request(channel.queue_bind(short(queue)?, short(exchange)?, short(routing_key)?, options, arguments))
                    .await
            }
        }
    }

    pub async fn locks(&self, queue: &str) -> Result<Locks, Error> {
        let mut locks = Locks::default();
        for name in LOCK_SUFFIXES.map(|suffix| format!("{queue}.{suffix}")) {
            let channel = self.0.channel().await?;
            let passive = QueueDeclareOptions::default().passive();
            let find = async { Ok(channel.queue_declare(short(&name)?, passive, FieldTable::default()).await?) };
            match timeout(LOCK_TIMEOUT, find).await {
                Ok(Ok(_) | Err(Error::Locked(_))) => return Ok(Locks { is_held: true, ..locks }),
                Ok(Err(Error::NotFound(text))) if !text.contains("no queue") => locks.dead += 1,
                Ok(Err(Error::NotFound(_) | Error::Refused(_))) => locks.free = locks.free.or(Some(name)),
                Ok(Err(error)) => return Err(error),
                Err(_) => locks.dead += 1,
            }
        }
        Ok(locks)
    }
}

pub(crate) async fn inspect_queue(connection: &Connection, name: &str) -> Result<QueueCounts, Error> {
    count_queue(&connection.channel().await?, name).await
}

pub(crate) async fn count_queue(channel: &Channel, name: &str) -> Result<QueueCounts, Error> {
    let options = QueueDeclareOptions::default().passive();
    let queue = request(channel.queue_declare(short(name)?, options, FieldTable::default())).await?;
    Ok(QueueCounts { messages: queue.message_count(), consumers: queue.consumer_count() })
}

/// Takes a lock that lasts as long as the connection, in the form of an exclusive queue. An exclusive consumer would
/// not do: quorum queues ignore that flag, and classic queues with a single active consumer refuse it.
pub(crate) async fn lock(connection: &Connection, name: &str) -> Result<(), Error> {
    let channel = connection.channel().await?;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("classic".into()));
    request(channel.queue_declare(short(name)?, QueueDeclareOptions::exclusive(), arguments)).await.map(drop)
}
