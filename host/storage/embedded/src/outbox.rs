//! Messages that could not go straight into their entity, and the claims of the relay that takes them there (P33).

use std::time::Duration;

use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_store::{ClaimFilter, ClaimSelector, OutboxRow, Try};

use crate::{codec, error::Stop, writer::Tx};

pub(crate) fn claim(
    tx: &mut Tx<'_>,
    endpoints: &[EndpointName],
    which: Try,
    max: u32,
    lease: Duration,
    filter: &ClaimFilter,
) -> Result<Vec<OutboxRow>, Stop> {
    let (mut selector, mut ids) = (ClaimSelector::new(which, max, filter), Vec::new());
    {
        let names: Vec<&str> = endpoints.iter().map(EndpointName::as_str).collect();
        let mut statement = tx.connection.prepare_cached(
            "SELECT id, entity, session, tries, coalesce(again_at <= ?2 AND claimed_until <= ?2, 0), \
             again_at IS NULL, length(header) + length(body) FROM outbox \
             WHERE endpoint IN (SELECT id FROM endpoint WHERE name IN (SELECT value FROM json_each(?1))) ORDER BY id",
        )?;
        let mut rows = statement.query((serde_json::json!(names).to_string(), tx.now.0))?;
        while !selector.is_full()
            && let Some(row) = rows.next()?
        {
            let (id, entity, session, tries, is_due, is_poison, bytes): (
                i64,
                String,
                Option<String>,
                u32,
                bool,
                bool,
                u32,
            ) = row.try_into()?;
            let is_selected = selector.select(&entity, session.as_deref(), is_due, is_poison, tries, bytes as usize);
            ids.extend(is_selected.then_some(id));
        }
    }
    let until = tx.now.after(lease).0;
    let mut claimed = Vec::with_capacity(ids.len());
    for id in ids {
        tx.execute("UPDATE outbox SET claimed_until = ?2 WHERE id = ?1", (id, until))?;
        let row = tx.first(
            "SELECT p.name, o.entity, o.session, o.header, o.body, o.tries, o.created_at \
             FROM outbox o JOIN endpoint p ON p.id = o.endpoint WHERE o.id = ?1",
            [id],
            |row| {
                let session = row.get_ref(2)?.as_str_or_null()?;
                let message = codec::decode(row.get_ref(3)?.as_blob()?, row.get_ref(4)?.as_blob()?, session);
                let (endpoint, entity) = (row.get::<_, String>(0)?.into(), row.get::<_, String>(1)?.into());
                let tries = row.get(5)?;
                let created_at = Timestamp(row.get(6)?);
                Ok(message.map(|message| OutboxRow { id, endpoint, entity, message, created_at, tries }))
            },
        )?;
        match row {
            Some(Ok(row)) => claimed.push(row),
            // It cannot be sent, and must not hold up the claims of others: an operator sees it.
            Some(Err(error)) => failed(tx, &[id], &error.to_string(), 1, None)?,
            None => {}
        }
    }
    Ok(claimed)
}

pub(crate) fn sent(tx: &mut Tx<'_>, ids: &[i64]) -> Result<(), Stop> {
    tx.execute("DELETE FROM outbox WHERE id IN (SELECT value FROM json_each(?1))", [list(ids)])?;
    tx.local.outbox_used = None;
    Ok(())
}

pub(crate) fn extend(tx: &mut Tx<'_>, ids: &[i64], lease: Duration) -> Result<(), Stop> {
    tx.execute(
        "UPDATE outbox SET claimed_until = ?3 WHERE id IN (SELECT value FROM json_each(?1)) AND claimed_until > ?2",
        (list(ids), tx.now.0, tx.now.after(lease).0),
    )?;
    Ok(())
}

pub(crate) fn release(tx: &mut Tx<'_>, ids: &[i64]) -> Result<(), Stop> {
    tx.execute("UPDATE outbox SET claimed_until = 0 WHERE id IN (SELECT value FROM json_each(?1))", [list(ids)])?;
    Ok(())
}

/// As one value of a statement.
fn list(ids: &[i64]) -> String {
    serde_json::json!(ids).to_string()
}

pub(crate) fn failed(
    tx: &mut Tx<'_>,
    ids: &[i64],
    error: &str,
    tries: u32,
    again: Option<Duration>,
) -> Result<(), Stop> {
    let again_at = again.map(|pause| tx.now.after(pause).0);
    tx.execute(
        "UPDATE outbox SET tries = ?2, error = ?3, again_at = ?4, claimed_until = 0 WHERE id IN (SELECT value FROM json_each(?1))",
        (list(ids), tries, sprag_core::outcome::clip(error), again_at),
    )?;
    Ok(())
}

/// Lets a poison row go on, or drops it. False: there is no such row.
pub(crate) fn resolve(tx: &mut Tx<'_>, id: i64, drop: bool) -> Result<bool, Stop> {
    let changed = if drop {
        tx.local.outbox_used = None;
        tx.execute("DELETE FROM outbox WHERE id = ?1 AND again_at IS NULL", [id])?
    } else {
        tx.execute("UPDATE outbox SET again_at = 0, claimed_until = 0 WHERE id = ?1 AND again_at IS NULL", [id])?
    };
    Ok(changed > 0)
}
