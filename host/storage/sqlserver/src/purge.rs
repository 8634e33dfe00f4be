//! What is old goes, in batches (spec 4, P38).
//!
//! Each batch is a transaction of its own, takes its rows by an index, and passes over rows that somebody else is at (A48 to A50): several hosts
//! may purge at once, and no insert waits for one. `READPAST` goes together with `READCOMMITTEDLOCK`, since alone it fails where the database
//! reads snapshots (nimbus-barewire.md 1.15).

use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_sql::common::{
    retention::Age,
    row::keys,
    write::{Key, digest_key},
};
use sprag_store::{EventPurge, Retention};

use super::{
    connections::Connection,
    driver,
    fault::Fault,
    script::{Script, Value, now, number, owned, rows_together, ticks_of, time},
};

macro_rules! passing {
    () => {
        " WITH (READPAST, READCOMMITTEDLOCK) "
    };
}
pub(crate) use passing;

/// Most rows of one statement, so that it takes locks of rows and not one of the table.
const MOST: u32 = 2_000;

/// SQL Server does not see spaces at the end of a text when it compares, so the lengths are compared as well.
const INBOX: &str = concat!(
    "DELETE FROM #inbox",
    passing!(),
    "WHERE CreatedAtUtc < ? AND IdentityHash IN (SELECT TOP (?) IdentityHash FROM #inbox",
    passing!(),
    "WHERE EndpointId = ? AND DATALENGTH(EndpointId) = DATALENGTH(?) AND CreatedAtUtc < ? ORDER BY CreatedAtUtc)"
);

/// A lease lapses after it was taken, so the index gives the few that may be old. Somebody may have taken it over since it was found.
const LEASES: &str = concat!(
    "DELETE FROM #lease",
    passing!(),
    "WHERE expires_at < ? AND hash IN (SELECT TOP (?) hash FROM #lease",
    passing!(),
    "WHERE endpoint_key = CAST(? AS binary(32)) AND taken_at < ? AND expires_at < ? ORDER BY taken_at)"
);

const ENDED_ACTIONS: &str = "DELETE FROM #action_key WHERE action_id IN \
     (SELECT id FROM #action WHERE state <> 'open' AND audit IN (...)); \
     DELETE FROM #action WHERE state <> 'open' AND audit IN (...);";

/// What is old of a table, in the order of an index that has condition and time: nothing else of the table is read.
#[derive(Debug, Clone, Copy)]
struct Old {
    verb: &'static str,
    table: &'static str,
    /// Behind the table: what is changed or given back.
    then: &'static str,
    key: &'static str,
    condition: &'static str,
    time: &'static str,
}

impl Old {
    /// Condition and time stand in the outer statement as well: the inner one keeps no lock on what it has found, and a row that was changed or made anew since
    /// then is not old.
    fn sql(&self) -> String {
        let Self { verb, table, then, key, condition, time } = self;
        let passing = passing!();
        format!(
            "{verb} {table}{passing}{then}WHERE {condition}{time} < ? AND {key} IN \
             (SELECT TOP (?) {key} FROM {table}{passing}WHERE {condition}{time} < ? ORDER BY {time})"
        )
    }
}

const fn rows(table: &'static str) -> Old {
    Old { verb: "DELETE FROM", table, then: "", key: "hash", condition: "", time: "noted_at" }
}

/// Events of one outcome: the oldest of several would have to be sorted out for every batch.
const fn events(condition: &'static str) -> Old {
    Old { then: "OUTPUT deleted.hash ", condition, ..rows("#event") }
}

const BODIES: Old = Old {
    verb: "UPDATE",
    then: "SET kept_session = NULL, kept_header = NULL, kept_body = NULL, kept_at = NULL, \
           original_session = NULL, original_header = NULL, original_body = NULL, recording = NULL ",
    // Earlier versions set `kept_at` for unsupported events too.
    condition: "outcome <> 'unsupported' AND ",
    time: "kept_at",
    ..rows("#event")
};
const AUDIT: Old = Old { then: "OUTPUT deleted.id ", key: "id", ..rows("#audit") };

/// What goes with the rows.
#[derive(Debug, Clone, Copy)]
enum With {
    Nothing,
    History,
    /// The actions that an entry accepted and that have ended.
    Actions,
}

