//! The engine's public handle.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Weak},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EntityName},
    message::LockToken,
};
use sprag_sql::SqlStore;
use sprag_store::membership::Membership;
use tokio::{sync::OnceCell, task::JoinSet};

use super::{
    claimer::Claimer, commit::Endpoint, lane_poll, lease::Lease, liveness, local_claims::LocalClaims, queues::Queues,
    steps, upkeep,
};
use crate::{
    options::{IDLE_LIMIT, OpenError, Options},
    pool::Connections,
    schema::Purpose,
    store::PostgresStore,
};

/// Cheap to clone.
#[derive(Clone)]
pub struct PostgresEngine {
    pub(super) queues: Queues,
    pub(super) receivers: Arc<Receivers>,
    local_claims: Arc<Mutex<HashMap<EndpointName, Weak<LocalClaims>>>>,
    liveness: Arc<OnceCell<JoinSet<()>>>,
}

/// The state of those who receive through the transport traits.
#[derive(Default)]
pub(super) struct Receivers {
    /// The leases of unsettled messages without sessions.
    pub(super) received: Mutex<HashMap<LockToken, Arc<Lease>>>,
    /// Of the receivers that wait on an entity, one at a time polls the database.
    pub(super) turns: Mutex<HashMap<i32, Arc<tokio::sync::Mutex<()>>>>,
}

impl PostgresEngine {
    /// Connects, prepares the tables and starts the background tasks, which end with the last clone.
    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub fn open(options: Options) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let options = Options { idle_limit: options.idle_limit.or(Some(IDLE_LIMIT)), ..options };
            let engine = Self::connect(options, Purpose::Host).await?;
            let inner = &engine.queues.0;
            tokio::spawn(upkeep::run(Arc::downgrade(inner)));
            tokio::spawn(lane_poll::run(Arc::downgrade(inner), Arc::clone(&inner.floors)));
            Ok(engine)
        })
    }

    pub(super) async fn connect(options: Options, purpose: Purpose) -> Result<Self, OpenError> {
        let connections = Connections::new(&options)?;
        let queues = Queues::new(PostgresStore::prepare(connections.clone(), options, purpose).await?, connections);
        queues.load_catalog().await.map_err(|error| OpenError::Unavailable(error.to_string()))?;
        Ok(Self { queues, receivers: Arc::default(), local_claims: Arc::default(), liveness: Arc::default() })
    }

    /// From now until the last clone is dropped, shows the other hosts that this one is alive, and releases the locks of
    /// those that die. Where that is impossible, it logs the reason, and locks last until they expire.
    pub async fn join(&self) -> Membership {
        let start = async {
            let mut tasks = liveness::start(&self.queues).await;
            tasks.spawn(steps::keep_copying(self.queues.clone()));
            tasks
        };
        self.liveness.get_or_init(|| start).await;
        self.queues.membership().clone()
    }

    pub fn store(&self) -> SqlStore {
        self.queues.0.store.clone()
    }

    /// The engine of an endpoint whose records and inbox are in [`Self::store`].
    pub fn endpoint(&self, name: EndpointName, source: EntityName) -> Arc<dyn sprag_engine::Engine> {
        self.queues.0.served.write().insert(name.clone());
        let claimer = Claimer::new(self.queues.clone(), source);
        self.local_claims.lock().insert(name.clone(), Arc::downgrade(&claimer.local));
        Arc::new(Endpoint { name, claimer, conflicts: Arc::default() })
    }

    pub(super) fn local_claims(&self, endpoint: &EndpointName) -> Option<Arc<LocalClaims>> {
        self.local_claims.lock().get(endpoint)?.upgrade()
    }

    /// Names the destinations on other brokers. Messages published to them always go to the outbox.
    pub fn set_external(&self, destinations: BTreeSet<EntityName>) {
        *self.queues.0.external.write() = destinations;
    }
}
