//! Operators' listings of events, the inbox, the audit log and the outbox.

use std::cmp::Reverse;

use rusqlite::{Connection, OptionalExtension as _, Params, Row, params_from_iter, types::Value};
use sprag_core::{
    effect::{HistoryLine, Published},
    ids::{ActionId, Digest, EndpointName, EventId, SessionId},
    message::Message,
    outcome::Outcome,
    reason::ReasonKind,
    time::Timestamp,
};
use sprag_store::query::*;

use crate::{
    actions, codec, codes, decision,
    error::ReadFailure,
    id_hash::{correlation_hash, id_hash},
    session_index,
    tracking::{self, EVENT_COLUMNS, EVENT_TABLES, endpoint_id, optional_text, read_outcome},
};

pub(crate) type Read<T> = Result<T, ReadFailure>;

/// Steps through the blocks of `sprag_event_correlation` and probes each for the id's hash.
const CORRELATED: &str = "e.id IN (WITH RECURSIVE block(n) AS (SELECT -1 UNION ALL \
     SELECT (SELECT id >> 10 FROM event INDEXED BY sprag_event_correlation \
     WHERE correlation_hash IS NOT NULL AND id >> 10 > n ORDER BY id >> 10 LIMIT 1) FROM block WHERE n IS NOT NULL) \
     SELECT c.id FROM block CROSS JOIN event c INDEXED BY sprag_event_correlation \
     WHERE c.id >> 10 = +n AND c.correlation_hash = ?)";

/// A WHERE clause with its values.
#[derive(Clone)]
pub(crate) struct Conditions {
    pub(crate) sql: String,
    pub(crate) values: Vec<Value>,
}

impl Conditions {
    fn new() -> Self {
        Self { sql: "1".to_owned(), values: Vec::new() }
    }

    /// Each `?` in the condition stands for the value.
    fn add(&mut self, condition: &str, value: impl Into<Value>) {
        self.values.push(value.into());
        self.sql += &format!(" AND {}", condition.replace('?', &format!("?{}", self.values.len())));
    }

    /// Adds a filter's condition on the table with the alias `e`.
    fn add_filter(&mut self, condition: Condition<'_>) {
        match condition {
            Condition::Equals(column, text) => self.add(&format!("e.{column} = ?"), text.to_owned()),
            Condition::StartsWith(column, text) => {
                self.add(&format!("substr(e.{column}, 1, length(?)) = ?"), text.to_owned());
            }
            Condition::Since(time) => self.add("e.at >= ?", time.0),
            Condition::Before(time) => self.add("e.at < ?", time.0),
        }
    }

    pub(crate) fn with_outcome(mut self, outcome: Outcome) -> Self {
        match codes::event_outcome(outcome) {
            Some(code) => self.add("e.outcome = ?", code),
            None => self.sql += " AND e.outcome IS NULL",
        }
        self
    }

    /// Selects a partial index by session. The planner uses one only if the statement repeats its condition, and
    /// could prefer `event_outcome` without the unary plus.
    fn with_outcome_in_session(mut self, outcome: Outcome) -> Self {
        match codes::event_outcome(outcome) {
            Some(3) => self.sql += " AND +e.outcome = 3",
            Some(code @ (2 | 7)) => self.add("+e.outcome IN (2, 7) AND +e.outcome = ?", code),
            Some(code) => self.add("e.outcome <> 1 AND +e.outcome = ?", code),
            None => self.sql += " AND +e.outcome IS NULL",
        }
        self
    }

    fn completed_in(mut self, session: &SessionId, filter: &EventFilter, cursor: Option<i64>, limit: i64) -> Self {
        // The statement has a limit, so it must apply the whole filter.
        if let Some(prefix) = &filter.digest {
            let condition =
                "e.version IN (SELECT id FROM version WHERE digest IS NOT NULL AND instr(hex(digest), upper(?)) = 1)";
            self.add(condition, prefix.clone());
        }
        let times = filter.scan_range(cursor).unwrap_or(i64::MIN..=i64::MAX);
        self.sql = session_index::newest(&self.sql, self.values.len());
        self.values.push(session.to_string().into());
        self.values.extend([*times.start(), *times.end(), limit].map(Value::from));
        self
    }

