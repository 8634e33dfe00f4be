//! Ends the leases and claims of dead hosts. Their work then moves exactly as it does after they expire.
//!
//! Every host does this for every death, because any of them may die before it has finished.

use std::{collections::BTreeSet, sync::Weak, time::Duration};

use sprag_store::{Error, membership::HostId};
use tokio::{sync::watch, time::sleep};

use crate::{
    connections::Value,
    driver::{ReadColumn as _, now},
    engine::{
        lane::TOKENS_PER_HOST,
        queues::{Inner, Queues},
    },
};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Ends the unexpired rows of the host `$1`, unless it has come back. It waits for no row, so it cannot deadlock.
/// Returns how many rows it found, and `$returned` of each that it changed.
macro_rules! expire {
    ($table:literal, $key:literal, $until:literal, $is_held:literal, $returned:literal) => {
        concat!(
            "WITH held AS MATERIALIZED (SELECT ",
            $key,
            " FROM ",
            $table,
            " WHERE ",
            $is_held,
            " AND ",
            $until,
            " > ",
            now!(once),
            " AND EXISTS (SELECT FROM sprag_host WHERE number = $1::bigint AND died_at IS NOT NULL)), \
             ended AS (UPDATE ",
            $table,
            " SET ",
            $until,
            " = 0 WHERE ",
            $key,
            " = ANY (ARRAY(SELECT ",
            $key,
            " FROM ",
            $table,
            " WHERE ",
            $key,
            " = ANY (ARRAY(SELECT * FROM held)) AND ",
            $is_held,
            " AND ",
            $until,
            " IS NOT NULL FOR UPDATE SKIP LOCKED)) RETURNING ",
            $returned,
            " AS value) \
             SELECT (SELECT count(*) FROM held), ARRAY(SELECT value FROM ended)"
        )
    };
}

const EXPIRE_INBOX_LEASES: &str = expire!("sprag_lease", "hash", "expires_at", "strpos(owner, $2) > 0", "0");
const EXPIRE_LANES: &str =
    expire!("sprag_lane", "lane", "ready_at", "token >= $1::bigint AND token < $2::bigint", "entity");
const EXPIRE_OUTBOX_CLAIMS: &str =
    expire!("sprag_outbox", "id", "claimed_until", "claimed_by # claimed_until = $1::bigint", "0");

pub(super) async fn run(inner: Weak<Inner>, mut deaths: watch::Receiver<Vec<HostId>>) {
    let mut released = BTreeSet::new();
    let mut has_warned = false;
    loop {
        let dead = deaths.borrow_and_update().clone();
        released.retain(|host| dead.contains(host));
        let Some(queues) = inner.upgrade().map(Queues) else { return };
        for &host in &dead {
            if released.contains(&host) {
                continue;
            }
            match release(&queues, host).await {
                Ok(true) => {
                    released.insert(host);
                    // It may have died between a commit and the notification of its caller.
                    queues.0.wake.callers().wake_all();
                    has_warned = false;
                }
                Ok(false) => {}
                Err(_) if has_warned => {}
                Err(error) => {
                    tracing::warn!(%host, %error, "cannot release the locks of a dead host; retrying");
                    has_warned = true;
                }
            }
        }
        queues.membership().set_dead(released.iter().copied());
        drop(queues);
        if released.len() < dead.len() {
            sleep(RETRY_DELAY).await;
        } else if deaths.changed().await.is_err() {
            return;
        }
    }
}

/// Returns false if a transaction had locked some of the host's rows, which then need another attempt.
async fn release(queues: &Queues, host: HostId) -> Result<bool, Error> {
    let number = || Box::new(host.number);
    // A redelivered message that found its inbox lease still held would wait for it.
    let leases = expire(queues, EXPIRE_INBOX_LEASES, vec![number(), Box::new(format!("/{}/", host.tag()))]).await?;
    if !leases.is_complete {
        return Ok(false);
    }
    let end = host.number.saturating_add(TOKENS_PER_HOST);
    let lanes = expire(queues, EXPIRE_LANES, vec![number(), Box::new(end)]).await?;
    queues.0.wake.notify(lanes.values.iter().copied());
    let claims = expire(queues, EXPIRE_OUTBOX_CLAIMS, vec![number()]).await?;
    if [&leases, &lanes, &claims].iter().any(|expired| !expired.values.is_empty()) {
        tracing::warn!(
            %host,
            locks = lanes.values.len(),
            inbox_leases = leases.values.len(),
            outbox_claims = claims.values.len(),
            "a host's database connections have closed; released its locks"
        );
    }
    Ok(lanes.is_complete && claims.is_complete)
}

struct Expired {
    /// One per changed row.
    values: Vec<i32>,
    is_complete: bool,
}

async fn expire(queues: &Queues, sql: &'static str, values: Vec<Value<'static>>) -> Result<Expired, Error> {
    let row = queues.rows(sql, values).await?.remove(0);
    let found: i64 = row.read(0)?;
    let values: Vec<i32> = row.read(1)?;
    Ok(Expired { is_complete: found.unsigned_abs() == values.len() as u64, values })
}
