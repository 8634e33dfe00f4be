//! Publishes messages to topics. The outbox relay sends a session's messages one after another.

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use sprag_connector::ConnectorStatus;
use sprag_core::message::Message;
use sprag_transport::Error as SendError;
use tokio::time::sleep;

use crate::{client::Producer, error::Error, keys::published::PublishedKeys, mapping};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The producer of one cluster.
pub struct Publisher {
    producer: Arc<dyn Producer>,
    topics: Vec<String>,
    status: ConnectorStatus,
}

impl Publisher {
    pub fn new(producer: Arc<dyn Producer>, status: ConnectorStatus) -> Self {
        Self { producer, topics: Vec::new(), status }
    }

    pub fn add_destination(&mut self, topic: &str, keys: PublishedKeys) -> Destination {
        self.topics.push(topic.to_owned());
        Destination { producer: Arc::clone(&self.producer), topic: topic.to_owned(), keys }
    }

    /// Reports whether the topics can be reached, until `shutdown` completes.
    #[inline(never)]
    pub fn run(self, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let watch = async move {
            loop {
                match self.probe_topics().await {
                    Ok(()) => self.status.set_healthy(),
                    Err(error) => self.status.set_problem(error),
                }
                sleep(PROBE_INTERVAL).await;
            }
        };
        Box::pin(async move {
            tokio::select! {
                () = shutdown => {}
                () = watch => {}
            }
        })
    }

    /// Returns the first error. The other topics are probed too, because that updates the producer's view of them.
    async fn probe_topics(&self) -> Result<(), Error> {
        join_all(self.topics.iter().map(|topic| self.producer.probe(topic))).await.into_iter().collect()
    }
}

/// A topic that handlers publish to.
pub struct Destination {
    producer: Arc<dyn Producer>,
    topic: String,
    keys: PublishedKeys,
}

impl Destination {
    /// Returns once Kafka has the record. After `Unavailable`, it may have arrived anyway.
    #[inline(never)]
    pub fn send<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), SendError>> {
        Box::pin(async move {
            let mut record = mapping::outbound(message).map_err(|error| SendError::Refused(error.to_string()))?;
            self.keys.apply(message, &mut record).await.map_err(send_error)?;
            self.producer.send(&self.topic, record).await.map_err(send_error)
        })
    }

    /// Fails the cluster's queued records.
    pub fn begin_shutdown(&self) {
        self.producer.begin_shutdown();
    }

    /// Fails only if this host cannot reach the cluster.
    pub async fn probe(&self) -> Result<(), SendError> {
        match self.producer.probe(&self.topic).await {
            Err(_) if self.producer.is_progressing(&self.topic) => Ok(()),
            Err(error @ (Error::Unreachable(_) | Error::LoginRefused(_))) => Err(send_error(error)),
            _ => Ok(()),
        }
    }
}

/// A failed login or a missing permission is temporary, because the message is not at fault.
fn send_error(error: Error) -> SendError {
    match error {
        Error::Unreachable(_)
        | Error::LoginRefused(_)
        | Error::NoLeader(..)
        | Error::Denied(_)
        | Error::Delayed(_)
        | Error::Store(_) => SendError::Unavailable(error.to_string()),
        _ => SendError::Refused(error.to_string()),
    }
}