    /// `None`: the filter's endpoint is unknown, so nothing matches.
    pub(crate) fn of_events(connection: &Connection, filter: &EventFilter) -> Read<Option<Self>> {
        let mut conditions = Self::new();
        for condition in filter.conditions() {
            if let Condition::Equals("endpoint", name) = condition {
                let Some(id) = endpoint_id(connection, &name.into())? else { return Ok(None) };
                conditions.add("e.endpoint = ?", id);
            } else if let Condition::Equals("correlation_id", id) = condition {
                conditions.add(CORRELATED, correlation_hash(id));
                conditions.add_filter(condition);
            } else {
                conditions.add_filter(condition);
            }
        }
        Ok(Some(conditions))
    }
}

/// A cursor is a row's position, as numbers that are separated by colons.
pub(crate) fn parse_cursor<const N: usize>(cursor: &str) -> Option<[i64; N]> {
    cursor.split(':').map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// Makes a page of the rows with the highest positions.
pub(crate) fn newest_page<const N: usize, T>(page: &Page, mut rows: Vec<([i64; N], T)>) -> Read<Listing<T>> {
    rows.sort_unstable_by_key(|(position, _)| Reverse(*position));
    Ok(page.cut(rows, |position| position.map(|part| part.to_string()).join(":"))?)
}

pub(crate) fn count(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    Ok(u64::try_from(row.get::<_, i64>(column)?).unwrap_or(0))
}

const ROW_COLUMNS: &str = "e.id, p.name, e.duplicates, EXISTS (SELECT 1 FROM kept k WHERE k.event = e.id), \
     (SELECT a.id FROM action a WHERE a.state = 0 AND a.endpoint = e.endpoint AND a.event_id = e.event_id)";

/// Passes up to `limit` events that match both `clause` and `filter` to `take`.
pub(crate) fn each_event(
    connection: &Connection,
    (clause, values): (&str, impl Params),
    filter: &EventFilter,
    limit: usize,
    mut take: impl FnMut(EventRow),
) -> rusqlite::Result<()> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT {EVENT_COLUMNS}, {ROW_COLUMNS} FROM {EVENT_TABLES} JOIN endpoint p ON p.id = e.endpoint WHERE {clause}"
    ))?;
    let rows = statement.query_map(values, |row| {
        Ok(EventRow {
            outcome: read_outcome(row)?,
            ordinal: row.get(18)?,
            endpoint: row.get::<_, String>(19)?.into(),
            duplicates: row.get(20)?,
            has_message: row.get(21)?,
            open_action: row.get::<_, Option<i64>>(22)?.map(ActionId),
        })
    })?;
    let matching = rows.filter(|row| row.as_ref().map_or(true, |row| filter.takes(row)));
    matching.take(limit).try_for_each(|row| row.map(&mut take))
}

/// Scans an index once per outcome, for at most one page each, and merges the results.
pub(crate) fn events(connection: &Connection, filter: &EventFilter, page: &Page) -> Read<Listing<EventRow>> {
    let (limit, after) = (page.size()? + 1, page.cursor(parse_cursor::<2>)?);
    let floor = scan_floor(connection, filter, after.map(|[at, _]| at))?;
    let filter = &EventFilter { since: filter.since.max(floor), ..filter.clone() };
    let mut found = Vec::new();
    if let Some(mut conditions) = Conditions::of_events(connection, filter)? {
        if let Some([at, id]) = after {
            conditions.add("e.at <= ?", at);
            let at = conditions.values.len();
            conditions.values.push(id.into());
            conditions.sql += &format!(" AND (e.at < ?{at} OR e.id < ?{})", at + 1);
        }
        let rows = page.rows_to_read()?;
        let of_outcome = |outcome| match &filter.session {
            None => conditions.clone().with_outcome(outcome),
            Some(session) if outcome == Outcome::Completed => {
                conditions.clone().completed_in(session, filter, after.map(|[at, _]| at), rows)
            }
            Some(_) => conditions.clone().with_outcome_in_session(outcome),
        };
        // With an outcome in the statement, the planner could prefer `event_outcome` to the correlation index.
        let scans = match filter.correlation_id {
            Some(_) => vec![conditions.clone()],
            None => filter.possible_outcomes().into_iter().map(of_outcome).collect(),
        };
        for Conditions { sql, values } in scans {
            let query = (&*format!("{sql} ORDER BY e.at DESC, e.id DESC"), params_from_iter(values));
            each_event(connection, query, filter, limit, |row| found.push(([row.outcome.at.0, row.ordinal], row)))?;
        }
    }
    let Listing { items, next } = newest_page(page, found)?;
    Ok(Listing { items, next: next.or(floor.map(|floor| format!("{}:{}", floor.0 - 1, i64::MAX))) })
}

