//! Commits the engine's usual writes in one round trip.
//!
//! The host plans the writes as if their ids were new and their reads still held. The transaction takes the same locks
//! as [`batch::lock`], and the server aborts it if either assumption is wrong. The store then uses two round trips.

use sprag_core::{
    effect::ExpectedEvent,
    ids::EndpointName,
    run::{StateRead, Version},
};
use sprag_sql::common::{
    plan::{self, Locked, Plan},
    row::Cell,
    write::Prepared,
};
use tokio_postgres::error::SqlState;

use crate::{
    batch,
    connections::{Around, Connection, Step, column},
    driver::{Text, now},
    fault::{Fault, PostgresFault as _},
    state,
};

/// [`sprag_store::rules::read_holds`] in SQL. It follows the statement that locks the keys.
const VERIFY_READS: &str = concat!(
    "SELECT sprag_raise('SP003', 'state was changed concurrently; the host will retry') \
     FROM unnest((SELECT $1::text[]), $2::bytea[], $3::bigint[]) AS q(endpoint, key, version) \
     WHERE q.version <> coalesce((SELECT version FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key \
     AND coalesce(expires_at > ",
    now!(once),
    ", true) LIMIT 1), 0)"
);

/// Returns false if nothing was written.
pub(crate) async fn commit(connection: Connection<'_>, writes: &[&Prepared]) -> Result<bool, Fault> {
    match plan(writes)? {
        Some(commit) => commit.send(connection, Around::BothWithGenericPlans).await,
        None => Ok(false),
    }
}

pub(crate) struct OptimisticCommit<'a> {
    writes: &'a [&'a Prepared],
    plan: Plan<'a>,
    reads: Vec<(&'a EndpointName, &'a [u8], Version)>,
}

/// `None` if the writes need the results of the lock phase.
pub(crate) fn plan<'a>(writes: &'a [&'a Prepared]) -> Result<Option<OptimisticCommit<'a>>, Fault> {
    if !writes.iter().all(|write| is_eligible(write)) {
        return Ok(None);
    }
    let mut assumed = Locked::default();
    assumed.records.extend(writes.iter().flat_map(|write| &write.records).map(|row| row.hash.clone()));
    let mut reads: Vec<(&EndpointName, &[u8], Version)> = Vec::new();
    for (position, endpoint, read) in plan::reads(writes) {
        let StateRead::Key { key, version } = read else { return Ok(None) };
        let row = [Cell::Number(position), Cell::Bytes(key.as_bytes().to_vec()), Cell::Number(version.0)];
        assumed.state.push(row.map(Some).into());
        reads.push((endpoint, key.as_bytes(), *version));
    }
    let plan = Plan::new(writes, &assumed)?;
    // The writes can conflict with each other.
    Ok(plan.verdicts.iter().all(Result::is_ok).then_some(OptimisticCommit { writes, plan, reads }))
}

impl OptimisticCommit<'_> {
    /// Returns false if an assumption was wrong, and the transaction has been rolled back.
    pub(crate) async fn send(self, connection: Connection<'_>, around: Around) -> Result<bool, Fault> {
        let Self { writes, plan, reads } = self;
        let mut steps = batch::insert_new_ids(writes);
        steps.extend(state::lock(writes));
        if !reads.is_empty() {
            let values = vec![column(&reads, |it| Text(it.0)), column(&reads, |it| it.1), column(&reads, |it| it.2.0)];
            steps.push(Step { sql: VERIFY_READS, values });
        }
        steps.extend(batch::steps(&plan));
        match batch::finish(connection, around, &steps, &plan).await {
            Err(fault) if is_wrong_assumption(&fault) => Ok(false),
            result => result.map(|()| true),
        }
    }
}

/// Whether the write's verdict depends only on its inbox records and its state reads.
fn is_eligible(write: &Prepared) -> bool {
    write.is_optimistic
        && write.fence.is_none()
        && write.lease.is_none()
        && write.decision.is_none()
        && !matches!(write.expects, Some(ExpectedEvent::Decided { .. }))
}

fn is_wrong_assumption(fault: &Fault) -> bool {
    fault.has_state(&SqlState::UNIQUE_VIOLATION) || fault.has_state(&SqlState::from_code("SP003"))
}
