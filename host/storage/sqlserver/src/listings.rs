//! Statements for operators' listings. `sql_store` decodes their rows and cuts them into pages.

use std::future::{Ready, ready};

use sprag_core::{ids::EndpointName, outcome::Outcome, time::Timestamp};
use sprag_sql::{
    common::{
        row::{Position, Row},
        write::{Key, digest_key, message_key},
    },
    sql_store::dialect::LONGEST_PREFIX,
};
use sprag_store::{
    Error,
    query::{AuditFilter, Condition, EVENTS_READ, EventFilter, InboxFilter, Page},
};

use super::{
    connections::Connection,
    fault::Fault,
    purge::passing,
    script::{Script, count, milliseconds_of, optional_number, owned, ticks_of, time},
};

/// SQL Server ignores trailing spaces when it compares text, so the lengths are compared too.
fn equals(script: &mut Script<'_>, column: &str, text: &str) -> String {
    let place = script.place(owned(text));
    format!(" AND {column} = {place} AND DATALENGTH({column}) = DATALENGTH({place})")
}

/// A filter's conditions on the table with the alias `e`, without a prefix that exceeds [`LONGEST_PREFIX`].
fn conditions<'a>(script: &mut Script<'_>, filter: impl Iterator<Item = Condition<'a>>) -> String {
    let render = |condition| match condition {
        Condition::Equals("session", id) => format!(" AND e.session_key = {}", script.hash(digest_key(id).into())),
        Condition::Equals("correlation_id", id) => {
            format!(" AND e.correlation_key = {}", script.hash(digest_key(id).into()))
        }
        Condition::Equals(column, text) => equals(script, &format!("e.{column}"), text),
        Condition::StartsWith(_, text) if text.is_empty() || text.len() > LONGEST_PREFIX => String::new(),
        Condition::StartsWith(column, text) => format!(" AND CHARINDEX({}, e.{column}) = 1", script.place(owned(text))),
        Condition::Since(time) => format!(" AND e.noted_at >= {}", script.place(time.0.into())),
        Condition::Before(time) => format!(" AND e.noted_at < {}", script.place(time.0.into())),
    };
    filter.map(render).collect()
}

/// Refuses a prefix that [`conditions`] would leave out, for a listing that cannot check it afterwards.
fn check_prefix(name: &str, prefix: Option<&String>) -> Result<(), Error> {
    if prefix.is_some_and(|prefix| prefix.len() > LONGEST_PREFIX) {
        return Err(Error::Invalid(format!("{name} prefix must not exceed {LONGEST_PREFIX} bytes")));
    }
    Ok(())
}

/// The columns that [`EVENT`] is made of. They are named wherever rows are put together: engines differ in what they make of `*` there.
const EVENT_COLUMNS: &str = "hash, endpoint, event_id, message_id, source_id, session_id, event_type, outcome, reason, error_kind, error_text, attempts, \
     handler, digest, enqueued_at, noted_at, kept_header, correlation_id, payload_digest, reason_kind";

/// An event's columns.
pub(crate) const EVENT: &str = "e.hash, e.endpoint, e.event_id, e.message_id, e.source_id, e.session_id, e.event_type, e.outcome, e.reason, e.error_kind, \
     e.error_text, e.attempts, e.handler, e.digest, e.enqueued_at, e.noted_at, CASE WHEN e.kept_header IS NULL THEN 0 ELSE 1 END, \
     (SELECT COUNT(*) FROM #history AS h WHERE h.event = e.hash AND h.kind = 'duplicate'), \
     (SELECT o.action_id FROM #open_action AS o WHERE o.target = e.hash), \
     (SELECT MIN(h.n) FROM #history AS h WHERE h.event = e.hash), e.correlation_id, e.payload_digest, e.reason_kind";

/// `= 'failed'`, for the column of the outcome.
fn is_it(outcome: Outcome) -> String {
    match outcome {
        Outcome::Pending => "IS NULL".to_owned(),
        decided => format!("= '{}'", decided.name()),
    }
}

