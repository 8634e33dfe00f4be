//! The thread that receives from one entity without sessions.
//!
//! A receive polls, so that other commands run in between. Sprag's own client releases messages, because the crate can
//! only abandon them, which counts a delivery.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use ::azservicebus::{ServiceBusReceivedMessage, ServiceBusReceiver, ServiceBusReceiverOptions};
use sprag_core::{
    ids::EntityName,
    message::{Delivery, LockToken},
};
use sprag_transport::Settlement;
use tokio::{
    runtime::Handle,
    sync::mpsc::{self, error::TryRecvError},
    task::JoinHandle,
    time::{Instant, timeout},
};
use tracing::debug;

use super::{
    client::{self, ClientFactory, Mailbox, POLL_WAIT, Reply, call},
    fault::{classify, lock_lost},
    message::{dead_letter_options, to_delivery},
};
use crate::{
    address,
    config::EntitySettings,
    fault::Fault,
    links::management::Management,
    sessions::{namespace::Namespace, plain::FORGET_AFTER_LOCKS, settlement::new_lock_token},
};

/// How long messages that wait at the broker may take to follow the first one.
const BATCH_WAIT: Duration = Duration::from_millis(10);
/// An unused receiver without unsettled deliveries is closed after this time.
const IDLE: Duration = Duration::from_secs(60);

pub(super) enum Command {
    Receive(Waiter),
    Settle(LockToken, Settlement, Reply<()>),
    Renew(LockToken, Reply<Duration>),
}

pub(super) struct Waiter {
    pub(super) max: usize,
    pub(super) deadline: Instant,
    pub(super) reply: Reply<Vec<Delivery>>,
}

struct Receiver {
    receiver: ServiceBusReceiver,
    /// Each message with a time before its lock began or was last renewed.
    unsettled: HashMap<LockToken, (ServiceBusReceivedMessage, Instant)>,
    namespace: Arc<Namespace>,
    source: EntitySettings,
    /// The runtime of Sprag's own client.
    host: Handle,
    timeout: Duration,
}

/// When the thread ends, its unsettled messages are redelivered after their locks expire.
pub(super) fn start(factory: &Arc<ClientFactory>, namespace: &Arc<Namespace>, source: &EntityName) -> Mailbox<Command> {
    let ((mailbox, mut queue), factory, namespace) = (Mailbox::new(), Arc::clone(factory), Arc::clone(namespace));
    let (path, source, host) = (address::path(source), namespace.settings(source), Handle::current());
    client::spawn("azservicebus-receive", move || async move {
        let mut waiters = VecDeque::new();
        let served = async {
            let mut client = factory.connect().await?;
            let receiver = client.create_receiver_for_queue(path, ServiceBusReceiverOptions::default());
            let (receiver, timeout) = (call(factory.timeout, receiver).await?, factory.timeout * 2);
            let mut receiver = Receiver { receiver, unsettled: HashMap::new(), namespace, source, host, timeout };
            receiver.serve(&mut queue, &mut waiters).await
        };
        let Err(fault) = served.await else { return };
        queue.close();
        while let Ok(command) = queue.try_recv() {
            if let Command::Receive(waiter) = command {
                waiters.push_back(waiter);
            }
        }
        waiters.into_iter().for_each(|waiter| drop(waiter.reply.send(Err(fault.clone()))));
    });
    mailbox
}

impl Receiver {
    /// Runs until it is idle or its client is broken.
    async fn serve(
        &mut self,
        queue: &mut mpsc::Receiver<Command>,
        waiters: &mut VecDeque<Waiter>,
    ) -> Result<(), Fault> {
        loop {
            let is_over = |waiter: &Waiter| waiter.reply.is_closed() || waiter.deadline <= Instant::now();
            while let Some(waiter) = waiters.iter().position(is_over).and_then(|at| waiters.remove(at)) {
                drop(waiter.reply.send(Ok(Vec::new())));
            }
            let command = match queue.try_recv() {
                Ok(command) => command,
                Err(TryRecvError::Disconnected) => return Ok(()),
                Err(TryRecvError::Empty) if !waiters.is_empty() => {
                    self.poll(waiters).await?;
                    continue;
                }
                Err(TryRecvError::Empty) => match timeout(IDLE, queue.recv()).await {
                    Ok(Some(command)) => command,
                    Err(_) if self.forget_expired() > 0 => continue,
                    _ => return Ok(()),
                },
            };
            match command {
                Command::Receive(waiter) => {
                    // Even a caller that does not wait gets the messages that are there.
                    waiters.push_back(Waiter { deadline: waiter.deadline.max(Instant::now() + BATCH_WAIT), ..waiter });
                }
                Command::Settle(lock, settlement, reply) => client::reply(reply, self.settle(lock, settlement).await)?,
                Command::Renew(lock, reply) => client::reply(reply, self.renew(lock).await)?,
            }
        }
    }

