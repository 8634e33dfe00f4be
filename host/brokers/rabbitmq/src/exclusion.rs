//! Makes this host the only consumer of an ordered queue.
//!
//! The engine's lease selects the consuming host and fences its predecessor's writes. That alone does not preserve
//! order, because a frozen predecessor still holds the oldest messages. The successor therefore waits until RabbitMQ
//! has disconnected the predecessor and requeued them. A lock queue excludes a predecessor that froze just before it
//! subscribed, which the consumer count cannot reveal.
//!
//! A cluster keeps the lock and the consumer of a dead node until that node returns. A dead lock does not respond, so
//! it is skipped. A dead consumer is only a number, so it is ignored once its messages must have been requeued.
//!
//! Other applications ignore the lock, so the holder keeps counting consumers, and pauses when another one joins. It
//! subscribes only after its own earlier consumers have left the count, and standby hosts never subscribe.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use lapin::Channel;
use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_connector::ConnectorStatus;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::{
    Broker, Error,
    connection::Connection,
    topology::{self, Locks, QueueCounts, TopologyClient},
};

/// Polling for the predecessor's departure.
const POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// How often the consumers are counted during a subscription.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// A cluster notices a silent node within 75 s by default. RabbitMQ 4.3 requeues 60 s after it has lost a node.
const REQUEUE_TIME: Duration = Duration::from_secs(90);

#[derive(Clone)]
pub(crate) struct Exclusion {
    broker: Broker,
    connection: Arc<Connection>,
    queue: String,
    status: ConnectorStatus,
    consumers: Arc<Mutex<OtherConsumers>>,
}

impl Exclusion {
    pub(crate) fn new(broker: Broker, connection: Arc<Connection>, queue: String, status: ConnectorStatus) -> Self {
        // Without the lock, only the heartbeat removes a frozen predecessor.
        let patience = REQUEUE_TIME.max(broker.heartbeat() * 4);
        Self { broker, connection, queue, status, consumers: Arc::new(Mutex::new(OtherConsumers::new(patience))) }
    }

    /// Waits for the predecessor to leave, and takes a lock that lasts as long as the connection.
    pub(crate) async fn lock(&self) -> Result<(), Error> {
        let mut backoff = POLL;
        loop {
            let Locks { dead, free, .. } = self.wait_for_live_locks().await?;
            if dead > 0 {
                warn!(queue = self.queue, "the previous consumer's RabbitMQ node is down; ignoring its lock");
            }
            self.consumers.lock().dead_locks = dead;
            self.wait_for_other_consumers().await?;
            let locked = match free {
                Some(name) => topology::lock(&self.connection, &name).await,
                None => Err(Error::Refused("all lock queues are on nodes that are down".to_owned())),
            };
            match locked {
                Err(Error::Locked(_)) => self.report_lock(),
                Err(Error::Refused(error)) => {
                    warn!(queue = self.queue, error, "cannot create the lock queue; see `sprag explain SPR0506`");
                    return Ok(());
                }
                result => return result,
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Uses its own connection, because a request for a dead lock occupies its channel for a minute.
    async fn wait_for_live_locks(&self) -> Result<Locks, Error> {
        let client = TopologyClient::connect(&self.broker).await?;
        let mut backoff = POLL;
        loop {
            let locks = client.locks(&self.queue).await?;
            if !locks.is_held {
                client.close().await;
                return Ok(locks);
            }
            self.report_lock();
            sleep(backoff.next_delay()).await;
            self.connection.ensure_connected()?;
        }
    }

    pub(crate) async fn wait_for_other_consumers(&self) -> Result<(), Error> {
        let queue = &self.queue;
        let began = Instant::now();
        let mut backoff = POLL;
        loop {
            let counts = topology::inspect_queue(&self.connection, queue).await?;
            let verdict = self.consumers.lock().observe(counts, Instant::now());
            match verdict {
                Verdict::Gone => break,
                Verdict::Dead => {
                    warn!(
                        queue,
                        "the queue's other consumer appears to be on a RabbitMQ node that is down; ignoring it"
                    );
                    break;
                }
                // RabbitMQ briefly counts a consumer whose channel has closed, including this host's own.
                Verdict::Present if began.elapsed() > Duration::from_millis(500) => self.report_other_consumer(),
                Verdict::Present => {}
            }
            sleep(backoff.next_delay()).await;
        }
        Ok(())
    }

    /// Completes when another consumer has joined this host's, and reports it.
    ///
    /// The caller must keep taking deliveries meanwhile, because the replies arrive behind them.
    pub(crate) fn watch_for_other_consumer(&self) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let mut channel = None;
            loop {
                sleep(WATCH_INTERVAL).await;
                match this.count_consumers(&mut channel).await {
                    Ok(count) if this.consumers.lock().observe_while_subscribed(count) == Verdict::Present => break,
                    Ok(_) => {}
                    // The consumer reports a lost connection or a deleted queue.
                    Err(error) => debug!(queue = this.queue, %error, "cannot count the queue's consumers"),
                }
            }
            this.report_other_consumer();
        })
    }

    /// Reuses `channel` until an error closes it.
    async fn count_consumers(&self, channel: &mut Option<Channel>) -> Result<u32, Error> {
        let open = match channel.take() {
            Some(open) => open,
            None => self.connection.channel().await?,
        };
        let counts = topology::count_queue(&open, &self.queue).await?;
        *channel = Some(open);
        Ok(counts.consumers)
    }

    fn report_lock(&self) {
        let queue = &self.queue;
        self.status.set_problem(format!(
            "queue {queue:?} is locked by another Sprag host, or by an earlier connection of this one; to preserve \
             order, waiting until it disconnects"
        ));
    }

