//! The threads that hold sessions. Each holds one at a time, and reuses its client for the next.
//!
//! The crate's receiver takes one call at a time. A receive therefore polls, so that it does not delay a renewal.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use ::azservicebus::{ServiceBusReceivedMessage, ServiceBusSessionReceiver, ServiceBusSessionReceiverOptions};
use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::SessionId,
    message::{Delivery, LockToken},
};
use sprag_transport::Settlement;
use tokio::{
    sync::{
        mpsc::{self, error::TryRecvError},
        oneshot,
    },
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tracing::debug;

use super::{
    client::{self, Client, ClientFactory, Mailbox, POLL_WAIT, Reply, call, thread_ended},
    fault::{breaks_client, is_null_state, lock_lost},
    message::{dead_letter_options, to_delivery},
};
use crate::{
    address,
    config::EntitySettings,
    fault::{Fault, condition},
    sessions::{
        lock::{RENEW_AT, is_start_uncertain},
        settlement::new_lock_token,
    },
};

/// Creating a receiver takes several round trips, so a shorter wait for a session could never succeed.
const SHORTEST_WAIT: Duration = Duration::from_millis(250);
/// How long a thread waits for its next session.
const IDLE: Duration = Duration::from_secs(60);

pub(super) enum Wanted {
    /// The next free session, within this time.
    Next(Duration),
    Named(SessionId),
}

pub(super) enum Command {
    /// Waits until a deadline.
    Receive(Instant, Reply<Option<Delivery>>),
    Settle(LockToken, Settlement, Reply<()>),
    Renew(Reply<()>),
    State(Reply<Option<Bytes>>),
    SetState(Option<Bytes>, Reply<()>),
    /// Releases the session at this time. The reply is dropped after the release, or at once if that is in the future.
    Release(Instant, Reply<()>),
}

struct Request {
    source: EntitySettings,
    wanted: Wanted,
    reply: Reply<Granted>,
}

pub(super) struct Granted {
    pub(super) id: SessionId,
    /// A time before the lock began.
    pub(super) requested_at: Instant,
    pub(super) mailbox: Mailbox<Command>,
}

/// The threads that wait for their next session.
#[derive(Default)]
pub(super) struct IdleThreads(Mutex<Vec<oneshot::Sender<Request>>>);

impl IdleThreads {
    /// Locks a session on an idle thread, or else on a new one.
    pub(super) async fn accept(
        self: &Arc<Self>,
        factory: &Arc<ClientFactory>,
        source: EntitySettings,
        wanted: Wanted,
    ) -> Result<Granted, Fault> {
        let (reply, granted) = oneshot::channel();
        let request = Request { source, wanted, reply };
        // A thread that has ended returns the request.
        let mut idle = std::iter::from_fn(|| self.0.lock().pop());
        if let Some(request) = idle.try_fold(request, |request, thread| thread.send(request).err()) {
            let (threads, factory) = (Arc::clone(self), Arc::clone(factory));
            client::spawn("azservicebus-session", move || async move { threads.serve(&factory, request).await });
        }
        granted.await.map_err(|_| thread_ended())?
    }

    async fn serve(&self, factory: &ClientFactory, mut request: Request) {
        let mut client = None;
        while let Some(reusable) = hold(factory, client.take(), request).await {
            let (offer, next) = oneshot::channel();
            self.0.lock().push(offer);
            let Ok(Ok(next)) = timeout(IDLE, next).await else { return };
            (client, request) = (Some(reusable), next);
        }
    }
}

/// Locks, serves and releases one session. Returns the client if it can be reused.
async fn hold(factory: &ClientFactory, reused: Option<Client>, request: Request) -> Option<Client> {
    let Request { source, wanted, mut reply } = request;
    let accepting = async {
        if let Some(client) = reused {
            match accept(factory, client, &source, &wanted).await {
                // The connection may have closed while the client was idle.
                Err(Fault::Gone(_)) => {}
                result => return result,
            }
        }
        accept(factory, factory.connect().await?, &source, &wanted).await
    };
    let accepted = tokio::select! {
        accepted = accepting => accepted,
        // Ending the thread closes the connection, which withdraws the request.
        () = reply.closed() => return None,
    };
    let (client, receiver, requested_at) = match accepted {
        Ok(accepted) => accepted,
        Err(fault) => {
            drop(reply.send(Err(fault)));
            return None;
        }
    };
    let (mailbox, queue) = Mailbox::new();
    // If the caller was cancelled, this drops the mailbox, which releases the session.
    drop(reply.send(Ok(Granted { id: receiver.session_id().into(), requested_at, mailbox })));
    let (unsettled, timeout) = (HashMap::new(), factory.timeout * 2);
    let mut holder = Holder { receiver, source, unsettled, spare: None, has_ended: false, is_broken: false, timeout };
    let releaser = holder.serve(queue).await;
    let is_reusable = !holder.is_broken
        && call(factory.timeout, holder.receiver.dispose())
            .await
            .inspect_err(|fault| debug!(%fault, "releasing a session by closing its connection"))
            .is_ok();
    drop(releaser);
    is_reusable.then_some(client)
}

/// Also returns a time before the lock began.
async fn accept(
    factory: &ClientFactory,
    mut client: Client,
    source: &EntitySettings,
    wanted: &Wanted,
) -> Result<(Client, ServiceBusSessionReceiver, Instant), Fault> {
    let (path, options) = (address::path(&source.name), ServiceBusSessionReceiverOptions::default());
    let mut requested_at = Instant::now();
    let mut receiver = match wanted {
        // The broker grants or refuses a named session at once.
        Wanted::Named(id) => call(factory.timeout, client.accept_session_for_queue(path, id.as_str(), options)).await?,
        Wanted::Next(wait) => {
            match call(SHORTEST_WAIT.max(*wait), client.accept_next_session_for_queue(path, options)).await {
                // The crate cannot pass a timeout to the broker, so the wait ends by dropping the client.
                Err(Fault::Timeout(_)) => return Err(Fault::broker(condition::TIMEOUT, "no session is available")),
                result => result?,
            }
        }
    };
    if is_start_uncertain(requested_at, source.lock_duration) {
        requested_at = Instant::now();
        call(factory.timeout * 2, receiver.renew_session_lock()).await?;
    }
    Ok((client, receiver, requested_at))
}

/// A receive and its deadline.
type Waiter = (Instant, Reply<Option<Delivery>>);

struct Holder {
    receiver: ServiceBusSessionReceiver,
    source: EntitySettings,
    unsettled: HashMap<LockToken, ServiceBusReceivedMessage>,
    /// A message that arrived for a cancelled receive.
    spare: Option<ServiceBusReceivedMessage>,
    /// The lock is lost, or a message was released, which the crate can only do by closing the link.
    has_ended: bool,
    /// A call failed or timed out. The next call could get its response, so the client is not reused.
    is_broken: bool,
    timeout: Duration,
}

impl Holder {
    /// Runs until the session is to be released. Returns the reply of a caller that waits for the release.
    async fn serve(&mut self, mut queue: mpsc::Receiver<Command>) -> Option<Reply<()>> {
        let mut waiter: Option<Waiter> = None;
        loop {
            waiter.take_if(|(_, reply)| reply.is_closed());
            let command = match waiter.as_ref().map(|(deadline, _)| *deadline) {
                None => queue.recv().await?,
                // The next message is not requested while one is unsettled.
                Some(deadline) if !self.unsettled.is_empty() && !self.has_ended => {
                    let Ok(command) = timeout_at(deadline, queue.recv()).await else {
                        drop(waiter.take()?.1.send(Ok(None)));
                        continue;
                    };
                    command?
                }
                Some(_) => match queue.try_recv() {
                    Err(TryRecvError::Empty) => {
                        waiter = self.poll(waiter?).await;
                        continue;
                    }
                    command => command.ok()?,
                },
            };
            match command {
                Command::Receive(deadline, reply) => waiter = Some((deadline, reply)),
                Command::Settle(lock, settlement, reply) => drop(reply.send(self.settle(lock, settlement).await)),
                Command::Renew(reply) => drop(reply.send(self.renew().await)),
                Command::State(reply) => drop(reply.send(self.state().await)),
                Command::SetState(state, reply) => drop(reply.send(self.set_state(state).await)),
                Command::Release(at, reply) if at > Instant::now() => {
                    drop(reply);
                    self.hold_until(at).await;
                    return None;
                }
                Command::Release(_, reply) => return Some(reply),
            }
        }
    }

    /// Waits briefly for a message. Returns the waiter if it has no reply yet.
    async fn poll(&mut self, (deadline, reply): Waiter) -> Option<Waiter> {
        let received = match self.spare.take() {
            _ if self.has_ended => Err(lock_lost()),
            Some(spare) => Ok(Some(spare)),
            // Ignores the deadline, because a shorter wait would end before the credit reaches a remote broker.
            None => self.receiver.receive_message_with_max_wait_time(POLL_WAIT).await.map_err(|error| {
                debug!(session = self.receiver.session_id(), %error, "the link of a session has ended");
                (self.has_ended, self.is_broken) = (true, true);
                lock_lost()
            }),
        };
        match received {
            Ok(None) if Instant::now() < deadline => return Some((deadline, reply)),
            Ok(Some(message)) if reply.is_closed() => self.spare = Some(message),
            Ok(Some(message)) => {
                // An unreadable message also stays unsettled, so that the next one does not overtake it.
                let lock = new_lock_token();
                drop(reply.send(to_delivery(&message, lock, &self.source).map(Some)));
                self.unsettled.insert(lock, message);
            }
            other => drop(reply.send(other.map(|_| None))),
        }
        None
    }

    /// Runs a call of the crate. A lost lock, or any error that is not the broker's, ends the session.
    async fn call<T, E: fmt::Debug + fmt::Display>(
        &mut self,
        work: impl AsyncFnOnce(&mut ServiceBusSessionReceiver) -> Result<T, E>,
    ) -> Result<T, Fault> {
        if self.has_ended {
            return Err(lock_lost());
        }
        call(self.timeout, work(&mut self.receiver)).await.inspect_err(|fault| {
            self.is_broken |= breaks_client(fault);
            self.has_ended |= self.is_broken || fault.is_lock_lost();
        })
    }

    async fn renew(&mut self) -> Result<(), Fault> {
        self.call(async |receiver| receiver.renew_session_lock().await).await
    }

    /// The settlement is not acknowledged. If the lock is lost after the renewal, the message is redelivered (P1).
    async fn settle(&mut self, lock: LockToken, settlement: Settlement) -> Result<(), Fault> {
        let message = self.unsettled.remove(&lock).ok_or_else(lock_lost)?;
        if settlement == Settlement::Release {
            // Abandoning would count a delivery. Closing the link does not, and until then nothing may overtake it.
            self.has_ended = true;
            return Ok(());
        }
        let settled = self.call(async |receiver| {
            receiver.renew_session_lock().await?;
            match settlement {
                Settlement::Complete => receiver.complete_message(&message).await,
                Settlement::Abandon | Settlement::Release => receiver.abandon_message(&message, None).await,
                Settlement::DeadLetter { reason, description } => {
                    receiver.dead_letter_message(&message, dead_letter_options(reason, description)).await
                }
            }
        });
        settled.await.inspect_err(|_| drop(self.unsettled.insert(lock, message)))
    }

    async fn state(&mut self) -> Result<Option<Bytes>, Fault> {
        let state = self.call(async |receiver| match receiver.session_state().await {
            Err(error) if is_null_state(&error) => Ok(Vec::new()),
            state => state,
        });
        Ok(Some(Bytes::from(state.await?)).filter(|state| !state.is_empty()))
    }

    /// The crate cannot write null. Empty state means the same (P32).
    async fn set_state(&mut self, state: Option<Bytes>) -> Result<(), Fault> {
        self.call(async |receiver| receiver.set_session_state(state.unwrap_or_default().to_vec()).await).await
    }

    /// Keeps the session locked for its backoff delay, because the broker cannot delay a session by itself.
    async fn hold_until(&mut self, end: Instant) {
        let interval = self.source.lock_duration - self.source.lock_duration / RENEW_AT;
        while Instant::now() < end {
            if let Err(fault) = self.renew().await {
                let session = self.receiver.session_id();
                return debug!(session, %fault, "a session lock was lost during its backoff delay");
            }
            sleep_until(end.min(Instant::now() + interval)).await;
        }
    }
}
