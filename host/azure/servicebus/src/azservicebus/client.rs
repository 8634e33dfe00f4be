//! The crate's clients, and the threads that they run on.
//!
//! On a multi-threaded runtime a send hangs if the broker's response arrives before the crate has recorded the
//! transfer. So each client has a single-threaded runtime. Callers wait on a channel, and can be cancelled.

use std::{collections::HashMap, fmt, sync::Arc, thread, time::Duration};

use ::azservicebus::{
    ServiceBusClient, ServiceBusClientOptions, ServiceBusRetryOptions,
    authorization::{AzureNamedKeyCredential, AzureSasCredential},
    core::BasicRetryPolicy,
};
use parking_lot::Mutex;
use sprag_core::ids::EntityName;
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, error};

use super::fault::{breaks_client, classify};
use crate::{
    connection_string::{ConnectionString, Credential, TLS_PORT},
    fault::{Fault, within},
};

/// The longest single wait of a receive. Other commands wait for it to end, and each one costs a request.
pub(super) const POLL_WAIT: Duration = Duration::from_millis(50);
/// The crate's nested futures overflow the default 2 MiB in an unoptimised build. Untouched pages cost no memory.
const STACK: usize = 16 << 20;
/// Commands that wait for one thread. Further callers wait for room.
const QUEUE: usize = 64;

pub(super) type Client = ServiceBusClient<BasicRetryPolicy>;
/// Sending fails if the caller was cancelled, which the thread ignores.
pub(super) type Reply<T> = oneshot::Sender<Result<T, Fault>>;

pub(super) struct ClientFactory {
    pub(super) connection: ConnectionString,
    pub(super) timeout: Duration,
}

impl ClientFactory {
    /// Call it on the client's own thread.
    pub(super) async fn connect(&self) -> Result<Client, Fault> {
        let ConnectionString { port, plain, credential, .. } = &self.connection;
        // The crate would ignore the port of a connection string.
        let host = self.connection.url_host();
        let address = if !*plain && *port == TLS_PORT { host } else { format!("{host}:{port}") };
        let retry_options =
            ServiceBusRetryOptions { max_retries: 0, try_timeout: self.timeout, ..ServiceBusRetryOptions::default() };
        let options = ServiceBusClientOptions { retry_options, ..ServiceBusClientOptions::default() };
        let connected = async {
            match credential {
                Credential::Key { name, key } => {
                    let key = AzureNamedKeyCredential::new(name.clone(), key.clone());
                    if *plain {
                        return ServiceBusClient::unsecured()
                            .new_from_named_key_credential(address, key, options)
                            .await;
                    }
                    ServiceBusClient::new_from_named_key_credential(address, key, options).await
                }
                Credential::Signature(text) => {
                    let signature = AzureSasCredential::new(text.clone());
                    if *plain {
                        return ServiceBusClient::unsecured()
                            .new_from_sas_credential(address, signature, options)
                            .await;
                    }
                    ServiceBusClient::new_from_sas_credential(address, signature, options).await
                }
            }
        };
        call(self.timeout, connected).await
    }
}

/// Awaits a call of the crate. After a timeout its client must be discarded.
pub(super) fn call<T, E: fmt::Debug + fmt::Display>(
    limit: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, Fault>> {
    let call = Box::pin(call);
    within(limit, async { call.await.map_err(|error| classify(&error)) })
}

/// Replies to a command, and also returns the error if it has broken the client.
pub(super) fn reply<T>(reply: Reply<T>, result: Result<T, Fault>) -> Result<(), Fault> {
    let broken = result.as_ref().err().filter(|fault| breaks_client(fault)).cloned();
    drop(reply.send(result));
    broken.map_or(Ok(()), Err)
}

/// Runs `work` on a new thread. When it returns, the runtime's other tasks end, and with them the connection. If the
/// thread cannot start, callers find its channels closed.
pub(super) fn spawn<F: Future<Output = ()>>(name: &'static str, work: impl FnOnce() -> F + Send + 'static) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return error!(%error, name, "no runtime for a client `azservicebus`"),
    };
    let started = thread::Builder::new().name(name.to_owned()).stack_size(STACK).spawn(move || {
        runtime.block_on(work());
        runtime.shutdown_background();
        debug!(name, "a client `azservicebus` has ended");
    });
    if let Err(error) = started {
        error!(%error, name, "no thread for a client `azservicebus`");
    }
}

pub(super) fn thread_ended() -> Fault {
    Fault::gone("the client `azservicebus` has ended")
}

/// Sends commands to a client's thread, which executes one at a time.
pub(super) struct Mailbox<C>(mpsc::Sender<C>);

impl<C> Mailbox<C> {
    pub(super) fn new() -> (Self, mpsc::Receiver<C>) {
        let (commands, queue) = mpsc::channel(QUEUE);
        (Self(commands), queue)
    }

    /// Fails with `ended` if the thread ends without a reply.
    pub(super) async fn call<T>(&self, command: impl FnOnce(Reply<T>) -> C, ended: fn() -> Fault) -> Result<T, Fault> {
        let (reply, result) = oneshot::channel();
        self.0.send(command(reply)).await.map_err(|_| ended())?;
        result.await.map_err(|_| ended())?
    }
}

/// One thread per entity.
pub(super) struct Mailboxes<C>(Mutex<HashMap<EntityName, Arc<Mailbox<C>>>>);

impl<C> Mailboxes<C> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(super) fn get_or_start(&self, entity: &EntityName, start: impl FnOnce() -> Mailbox<C>) -> Arc<Mailbox<C>> {
        let mut mailboxes = self.0.lock();
        mailboxes.retain(|_, mailbox| !mailbox.0.is_closed());
        Arc::clone(mailboxes.entry(entity.clone()).or_insert_with(|| Arc::new(start())))
    }
}
