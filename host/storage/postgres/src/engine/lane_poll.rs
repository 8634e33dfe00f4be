//! One statement per host finds the sources that have a lane to claim, wakes their claimers, and raises the
//! [floors](super::floors). An idle claimer therefore sends nothing.
//!
//! A *full poll* ignores the floors. It finds the lanes that their rules do not cover: after a crash of the server has
//! undone a claim, or after its clock has gone back.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use sprag_store::Error;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{
    claim::POLL,
    floors::{EntityFloors, Floors, LOWEST, OpenTransactions, PollResult, ranges},
    queues::{Inner, Queues},
};
use crate::{
    connections::column,
    driver::{ReadColumn as _, now},
};

/// The shortest time between two polls.
const SPACING: Duration = Duration::from_millis(5);
/// Within these limits, full polls take a hundredth of the time.
const MIN_FULL_PAUSE: Duration = Duration::from_secs(10);
const MAX_FULL_PAUSE: Duration = Duration::from_secs(60);

/// The earliest time that has passed, in each range. With a constant limit, the planner may sort a backlog.
macro_rules! earliest {
    ($floor:literal, $condition:literal) => {
        concat!(
            "ARRAY(SELECT l.ready_at FROM ",
            ranges!($floor, "$5", "$6", now!(once)),
            ", LATERAL (SELECT ready_at FROM sprag_lane WHERE entity = q.entity AND ",
            $condition,
            " AND ready_at BETWEEN low AND high ORDER BY ready_at LIMIT (SELECT 1)) l)"
        )
    };
}

/// The first row has the time and the open transactions. A snapshot lists only those below its `xmax`, and the `age` of
/// that id is the number of later ones.
const POLL_LANES: &str = concat!(
    "SELECT 0, NULL::bigint[], NULL::bigint[], (extract(epoch FROM now()) * 1000)::bigint, \
     ARRAY(SELECT pg_snapshot_xip(s)::text UNION ALL \
     SELECT (pg_snapshot_xmax(s)::text::bigint + generate_series(0, age(pg_snapshot_xmax(s)::xid) - 1))::text) \
     FROM pg_current_snapshot() AS s UNION ALL SELECT q.entity, ",
    earliest!("q.ready", "token IS NULL"),
    ", ",
    earliest!("q.held", "token IS NOT NULL"),
    ", coalesce((SELECT seq FROM sprag_message WHERE entity = q.entity AND part = (SELECT 0) AND seq >= q.message \
     ORDER BY seq LIMIT (SELECT 1)), pg_sequence_last_value('sprag_sequence'), 0), NULL \
     FROM unnest((SELECT $1::int[]), (SELECT $2::bigint[]), (SELECT $3::bigint[]), (SELECT $4::bigint[])) \
     AS q(entity, ready, held, message)"
);

/// Ends with the engine. Ordinary polls continue during a full one, which is slow under an old snapshot.
pub(super) async fn run(inner: Weak<Inner>, floors: Arc<Floors>) {
    let in_doubt = Notify::new();
    tokio::select! {
        () = poll_from_floors(&inner, &floors, &in_doubt) => {}
        () = poll_fully(&inner, &floors, &in_doubt) => {}
    }
}

async fn poll_from_floors(inner: &Weak<Inner>, floors: &Floors, in_doubt: &Notify) {
    let mut has_failed = false;
    let mut known_listener = None;
    while let Some(queues) = inner.upgrade().map(Queues) {
        let previous = floors.latest();
        // A crash of the server also ends the listener's connection.
        let listener = queues.0.wake.listener().map(|backend| backend.started_at);
        match read(&queues, &previous).await {
            Ok((result, claimable)) => {
                if has_failed || listener != known_listener || result.time < previous.time {
                    in_doubt.notify_one();
                }
                has_failed = false;
                known_listener = listener;
                // A full poll may have lowered the floors meanwhile.
                if Arc::ptr_eq(&floors.latest().open, &previous.open) {
                    floors.replace(result);
                }
                queues.0.wake.wake_locally(claimable);
            }
            Err(error) => {
                tracing::debug!(%error, "cannot poll for ready lanes; each claimer tries for itself");
                has_failed = true;
                queues.0.wake.wake_locally(previous.entities.into_keys());
            }
        }
        drop(queues);
        _ = timeout(POLL.saturating_sub(SPACING), floors.poll_early.notified()).await;
        sleep(SPACING).await;
    }
}

async fn poll_fully(inner: &Weak<Inner>, floors: &Floors, in_doubt: &Notify) {
    let mut pause = MIN_FULL_PAUSE;
    loop {
        _ = timeout(pause, in_doubt.notified()).await;
        let Some(queues) = inner.upgrade().map(Queues) else { return };
        let mut previous = floors.latest();
        for entity in previous.entities.values_mut() {
            *entity = EntityFloors { empty_at: entity.empty_at, ..EntityFloors::default() };
        }
        let began = Instant::now();
        match read(&queues, &previous).await {
            Ok((result, claimable)) => {
                floors.replace(result);
                queues.0.wake.wake_locally(claimable);
                pause = (began.elapsed() * 100).clamp(MIN_FULL_PAUSE, MAX_FULL_PAUSE);
            }
            Err(error) => {
                tracing::debug!(%error, "a full poll for ready lanes failed; it will be repeated");
                // After a crash of the server, lanes stay hidden until a full poll succeeds.
                pause = (began.elapsed() * 10).clamp(POLL, MAX_FULL_PAUSE);
            }
        }
    }
}

/// Also returns the sources that have a ready lane or an expired lease.
async fn read(queues: &Queues, previous: &PollResult) -> Result<(PollResult, Vec<i32>), Error> {
    if previous.entities.is_empty() {
        return Ok((previous.clone(), Vec::new()));
    }
    let watched = Vec::from_iter(previous.entities.iter().map(|(id, floors)| (*id, *floors)));
    let mut values = vec![
        column(&watched, |it| it.0),
        column(&watched, |it| it.1.ready),
        column(&watched, |it| it.1.held),
        column(&watched, |it| it.1.message),
    ];
    values.extend(previous.open.values());
    let rows = queues.rows(POLL_LANES, values).await?;

    let time = rows[0].read::<i64>(3)?;
    let mut open = HashMap::new();
    for id in rows[0].read::<Vec<String>>(4)? {
        let since = previous.open.0.get(&id).copied().unwrap_or(previous.time);
        open.insert(id, since.min(time).max(LOWEST));
    }
    let floor = |times: &[i64]| times.iter().copied().filter(|it| *it >= LOWEST).fold(time, i64::min);
    let mut entities = HashMap::new();
    let mut claimable = Vec::new();
    for row in &rows[1..] {
        let id: i32 = row.read(0)?;
        let ready: Vec<i64> = row.read(1)?;
        let expired: Vec<i64> = row.read(2)?;
        let is_empty = ready.is_empty() && expired.is_empty();
        let floors = EntityFloors {
            ready: floor(&ready).min(floor(&expired)),
            held: floor(&expired),
            message: row.read(3)?,
            has_expired_lease: !expired.is_empty(),
            empty_at: if is_empty { Some(Instant::now()) } else { previous.entities[&id].empty_at },
        };
        entities.insert(id, floors);
        // Entity 0 has only leases that are taken by name.
        if !is_empty && id != 0 {
            claimable.push(id);
        }
    }
    Ok((PollResult { time, open: Arc::new(OpenTransactions(open)), entities }, claimable))
}
