//! [`StepSupport`] on the PostgreSQL engine. Each host copies its running steps to `sprag_step`, a row per session.
//!
//! A row counts only while its token holds the session, so it needs no heartbeat, and ends with its host.

use std::{collections::BTreeMap, time::Duration};

use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    workflow::RunningStep,
};
use sprag_macros::async_trait;
use sprag_sql::{common::fault::Fault, sql_store::calls::Call as _};
use sprag_transport::{Error, LocalSteps, SessionKey, StepSupport, live_query_key};
use tokio::time::{Instant, sleep};
use tokio_postgres::Row;

use super::{
    lane::{Lane, TOKENS_PER_HOST},
    next_queued::NextQueued,
    queues::{Queues, transport_error},
};
use crate::{
    connections::Value,
    driver::{ReadColumn as _, now},
};

const COPY_INTERVAL: Duration = Duration::from_millis(100);
/// Many large reports are copied less often, so that they do not slow down commits.
const BYTES_PER_SECOND: usize = 2 << 20;
/// A step without reports matters only to the stall checks of other hosts.
const MIN_AGE: Duration = Duration::from_secs(5);
/// How often orphaned rows are deleted. A host then writes its own again, because a failover empties the table.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

macro_rules! is_held {
    () => {
        concat!("(SELECT token = s.token AND ready_at > ", now!(once), " FROM sprag_lane WHERE lane = s.lane)")
    };
}

// `$1` and `$2` are this host's first and last token. Its own rows lag behind its memory, so it does not read them.
const READ: &str =
    concat!("SELECT steps FROM sprag_step s WHERE lane = $3 AND token NOT BETWEEN $1 AND $2 AND ", is_held!());
const LIST: &str = concat!(
    "SELECT lane FROM sprag_step s WHERE lane >= int4send($3) AND lane < int4send($3 + 1) \
     AND token NOT BETWEEN $1 AND $2 AND ",
    is_held!()
);
const WRITE: &str = "INSERT INTO sprag_step (lane, token, steps) SELECT q.lane, l.token, q.steps \
     FROM unnest($3::bytea[], $4::bytea[]) AS q(lane, steps), \
     LATERAL (SELECT token FROM sprag_lane WHERE lane = q.lane LIMIT 1) l WHERE l.token BETWEEN $1 AND $2 \
     ORDER BY q.lane ON CONFLICT (lane) DO UPDATE SET token = excluded.token, steps = excluded.steps";
const DELETE: &str = "DELETE FROM sprag_step WHERE lane = ANY ($3::bytea[]) AND token BETWEEN $1 AND $2";
const SWEEP: &str = concat!(
    "DELETE FROM sprag_step WHERE lane = ANY (ARRAY(SELECT lane FROM sprag_step s WHERE ",
    is_held!(),
    " IS NOT TRUE FOR UPDATE OF s SKIP LOCKED))"
);

#[async_trait]
impl StepSupport for Queues {
    async fn next_queued(
        &self,
        source: &EntityName,
        session: &SessionId,
        from: SequenceNumber,
    ) -> Result<Option<SequenceNumber>, Error> {
        let call = NextQueued { lane: lane(self, source, session)?, from: from.0 };
        Ok(call.submit(&self.0.next_queued, &self.0.pool).await.map_err(transport_error)?.map(SequenceNumber))
    }

    fn has_default_ttl(&self, source: &EntityName) -> Result<bool, Error> {
        self.catalog().topology.has_default_ttl(source)
    }

    fn local_steps(&self) -> &LocalSteps {
        self.0.wake.local_steps()
    }

    async fn running_steps(&self, source: &EntityName, session: &SessionId) -> Result<Vec<RunningStep>, Error> {
        let local = self.local_steps().of_session(source, session);
        if !local.is_empty() {
            return Ok(local);
        }
        let lane = lane(self, source, session)?;
        let rows = execute(self, READ, vec![Box::new(lane.0)]).await?;
        let Some(row) = rows.first() else { return Ok(Vec::new()) };
        serde_json::from_slice(row.read(0).map_err(to_error)?)
            .map_err(|error| to_error(Fault::Unreadable(format!("a row of sprag_step: {error}"))))
    }

