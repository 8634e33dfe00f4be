//! Creates librdkafka's clients, replaces them after a rotation, and keeps their blocking calls off the runtime.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use rdkafka::{
    ClientConfig,
    bindings::rd_kafka_t,
    config::FromClientConfigAndContext,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaError,
    producer::{FutureProducer, Producer as _},
};
use sprag_kafka::{Error, client::Permission};
use tokio::sync::oneshot;

use super::{advice, context::Context, credentials::Credentials};
use crate::options::ClusterOptions;

/// The limit of one request to the cluster.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) trait NativeClient: FromClientConfigAndContext<Context> {
    /// The permission that this kind of client needs on a topic.
    const PERMISSION: fn(String) -> Permission;

    fn native(&self) -> *mut rd_kafka_t;
}

impl NativeClient for BaseConsumer<Context> {
    const PERMISSION: fn(String) -> Permission = Permission::ReadTopic;

    fn native(&self) -> *mut rd_kafka_t {
        self.client().native_ptr()
    }
}

impl NativeClient for FutureProducer<Context> {
    const PERMISSION: fn(String) -> Permission = Permission::WriteTopic;

    fn native(&self) -> *mut rd_kafka_t {
        self.client().native_ptr()
    }
}

pub(super) struct Handle<C> {
    pub(super) client: C,
    pub(super) context: Context,
    pub(super) credentials: Credentials,
    is_retired: AtomicBool,
}

impl<C: NativeClient> Handle<C> {
    pub(super) fn create(options: &Arc<ClusterOptions>, settings: &[(&str, &str)]) -> Result<Self, Error> {
        let credentials = Credentials::load(options)?;
        let mut config: ClientConfig = credentials.client_config(options)?;
        for (key, value) in settings {
            config.set(*key, *value);
        }
        let context = Context::new(options, C::PERMISSION);
        let client: C = config.create_with_context(context.clone()).map_err(|error| match error {
            // These two would show the value, which can be a secret.
            KafkaError::ClientConfig(_, _, key, _) => Error::LoginRefused(format!("librdkafka rejects its `{key}`")),
            KafkaError::Nul(_) => Error::LoginRefused("a setting or a secret has a NUL character".to_owned()),
            other => Error::LoginRefused(advice::for_creation(other.to_string())),
        })?;
        context.attach(client.native());
        Ok(Self { client, context, credentials, is_retired: AtomicBool::new(false) })
    }
}

/// The client that requests share.
pub(super) struct SharedHandle<C> {
    current: Mutex<Option<Arc<Handle<C>>>>,
    /// Creating takes too long for the lock that the runtime's threads use.
    creating: Mutex<()>,
}

impl<C> SharedHandle<C> {
    pub(super) fn new() -> Self {
        Self { current: Mutex::new(None), creating: Mutex::new(()) }
    }

    pub(super) fn current(&self) -> Option<Arc<Handle<C>>> {
        self.current.lock().clone()
    }

    /// Stops sharing this client. Returns false if it was retired before.
    pub(super) fn retire(&self, handle: &Arc<Handle<C>>) -> bool {
        self.current.lock().take_if(|current| Arc::ptr_eq(current, handle));
        !handle.is_retired.swap(true, Relaxed)
    }

    /// Returns the current client if `is_usable` and its credentials are the latest. Blocks.
    pub(super) fn refresh(
        &self,
        options: &ClusterOptions,
        is_usable: impl Fn(&C) -> bool,
        create: impl FnOnce() -> Result<Arc<Handle<C>>, Error>,
    ) -> Result<Arc<Handle<C>>, Error> {
        let _creating = self.creating.lock();
        let credentials = Credentials::load(options)?;
        if let Some(handle) = self.current().filter(|it| it.credentials == credentials && is_usable(&it.client)) {
            return Ok(handle);
        }
        let handle = create()?;
        let replaced = self.current.lock().replace(Arc::clone(&handle));
        drop(replaced);
        Ok(handle)
    }
}

pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(work);
    spawned.map(drop).map_err(|error| Error::Unreachable(format!("cannot start a thread: {error}")))
}

/// Unlike Tokio's blocking tasks, a request that hangs does not delay the host's exit.
pub(super) async fn unblock<T: Send + 'static>(
    request: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (sender, receiver) = oneshot::channel();
    // The caller may have been cancelled.
    spawn("kafka-request", move || drop(sender.send(request())))?;
    receiver.await.map_err(|_| Error::Unreachable("the client has panicked".to_owned()))?
}
