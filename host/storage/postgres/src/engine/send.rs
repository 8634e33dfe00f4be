//! Sends and publishes messages.
//!
//! Routing uses the cached catalog, so a send is one round trip. The insert verifies the cache and fails with a
//! conflict if it was stale. Only a route with a size limit is preceded by a read.

mod guarded;
mod rows;
mod status;

use std::{
    collections::{BTreeSet, HashSet},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use parking_lot::{Mutex, RwLock};
pub(super) use rows::{Routed, check_sequence, id_hash, receipts, steps};
use sprag_core::{ids::EntityName, message::Message, run::Outgoing};
use sprag_entities::Prepared;
use sprag_sql::{
    common::{
        fault::TRIES,
        write::{self, Key, QueueChange as _},
    },
    sql_store::calls::{Call, Results},
    together::Together,
};
use sprag_transport::{Error, Receipt};
pub(super) use status::{Observed, Status};

use super::{
    PostgresEngine,
    catalog::{Catalog, Entity},
    change::{self, Change},
    transport_error,
};
use crate::connections::{Around, Connections, Lease};

/// For this long after a message for a local entity went to the outbox, publishing reads the outbox first. That is
/// cheaper than a conflict, which runs the handler again.
const VERIFY_FOR: Duration = Duration::from_secs(300);

pub(super) struct State {
    inserts: Together<Insert>,
    statuses: Together<status::ReadStatus>,
    external: RwLock<BTreeSet<EntityName>>,
    last_outboxed: Mutex<Option<Instant>>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            inserts: Together::new(2),
            statuses: Together::new(1),
            external: RwLock::default(),
            last_outboxed: Mutex::default(),
        }
    }
}

struct Insert(Change);

#[async_trait]
impl Call for Insert {
    type Pool = Connections;
    type Output = Vec<Receipt>;
    const CAN_FAIL_ALONE: bool = true;

    /// Limits a transaction to about 4 MiB.
    fn weight(&self) -> usize {
        self.0.bytes().div_ceil(8 << 10)
    }

    async fn run(lease: &mut Lease, calls: &[Self]) -> Results<Vec<Receipt>> {
        let steps = change::steps(&Vec::from_iter(calls.iter().map(|call| (&call.0, true))));
        let mut tries = 1;
        let results = loop {
            match lease.connection().together(Around::Both, &steps).await {
                Err(fault) if fault.may_be_repeated() && tries < TRIES => tries += 1,
                result => break result?,
            }
        };
        let mut receipts = receipts(calls.iter().flat_map(|call| &call.0.sends), &results)?.into_iter();
        Ok(calls.iter().map(|call| Ok(receipts.by_ref().take(call.0.sends.len()).collect())).collect())
    }
}

type Route<'a> = &'a (dyn Fn(&Catalog, &Entity) -> Result<Vec<Routed>, Error> + Sync);

impl PostgresEngine {
    /// Names the destinations on other brokers. Messages published to them always go to the outbox.
    pub fn set_external(&self, destinations: BTreeSet<EntityName>) {
        *self.0.routing.external.write() = destinations;
    }

    pub(super) async fn send_messages(&self, name: &EntityName, messages: Vec<Message>) -> Result<Vec<Receipt>, Error> {
        let messages = messages.into_iter().map(Prepared::new).collect::<Result<Vec<_>, _>>()?;
        self.route_and_commit(name, &|catalog, entity| catalog.route_sent(entity, &messages), |it| self.insert(it))
            .await
    }

    pub(super) async fn send_own(&self, name: &EntityName, message: Message) -> Result<(), Error> {
        let entity = self.entity(name).await?;
        let sends = vec![self.catalog().route_own(&entity, message)?];
        self.insert(Change { sends, ..Change::default() }).await.map(drop).map_err(transport_error)
    }

    async fn insert(&self, change: Change) -> Result<Vec<Receipt>, sprag_store::Error> {
        if change.sends.is_empty() {
            return Ok(Vec::new());
        }
        let destinations = change.destinations();
        let receipts = Insert(change).submit(&self.0.routing.inserts, &self.0.pool).await?;
        self.0.wake.notify(destinations);
        Ok(receipts)
    }