/// The time down to which one part reads. None: to the end. The events of a session have an index of their own.
pub(crate) async fn reach(
    connection: &mut Connection,
    filter: &EventFilter,
    after: Option<&Position>,
) -> Result<Option<Timestamp>, Fault> {
    let Some(range) = filter.scan_range(after.map(|(at, _)| *at)).filter(|_| filter.session.is_none()) else {
        return Ok(None);
    };
    let mut script = Script::default();
    let (from, since) = (script.place((*range.end()).into()), script.place((*range.start()).into()));
    let most = script.place(i64::from(EVENTS_READ).into());
    let walk = |outcome: Outcome| {
        format!(
            "SELECT MIN(w.noted_at), COUNT(*) FROM (SELECT TOP ({most}) e.noted_at FROM #event AS e \
             WHERE e.outcome {} AND e.noted_at <= {from} AND e.noted_at >= {since} ORDER BY e.noted_at DESC) AS w",
            is_it(outcome)
        )
    };
    let walks: Vec<String> = filter.possible_outcomes().into_iter().map(walk).collect();
    script.add(&walks.join(" UNION ALL "), vec![]);
    let mut reach: Option<i64> = None;
    for row in connection.rows(script).await? {
        if count(&row, 1)? == EVENTS_READ {
            reach = reach.max(optional_number(&row, 0)?);
        }
    }
    Ok(reach.map(Timestamp))
}

/// One walk per outcome along its index, or along that of the session, each no longer than the batch; then the newest of all of them.
/// Both columns descend, because SQL Server reads an index in one direction only.
pub(crate) async fn newest_first(
    connection: &mut Connection,
    filter: &EventFilter,
    after: Option<&Position>,
    batch: i64,
) -> Result<Vec<Row>, Fault> {
    let mut script = Script::default();
    let mut text = conditions(&mut script, filter.conditions());
    if let Some((at, key)) = after {
        let (at, key) = (script.place((*at).into()), script.hash(key.clone().into()));
        // Babelfish 4.2 evaluates `<` on `binary` as `=`, so a page would repeat forever.
        let is_below = format!("e.hash <= {key} AND e.hash <> {key}");
        // The first part is for the index.
        text.push_str(&format!(" AND e.noted_at <= {at} AND (e.noted_at < {at} OR ({is_below}))"));
    }
    let batch = script.place(batch.into());
    let walk = |outcome: Outcome| {
        let is_it = is_it(outcome);
        format!(
            "SELECT {EVENT_COLUMNS} FROM (SELECT TOP ({batch}) {EVENT_COLUMNS} FROM #event AS e WHERE e.outcome {is_it}{text} \
             ORDER BY e.noted_at DESC, e.hash DESC) AS w"
        )
    };
    let walks: Vec<String> = filter.possible_outcomes().into_iter().map(walk).collect();
    let sql = format!(
        "SELECT TOP ({batch}) {EVENT} FROM ({}) AS e ORDER BY e.noted_at DESC, e.hash DESC",
        walks.join(" UNION ALL ")
    );
    script.add(&sql, vec![]);
    connection.rows(script).await
}

/// Leaves the answer to the listing.
pub(crate) fn may_have_uncompleted(_: &mut Connection, sessions: &[&str]) -> Ready<Result<Vec<bool>, Fault>> {
    ready(Ok(vec![true; sessions.len()]))
}

pub(crate) async fn find_events(connection: &mut Connection, id: &str) -> Result<Vec<Row>, Fault> {
    let mut script = Script::default();
    let key = script.hash(digest_key(id).into());
    let sql = format!(
        "SELECT {EVENT} FROM #event AS e WHERE e.hash IN (SELECT a.hash FROM #event AS a WHERE a.id_key = {key} \
         UNION SELECT b.hash FROM #event AS b WHERE b.message_key = {key} \
         UNION SELECT c.hash FROM #event AS c WHERE c.source_key = {key})"
    );
    script.add(&sql, vec![]);
    connection.rows(script).await
}

pub(crate) const HISTORY: &str = "SELECT kind, noted_at, message_id, outcome, attempt, started_at, took, handler, digest, reason, error_kind, error_text, \
     by_whom, queued, cause, published, retry_at, reason_kind FROM #history WHERE event = CAST(? AS binary(32)) ORDER BY n";

pub(crate) const KEPT: &str = "SELECT kept_session, kept_header, kept_body FROM #event WHERE hash = CAST(? AS binary(32)) AND kept_header IS NOT NULL";

pub(crate) const RECORDING: &str = "SELECT recording FROM #event WHERE hash = CAST(? AS binary(32)) \
     AND kept_header IS NOT NULL AND recording IS NOT NULL";
pub(crate) const ORIGINAL: &str = "SELECT original_session, original_header, original_body FROM #event \
     WHERE hash = CAST(? AS binary(32)) AND original_header IS NOT NULL";

