//! The write transaction: lock, plan, apply. The dialects' `batch` modules have the statements.
//!
//! To avoid deadlocks, every transaction locks in the same order: fences, leases, decisions, records, final ids, state,
//! events, and each kind in key order. Unique keys arbitrate between hosts.

use sprag_store::{Error, Written, rules::Standing};

use super::link::Link;
use crate::common::{
    fault::{Fault, TRIES},
    plan::Plan,
    write::Prepared,
};

type Verdicts = Vec<Result<Standing, Error>>;

/// The state of the handler's own SQL statements.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HandlerSql {
    None,
    /// In the connection's open transaction, so only a new write may commit.
    Pending,
    /// Lost, so a new write must not commit.
    RolledBack,
}

/// Commits each group of writes entirely or not at all. Groups must not be empty or have a key in common.
///
/// The lock phase already inserts rows, so refusing a group takes a rollback. The others then go again, together.
pub(super) async fn groups(link: &mut Link, groups: &[Vec<Prepared>]) -> Result<Vec<Result<Written, Error>>, Fault> {
    let mut results = vec![Ok(Written::Done); groups.len()];
    loop {
        let (mut owners, mut batch) = (Vec::new(), Vec::new());
        for (n, group) in groups.iter().enumerate().filter(|(n, _)| results[*n].is_ok()) {
            batch.extend(group);
            owners.resize(batch.len(), n);
        }
        if batch.is_empty() {
            return Ok(results);
        }
        let verdicts = with_retries(link, &batch, HandlerSql::None).await?;
        let is_committed = verdicts.iter().all(Result::is_ok);
        for (n, verdict) in owners.into_iter().zip(verdicts) {
            if results[n].is_ok() {
                results[n] = verdict.map(Standing::written);
            }
        }
        if is_committed {
            return Ok(results);
        }
    }
}

/// Commits a write together with its handler's open transaction. If the delivery was decided or recorded before, the
/// handler's statements are rolled back and the rest is written in a new transaction.
pub(super) async fn with_handler_sql(link: &mut Link, write: &Prepared) -> Result<Written, Fault> {
    match attempt(link, &[write], HandlerSql::Pending).await.and_then(|mut one| Ok(one.remove(0)?)) {
        Ok(Standing::New) => return Ok(Written::Done),
        Ok(_) => {}
        // SQL Server reports a lost race for a decision as a duplicate key.
        Err(fault) if link.dialect().lost_race_is_error && fault.may_be_repeated() => {}
        Err(fault) => return Err(fault),
    }
    without_handler_sql(link, write).await
}

/// Continues after the handler's statements were rolled back. Only the write of a duplicate can still commit.
pub(super) async fn without_handler_sql(link: &mut Link, write: &Prepared) -> Result<Written, Fault> {
    match with_retries(link, &[write], HandlerSql::RolledBack).await?.remove(0)? {
        Standing::New => Err(Error::StateConflict.into()),
        _ => Ok(Written::AlreadyDecided),
    }
}

async fn with_retries(link: &mut Link, batch: &[&Prepared], sql: HandlerSql) -> Result<Verdicts, Fault> {
    let mut tries = 1;
    loop {
        match attempt(link, batch, sql).await {
            Err(fault) if fault.may_be_repeated() && tries < TRIES => tries += 1,
            // The worker repeats the run, which retries the write as well.
            Err(fault) if fault.may_be_repeated() && batch.iter().all(|write| write.has_unit) => {
                return Err(Error::StateConflict.into());
            }
            other => return other,
        }
    }
}

/// Commits if every verdict is `Ok` and agrees with `sql`, and otherwise rolls back.
async fn attempt(link: &mut Link, batch: &[&Prepared], sql: HandlerSql) -> Result<Verdicts, Fault> {
    if batch.iter().all(|write| write.only_records())
        && let Some(locked) = link.record(batch).await?
    {
        return Ok(Plan::new(batch, &locked)?.verdicts);
    }
    if sql == HandlerSql::None && link.commit_optimistically(batch).await? {
        return Ok(vec![Ok(Standing::New); batch.len()]);
    }
    let transaction = async {
        let plan = Plan::new(batch, &link.lock(batch, sql != HandlerSql::Pending).await?)?;
        let may_commit = plan.verdicts.iter().all(|verdict| match verdict {
            Ok(Standing::New) => sql != HandlerSql::RolledBack,
            Ok(_) => sql != HandlerSql::Pending,
            Err(_) => false,
        });
        if may_commit {
            link.commit(&plan).await?
        } else {
            link.roll_back().await?
        }
        Ok(plan.verdicts)
    };
    match transaction.await {
        Err(fault) => link.end(Err(fault)).await,
        verdicts => verdicts,
    }
}