const TRACKING: [(Old, With, Age); 10] = [
    (Old { time: "expires_at", ..rows("#state") }, With::Nothing, Age::Expired),
    (rows("#fence"), With::Nothing, Age::Fences),
    (events("outcome = 'completed' AND "), With::History, Age::Outcomes),
    (events("outcome = 'skipped' AND "), With::History, Age::Outcomes),
    (events("outcome = 'dead-lettered' AND "), With::History, Age::Outcomes),
    // Of these only history is known.
    (events("outcome IS NULL AND "), With::History, Age::Outcomes),
    (BODIES, With::Nothing, Age::Bodies),
    (rows("#final"), With::Nothing, Age::Outcomes),
    // Decisions that nobody came back for.
    (rows("#decision"), With::Nothing, Age::Outcomes),
    (AUDIT, With::Actions, Age::Audit),
];

pub(crate) async fn inbox(
    connection: &mut Connection,
    endpoint: EndpointName,
    before: Timestamp,
    limit: u32,
) -> Result<u32, Fault> {
    let (name, ticks) = (|| owned(endpoint.as_str()), || time(ticks_of(before.0)));
    let records = |most| Script::of(INBOX, vec![ticks(), most, name(), name(), ticks()]);
    let purged = in_batches(connection, limit, With::Nothing, records).await?;
    let (key, at) = (digest_key(endpoint.as_str()), || Value::from(before.0));
    let leases = |most| Script::of(LEASES, vec![at(), most, key.clone().into(), at(), at()]);
    Ok(purged + in_batches(connection, limit - purged, With::Nothing, leases).await?)
}

/// Purges up to `limit` rows, and returns their number. `script` is given the size of a batch.
async fn in_batches<'a>(
    connection: &mut Connection,
    limit: u32,
    with: With,
    script: impl Fn(Value<'a>) -> Script<'a>,
) -> Result<u32, Fault> {
    let mut room = limit;
    while room > 0 {
        let most = room.min(MOST);
        let gone = purge(connection, script(i64::from(most).into()), with).await?;
        room = room.saturating_sub(gone);
        if gone < most {
            break;
        }
    }
    Ok(limit - room)
}

