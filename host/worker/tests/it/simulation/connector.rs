//! A host's Service Bus connector. Its calls to the engine suffer the host's faults.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use sprag_connector::{Connector, ConnectorOptions, ConnectorStatus};
use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_embedded::Engine;
use sprag_engine::{Error, Feed, Inbound, Ingress, PositionWrite};
use sprag_macros::async_trait;
use sprag_servicebus::{
    ServiceBus,
    connector::{QueueSource, SourceAlerts, SourceOptions, SourceQueue, run_connector},
};
use sprag_store::Store;
use sprag_testkit::faulty_store::{Call, Interceptor};
use sprag_worker::Stop;

use super::random::choose;
use crate::world::SOURCE;

pub(super) fn run(
    client: sprag_servicebus::Config,
    engine: Engine,
    store: Arc<dyn Store>,
    faults: Arc<dyn Interceptor>,
    stop: Stop,
) -> BoxFuture<'static, ()> {
    let max_backlog = choose(&[(1, 2), (2, 10_000)]);
    let max_message_size = client.max_message_size;
    let transport = Arc::new(ServiceBus::new(client).expect("the settings are valid"));
    let source = QueueSource::new(SourceOptions {
        queue: SourceQueue { transport, name: SOURCE.into() },
        store,
        target: SOURCE.into(),
        max_backlog,
        max_message_size,
        alerts: SourceAlerts::default(),
    });
    let options = ConnectorOptions {
        target: SOURCE.into(),
        max_backlog,
        needs_more: Box::new(|| false),
        has_workflows: Box::new(|| true),
    };
    let connector = Connector::new(source, options, ConnectorStatus::new("connector", "Service Bus"));
    run_connector(connector, Arc::new(Faulty { inner: engine, faults }), Box::pin(async move { stop.wait().await }))
}

struct Faulty<T> {
    inner: T,
    faults: Arc<dyn Interceptor>,
}

impl<T> Faulty<T> {
    async fn call<R: Send>(&self, call: Call, work: BoxFuture<'_, Result<R, Error>>) -> Result<R, Error> {
        self.faults.intercept(call, work).await.map_err(|error| Error::Unavailable(error.to_string()))?
    }
}

#[async_trait]
impl Ingress for Faulty<Engine> {
    async fn acquire(&self, queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, Error> {
        let feed = self.call(Call::Renew, self.inner.acquire(queue)).await?;
        Ok(feed.map(|inner| Arc::new(Faulty { inner, faults: Arc::clone(&self.faults) }) as _))
    }
}

#[async_trait]
impl Feed for Faulty<Arc<dyn Feed>> {
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), Error> {
        self.call(Call::Write, self.inner.store(batch)).await
    }

    async fn store_with_position(&self, batch: Vec<Inbound>, position: PositionWrite) -> Result<bool, Error> {
        self.call(Call::Write, self.inner.store_with_position(batch, position)).await
    }

    /// Has no delay, which would falsify the age. The real engines read their clock before they make a request.
    async fn set_watermark(&self, age: Duration) -> Result<(), Error> {
        self.inner.set_watermark(age).await
    }

    fn watermark(&self) -> Option<Timestamp> {
        self.inner.watermark()
    }

    async fn backlog(&self) -> Result<u64, Error> {
        self.call(Call::Renew, self.inner.backlog()).await
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.call(Call::Renew, self.inner.renew()).await
    }

    async fn release(&self) -> Result<(), Error> {
        self.call(Call::Renew, self.inner.release()).await
    }
}
