//! Leases on messages in flight, for the inbox mode `lease`.
//!
//! Taking one is three statements in one round trip. The first takes over what has lapsed by the database's clock (P33), under the lock of the row that it
//! changes, so of those who find it lapsed one does; the second takes what nobody has, where the key lets one insert win; the third says whose it is now.
//! Each of them commits by itself, and the owner's name is never used twice: whoever finds its own there holds the lease.
//!
//! The end of a lease stands at the head of the transaction of its decision; the row is locked from there to the commit, so nobody takes over meanwhile.

use std::{collections::HashSet, time::Duration};

use sprag_core::ids::{EndpointName, LeaseOwner, MessageId};
use sprag_sql::common::{
    row::Row,
    write::{Key, LeaseRow, Prepared, digest_key, message_key, millis},
};
use sprag_store::lease::Leased;

use super::{
    connections::Connection,
    fault::Fault,
    script::{Script, bytes, now, optional_number, owned, repeated, rows_together},
};

pub(crate) const RENEW: &str = concat!(
    "UPDATE #lease SET expires_at = ",
    now!(),
    " + ? WHERE hash = CAST(? AS binary(32)) AND owner_key = CAST(? AS binary(32)) AND expires_at IS NOT NULL"
);
pub(crate) const RELEASE: &str = "DELETE FROM #lease WHERE hash = CAST(? AS binary(32)) AND owner_key = CAST(? AS binary(32)) AND expires_at IS NOT NULL";

/// Locks the leases that may end and tells which; the lease of a handoff ends without an owner. What they become is what a handoff's is; those that are
/// over are deleted in the write phase.
///
/// Without a join: engines differ in what one in an `UPDATE` with an `OUTPUT` does. The list of keys is for the index.
fn hold_sql(leases: &str, rows: &str) -> String {
    format!(
        "UPDATE #lease SET expires_at = NULL OUTPUT inserted.hash WHERE hash IN ({leases}) \
         AND EXISTS (SELECT 1 FROM (VALUES {rows}) AS v(lease, by_owner) WHERE v.lease = hash \
         AND ((v.by_owner IS NULL AND expires_at IS NULL) OR (v.by_owner = owner_key AND expires_at IS NOT NULL)))"
    )
}

/// Looks again for a lease that went between two statements; more often nobody's bad luck lasts.
const LOOKS: u32 = 5;

fn ask(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> Script<'static> {
    let mut script = Script::default();
    let hash = script.hash(message_key(endpoint, id).into());
    let owner_key = script.hash(digest_key(owner.as_str()).into());
    let endpoint_key = script.hash(digest_key(endpoint.as_str()).into());
    let time = script.place(millis(time).into());
    let [endpoint, id, owner] = [endpoint.as_str(), id.as_str(), owner.as_str()].map(|text| script.place(owned(text)));
    let now = now!();
    let text = format!(
        "UPDATE #lease SET owner_key = {owner_key}, owner = {owner}, taken_at = {now}, expires_at = {now} + {time} \
         WHERE hash = {hash} AND expires_at IS NOT NULL AND (owner_key = {owner_key} OR expires_at <= {now}); \
         INSERT INTO #lease (hash, endpoint_key, endpoint, message_id, owner_key, owner, taken_at, expires_at) \
         SELECT {hash}, {endpoint_key}, {endpoint}, {id}, {owner_key}, {owner}, c.now_is, c.now_is + {time} FROM (SELECT {now} AS now_is) AS c \
         WHERE NOT EXISTS (SELECT 1 FROM #lease AS t WHERE t.hash = {hash}); \
         SELECT owner_key, expires_at - {now} FROM #lease WHERE hash = {hash};"
    );
    script.add(&text, vec![]);
    script
}

/// Whose it is.
fn read(row: &Row, owner: &LeaseOwner) -> Result<Leased, Fault> {
    Ok(match optional_number(row, 1)? {
        None => Leased::HandedOff,
        Some(_) if bytes(row, 0)? == digest_key(owner.as_str()) => Leased::Acquired,
        Some(left) => Leased::InProgress { left: Duration::from_millis(u64::try_from(left).unwrap_or(0)) },
    })
}

pub(crate) async fn acquire(
    connection: &mut Connection,
    endpoint: EndpointName,
    id: MessageId,
    owner: LeaseOwner,
    time: Duration,
) -> Result<Leased, Fault> {
    for _ in 0..LOOKS {
        if let Some(row) = connection.row(ask(&endpoint, &id, &owner, time)).await? {
            return read(&row, &owner);
        }
    }
    Ok(Leased::InProgress { left: Duration::ZERO })
}

/// Locks the leases that may end and returns their keys.
pub(crate) async fn hold(connection: &mut Connection, batch: &[&Prepared]) -> Result<HashSet<Key>, Fault> {
    let ends: Vec<&LeaseRow> = batch.iter().filter_map(|write| write.lease.as_ref()).collect();
    let mut held = HashSet::new();
    for part in ends.chunks(rows_together(2)) {
        let mut script = Script::default();
        let (mut leases, mut rows) = (Vec::new(), Vec::new());
        for end in repeated(part, 2) {
            let owner = end.owner.as_ref().map(|owner| digest_key(owner.0.as_str()));
            let (lease, owner) = (script.hash((&end.hash).into()), script.hash(owner.into()));
            rows.push(format!("({lease}, {owner})"));
            leases.push(lease);
        }
        script.add(&hold_sql(&leases.join(", "), &rows.join(", ")), vec![]);
        for row in connection.rows(script).await? {
            held.insert(bytes(&row, 0)?.to_vec());
        }
    }
    Ok(held)
}
