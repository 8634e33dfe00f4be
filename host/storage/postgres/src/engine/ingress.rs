//! The PostgreSQL engine's side of connectors. A feed is a lease on a lane without messages.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_engine::{Error, Feed, Inbound, Ingress, POSITIONS, PositionWrite};
use sprag_entities::Prepared;
use sprag_macros::async_trait;
use sprag_sql::common::write;
use sprag_store::{Error as StoreError, prelude::*};

use super::{
    calls::without_flush,
    catalog::{Catalog, Entity},
    change::Change,
    handle::PostgresEngine,
    lane::{Lane, part},
    lease::Lease,
    pending_input::stored_watermark,
    queues::transport_error,
};
use crate::connections::Step;

const SET_WATERMARK: &str =
    "UPDATE sprag_lane SET state = int8send(token) || int8send($3) WHERE lane = $1 AND token = $2 RETURNING 1";

struct QueueFeed {
    lease: Lease,
    watermark: Mutex<Option<Timestamp>>,
}

#[async_trait]
impl Ingress for PostgresEngine {
    async fn acquire(&self, queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, Error> {
        let queue = self.queues.entity(queue).await?;
        let Some(lease) = self.queues.acquire(&queue, Lane::feed(queue.id)).await? else { return Ok(None) };
        let watermark = Mutex::new(lease.state().await?.and_then(|state| stored_watermark(&state)));
        Ok(Some(Arc::new(QueueFeed { lease, watermark })))
    }
}

impl QueueFeed {
    async fn route_and_commit<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        batch: Vec<Inbound>,
        commit: impl Fn(Change) -> F,
    ) -> Result<T, Error> {
        let prepare = |inbound: Inbound| Ok((Prepared::new(inbound.message)?, inbound.rejection));
        let batch = batch.into_iter().map(prepare).collect::<Result<Vec<_>, Error>>()?;
        let route = |catalog: &Catalog, queue: &Entity| {
            queue.spec.check_destination()?;
            // Any free space admits the batch, because one that exceeds the whole limit would be retried forever.
            catalog.check_room(queue.index(), 1).map_err(Error::Full)?;
            batch.iter().map(|(message, rejection)| catalog.route_fed(queue, message, rejection.as_ref())).collect()
        };
        self.lease.queues.route_and_commit(&self.lease.entity.spec.name, &route, commit).await
    }

    async fn commit_with_position(&self, change: Change, position: &PositionWrite) -> Result<bool, StoreError> {
        let namespace = POSITIONS.into();
        let write = write::Prepared::new(&namespace, position.to_store_write())?;
        match self.lease.commit(change, vec![write], None).await {
            Ok(_) => Ok(true),
            // A stale route is a conflict too. It leaves the position unchanged, and is repeated with a fresh catalog.
            Err(conflict @ StoreError::StateConflict) => {
                let stored = self.lease.queues.0.store.state_get(&namespace, &position.key).await?;
                let version = stored.map(|row| row.version).unwrap_or_default();
                if version == position.version { Err(conflict) } else { Ok(false) }
            }
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl Feed for QueueFeed {
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), Error> {
        self.route_and_commit(batch, |change| self.lease.commit(change, Vec::new(), None)).await.map(drop)
    }

    async fn store_with_position(&self, batch: Vec<Inbound>, position: PositionWrite) -> Result<bool, Error> {
        self.route_and_commit(batch, |change| self.commit_with_position(change, &position)).await
    }

    /// Does not wait for the disk: a lost watermark only delays timers until the next one.
    async fn set_watermark(&self, age: Duration) -> Result<(), Error> {
        let Lease { queues, lane, token, .. } = &self.lease;
        let at = queues.catalog().observed.now().before(age);
        let update =
            Step { sql: SET_WATERMARK, values: vec![Box::new(lane.0.clone()), Box::new(*token), Box::new(at.0)] };
        let results = queues.transaction(vec![without_flush(), update]).await.map_err(transport_error)?;
        if results[1].is_empty() {
            return Err(Error::LockLost);
        }
        *self.watermark.lock() = Some(at);
        Ok(())
    }

    fn watermark(&self) -> Option<Timestamp> {
        *self.watermark.lock()
    }

    async fn backlog(&self) -> Result<u64, Error> {
        self.lease.queues.count_through(self.lease.entity.id, part::ACTIVE).await.map_err(transport_error)
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.lease.renew().await
    }

    async fn release(&self) -> Result<(), Error> {
        match self.lease.release(Duration::ZERO).await {
            Err(Error::LockLost) => Ok(()),
            result => result,
        }
    }
}
