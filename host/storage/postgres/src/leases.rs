//! Leases on messages in flight, for the inbox mode `lease`.
//!
//! Taking one is one statement: the key lets one insert win, and the condition of its update lets one of those take over who find it lapsed by the
//! database's clock (P33). The end of a lease stands at the head of the transaction of its decision; the row is locked from there to the commit, so nobody
//! takes over meanwhile.

use std::time::Duration;

use sprag_core::ids::{EndpointName, LeaseOwner, MessageId};
use sprag_sql::common::write::{message_key, millis};
use sprag_store::lease::Leased;

use crate::{
    connections::Connection,
    driver::{ReadColumn as _, Text, now},
    fault::Fault,
};

/// Nobody's but the owner's own, or lapsed.
const ACQUIRE: &str = concat!(
    "INSERT INTO sprag_lease AS l (hash, endpoint, message_id, owner, taken_at, expires_at) SELECT $1, $2, $3, $4, c.now, c.now + $5 FROM (SELECT ",
    now!(),
    " AS now) c ON CONFLICT (hash) DO UPDATE SET owner = EXCLUDED.owner, taken_at = EXCLUDED.taken_at, expires_at = EXCLUDED.expires_at \
     WHERE l.expires_at IS NOT NULL AND (l.owner = EXCLUDED.owner OR l.expires_at <= ",
    now!(),
    ") RETURNING true",
);
const HOLDER: &str = concat!("SELECT expires_at - ", now!(), " FROM sprag_lease WHERE hash = $1");
pub(crate) const RENEW: &str = concat!(
    "UPDATE sprag_lease SET expires_at = ",
    now!(),
    " + $1 WHERE hash = $2 AND owner = $3 AND expires_at IS NOT NULL"
);
pub(crate) const RELEASE: &str = "DELETE FROM sprag_lease WHERE hash = $1 AND owner = $2 AND expires_at IS NOT NULL";

/// Locks, in the order of their keys, the leases that may end, and tells which; the lease of a handoff ends without an owner.
pub(crate) const HOLD: &str = "SELECT l.hash FROM sprag_lease l JOIN unnest($1::bytea[], $2::text[]) AS e(hash, owner) ON l.hash = e.hash \
     WHERE CASE WHEN e.owner IS NULL THEN l.expires_at IS NULL ELSE l.owner = e.owner AND l.expires_at IS NOT NULL END \
     ORDER BY l.hash FOR UPDATE OF l";
pub(crate) const OVER: &str = "DELETE FROM sprag_lease WHERE hash = ANY($1::bytea[])";
pub(crate) const HANDED_OFF: &str = "UPDATE sprag_lease SET expires_at = NULL WHERE hash = ANY($1::bytea[])";

/// Looks again for a lease that went between two statements; more often nobody's bad luck lasts.
const LOOKS: u32 = 5;

pub(crate) async fn acquire(
    connection: Connection<'_>,
    endpoint: EndpointName,
    id: MessageId,
    owner: LeaseOwner,
    time: Duration,
) -> Result<Leased, Fault> {
    let hash = message_key(&endpoint, &id);
    let (endpoint, id, owner, time) = (Text(endpoint), Text(id), Text(owner), millis(time));
    for _ in 0..LOOKS {
        if connection.row(ACQUIRE, &[&hash, &endpoint, &id, &owner, &time]).await?.is_some() {
            return Ok(Leased::Acquired);
        }
        if let Some(row) = connection.row(HOLDER, &[&hash]).await? {
            let left: Option<i64> = row.read(0)?;
            return Ok(left.map_or(Leased::HandedOff, |left| Leased::InProgress {
                left: Duration::from_millis(u64::try_from(left).unwrap_or(0)),
            }));
        }
    }
    Ok(Leased::InProgress { left: Duration::ZERO })
}
