//! Takes leases on lanes.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sprag_core::ids::EntityName;
use sprag_sql::common::write::millis;
use sprag_transport::Error;
use tokio::{
    sync::Mutex,
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use super::{
    calls::without_flush,
    catalog::Entity,
    lane::Lane,
    lease::Lease,
    queues::{Queues, transport_error},
};
use crate::{
    connections::{Around, Step, Value},
    driver::now,
};

/// The longest delay after a lost notification or an expired lease.
pub(super) const POLL: Duration = Duration::from_millis(250);

/// Puts lanes with an expired lease first in line, and counts a delivery for the first active and the first parked
/// message of each. Successors may have run in the same batch; they are fetched singly, so that a second crash counts
/// against its cause.
const RECLAIM: &str = concat!(
    "WITH expired AS (UPDATE sprag_lane l SET token = NULL, ready_at = 0, single_until = (SELECT coalesce(max(seq), 0) \
     FROM (SELECT seq FROM sprag_message WHERE lane = l.lane AND part = 0 AND seq >= l.head ORDER BY seq LIMIT 64) m) \
     WHERE lane = ANY (ARRAY(SELECT lane FROM sprag_lane WHERE entity = $1 AND token IS NOT NULL AND ready_at <= ",
    now!(once),
    " FOR UPDATE SKIP LOCKED)) RETURNING lane, head) \
     UPDATE sprag_message SET deliveries = deliveries + 1 WHERE ctid = ANY (ARRAY(SELECT m.ctid FROM expired e, \
     LATERAL ((SELECT ctid FROM sprag_message WHERE lane = e.lane AND part = 0 AND seq >= e.head ORDER BY seq LIMIT 1) \
     UNION ALL (SELECT ctid FROM sprag_message WHERE lane = e.lane AND part = 2 ORDER BY parked_as, seq LIMIT 1)) m))"
);

macro_rules! claim_ready {
    ($condition:literal) => {
        concat!(
            "UPDATE sprag_lane SET token = $2, ready_at = $3 + ",
            now!(once),
            " WHERE lane = ANY (ARRAY(SELECT lane FROM sprag_lane WHERE entity = $1 AND token IS NULL AND ready_at <= ",
            now!(once),
            $condition,
            " ORDER BY ready_at, head, lane LIMIT (SELECT $4::bigint) FOR UPDATE SKIP LOCKED)) \
             RETURNING lane, head, single_until, state"
        )
    };
}

const CLAIM_READY: &str = claim_ready!("");
const CLAIM_READY_EXCEPT: &str = claim_ready!(" AND lane NOT IN (SELECT unnest($5::bytea[]))");

/// How long a host does not claim a lane that it has left to the others.
const AVOID: Duration = Duration::from_secs(2);

/// Lanes that this host has left to others. It would otherwise win them back, since it learns first of their release.
#[derive(Default)]
pub(super) struct Avoided(parking_lot::Mutex<Vec<(Lane, Instant)>>);

impl Avoided {
    pub(super) fn add(&self, lane: Lane) {
        self.0.lock().push((lane, Instant::now() + AVOID));
    }

    fn lanes(&self) -> Vec<Vec<u8>> {
        let (mut lanes, now) = (self.0.lock(), Instant::now());
        lanes.retain(|(_, until)| *until > now);
        lanes.iter().map(|(lane, _)| lane.0.clone()).collect()
    }
}

const CLAIM_NAMED: &str = concat!(
    "INSERT INTO sprag_lane AS l (entity, token, ready_at, lane) VALUES ($1, $2, $3 + ",
    now!(),
    ", $4) ON CONFLICT (lane) DO UPDATE SET token = EXCLUDED.token, ready_at = $3 + ",
    now!(),
    " WHERE l.token IS NULL RETURNING lane, head, single_until, state"
);

/// Like [`CLAIM_NAMED`], and writes the token into the state. See [`Lane::feed`].
const CLAIM_FEED: &str = concat!(
    "INSERT INTO sprag_lane AS l (entity, token, ready_at, lane, state) VALUES ($1, $2, $3 + ",
    now!(),
    ", $4, int8send($2)) ON CONFLICT (lane) DO UPDATE SET token = EXCLUDED.token, ready_at = $3 + ",
    now!(),
    ", state = EXCLUDED.state || coalesce(substring(l.state FROM 9), '') \
     WHERE l.token IS NULL RETURNING lane, head, single_until, state"
);

impl Queues {
    /// Takes the lane for the entity's lock duration, whether or not it has messages. `None`: it is held.
    pub(super) async fn acquire(&self, entity: &Arc<Entity>, lane: Lane) -> Result<Option<Lease>, Error> {
        self.reclaim(lane.entity()).await?;
        Ok(self.take(entity, CLAIM_NAMED, lane.entity(), vec![Box::new(lane.0)]).await?.pop())
    }

    /// Takes the lease of the queue's connector. `None`: it is held.
    pub(super) async fn acquire_feed(&self, queue: &Arc<Entity>) -> Result<Option<Lease>, Error> {
        let lane = Lane::feed(queue.id);
        self.reclaim(lane.entity()).await?;
        Ok(self.take(queue, CLAIM_FEED, lane.entity(), vec![Box::new(lane.0)]).await?.pop())
    }

    async fn reclaim(&self, entity: i32) -> Result<(), Error> {
        self.rows(RECLAIM, vec![Box::new(entity)]).await.map(drop).map_err(transport_error)
    }

    async fn take(
        &self,
        entity: &Arc<Entity>,
        sql: &'static str,
        id: i32,
        which: Vec<Value<'static>>,
    ) -> Result<Vec<Lease>, Error> {
        let (queues, entity) = (self.clone(), Arc::clone(entity));
        let leases = self.call(move |connection| {
            Box::pin(async move {
                let token = queues.new_token();
                let began = Instant::now();
                let duration = millis(entity.spec.lock_duration);
                let mut claim = Step { sql, values: vec![Box::new(id), Box::new(token), Box::new(duration)] };
                claim.values.extend(which);
                let rows = connection.together(Around::Both, &[without_flush(), claim]).await?.remove(1);
                rows.iter().map(|row| Lease::new(&queues, &entity, token, began, row)).collect()
            })
        });
        leases.await.map_err(transport_error)
    }

    async fn claim_ready(
        self,
        entity: Arc<Entity>,
        max: usize,
        reclaim: bool,
        avoided: Arc<Avoided>,
    ) -> Result<Vec<Lease>, Error> {
        if reclaim {
            self.reclaim(entity.id).await?;
        }
        let max = i64::try_from(max).unwrap_or(i64::MAX);
        loop {
            let (sql, which): (_, Vec<Value<'static>>) = match avoided.lanes() {
                lanes if lanes.is_empty() => (CLAIM_READY, vec![Box::new(max)]),
                lanes => (CLAIM_READY_EXCEPT, vec![Box::new(max), Box::new(lanes)]),
            };
            let mut leases = self.take(&entity, sql, entity.id, which).await?;
            leases.sort_by_key(Lease::head);
            // Large messages are read only when the worker has room for them.
            let may_be_large = entity.spec.max_message_size > sprag_engine::SMALL_FETCH;
            if entity.spec.requires_session || may_be_large || leases.is_empty() {
                return Ok(leases);
            }
            // Callers fetch single messages one claim after another, which would take a round trip each.
            let found = join_all(leases.iter().map(Lease::prefetch)).await;
            let mut found = found.into_iter();
            leases.retain(|_| found.next() == Some(true));
            if !leases.is_empty() {
                return Ok(leases);
            }
        }
    }
}

/// Claims the ready lanes of one source. Dropping it releases what a cancelled call has claimed.
pub(super) struct Claimer {
    pub(super) queues: Queues,
    pub(super) source: EntityName,
    pub(super) avoided: Arc<Avoided>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// Outlives a cancelled call, and is finished by the next.
    request: Option<JoinHandle<Result<Vec<Lease>, Error>>>,
    reclaimed_at: Option<Instant>,
}

impl Claimer {
    pub(super) fn new(queues: Queues, source: EntityName) -> Self {
        Self { queues, source, avoided: Arc::default(), progress: Mutex::default() }
    }

    /// Up to `max` leases, or none after `wait`. A session may turn out to have no messages.
    pub(super) async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Lease>, Error> {
        let began = Instant::now();
        let Progress { request, reclaimed_at } = &mut *self.progress.lock().await;
        loop {
            let entity = self.queues.catalog().source(&self.source)?;
            let mut woken = self.queues.0.wake.subscribe(entity.id);
            let is_resumed = request.is_some();
            let running = request.get_or_insert_with(|| {
                let reclaim = reclaimed_at.is_none_or(|at| at.elapsed() >= POLL);
                if reclaim {
                    *reclaimed_at = Some(Instant::now());
                }
                tokio::spawn(self.queues.clone().claim_ready(entity, max, reclaim, Arc::clone(&self.avoided)))
            });
            let result = running.await;
            *request = None;
            let mut leases = result.map_err(|error| Error::Unavailable(format!("claiming was aborted: {error}")))??;
            leases.truncate(max);
            if leases.is_empty() && is_resumed {
                continue;
            }
            let left = wait.saturating_sub(began.elapsed());
            if !leases.is_empty() || left.is_zero() {
                return Ok(leases);
            }
            tokio::select! {
                _ = woken.changed() => {}
                () = sleep_until(Instant::now() + left.min(POLL)) => {}
            }
        }
    }

    /// Releases what a cancelled call has claimed.
    pub(super) async fn suspend(&self) {
        let Some(request) = self.progress.lock().await.request.take() else { return };
        // A failed request has claimed nothing, or its leases expire.
        if let Ok(Ok(leases)) = request.await {
            join_all(leases.iter().map(Lease::abandon)).await;
        }
    }
}
