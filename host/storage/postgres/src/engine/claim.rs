//! Takes leases on lanes.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sprag_sql::common::write::millis;
use sprag_transport::Error;
use tokio::time::Instant;

use super::{
    awaited::Target,
    calls::without_flush,
    catalog::Entity,
    floors::{Floors, ranges},
    lane::Lane,
    lease::Lease,
    prefetch,
    queues::{Queues, transport_error},
};
use crate::{
    connections::{Around, Step, Value},
    driver::{ReadColumn as _, now},
};

/// The longest delay after a lost notification or an expired lease.
pub(super) const POLL: Duration = Duration::from_millis(250);

/// Puts lanes with an expired lease first in line, and counts a delivery for the first active and the first parked
/// message of each. Successors may have run in the same batch; they are fetched singly, so that a second crash counts
/// against its cause.
const RECLAIM: &str = concat!(
    "WITH expired AS (UPDATE sprag_lane l SET token = NULL, ready_at = 0, single_until = (SELECT coalesce(max(seq), 0) \
     FROM (SELECT seq FROM sprag_message WHERE lane = l.lane AND part = 0 AND seq >= l.head ORDER BY seq LIMIT 64) m) \
     WHERE lane = ANY (ARRAY(SELECT e.lane FROM ",
    ranges!("$2", "$3", "$4", now!(once)),
    ", LATERAL (SELECT lane FROM sprag_lane WHERE entity = $1 AND token IS NOT NULL AND ready_at BETWEEN low AND high \
     FOR UPDATE SKIP LOCKED) e)) RETURNING lane, head) \
     UPDATE sprag_message SET deliveries = deliveries + 1 WHERE ctid = ANY (ARRAY(SELECT m.ctid FROM expired e, \
     LATERAL ((SELECT ctid FROM sprag_message WHERE lane = e.lane AND part = 0 AND seq >= e.head ORDER BY seq LIMIT 1) \
     UNION ALL (SELECT ctid FROM sprag_message WHERE lane = e.lane AND part = 2 ORDER BY parked_as, seq LIMIT 1)) m))"
);

fn reclaim_step(floors: &Floors, entity: i32) -> Step<'static> {
    let (floors, open) = floors.watch(entity);
    let mut values: Vec<Value<'static>> = vec![Box::new(entity), Box::new(floors.held)];
    values.extend(open.values());
    Step { sql: RECLAIM, values }
}

/// Does not wait for the disk: see [`without_flush`]. `sprag.lease_end` is for [`prefetch::after_claim`].
macro_rules! claim {
    ($($lanes:expr),+) => {
        concat!(
            "UPDATE sprag_lane SET token = $2, ready_at = (SELECT set_config('sprag.lease_end', ($3 + ",
            now!(),
            ")::text, false)::bigint WHERE set_config('synchronous_commit', 'off', true) = 'off') WHERE lane = ANY (",
            $($lanes,)+
            ") RETURNING lane, head, single_until, state"
        )
    };
}

macro_rules! oldest {
    ($condition:literal, $limit:literal) => {
        concat!(
            "ARRAY(SELECT o.lane FROM ",
            ranges!("$5", "$6", "$7", now!(once)),
            ", LATERAL (SELECT lane FROM sprag_lane WHERE entity = $1 AND token IS NULL \
             AND ready_at BETWEEN low AND high",
            $condition,
            " ORDER BY ready_at, head, lane LIMIT (",
            $limit,
            ") FOR UPDATE SKIP LOCKED) o LIMIT (",
            $limit,
            "))"
        )
    };
}

/// The lane of a row `q` of [`target_columns`]. With a constant part, the planner may scan all active messages.
macro_rules! target_lane {
    () => {
        "coalesce(q.lane, (SELECT lane FROM sprag_message \
         WHERE entity = $1 AND part = (SELECT 0) AND seq = q.seq LIMIT 1))"
    };
}

const CLAIM_OLDEST: &str = claim!(oldest!("", "SELECT $4::bigint"));

/// Takes the awaited lanes, and fills up with the oldest. `$8` are the avoided lanes. `coalesce` keeps the planner from
/// searching the index of all ready lanes for each awaited one.
const CLAIM_SELECTED: &str = concat!(
    "WITH awaited AS MATERIALIZED (SELECT l.lane FROM unnest((SELECT $9::bytea[]), $10::bigint[]) AS q(lane, seq), \
     LATERAL (SELECT lane FROM sprag_lane WHERE lane = ",
    target_lane!(),
    " AND coalesce(token IS NULL AND lane <> ALL ((SELECT $8::bytea[])::bytea[]) AND ready_at <= ",
    now!(once),
    ", false) LIMIT 1 FOR UPDATE SKIP LOCKED) l) ",
    claim!(
        "ARRAY(SELECT lane FROM awaited) || ",
        oldest!(
            " AND lane NOT IN (SELECT unnest((SELECT $8)) UNION ALL SELECT lane FROM awaited)",
            "SELECT greatest($4::bigint - count(*), 0) FROM awaited"
        )
    )
);

/// The targets whose lane is ready or has an expired lease.
const FIND_READY: &str = concat!(
    "SELECT q.lane, q.seq FROM unnest((SELECT $2::bytea[]), $3::bigint[]) AS q(lane, seq) \
     WHERE (SELECT ready_at FROM sprag_lane WHERE lane = ",
    target_lane!(),
    ") <= ",
    now!(once)
);