fn small(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

pub(crate) async fn tracking(connection: &mut Connection, keep: Retention, limit: u32) -> Result<u32, Fault> {
    let mut room = limit;
    for (old, with, age) in TRACKING {
        let before = || Value::from(age.cutoff(&keep).0);
        let script = |most| Script::of(&old.sql(), vec![before(), most, before()]);
        room -= in_batches(connection, room, with, script).await?;
    }
    Ok(limit - room)
}

pub(crate) async fn selected(connection: &mut Connection, request: EventPurge, limit: u32) -> Result<u32, Fault> {
    const SELECTED: &str = "endpoint = ? AND DATALENGTH(endpoint) = DATALENGTH(?) AND outcome = ? AND ";
    let (old, with) = match request.history {
        true => (events(SELECTED), With::History),
        false => (Old { condition: SELECTED, ..BODIES }, With::Nothing),
    };
    let endpoint = || owned(request.endpoint.as_str());
    let condition = || [endpoint(), endpoint(), owned(request.outcome.name()), request.before.0.into()];
    let values = condition().into_iter().chain([i64::from(limit.min(MOST)).into()]).chain(condition()).collect();
    // An operator's purge has no next round, so it waits for locked rows instead of skipping them.
    let sql = old.sql().replace(passing!(), " ");
    purge(connection, Script::of(&sql, values), with).await
}

async fn purge(connection: &mut Connection, script: Script<'_>, with: With) -> Result<u32, Fault> {
    if let With::Nothing = with {
        return Ok(small(connection.execute(script).await?));
    }
    connection.begin().await?;
    let result = async {
        let gone = connection.rows(script).await?;
        if let With::Actions = with {
            let entries = gone.iter().map(|row| number(row, 0)).collect::<Result<Vec<_>, Fault>>()?;
            driver::execute(connection, ENDED_ACTIONS, vec![entries.into()]).await?;
        } else {
            delete_history(connection, &keys(&gone)?).await?;
        }
        Ok(gone.len())
    }
    .await;
    connection.end(result).await.map(|gone| small(gone as u64))
}

/// An event has any number of history rows, and a statement that takes 5,000 locks may lock the whole table.
async fn delete_history(connection: &mut Connection, events: &[Key]) -> Result<(), Fault> {
    for part in events.chunks(rows_together(1)) {
        loop {
            let mut script = Script::default();
            let rows = format!("FROM #history WHERE event IN {}", script.hashes(part.iter().map(Value::from)));
            script.add(&format!("DELETE {rows} AND n IN (SELECT TOP ({MOST}) n {rows} ORDER BY event, n)"), vec![]);
            if connection.execute(script).await? < MOST.into() {
                break;
            }
        }
    }
    Ok(())
}

pub(crate) const ACTIONS_OF_SESSION: &str = "SELECT id, session_id, endpoint FROM #action WHERE session_id = ?";
/// Dependent rows go first, so that a repeated call finds what an interrupted one has left.
pub(crate) const ERASE_ACTIONS: &str = "DELETE FROM #action_key WHERE action_id IN (...); \
     DELETE FROM #open_action WHERE action_id IN (...); DELETE FROM #action WHERE id IN (...);";
pub(crate) const ERASE_EVENTS: &str =
    "DELETE FROM #history WHERE event IN (...); DELETE FROM #event WHERE hash IN (...);";
pub(crate) const ERASE_RECORDINGS: &str = "UPDATE #event SET recording = NULL WHERE hash IN (...)";
pub(crate) const ERASE_OUTBOX: &str =
    concat!("DELETE FROM #outbox WHERE claimed_until <= ", now!(), " AND id IN (...)");

#[cfg(test)]
mod tests {
    use sprag_core::outcome::Outcome;
    use sprag_testkit::databases::tds::Fake;

    use super::*;
    use crate::{Options, script::Names};

    #[test]
    fn every_resolved_outcome_is_purged() {
        for outcome in Outcome::ALL {
            let condition = format!("outcome = '{}'", outcome.name());
            let purged = TRACKING.iter().any(|(old, ..)| old.condition.contains(&condition));
            assert_eq!(purged, outcome.is_final() && outcome != Outcome::Unsupported, "{condition}");
        }
    }

    /// A50: an index gives each batch in its order, and nothing else of the table is read. The plans are those of the fake's database: they show that there is such an index.
    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_purge_reads_its_batch_by_an_index() {
        let fake = Fake::start_migrated().await;
        // The older half has lost its messages already, but for those that failed.
        let fill = "INSERT INTO sprag.event (hash, endpoint, event_id, event_type, outcome, attempts, enqueued_at, noted_at, id_key, kept_header, kept_at) \
             SELECT sha256(n::text::bytea), 'e', n::text, 't', o, 1, 0, n, sha256(n::text::bytea), h, CASE WHEN o NOT IN ('failed', 'unsupported') AND h IS NOT NULL THEN n END \
             FROM generate_series(1, 30000) n, \
             LATERAL (SELECT (ARRAY['completed', 'skipped', 'dead-lettered', 'unsupported', 'failed', NULL])[n % 6 + 1], \
             CASE WHEN n > 15000 OR n % 6 = 4 THEN '\\x01'::bytea END) AS v(o, h); \
             INSERT INTO sprag.final SELECT sha256(n::text::bytea), 'e', n::text, n FROM generate_series(1, 30000) n; \
             INSERT INTO sprag.decision SELECT sha256(n::text::bytea), 'e', n::text, 'failed', '', n FROM generate_series(1, 30000) n; \
             INSERT INTO sprag.audit (noted_at, by_whom, verb, target, events) SELECT n, 'ada', 'skip', 'e', 1 FROM generate_series(1, 30000) n; \
             INSERT INTO sprag.fence SELECT hash, 1, noted_at FROM sprag.final; \
             INSERT INTO sprag.state (hash, endpoint_key, key_start, state_key, content, expires_at) SELECT hash, hash, '', '', '', noted_at FROM sprag.final; \
             ANALYZE";
        fake.database().client().await.batch_execute(fill).await.unwrap();
        let names = Names::new(&Options::new("")).unwrap();
        for (old, ..) in TRACKING {
            // SQL Server looks for what is null by an index as for any value, and PostgreSQL sorts behind it.
            if old.condition.contains("IS NULL") {
                continue;
            }
            let sql = names.fill(&old.sql()).replace("TOP (?)", "TOP (100)").replace('?', "25000");
            let (_, inner) = sql.split_once(" IN (").expect("there is an inner SELECT");
            let plan = fake.explain(inner.trim_end_matches(')')).await;
            let shown = plan.join("\n");
            assert!(!["Seq Scan", "Sort", "Removed by Filter"].iter().any(|part| shown.contains(part)), "{shown}");
            assert!(plan.iter().any(|line| line.contains("Index") && line.contains("rows=100 loops=1")), "{shown}");
        }
    }
}