/// The oldest time that a page scans. `None`: it scans to the end.
fn scan_floor(connection: &Connection, filter: &EventFilter, cursor: Option<i64>) -> Read<Option<Timestamp>> {
    let Some(range) = filter.scan_range(cursor).filter(|_| filter.session.is_none()) else { return Ok(None) };
    let mut floor = None;
    for outcome in filter.possible_outcomes() {
        let mut conditions = Conditions::new().with_outcome(outcome);
        conditions.add("e.at <= ?", *range.end());
        conditions.add("e.at >= ?", *range.start());
        let mut statement = connection.prepare_cached(&format!(
            "SELECT iif(count(*) = {EVENTS_READ}, min(at), NULL) FROM \
             (SELECT e.at FROM event e INDEXED BY event_outcome WHERE {} ORDER BY e.at DESC LIMIT {EVENTS_READ})",
            conditions.sql
        ))?;
        floor = floor.max(statement.query_row(params_from_iter(conditions.values), |row| row.get(0))?);
    }
    Ok(floor.map(Timestamp))
}

/// With `limit` events or more, the result may be incomplete.
pub(crate) fn find_events(connection: &Connection, id: &str, limit: usize) -> Read<Vec<EventRow>> {
    let (mut found, all) = (Vec::new(), &EventFilter::default());
    for (endpoint, name) in endpoints(connection)? {
        let query = ("e.hash = ?1 AND e.endpoint = ?2 AND e.event_id = ?3", (id_hash(&name, id), endpoint, id));
        each_event(connection, query, all, limit, |row| found.push(row))?;
    }
    for clause in ["e.message_id = ?1", "e.source_id = ?1"] {
        each_event(connection, (clause, [id]), all, limit, |row| found.push(row))?;
    }
    found.sort_by_key(|row| row.ordinal);
    found.dedup_by_key(|row| row.ordinal);
    Ok(found)
}

fn event_row_id(connection: &Connection, endpoint: &EndpointName, event_id: &EventId) -> rusqlite::Result<Option<i64>> {
    let Some(id) = endpoint_id(connection, endpoint)? else { return Ok(None) };
    connection
        .prepare_cached(
            "SELECT id FROM event INDEXED BY event_hash WHERE hash = ?1 AND endpoint = ?2 AND event_id = ?3",
        )?
        .query_row((id_hash(endpoint.as_str(), event_id.as_str()), id, event_id.as_str()), |row| row.get(0))
        .optional()
}

pub(crate) fn history(connection: &Connection, endpoint: &EndpointName, event_id: &EventId) -> Read<Vec<HistoryLine>> {
    let Some(event) = event_row_id(connection, endpoint, event_id)? else { return Ok(Vec::new()) };
    let mut statement = connection.prepare_cached(
        "SELECT h.kind, h.at, h.message_id, h.outcome, h.attempt, h.started_at, h.took, v.handler, v.digest, h.reason, h.error_kind, \
         h.error_text, h.by_whom, h.queued, h.cause, h.published, h.retry_at, h.reason_kind \
         FROM history h LEFT JOIN version v ON v.id = h.version WHERE h.event = ?1 ORDER BY h.n",
    )?;
    let lines = statement.query_map([event], |row| {
        Ok(HistoryLine {
            event_id: event_id.clone(),
            kind: codes::history_of(row.get(0)?).unwrap_or(sprag_core::effect::HistoryKind::Run),
            at: Timestamp(row.get(1)?),
            message_id: optional_text(row, 2)?,
            outcome: row.get::<_, Option<i64>>(3)?.and_then(codes::outcome_of),
            attempt: row.get(4)?,
            started_at: row.get::<_, Option<i64>>(5)?.map(Timestamp),
            took: row.get::<_, Option<i64>>(6)?.map(decision::from_nanos),
            handler: optional_text(row, 7)?,
            digest: row.get::<_, Option<[u8; 32]>>(8)?.map(Digest),
            reason: row.get(9)?,
            error: tracking::failure(row, 10)?,
            by: row.get(12)?,
            queued: row.get::<_, Option<i64>>(13)?.map(decision::from_nanos),
            cause: optional_text(row, 14)?,
            published: row.get::<_, Option<String>>(15)?.as_deref().and_then(Published::from_text),
            retry_at: row.get::<_, Option<i64>>(16)?.map(Timestamp),
            reason_kind: row.get::<_, Option<i64>>(17)?.and_then(ReasonKind::from_code),
        })
    })?;
    Ok(lines.collect::<Result<_, _>>()?)
}