    /// Returns how many unsettled deliveries are left.
    fn forget_expired(&mut self) -> usize {
        let age = self.source.lock_duration * FORGET_AFTER_LOCKS;
        self.unsettled.retain(|_, (_, since)| since.elapsed() < age);
        self.unsettled.len()
    }

    /// Waits briefly for messages for the first waiter.
    async fn poll(&mut self, waiters: &mut VecDeque<Waiter>) -> Result<(), Fault> {
        let Some(&Waiter { max, deadline, .. }) = waiters.front() else { return Ok(()) };
        let since = Instant::now();
        let wait = deadline.saturating_duration_since(since).clamp(Duration::from_millis(1), POLL_WAIT);
        // The crate waits until it has all that were requested, so the first message is requested alone.
        let first = self.receiver.receive_messages_with_max_wait_time(1, wait).await;
        let mut messages = first.map_err(|error| classify(&error))?;
        let Some(waiter) = waiters.pop_front_if(|_| !messages.is_empty()) else { return Ok(()) };
        if max > 1 {
            match self.receiver.receive_messages_with_max_wait_time((max - 1).min(1_000) as u32, BATCH_WAIT).await {
                Ok(rest) => messages.extend(rest),
                Err(error) => debug!(%error, "a link closed during a receive; the next receive reports the cause"),
            }
        }
        self.forget_expired();
        let mut deliveries = Vec::with_capacity(messages.len());
        for message in messages {
            match to_delivery(&message, new_lock_token(), &self.source) {
                Ok(delivery) => {
                    self.unsettled.insert(delivery.lock, (message, since));
                    deliveries.push(delivery);
                }
                Err(fault) => {
                    debug!(source = %self.source.name, %fault, "the message is redelivered when its lock expires")
                }
            }
        }
        if let Err(Ok(unwanted)) = waiter.reply.send(Ok(deliveries)) {
            for delivery in unwanted {
                if let Some((message, _)) = self.unsettled.remove(&delivery.lock) {
                    drop(self.release(&message));
                }
            }
        }
        Ok(())
    }

    fn release(&self, message: &ServiceBusReceivedMessage) -> JoinHandle<Result<(), Fault>> {
        let lock = message.lock_token().clone().into_inner();
        let (client, source) = (Arc::clone(&self.namespace.client), self.source.name.clone());
        self.host.spawn(async move {
            let released = Management::of(&client, &source).settle(lock, Settlement::Release).await;
            released.inspect_err(|fault| debug!(%source, %fault, "the message is redelivered when its lock expires"))
        })
    }

    /// The settlement is not acknowledged. If the lock is lost after the renewal, the message is redelivered (P1).
    async fn settle(&mut self, lock: LockToken, settlement: Settlement) -> Result<(), Fault> {
        let (mut message, _) = self.unsettled.remove(&lock).ok_or_else(lock_lost)?;
        if settlement == Settlement::Release {
            return self.release(&message).await.map_err(|_| lock_lost())?;
        }
        let receiver = &mut self.receiver;
        let settled = async {
            receiver.renew_message_lock(&mut message).await?;
            match settlement {
                Settlement::Complete => receiver.complete_message(&message).await,
                Settlement::Abandon | Settlement::Release => receiver.abandon_message(&message, None).await,
                Settlement::DeadLetter { reason, description } => {
                    receiver.dead_letter_message(&message, dead_letter_options(reason, description)).await
                }
            }
        };
        call(self.timeout, settled).await
    }

    async fn renew(&mut self, lock: LockToken) -> Result<Duration, Fault> {
        let (message, since) = self.unsettled.get_mut(&lock).ok_or_else(lock_lost)?;
        let requested_at = Instant::now();
        let renewed = call(self.timeout, self.receiver.renew_message_lock(message)).await;
        match &renewed {
            Ok(()) => *since = requested_at,
            Err(fault) if fault.is_lock_lost() => drop(self.unsettled.remove(&lock)),
            Err(_) => {}
        }
        renewed.map(|()| self.source.lock_duration.saturating_sub(requested_at.elapsed()))
    }
}