    /// Repeats after each concurrent declaration, and never refuses on the evidence of a stale catalog.
    pub(super) async fn route_and_commit<T, F: Future<Output = Result<T, sprag_store::Error>>>(
        &self,
        name: &EntityName,
        route: Route<'_>,
        commit: impl Fn(Change) -> F,
    ) -> Result<T, Error> {
        let mut refresh = self.catalog().needs_sizes(name);
        loop {
            if refresh {
                self.load_catalog().await.map_err(transport_error)?;
            }
            let catalog = self.catalog();
            match catalog.get(name).and_then(|entity| route(&catalog, &entity)) {
                Ok(sends) => match commit(Change { sends, ..Change::default() }).await {
                    Err(sprag_store::Error::StateConflict) => {}
                    result => return result.map_err(transport_error),
                },
                Err(error) if refresh => return Err(error),
                Err(_) => {}
            }
            refresh = true;
        }
    }

    /// Splits a handler's messages into those that its commit inserts and those for the outbox. Unless `verify` is set,
    /// the commit may fail with a conflict, after which the caller sets it.
    pub(super) async fn route_published(
        &self,
        outgoing: Vec<Outgoing>,
        verify: bool,
    ) -> Result<(Vec<Routed>, Vec<Outgoing>), Error> {
        let (state, catalog) = (&self.0.routing, self.catalog());
        // A timer stays in the engine even if its source has the name of an external destination.
        let is_external = |it: &Outgoing| state.external.read().contains(&it.entity) && !it.message.is_timer();
        let (mut outbox, local): (Vec<_>, Vec<_>) = outgoing.into_iter().partition(is_external);
        let verify = verify || state.last_outboxed.lock().is_some_and(|at| at.elapsed() < VERIFY_FOR);
        let route_unverified = |it: &Outgoing| {
            if verify || catalog.needs_sizes(&it.entity) {
                return Ok(None);
            }
            let mut routed = catalog.route_outgoing(it)?;
            routed.iter_mut().for_each(|routed| routed.outbox_lane = outbox_lane(it));
            Ok::<_, Error>(routed)
        };
        if let Ok(Some(direct)) = local.iter().map(route_unverified).collect() {
            return Ok((direct, outbox));
        }
        let lanes = local.iter().filter_map(outbox_lane).collect();
        let status = self.observe(lanes).await.map_err(transport_error)?;
        let (catalog, mut direct, mut diverted) = (self.catalog(), Vec::new(), HashSet::new());
        for outgoing in local {
            let lane = outbox_lane(&outgoing);
            let must_wait = lane.as_ref().is_some_and(|lane| status.outboxed.contains(lane) || diverted.contains(lane));
            match catalog.route_outgoing(&outgoing)? {
                Some(routed) if !must_wait => direct.push(routed),
                _ => {
                    diverted.extend(lane);
                    outbox.push(outgoing);
                    *state.last_outboxed.lock() = Some(Instant::now());
                }
            }
        }
        Ok((direct, outbox))
    }
}

/// The outbox rows that the message must not overtake.
fn outbox_lane(Outgoing { entity, message }: &Outgoing) -> Option<Key> {
    message.session_id.as_ref().filter(|_| !message.is_timer()).map(|session| write::lane(entity, session))
}

impl Catalog {
    fn needs_sizes(&self, name: &EntityName) -> bool {
        self.topology.position(name).is_some_and(|index| self.is_limited(index))
    }

    fn route_sent(&self, entity: &Entity, messages: &[Prepared]) -> Result<Vec<Routed>, Error> {
        entity.spec.check_destination()?;
        messages.iter().try_for_each(|it| entity.spec.accepts(&it.message, it.size.into()))?;
        self.check_room(entity.index(), messages.iter().map(|it| u64::from(it.size)).sum()).map_err(Error::Full)?;
        messages.iter().map(|it| self.route(|router, sink| router.send(sink, entity.index(), it))).collect()
    }

    /// `None` if the destination refuses the message. The relay then retries it from the outbox and reports why.
    fn route_outgoing(&self, Outgoing { entity: name, message }: &Outgoing) -> Result<Option<Routed>, Error> {
        match self.get(name) {
            Ok(entity) if message.is_timer() => Ok(self.route_own(&entity, message.clone()).ok()),
            Ok(entity) if entity.spec.topic_name().is_none() => {
                Ok(self.route_sent(&entity, &[Prepared::new(message.clone())?]).ok().and_then(|mut one| one.pop()))
            }
            _ => Err(Error::Refused(format!("there is no queue or topic {name:?} to send to"))),
        }
    }
}