pub(crate) const KEPT: &str = "SELECT session, header, body FROM kept WHERE event = ?1";
pub(crate) const ORIGINAL: &str = "SELECT original_session, original_header, original_body FROM kept WHERE event = ?1 AND original_header IS NOT NULL";

/// `sql` is [`KEPT`] or [`ORIGINAL`].
pub(crate) fn message(
    connection: &Connection,
    sql: &str,
    endpoint: &EndpointName,
    event_id: &EventId,
) -> Read<Option<Message>> {
    let Some(event) = event_row_id(connection, endpoint, event_id)? else { return Ok(None) };
    let mut statement = connection.prepare_cached(sql)?;
    let message = statement
        .query_row([event], |row| {
            Ok(codec::decode(row.get_ref(1)?.as_blob()?, row.get_ref(2)?.as_blob()?, row.get_ref(0)?.as_str_or_null()?))
        })
        .optional()?;
    Ok(message.transpose()?)
}

pub(crate) fn recording(connection: &Connection, endpoint: &EndpointName, event_id: &EventId) -> Read<Option<Vec<u8>>> {
    let Some(event) = event_row_id(connection, endpoint, event_id)? else { return Ok(None) };
    let mut statement =
        connection.prepare_cached("SELECT recording FROM kept WHERE event = ?1 AND recording IS NOT NULL")?;
    Ok(statement.query_row([event], |row| row.get(0)).optional()?)
}

/// The tables of records and leases, each with its time column, id column and lease columns.
const INBOX_TABLES: [(&str, &str, &str, &str); 3] = [
    ("inbox", "recorded_at", "message_id", "NULL, NULL"),
    ("event", "recorded_at", "event_id", "NULL, NULL"),
    ("sprag_lease", "taken_at", "message_id", "owner, expires_at"),
];

/// Scans each table's age index once per endpoint, for at most one page each. A position is time, table and row id.
pub(crate) fn inbox(connection: &Connection, filter: &InboxFilter, page: &Page) -> Read<Listing<InboxRow>> {
    let (limit, after, mut found) = (page.size()? + 1, page.cursor(parse_cursor::<3>)?, Vec::new());
    for (endpoint, name) in endpoints(connection)? {
        if filter.endpoint.as_ref().is_some_and(|wanted| wanted.as_str() != name) {
            continue;
        }
        for (number, (table, at, id_column, lease_columns)) in (0..).zip(INBOX_TABLES) {
            let until = filter.until.map_or(i64::MAX, |until| until.0.saturating_sub(1));
            let (mut conditions, mut index) = (Conditions::new(), String::new());
            conditions.add("endpoint = ?", endpoint);
            conditions.add(&format!("{at} <= ?"), after.map_or(until, |[at, ..]| until.min(at)));
            conditions.add(&format!("{at} >= ?"), filter.since.map_or(i64::MIN, |since| since.0));
            if let Some(id) = &filter.message_id {
                conditions.add("hash = ?", id_hash(&name, id.as_str()));
                conditions.add(&format!("{id_column} = ?"), id.to_string());
                index = format!("INDEXED BY {table}_hash");
            }
            let mut statement = connection.prepare_cached(&format!(
                "SELECT {at}, id, {id_column}, {lease_columns} FROM {table} {index} WHERE {} ORDER BY {at} DESC, id DESC",
                conditions.sql
            ))?;
            let rows = statement.query_map(params_from_iter(conditions.values), |row| {
                let expires_at = row.get::<_, Option<i64>>(4)?.map(Timestamp);
                let lease = optional_text(row, 3)?.map(|owner| LeaseRow { owner, expires_at });
                let (recorded_at, message_id) = (Timestamp(row.get(0)?), row.get::<_, String>(2)?.into());
                let position = [recorded_at.0, number, row.get(1)?];
                Ok((position, InboxRow { endpoint: name.as_str().into(), message_id, recorded_at, lease }))
            })?;
            let rows =
                rows.filter(|row| !matches!((row, after), (Ok((position, _)), Some(after)) if *position >= after));
            found.extend(rows.take(limit).collect::<Result<Vec<_>, _>>()?);
        }
    }
    newest_page(page, found)
}