    fn report_other_consumer(&self) {
        let queue = &self.queue;
        self.status.set_problem(format!(
            "queue {queue:?} has another consumer; to preserve order, Sprag reads nothing until it disconnects"
        ));
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Gone,
    Present,
    Dead,
}

/// Decides from a queue's counts whether its consumers are dead.
struct OtherConsumers {
    patience: Duration,
    /// Each explains one consumer.
    dead_locks: u32,
    /// Consumers that were found dead, and are still counted.
    ignored: u32,
    /// A count during this subscription has shown no other consumer. The count before it proves nothing, because a
    /// quorum queue without a leader hides a dead consumer.
    was_alone: bool,
    /// A consumer joined after that count, so it is alive however slow it is.
    has_joined: bool,
    /// The previous counts, and since when no consumer has shown a sign of life.
    previous: Option<(QueueCounts, Instant)>,
}

impl OtherConsumers {
    fn new(patience: Duration) -> Self {
        Self { patience, dead_locks: 0, ignored: 0, was_alone: false, has_joined: false, previous: None }
    }

    /// `consumers` includes this host's, except that a quorum queue without a leader reports none.
    fn observe_while_subscribed(&mut self, consumers: u32) -> Verdict {
        let Some(others) = consumers.checked_sub(1) else { return Verdict::Gone };
        self.ignored = self.ignored.min(others);
        if others > self.ignored {
            self.has_joined = self.was_alone;
            return Verdict::Present;
        }
        self.was_alone = true;
        Verdict::Gone
    }

    fn observe(&mut self, counts: QueueCounts, now: Instant) -> Verdict {
        let previous = self.previous.take();
        self.was_alone = false;
        if counts.consumers <= self.ignored {
            self.ignored = counts.consumers;
            self.dead_locks = counts.consumers;
            self.has_joined = false;
            return Verdict::Gone;
        }
        if self.has_joined {
            return Verdict::Present;
        }
        // RabbitMQ 3 deletes a dead node's lock. The only evidence is then that nothing takes the waiting messages.
        let seems_dead = |before: QueueCounts| {
            let is_stalled = 0 < before.messages && before.messages <= counts.messages;
            before.consumers == counts.consumers && (counts.consumers <= self.dead_locks || is_stalled)
        };
        let since = previous.filter(|(before, _)| seems_dead(*before)).map_or(now, |(_, since)| since);
        if now - since >= self.patience {
            self.ignored = counts.consumers;
            return Verdict::Dead;
        }
        self.previous = Some((counts, since));
        Verdict::Present
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes (ready messages, consumers) once a minute.
    fn verdicts(dead_locks: u32, counts: &[(u32, u32)]) -> Vec<Verdict> {
        let mut others = OtherConsumers { dead_locks, ..OtherConsumers::new(REQUEUE_TIME) };
        let start = Instant::now();
        let observe = |(minute, &(messages, consumers)): (u64, &(u32, u32))| {
            others.observe(QueueCounts { messages, consumers }, start + Duration::from_secs(60 * minute))
        };
        (0_u64..).zip(counts).map(observe).collect()
    }

    #[test]
    fn a_consumer_that_joins_is_neither_confused_with_a_dead_one_nor_ignored() {
        use Verdict::{Gone, Present};
        let mut others = OtherConsumers { ignored: 1, ..OtherConsumers::new(REQUEUE_TIME) };
        // The queue loses its leader, the dead consumer's node returns, and then a consumer joins.
        let seen = [2, 0, 2, 1, 2].map(|consumers| others.observe_while_subscribed(consumers));
        assert_eq!(seen, [Gone, Gone, Gone, Gone, Present]);
        let start = Instant::now();
        for (minute, consumers, expected) in [(0, 1, Present), (5, 1, Present), (6, 0, Gone)] {
            let counts = QueueCounts { messages: 9, consumers };
            assert_eq!(others.observe(counts, start + Duration::from_secs(60 * minute)), expected);
        }
    }

    #[test]
    fn a_dead_consumer_that_an_election_has_hidden_is_still_ignored() {
        use Verdict::{Dead, Gone, Present};
        let mut others = OtherConsumers::new(REQUEUE_TIME);
        let start = Instant::now();
        assert_eq!(others.observe_while_subscribed(1), Gone);
        assert_eq!(others.observe(QueueCounts { messages: 0, consumers: 0 }, start), Gone);
        assert_eq!([0, 2].map(|consumers| others.observe_while_subscribed(consumers)), [Gone, Present]);
        let stalled = QueueCounts { messages: 9, consumers: 1 };
        assert_eq!([start, start + REQUEUE_TIME].map(|now| others.observe(stalled, now)), [Present, Dead]);
    }

    #[test]
    fn only_a_consumer_without_a_sign_of_life_is_ignored() {
        use Verdict::{Dead, Gone, Present};
        // It stays ignored after a pause, but not after its node has returned.
        assert_eq!(
            verdicts(1, &[(0, 1), (0, 1), (0, 1), (0, 1), (0, 0), (0, 1)]),
            [Present, Present, Dead, Gone, Gone, Present]
        );
        assert_eq!(verdicts(0, &[(1, 1), (5, 1), (5, 1)]), [Present, Present, Dead]);
        for (dead_locks, alive) in [(0, [(0, 1); 4]), (1, [(0, 2); 4]), (0, [(9, 1), (9, 1), (8, 1), (9, 1)])] {
            assert_eq!(verdicts(dead_locks, &alive), [Present, Present, Present, Present]);
        }
    }
}
