//! Queues, topics and sessions in the database of the store, so that one transaction settles a message and commits
//! all of its effects. Any number of hosts share them. `queues.sql` describes the tables.
//!
//! A host claims a lane for a lease on the database's clock (`claim`), reads and settles its messages (`lease`), and
//! proves with the claim's token in each transaction that the lane is still its own (`change`).

mod browse;
mod callers;
mod calls;
mod catalog;
pub(crate) mod change;
mod claim;
mod commit;
mod ingress;
mod inventory;
mod lane;
mod lease;
mod monitor;
mod send;
mod transport;
mod upkeep;
mod wake;

use std::{collections::HashSet, sync::Arc, time::Duration};

use catalog::Catalog;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use sprag_core::ids::{EndpointName, EntityName};
use sprag_sql::{SqlStore, common::fault::Fault, pool::Lender as _, together::Together};

use super::{
    OpenError, Options, PostgresStore,
    connections::{Connection, Connections},
};

/// The server ends a transaction whose host is silent for this long, so that a frozen host keeps no locks.
pub(super) const IDLE_LIMIT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct PostgresEngine(Arc<Inner>);

struct Inner {
    store: SqlStore,
    pool: Connections,
    catalog: RwLock<Arc<Catalog>>,
    wake: wake::Wake,
    fetches: Together<calls::Fetch>,
    renewals: Together<calls::Renew>,
    releases: Together<calls::Release>,
    routing: send::State,
    transport: transport::State,
    /// The sources whose delivery limit an endpoint enforces.
    keeps_exhausted: RwLock<HashSet<i32>>,
    upkeep_error: monitor::UpkeepError,
}

impl PostgresEngine {
    /// Connects, prepares the tables and starts the background tasks, which end with the last clone.
    pub async fn open(options: Options) -> Result<Self, OpenError> {
        let options = Options { idle_limit: options.idle_limit.or(Some(IDLE_LIMIT)), ..options };
        let connections = Connections::new(&options)?;
        let engine = Self(Arc::new(Inner {
            store: PostgresStore::open_on(connections.clone(), options).await?,
            wake: wake::Wake::start(connections.clone()),
            pool: connections,
            catalog: RwLock::default(),
            fetches: Together::new(2),
            renewals: Together::new(2),
            releases: Together::new(2),
            routing: send::State::default(),
            transport: transport::State::default(),
            keeps_exhausted: RwLock::default(),
            upkeep_error: monitor::UpkeepError::default(),
        }));
        let unavailable = |error: sprag_store::Error| OpenError::Unavailable(error.to_string());
        engine.load_catalog().await.map_err(unavailable)?;
        upkeep::rescue_stranded(&engine).await.map_err(unavailable)?;
        tokio::spawn(upkeep::run(Arc::downgrade(&engine.0)));
        Ok(engine)
    }

    pub fn store(&self) -> SqlStore {
        self.0.store.clone()
    }

    /// The engine of an endpoint whose records and inbox are in [`Self::store`].
    pub fn endpoint(&self, name: EndpointName, source: EntityName) -> Arc<dyn sprag_engine::Engine> {
        Arc::new(commit::Endpoint { name, claimer: claim::Claimer::new(self.clone(), source) })
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.0.catalog.read())
    }

    /// Runs `work` on a pooled connection, to its end even if the caller stops waiting.
    async fn call<T: Send + 'static>(
        &self,
        work: impl for<'c> FnOnce(Connection<'c>) -> BoxFuture<'c, Result<T, Fault>> + Send + 'static,
    ) -> Result<T, sprag_store::Error> {
        self.0.pool.call(|lease| work(lease.connection())).await
    }
}

fn transport_error(error: sprag_store::Error) -> sprag_transport::Error {
    use sprag_store::Error;
    match error {
        Error::Fenced => sprag_transport::Error::LockLost,
        Error::Invalid(text) | Error::Refused(text) => sprag_transport::Error::Refused(text),
        Error::Unavailable(text) => sprag_transport::Error::Unavailable(text),
        other => sprag_transport::Error::Unavailable(other.to_string()),
    }
}