/// Counts the entries of `inbox_age` and `event_recorded`. Five million records take about 0.3 s.
pub(crate) fn inbox_size(connection: &Connection, endpoint: &EndpointName) -> Read<u64> {
    let Some(endpoint) = endpoint_id(connection, endpoint)? else { return Ok(0) };
    let mut statement = connection.prepare_cached(
        "SELECT (SELECT count(*) FROM inbox INDEXED BY inbox_age WHERE endpoint = ?1) + \
         (SELECT count(*) FROM event INDEXED BY event_recorded WHERE endpoint = ?1 AND recorded_at IS NOT NULL)",
    )?;
    Ok(statement.query_row([endpoint], |row| count(row, 0))?)
}

fn endpoints(connection: &Connection) -> rusqlite::Result<Vec<(i64, String)>> {
    connection.prepare_cached("SELECT id, name FROM endpoint")?.query_map([], |row| row.try_into())?.collect()
}

pub(crate) fn audit(connection: &Connection, filter: &AuditFilter, page: &Page) -> Read<Listing<AuditRow>> {
    let (limit, mut conditions) = (page.rows_to_read()?, Conditions::new());
    conditions.add("id < ?", page.after_id()?.unwrap_or(i64::MAX));
    filter.conditions().for_each(|condition| conditions.add_filter(condition));
    let mut statement = connection.prepare_cached(&format!(
        "SELECT id, at, by_whom, verb, endpoint, target, reason, count FROM audit e WHERE {} ORDER BY id DESC LIMIT {limit}",
        conditions.sql
    ))?;
    let rows = statement.query_map(params_from_iter(conditions.values), |row| {
        let entry = AuditEntry {
            at: Timestamp(row.get(1)?),
            by: row.get(2)?,
            verb: row.get(3)?,
            endpoint: optional_text(row, 4)?,
            target: row.get(5)?,
            reason: row.get(6)?,
            count: count(row, 7)?,
        };
        let id = row.get(0)?;
        Ok((id, AuditRow { id, entry, actions: actions::of_audit(connection, id)? }))
    })?;
    Ok(page.cut(rows.collect::<Result<Vec<_>, _>>()?, i64::to_string)?)
}

pub(crate) fn outbox(connection: &Connection, page: &Page) -> Read<Listing<OutboxListRow>> {
    let mut statement = connection.prepare_cached(
        "SELECT o.id, p.name, o.entity, o.message_id, o.session, o.created_at, o.tries, o.error, o.again_at IS NULL, o.event_id \
         FROM outbox o JOIN endpoint p ON p.id = o.endpoint WHERE o.id > ?2 ORDER BY o.id LIMIT ?1",
    )?;
    let rows = statement.query_map((page.rows_to_read()?, page.after_id()?.unwrap_or(i64::MIN)), |row| {
        let row = OutboxListRow {
            id: row.get(0)?,
            endpoint: row.get::<_, String>(1)?.into(),
            entity: row.get::<_, String>(2)?.into(),
            message_id: optional_text(row, 3)?,
            session: optional_text(row, 4)?,
            created_at: Timestamp(row.get(5)?),
            tries: row.get(6)?,
            error: row.get(7)?,
            poison: row.get(8)?,
            event_id: optional_text(row, 9)?,
        };
        Ok((row.id, row))
    })?;
    Ok(page.cut(rows.collect::<Result<Vec<_>, _>>()?, i64::to_string)?)
}