fn target_columns(targets: Vec<Target>) -> [Value<'static>; 2] {
    let split = |target| match target {
        Target::Lane(lane) => (Some(lane.0), None),
        Target::Message(sequence) => (None, Some(sequence)),
    };
    let (lanes, sequences): (Vec<_>, Vec<_>) = targets.into_iter().map(split).unzip();
    [Box::new(lanes), Box::new(sequences)]
}

/// The lanes that one claim takes, if they are ready.
pub(super) struct Selection {
    pub(super) awaited: Vec<Target>,
    /// The oldest lanes are added until there are this many in all.
    pub(super) fill_to: usize,
    /// Whether to end expired leases first, even if the last poll found none.
    pub(super) reclaims: bool,
    pub(super) avoided: Arc<Avoided>,
}

impl Selection {
    /// The last statement returns the claimed lanes.
    fn steps(&self, floors: &Floors, entity: &Entity, token: i64) -> Vec<Step<'static>> {
        let (entity_floors, open) = floors.watch(entity.id);
        let mut values: Vec<Value<'static>> = vec![
            Box::new(entity.id),
            Box::new(token),
            Box::new(millis(entity.spec.lock_duration)),
            Box::new(i64::try_from(self.fill_to).unwrap_or(i64::MAX)),
            Box::new(entity_floors.ready),
        ];
        values.extend(open.values());
        let mut claim = Step { sql: CLAIM_OLDEST, values };
        let avoided = self.avoided.lanes();
        if !avoided.is_empty() || !self.awaited.is_empty() {
            claim.sql = CLAIM_SELECTED;
            claim.values.push(Box::new(avoided));
            claim.values.extend(target_columns(self.awaited.clone()));
        }
        let reclaim = (self.reclaims || entity_floors.has_expired_lease).then(|| reclaim_step(floors, entity.id));
        reclaim.into_iter().chain([claim]).collect()
    }
}

/// How long a host does not claim a lane that it has left to the others.
const AVOID: Duration = Duration::from_secs(2);

/// Lanes that this host has left to others. It would otherwise win them back, since it learns first of their release.
#[derive(Default)]
pub(super) struct Avoided(parking_lot::Mutex<Vec<(Lane, Instant)>>);

impl Avoided {
    pub(super) fn add(&self, lane: Lane) {
        self.0.lock().push((lane, Instant::now() + AVOID));
    }

    pub(super) fn contains(&self, lane: &Lane) -> bool {
        self.0.lock().iter().any(|(avoided, until)| avoided == lane && *until > Instant::now())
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

impl Queues {
    /// Takes the lane for the entity's lock duration, whether or not it has messages. `None`: it is held.
    pub(super) async fn acquire(&self, entity: &Arc<Entity>, lane: Lane) -> Result<Option<Lease>, Error> {
        self.reclaim(lane.entity()).await?;
        Ok(self.take(entity, CLAIM_NAMED, lane.entity(), vec![Box::new(lane.0)]).await?.pop())
    }

    async fn reclaim(&self, entity: i32) -> Result<(), Error> {
        let Step { sql, values } = reclaim_step(&self.0.floors, entity);
        self.rows(sql, values).await.map(drop).map_err(transport_error)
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

    /// Gives a hint for each of the targets that is ready.
    pub(super) async fn find_ready(&self, entity: i32, targets: Vec<Target>) -> Result<(), sprag_store::Error> {
        let mut values: Vec<Value<'static>> = vec![Box::new(entity)];
        values.extend(target_columns(targets));
        for row in self.rows(FIND_READY, values).await? {
            let target = match row.read(0)? {
                Some(lane) => Target::Lane(Lane(lane)),
                None => Target::Message(row.read(1)?),
            };
            self.0.awaited.hint(entity, target);
        }
        Ok(())
    }

    /// Claims and prefetches in one round trip.
    async fn take_selected(&self, entity: &Arc<Entity>, selection: &Selection) -> Result<Vec<Lease>, Error> {
        let token = self.new_token();
        let steps = selection.steps(&self.0.floors, entity, token);
        self.0.floors.count_claim();
        let around = if steps.len() > 1 { Around::Both } else { Around::Nothing };
        let queues = self.clone();
        let entity = Arc::clone(entity);
        let leases = self.call(move |connection| {
            Box::pin(async move {
                let began = Instant::now();
                let query = prefetch::after_claim(entity.id, token);
                let (results, messages) = connection.together_then_prefetch(around, &steps, Some(&query)).await?;
                let mut messages = prefetch::by_lane(messages);
                let mut leases = Vec::new();
                for row in &results[steps.len() - 1] {
                    let lease = Lease::new(&queues, &entity, token, began, row)?;
                    lease.keep_next_row(messages.remove(&lease.lane), began);
                    leases.push(lease);
                }
                Ok(leases)
            })
        });
        leases.await.map_err(transport_error)
    }

    pub(super) async fn claim_ready(&self, entity: &Arc<Entity>, selection: &Selection) -> Result<Vec<Lease>, Error> {
        loop {
            let mut leases = self.take_selected(entity, selection).await?;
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
