//! A consumer that never causes RabbitMQ to reorder its queue.
//!
//! Closing a channel returns its unacknowledged messages to the head of the queue, in order. Quorum queues have two
//! exceptions that shape this module:
//!
//! - Without a delivery limit, messages that are rejected, or in transit during a cancel, can go to the tail. So
//!   nothing is rejected, and the consumer is cancelled only when RabbitMQ has no credit to send more.
//! - Returned messages line up behind those returned earlier. So the prefetch count never shrinks, and the socket
//!   limits memory instead.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _};
use lapin::{
    Channel, Consumer,
    message::Delivery,
    options::{BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicQosOptions},
    protocol::constants::REPLY_SUCCESS,
    types::FieldTable,
};

use crate::{
    Error,
    connection::{Connection, request, short},
};

/// How much the socket reads while earlier deliveries are being stored. Each limit can be exceeded by one message.
const READ_AHEAD_BYTES: u64 = 4 << 20;
const BATCH_BYTES: u64 = 4 << 20;
/// After this much silence, the queue is probably empty.
const IDLE: Duration = Duration::from_millis(200);

pub(crate) struct SizedDelivery {
    pub(crate) delivery: Delivery,
    /// Of the properties and the body.
    pub(crate) size: u64,
}

pub(crate) struct OrderedConsumer {
    connection: Arc<Connection>,
    channel: Channel,
    consumer: Consumer,
    prefetch: u16,
    ready: VecDeque<Delivery>,
    /// Delivery tags, which count from 1 on each channel.
    last_taken: u64,
    last_acknowledged: u64,
    /// A delivery that acknowledgements skip.
    held: Option<u64>,
}

impl OrderedConsumer {
    pub(crate) async fn open(connection: Arc<Connection>, queue: &str, prefetch: u16) -> Result<Self, Error> {
        let channel = connection.channel().await?;
        request(channel.basic_qos(prefetch, BasicQosOptions::default())).await?;
        connection.socket().limit_read_ahead(Some(READ_AHEAD_BYTES));
        let options = BasicConsumeOptions::default();
        let consumer = request(channel.basic_consume(short(queue)?, "".into(), options, FieldTable::default())).await?;
        Ok(Self {
            connection,
            channel,
            consumer,
            prefetch,
            ready: VecDeque::new(),
            last_taken: 0,
            last_acknowledged: 0,
            held: None,
        })
    }

    pub(crate) fn channel(&self) -> &Channel {
        &self.channel
    }

    /// Waits for one delivery and adds those that have arrived. Cancelling the call loses nothing.
    pub(crate) async fn next_batch(&mut self) -> Result<Vec<SizedDelivery>, Error> {
        if self.ready.is_empty() {
            let mut next = Some(self.consumer.next().await);
            while let Some(delivery) = next {
                let cancelled = "RabbitMQ cancelled the consumer: the queue was deleted or is unavailable";
                self.ready.push_back(delivery.ok_or_else(|| Error::Unavailable(cancelled.to_owned()))??);
                next = self.consumer.next().now_or_never();
            }
        }
        // At most half of the credit, so that RabbitMQ refills one half while the other is being stored.
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && batch.len() < usize::from(self.prefetch.div_ceil(2))
            && let Some(delivery) = self.ready.pop_front()
        {
            let size = self.connection.socket().take_message().expect("the socket has counted every delivery");
            bytes += size;
            self.last_taken = delivery.delivery_tag;
            batch.push(SizedDelivery { delivery, size });
        }
        Ok(batch)
    }

    /// The next batch, or `None` if no more deliveries are expected without an acknowledgement.
    pub(crate) async fn remaining_batch(&mut self) -> Result<Option<Vec<SizedDelivery>>, Error> {
        while self.has_credit() {
            let before = self.connection.socket().bytes_read();
            match tokio::time::timeout(IDLE, self.next_batch()).await {
                Ok(batch) => return batch.map(Some),
                Err(_) if self.connection.socket().bytes_read() == before => break,
                Err(_) => {}
            }
        }
        Ok(None)
    }

    fn has_credit(&self) -> bool {
        self.last_taken - self.last_acknowledged < u64::from(self.prefetch)
    }

    /// Acknowledges all batches taken so far, except a held delivery.
    pub(crate) async fn acknowledge(&mut self) -> Result<(), Error> {
        if let Some(held) = self.held {
            for tag in (self.last_acknowledged + 1..=self.last_taken).filter(|tag| *tag != held) {
                request(self.channel.basic_ack(tag, BasicAckOptions::default())).await?;
            }
        } else if self.last_acknowledged < self.last_taken {
            request(self.channel.basic_ack(self.last_taken, BasicAckOptions { multiple: true })).await?;
        }
        self.last_acknowledged = self.last_taken;
        Ok(())
    }

    /// Keeps one delivery unacknowledged until [`Self::end_hold`].
    pub(crate) fn hold(&mut self, tag: u64) {
        self.held = Some(tag);
    }

    /// Acknowledges the held delivery if it was skipped. Otherwise the next acknowledgement covers it.
    pub(crate) async fn end_hold(&mut self) -> Result<(), Error> {
        match self.held.take().filter(|tag| *tag <= self.last_acknowledged) {
            Some(tag) => request(self.channel.basic_ack(tag, BasicAckOptions::default())).await,
            None => Ok(()),
        }
    }

    /// Acknowledges all batches taken so far and returns other deliveries to the queue.
    pub(crate) async fn close(mut self) -> Result<(), Error> {
        // The replies follow the deliveries in transit, which are discarded so that they do not pile up.
        let mut consumer = self.consumer.clone();
        let discard = async {
            while let Some(Ok(_)) = consumer.next().await {}
            std::future::pending().await
        };
        self.connection.socket().limit_read_ahead(None);
        let close = async {
            if !self.has_credit() {
                request(self.channel.basic_cancel(self.consumer.tag(), BasicCancelOptions::default())).await?;
            }
            self.acknowledge().await?;
            request(self.channel.close(REPLY_SUCCESS, "OK".into())).await
        };
        tokio::select! {
            result = close => result,
            never = discard => never,
        }
    }
}

impl Drop for OrderedConsumer {
    fn drop(&mut self) {
        // lapin cancels a consumer that is dropped. That request must not reach the broker.
        if self.channel.status().connected() {
            self.connection.socket().abort();
        }
    }
}