/// Merges failures with equal texts. The caller forms the groups, which can depend on any line of an error.
pub(crate) async fn alike(
    connection: &mut Connection,
    filter: &EventFilter,
    outcomes: &[Outcome],
) -> Result<Vec<Row>, Fault> {
    check_prefix("an event id", filter.id_prefix.as_ref())?;
    let mut script = Script::default();
    let conditions = conditions(&mut script, filter.conditions());
    let outcomes = outcomes.iter().map(|outcome| format!("'{}'", outcome.name())).collect::<Vec<_>>().join(", ");
    let sql = format!(
        "SELECT g.endpoint, g.event_type, g.kind, g.line, COUNT(*), MIN(g.noted_at), MAX(g.noted_at), g.digest FROM \
         (SELECT e.endpoint, e.event_type, e.error_kind AS kind, COALESCE(e.error_text, '') AS line, e.noted_at, e.digest FROM #event AS e \
         WHERE e.outcome IN ({outcomes}) AND (e.error_kind IS NOT NULL OR e.outcome = 'unsupported'){conditions}) AS g GROUP BY g.endpoint, DATALENGTH(g.endpoint), g.event_type, DATALENGTH(g.event_type), \
         g.kind, DATALENGTH(g.kind), g.line, DATALENGTH(g.line), g.digest"
    );
    script.add(&sql, vec![]);
    connection.rows(script).await
}

/// Along `event_outcome`: what costs is how many events are not resolved, not how many there are.
pub(crate) const BLOCKED: &str = "SELECT b.endpoint, COUNT(*) FROM (SELECT e.endpoint, e.session_key FROM #event AS e \
     WHERE e.outcome IN ('failed', 'handoff') AND e.session_key IS NOT NULL GROUP BY e.endpoint, DATALENGTH(e.endpoint), e.session_key) AS b \
     GROUP BY b.endpoint, DATALENGTH(b.endpoint)";

/// Newest first along the index on time. A listing for one endpoint or one id passes over the others' rows: the table is NimBus's, and has no index for it.
const INBOX: &str = "IdentityHash, EndpointId, MessageId, CreatedAtUtc";

/// Returns leases and records.
pub(crate) async fn inbox(
    connection: &mut Connection,
    filter: &InboxFilter,
    page: &Page,
    (at, key): Position,
) -> Result<(Vec<Row>, Vec<Row>), Fault> {
    let mut script = Script::default();
    // Leases first: what ends between the two statements is shown twice, not lost.
    let leases = leases(connection, filter, page, (at, &key)).await?;
    let (at, key) = (script.place(time(at)), script.hash(key.into()));
    let mut rows = format!("#inbox WHERE CreatedAtUtc <= {at} AND (CreatedAtUtc < {at} OR IdentityHash > {key})");
    match (&filter.endpoint, &filter.message_id) {
        (Some(endpoint), Some(id)) => {
            rows += &format!(" AND IdentityHash = {}", script.hash(message_key(endpoint, id).into()));
        }
        (Some(endpoint), None) => rows += &equals(&mut script, "EndpointId", endpoint.as_str()),
        (None, Some(id)) => rows += &equals(&mut script, "MessageId", id.as_str()),
        (None, None) => {}
    }
    script.page(INBOX, &rows, ("CreatedAtUtc", "DESC"), "IdentityHash", page.limit + 1);
    Ok((leases, connection.rows(script).await?))
}

/// Leases are few: those of running messages, handoffs and crashed hosts.
const LEASES: &str = "SELECT TOP (?) hash, endpoint, message_id, taken_at, owner, expires_at FROM #lease WHERE taken_at <= ? \
     AND (taken_at < ? OR hash > CAST(? AS binary(32)))";

async fn leases(
    connection: &mut Connection,
    filter: &InboxFilter,
    page: &Page,
    (at, key): (i64, &Key),
) -> Result<Vec<Row>, Fault> {
    // Records are placed by finer times: what was taken within the place's own millisecond comes after it, unless the place is at its start.
    let last = milliseconds_of(at);
    let before = if ticks_of(last) == at { last } else { last + 1 };
    let values = vec![page.rows_to_read()?.into(), last.into(), before.into(), key.into()];
    let mut script = Script::of(LEASES, values);
    match (&filter.endpoint, &filter.message_id) {
        (Some(endpoint), Some(id)) => {
            script.add(" AND hash = CAST(? AS binary(32))", vec![message_key(endpoint, id).into()]);
        }
        (Some(endpoint), None) => {
            script.add(" AND endpoint_key = CAST(? AS binary(32))", vec![digest_key(endpoint.as_str()).into()]);
        }
        (None, Some(id)) => {
            let condition = equals(&mut script, "message_id", id.as_str());
            script.add(&condition, vec![]);
        }
        (None, None) => {}
    }
    script.add(" ORDER BY taken_at DESC, hash", vec![]);
    connection.rows(script).await
}