/// Counts ten times as many rows as a server does: it reads no message bodies, and no other process uses the file.
pub(crate) fn outbox_size(connection: &Connection) -> Read<Vec<(EndpointName, OutboxSize)>> {
    let mut statement = connection.prepare_cached(
        "SELECT p.name, sum(o.again_at IS NOT NULL), sum(o.again_at IS NULL) \
         FROM (SELECT endpoint, again_at FROM outbox ORDER BY id LIMIT ?1) o JOIN endpoint p ON p.id = o.endpoint GROUP BY p.id",
    )?;
    let rows = statement.query_map([10 * OUTBOX_COUNTED], |row| {
        Ok((row.get::<_, String>(0)?.into(), OutboxSize { waiting: count(row, 1)?, poison: count(row, 2)? }))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema;

    /// Three times as many completed events as a part may pass over, one in each millisecond, and a failed one among the oldest of them.
    fn filled() -> Connection {
        let connection = Connection::open_in_memory().unwrap();
        schema::migrate(&connection).unwrap();
        let fill = format!(
            "INSERT INTO endpoint VALUES (1, 'shop'); \
             WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {}) \
             INSERT INTO event (id, hash, endpoint, event_id, flags, event_type, outcome, error_kind, error_text, attempts, enqueued_at, at, lines, duplicates) \
             SELECT n, n, 1, 'e-' || n, 3, 't', iif(n = 7, 2, 1), iif(n = 7, 'trap', NULL), iif(n = 7, 'boom', NULL), 1, 0, n, 0, 0 FROM n",
            3 * EVENTS_READ
        );
        connection.execute_batch(&fill).unwrap();
        connection
    }

    /// Every part of a search, as ids.
    fn parts(connection: &Connection, filter: &EventFilter) -> Vec<Vec<String>> {
        let (mut parts, mut page) = (Vec::new(), Page::default());
        loop {
            let part = events(connection, filter, &page).unwrap();
            parts.push(part.items.iter().map(|row| row.outcome.event_id.to_string()).collect());
            page.after = part.next;
            if page.after.is_none() {
                return parts;
            }
        }
    }

    /// However many events there are, one part reads a bounded number of them; and none at all that cannot be among those that are asked for.
    #[test]
    fn a_search_goes_on_in_parts() {
        let connection = filled();
        let id = EventFilter { id_prefix: Some("e-5999".to_owned()), ..EventFilter::default() };
        let found = parts(&connection, &id);
        assert!(found.len() >= 3, "{found:?}");
        assert_eq!(found.concat().len(), 11, "e-5999, and e-59990 to e-59999: {found:?}");
        let group = FailureGroup::key_of("shop", "t", "trap", "boom");
        for filter in [
            EventFilter { error_text: Some("BOOM".to_owned()), ..EventFilter::default() },
            EventFilter { group: Some(group), ..EventFilter::default() },
        ] {
            assert_eq!(parts(&connection, &filter), [["e-7"]], "{filter:?}");
        }
        let window = EventFilter { since: Some(Timestamp(100)), until: Some(Timestamp(200)), ..id };
        assert_eq!(parts(&connection, &window), [[""; 0]]);
    }

    #[test]
    fn a_correlation_id_is_found_in_one_page_without_a_scan() {
        let connection = filled();
        // SHA-256 of "c" starts with 2e 7d. Event 5 has another id with that hash.
        let mark = "UPDATE event SET correlation_id = iif(id IN (3, 7, 1024, 59000), 'c', 'c' || id), \
             correlation_hash = iif(id IN (3, 5, 7, 1024, 59000), 0x7d2e, -id) WHERE id NOT BETWEEN 2000 AND 50000";
        connection.execute(mark, []).unwrap();
        let filter = EventFilter { correlation_id: Some("c".to_owned()), ..EventFilter::default() };
        assert_eq!(parts(&connection, &filter), [["e-59000", "e-1024", "e-7", "e-3"]]);

        let sql = format!("SELECT count(*) FROM event e WHERE {CORRELATED}");
        let mut statement = connection.prepare(&sql).unwrap();
        assert_eq!(statement.query_row([correlation_hash("c")], |row| count(row, 0)).unwrap(), 5);
        let steps = statement.get_status(rusqlite::StatementStatus::VmStep);
        assert!(steps < 2_000, "{steps} steps");
    }

    /// More events than a part may pass over that changed in the same millisecond are passed over together.
    #[test]
    fn a_search_gets_past_one_moment() {
        let connection = filled();
        connection.execute("UPDATE event SET at = 50 WHERE id > 100", []).unwrap();
        let filter =
            EventFilter { id_prefix: Some("e-5".to_owned()), until: Some(Timestamp(90)), ..EventFilter::default() };
        let found = parts(&connection, &filter).concat();
        assert_eq!(found.len(), 11_111, "of 1 to 5 digits each");
        assert_eq!(found.iter().collect::<std::collections::HashSet<_>>().len(), found.len(), "none twice");
    }
}