    async fn sessions_with_steps(&self, source: &EntityName) -> Result<Vec<SessionId>, Error> {
        let entity = self.catalog().get(source)?.id;
        let mut sessions = self.local_steps().sessions(source);
        for row in execute(self, LIST, vec![Box::new(entity)]).await? {
            sessions.extend(Lane(row.read(0).map_err(to_error)?).session_id());
        }
        Ok(sessions)
    }
}

/// Copies this host's steps until the task is dropped.
pub(super) async fn keep_copying(queues: Queues) {
    let mut copier = Copier { queues, written: BTreeMap::new(), swept_at: Instant::now() };
    let mut is_failing = false;
    loop {
        let result = copier.copy().await;
        if let Err(error) = &result
            && !is_failing
        {
            tracing::warn!(%error, "cannot share the progress of steps with other hosts; retrying");
        }
        is_failing = result.is_err();
        sleep(if is_failing { RETRY_DELAY } else { COPY_INTERVAL }).await;
    }
}

struct Copier {
    queues: Queues,
    /// The sessions that may have a row, with its version if that is certain.
    written: BTreeMap<SessionKey, Option<u64>>,
    swept_at: Instant,
}

impl Copier {
    async fn copy(&mut self) -> Result<(), Error> {
        if self.swept_at.elapsed() >= SWEEP_INTERVAL {
            self.queues.rows(SWEEP, Vec::new()).await.map_err(transport_error)?;
            self.swept_at = Instant::now();
            self.written.values_mut().for_each(|version| *version = None);
        }
        let mut versions = self.queues.local_steps().versions(MIN_AGE);
        let ended = Vec::from_iter(self.written.keys().filter(|key| !versions.contains_key(*key)).cloned());
        if !ended.is_empty() {
            self.delete(ended).await?;
        }
        versions.retain(|key, version| self.written.get(key) != Some(&Some(*version)));
        while !versions.is_empty() {
            let bytes = self.write_batch(&mut versions).await?;
            sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND as f64)).await;
        }
        Ok(())
    }

    async fn delete(&mut self, ended: Vec<SessionKey>) -> Result<(), Error> {
        let mut lanes = Vec::new();
        for (source, session) in &ended {
            lanes.push(lane(&self.queues, source, session)?.0);
        }
        execute(&self.queues, DELETE, vec![Box::new(lanes)]).await?;
        for key in ended {
            self.written.remove(&key);
            self.queues.0.wake.notify_callers(live_query_key(&key.1));
        }
        Ok(())
    }

    /// Writes and removes the first of the changed sessions, and returns their size.
    async fn write_batch(&mut self, changed: &mut BTreeMap<SessionKey, u64>) -> Result<usize, Error> {
        let mut batch = Vec::new();
        let mut lanes = Vec::new();
        let mut rows = Vec::new();
        let mut bytes = 0;
        while bytes < BYTES_PER_SECOND
            && let Some((key, version)) = changed.pop_first()
        {
            let steps = self.queues.local_steps().of_session(&key.0, &key.1);
            let row = serde_json::to_vec(&steps).expect("steps are valid JSON");
            bytes += row.len();
            rows.push(row);
            lanes.push(lane(&self.queues, &key.0, &key.1)?.0);
            self.written.insert(key.clone(), None);
            batch.push((key, version));
        }
        execute(&self.queues, WRITE, vec![Box::new(lanes), Box::new(rows)]).await?;
        for (key, version) in batch {
            self.queues.0.wake.notify_callers(live_query_key(&key.1));
            self.written.insert(key, Some(version));
        }
        Ok(bytes)
    }
}

fn lane(queues: &Queues, source: &EntityName, session: &SessionId) -> Result<Lane, Error> {
    Ok(Lane::session(queues.catalog().get(source)?.id, session))
}

/// `values` follow the range of this host's tokens.
async fn execute(queues: &Queues, sql: &'static str, values: Vec<Value<'static>>) -> Result<Vec<Row>, Error> {
    let first = queues.0.pool.host_number();
    let mut all: Vec<Value<'static>> = vec![Box::new(first), Box::new(first.saturating_add(TOKENS_PER_HOST - 1))];
    all.extend(values);
    queues.rows(sql, all).await.map_err(transport_error)
}

fn to_error(fault: Fault) -> Error {
    transport_error(fault.into())
}