/// Records at each end of the inbox that are looked at to find out how many of them are the endpoint's: the table is NimBus's, and has no index for it.
const SAMPLE: u64 = 10_000;

/// How many rows the table has, as the catalogue keeps count of them; on some engines only now and then, or not at all.
const INBOX_ROWS: &str = "SELECT CAST(SUM(p.rows) AS bigint) FROM sys.partitions AS p INNER JOIN sys.tables AS t ON t.object_id = p.object_id \
     INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id WHERE p.index_id < 2 AND LOWER(s.name) = LOWER(?) AND LOWER(t.name) = LOWER(?)";
macro_rules! inbox_end {
    ($order:expr) => {
        concat!(
            "SELECT COUNT(*), SUM(CASE WHEN part.EndpointId = ? AND DATALENGTH(part.EndpointId) = DATALENGTH(?) THEN 1 ELSE 0 END) \
             FROM (SELECT TOP (?) EndpointId FROM #inbox",
            passing!(),
            "ORDER BY CreatedAtUtc",
            $order,
            ") AS part"
        )
    };
}
const INBOX_NEWEST: &str = inbox_end!(" DESC");
const INBOX_OLDEST: &str = inbox_end!("");

pub(crate) async fn inbox_size(connection: &mut Connection, endpoint: EndpointName) -> Result<u64, Fault> {
    let names = connection.names();
    let (looked_at, newest) = part_of(connection, INBOX_NEWEST, &endpoint).await?;
    if looked_at < SAMPLE {
        // These were all there are.
        return Ok(newest);
    }
    let table = vec![owned(&names.inbox_schema), owned(&names.inbox_table)];
    let row = connection.row(Script::of(INBOX_ROWS, table)).await?;
    let rows = row.map(|row| optional_number(&row, 0)).transpose()?.flatten();
    let rows = rows.and_then(|rows| u64::try_from(rows).ok()).unwrap_or_default().max(SAMPLE);
    let (_, oldest) = part_of(connection, INBOX_OLDEST, &endpoint).await?;
    Ok(share(rows, newest, oldest))
}

/// How many records at one end were looked at, and how many of them are the endpoint's.
async fn part_of(connection: &mut Connection, sql: &str, endpoint: &EndpointName) -> Result<(u64, u64), Fault> {
    let values = vec![owned(endpoint.as_str()), owned(endpoint.as_str()), SAMPLE.cast_signed().into()];
    let row = connection.row(Script::of(sql, values)).await?;
    let row = row.ok_or_else(|| Fault::Unreadable("a count query returned no row".to_owned()))?;
    let own = optional_number(&row, 1)?.unwrap_or_default();
    Ok((count(&row, 0)?.into(), u64::try_from(own).unwrap_or_default()))
}

/// Of so many rows, when so many of the newest and of the oldest ones are the endpoint's.
fn share(rows: u64, newest: u64, oldest: u64) -> u64 {
    rows.saturating_mul(newest + oldest) / (2 * SAMPLE)
}

const AUDIT: &str =
    "SELECT TOP (?) id, noted_at, by_whom, verb, endpoint, target, reason, events FROM #audit AS e WHERE id < ?";

pub(crate) async fn audit(
    connection: &mut Connection,
    filter: AuditFilter,
    below: i64,
    limit: i64,
) -> Result<Vec<Row>, Fault> {
    check_prefix("a target", filter.target.as_ref())?;
    let mut script = Script::of(AUDIT, vec![limit.into(), below.into()]);
    let conditions = conditions(&mut script, filter.conditions());
    script.add(&format!("{conditions} ORDER BY id DESC"), vec![]);
    connection.rows(script).await
}

pub(crate) const OUTBOX: &str = "SELECT TOP (?) id, endpoint, entity, message_id, session_id, created_at, tries, error, \
     CASE WHEN again_at IS NULL THEN 1 ELSE 0 END, event_id FROM #outbox WHERE id > ? ORDER BY id";

/// What waits among the oldest rows, and the poison among those that were tried most often, along `outbox_tries`: it was tried until it was given up.
pub(crate) const OUTBOX_SIZE: &str = "SELECT w.endpoint, COUNT(*), 0 FROM (SELECT TOP (?) endpoint, again_at FROM #outbox ORDER BY id) AS w \
     WHERE w.again_at IS NOT NULL GROUP BY w.endpoint, DATALENGTH(w.endpoint) UNION ALL \
     SELECT p.endpoint, 0, COUNT(*) FROM (SELECT TOP (?) endpoint, again_at FROM #outbox ORDER BY tries DESC, id DESC) AS p \
     WHERE p.again_at IS NULL GROUP BY p.endpoint, DATALENGTH(p.endpoint)";
