//! What operators see: rows with filters and cursors.
//!
//! A cursor is the place of the last row of the part before, so a listing neither loses nor repeats what stays where it is.

use rusqlite::{Connection, OptionalExtension as _, Row, ToSql};
use sprag_core::{
    effect::{HistoryLine, Published},
    ids::{ActionId, Digest, EndpointName, EventId, HandlerName, MessageId, SessionId},
    message::Message,
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::query::{
    AuditEntry, AuditFilter, AuditRow, EVENTS_READ, EventFilter, EventRow, FailureGroup, InboxFilter, InboxRow,
    LeaseRow, Listing, OUTBOX_COUNTED, OutboxListRow, OutboxSize, Page,
};

use crate::{
    actions, codec, codes, decision,
    error::ReadFailure,
    tracking::{self, EVENT_COLUMNS, EVENT_TABLES, endpoint_id, event_hash, inbox_hash, read_outcome},
};

type Read<T> = Result<T, ReadFailure>;

fn limit(page: &Page) -> Read<usize> {
    match page.limit {
        1..=1_000 => Ok(page.limit as usize),
        other => Err(ReadFailure::Invalid(format!("the page size must be 1 to 1000, not {other}"))),
    }
}

fn strange(cursor: &str) -> ReadFailure {
    ReadFailure::Invalid(format!("{cursor:?} is not a valid pagination cursor"))
}

fn number(page: &Page) -> Read<Option<i64>> {
    page.after.as_deref().map(|cursor| cursor.parse().map_err(|_| strange(cursor))).transpose()
}

/// Cuts a list that was read one longer than asked for.
fn cut<T>(mut items: Vec<T>, limit: usize, cursor: impl Fn(&T) -> String) -> Listing<T> {
    let more = items.len() > limit;
    items.truncate(limit);
    let next = items.last().filter(|_| more).map(cursor);
    Listing { items, next }
}

/// Conditions with their values, joined by AND.
#[derive(Default)]
struct Conditions {
    text: Vec<String>,
    values: Vec<Box<dyn ToSql>>,
}

impl Conditions {
    /// `?` in the condition stands for the value.
    fn add(&mut self, condition: &str, value: impl ToSql + 'static) {
        self.values.push(Box::new(value));
        self.text.push(condition.replace('?', &format!("?{}", self.values.len())));
    }

    fn add_outcome(&mut self, outcome: Outcome) {
        match codes::event_outcome(outcome) {
            Some(code) => self.add("e.outcome = ?", code),
            None => self.text.push("e.outcome IS NULL".to_owned()),
        }
    }

    fn sql(&self) -> String {
        if self.text.is_empty() { "1".to_owned() } else { self.text.join(" AND ") }
    }
}

/// Everything of the filter that SQL decides. None: the endpoint is not known, so nothing matches.
fn conditions(connection: &Connection, filter: &EventFilter) -> Read<Option<Conditions>> {
    let mut conditions = Conditions::default();
    if let Some(endpoint) = &filter.endpoint {
        let Some(id) = endpoint_id(connection, endpoint)? else { return Ok(None) };
        conditions.add("e.endpoint = ?", id);
    }
    if let Some(session) = &filter.session {
        conditions.add("e.session = ?", session.as_str().to_owned());
    }
    if let Some(event_type) = &filter.event_type {
        conditions.add("e.event_type = ?", event_type.as_str().to_owned());
    }
    if let Some(since) = filter.since {
        conditions.add("e.at >= ?", since.0);
    }
    if let Some(until) = filter.until {
        conditions.add("e.at < ?", until.0);
    }
    if let Some(prefix) = &filter.id_prefix {
        conditions.add("substr(e.event_id, 1, length(?)) = ?", prefix.clone());
    }
    Ok(Some(conditions))
}

const ROW_COLUMNS: &str = "e.id, p.name, e.duplicates, EXISTS (SELECT 1 FROM kept k WHERE k.event = e.id), \
     (SELECT a.id FROM action a WHERE a.state = 0 AND a.endpoint = e.endpoint AND a.event_id = e.event_id)";

/// The events for which the condition holds, newest change first. `take` answers whether to go on.
fn each_event(
    connection: &Connection,
    tail: &str,
    values: &[&dyn ToSql],
    mut take: impl FnMut(i64, EventRow) -> bool,
) -> rusqlite::Result<()> {
    let sql = format!(
        "SELECT {EVENT_COLUMNS}, {ROW_COLUMNS} FROM {EVENT_TABLES} JOIN endpoint p ON p.id = e.endpoint WHERE {tail}"
    );
    let mut statement = connection.prepare_cached(&sql)?;
    let mut rows = statement.query(values)?;
    while let Some(row) = rows.next()? {
        let event = EventRow {
            outcome: read_outcome(row)?,
            endpoint: row.get::<_, String>(16)?.into(),
            duplicates: row.get(17)?,
            ordinal: row.get(15)?,
            has_message: row.get(18)?,
            open_action: row.get::<_, Option<i64>>(19)?.map(ActionId),
        };
        if !take(row.get(15)?, event) {
            break;
        }
    }
    Ok(())
}

pub(crate) fn events(connection: &Connection, filter: &EventFilter, page: &Page) -> Read<Listing<EventRow>> {
    let limit = limit(page)?;
    let after = match page.after.as_deref() {
        Some(cursor) => {
            let parse =
                || cursor.split_once(':').and_then(|(at, id)| Some((at.parse::<i64>().ok()?, id.parse::<i64>().ok()?)));
            Some(parse().ok_or_else(|| strange(cursor))?)
        }
        None => None,
    };
    // One walk per outcome along `event_outcome`, each no longer than the page, then the newest of all of them.
    let outcomes = filter.possible_outcomes();
    let reach = reach(connection, filter, &outcomes, after.map(|(at, _)| at))?;
    let filter = &EventFilter { since: filter.since.max(reach), ..filter.clone() };
    let mut found = Vec::new();
    for outcome in outcomes {
        let Some(mut conditions) = conditions(connection, filter)? else { break };
        conditions.add_outcome(outcome);
        if is_by_session(filter, outcome) {
            // Said in so many words, for the planner to see that `event_session` will do.
            conditions.text.push("e.outcome <> 1".to_owned());
        }
        if let Some((at, id)) = after {
            conditions.add("e.at <= ?", at);
            let at_place = conditions.values.len();
            conditions.values.push(Box::new(id));
            conditions.text.push(format!("(e.at < ?{at_place} OR e.id < ?{})", at_place + 1));
        }
        let values: Vec<&dyn ToSql> = conditions.values.iter().map(AsRef::as_ref).collect();
        let mut left = limit + 1;
        each_event(connection, &format!("{} ORDER BY e.at DESC, e.id DESC", conditions.sql()), &values, |id, row| {
            if filter.takes(&row) {
                found.push((row.outcome.at, id, row));
                left -= 1;
            }
            left > 0
        })?;
    }
    found.sort_by_key(|(at, id, _)| std::cmp::Reverse((*at, *id)));
    let Listing { items, next } = cut(found, limit, |(at, id, _)| format!("{}:{id}", at.0));
    let below = |reach: Timestamp| format!("{}:{}", reach.0 - 1, i64::MAX);
    Ok(Listing { items: items.into_iter().map(|(_, _, row)| row).collect(), next: next.or(reach.map(below)) })
}

/// Whether `event_session` leads to the session's events of this outcome.
fn is_by_session(filter: &EventFilter, outcome: Outcome) -> bool {
    filter.session.is_some() && !matches!(outcome, Outcome::Completed | Outcome::Pending)
}

/// The time down to which one part reads. None: to the end.
fn reach(
    connection: &Connection,
    filter: &EventFilter,
    outcomes: &[Outcome],
    from: Option<i64>,
) -> Read<Option<Timestamp>> {
    let mut reach: Option<Timestamp> = None;
    for outcome in outcomes.iter().copied().filter(|outcome| !is_by_session(filter, *outcome)) {
        if filter.is_of_time_alone() {
            break;
        }
        let mut conditions = Conditions::default();
        conditions.add_outcome(outcome);
        conditions.add("e.at <= ?", from.unwrap_or(i64::MAX));
        conditions.add("e.at < ?", filter.until.map_or(i64::MAX, |until| until.0));
        conditions.add("e.at >= ?", filter.since.map_or(i64::MIN, |since| since.0));
        let sql = format!(
            "SELECT min(at), count(*) FROM (SELECT e.at FROM event e INDEXED BY event_outcome WHERE {} ORDER BY e.at DESC LIMIT {EVENTS_READ})",
            conditions.sql()
        );
        let values: Vec<&dyn ToSql> = conditions.values.iter().map(AsRef::as_ref).collect();
        let (at, count): (Option<i64>, u32) =
            connection.prepare_cached(&sql)?.query_row(&values[..], |row| Ok((row.get(0)?, row.get(1)?)))?;
        if count == EVENTS_READ {
            reach = reach.max(at.map(Timestamp));
        }
    }
    Ok(reach)
}

pub(crate) fn find_events(connection: &Connection, id: &str) -> Read<Vec<EventRow>> {
    let mut found: Vec<(i64, EventRow)> = Vec::new();
    let mut take = |id, row| {
        found.push((id, row));
        true
    };
    for (endpoint, name) in endpoints(connection)? {
        let hash = event_hash(&name, id);
        each_event(
            connection,
            "e.hash = ?1 AND e.endpoint = ?2 AND e.event_id = ?3",
            &[&hash, &endpoint, &id],
            &mut take,
        )?;
    }
    for column in ["message_id", "source_id"] {
        each_event(connection, &format!("e.{column} = ?1"), &[&id], &mut take)?;
    }
    found.sort_by_key(|(id, _)| *id);
    found.dedup_by_key(|(id, _)| *id);
    Ok(found.into_iter().map(|(_, row)| row).collect())
}

fn event_row_id(connection: &Connection, endpoint: &EndpointName, event_id: &EventId) -> rusqlite::Result<Option<i64>> {
    let Some(id) = endpoint_id(connection, endpoint)? else { return Ok(None) };
    connection
        .prepare_cached(
            "SELECT id FROM event INDEXED BY event_hash WHERE hash = ?1 AND endpoint = ?2 AND event_id = ?3",
        )?
        .query_row((event_hash(endpoint.as_str(), event_id.as_str()), id, event_id.as_str()), |row| row.get(0))
        .optional()
}

pub(crate) fn history(connection: &Connection, endpoint: &EndpointName, event_id: &EventId) -> Read<Vec<HistoryLine>> {
    let Some(event) = event_row_id(connection, endpoint, event_id)? else { return Ok(Vec::new()) };
    let mut statement = connection.prepare_cached(
        "SELECT h.kind, h.at, h.message_id, h.outcome, h.attempt, h.started_at, h.took, v.handler, v.digest, h.reason, h.error_kind, \
         h.error_text, h.by_whom, h.queued, h.cause, h.published, h.retry_at FROM history h LEFT JOIN version v ON v.id = h.version WHERE h.event = ?1 ORDER BY h.n",
    )?;
    let lines = statement.query_map([event], |row| {
        Ok(HistoryLine {
            event_id: event_id.clone(),
            kind: codes::history_of(row.get(0)?).unwrap_or(sprag_core::effect::HistoryKind::Run),
            at: Timestamp(row.get(1)?),
            message_id: row.get::<_, Option<String>>(2)?.map(MessageId::from),
            outcome: row.get::<_, Option<i64>>(3)?.and_then(codes::outcome_of),
            attempt: row.get(4)?,
            started_at: row.get::<_, Option<i64>>(5)?.map(Timestamp),
            took: row.get::<_, Option<i64>>(6)?.map(decision::from_nanos),
            handler: row.get::<_, Option<String>>(7)?.map(HandlerName::from),
            digest: row.get::<_, Option<[u8; 32]>>(8)?.map(Digest),
            reason: row.get(9)?,
            error: tracking::failure(row, 10)?,
            by: row.get(12)?,
            queued: row.get::<_, Option<i64>>(13)?.map(decision::from_nanos),
            cause: row.get::<_, Option<String>>(14)?.map(MessageId::from),
            published: row.get::<_, Option<String>>(15)?.as_deref().and_then(Published::from_text),
            retry_at: row.get::<_, Option<i64>>(16)?.map(Timestamp),
        })
    })?;
    Ok(lines.collect::<Result<_, _>>()?)
}

pub(crate) const KEPT: &str = "SELECT session, header, body FROM kept WHERE event = ?1";
pub(crate) const ORIGINAL: &str = "SELECT original_session, original_header, original_body FROM kept WHERE event = ?1 AND original_header IS NOT NULL";

/// What one of these two finds of the event.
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

pub(crate) fn failure_groups(connection: &Connection, filter: &EventFilter) -> Read<Vec<FailureGroup>> {
    let mut groups: std::collections::BTreeMap<String, FailureGroup> = std::collections::BTreeMap::new();
    let mut take = |_: i64, row: EventRow| {
        let key = FailureGroup::key_of_event(&row.endpoint, &row.outcome).filter(|_| filter.takes(&row));
        if let (Some(key), Some((kind, text))) = (key, FailureGroup::cause_of(&row.outcome)) {
            let at = row.outcome.at;
            let group = groups.entry(key.clone()).or_insert_with(|| FailureGroup {
                key,
                endpoint: row.endpoint.clone(),
                event_type: row.outcome.event_type.clone(),
                kind: kind.to_owned(),
                first_line: FailureGroup::first_line_of(text),
                count: 0,
                oldest: at,
                newest: at,
                digests: Default::default(),
            });
            group.digests.extend(row.outcome.digest);
            group.count += 1;
            group.oldest = group.oldest.min(at);
            group.newest = group.newest.max(at);
        }
        true
    };
    for outcome in FailureGroup::outcomes_of(filter) {
        let Some(mut conditions) = conditions(connection, filter)? else { break };
        conditions.add_outcome(outcome);
        let values: Vec<&dyn ToSql> = conditions.values.iter().map(AsRef::as_ref).collect();
        each_event(connection, &conditions.sql(), &values, &mut take)?;
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse((group.newest, group.count)));
    Ok(groups)
}

/// Along `event_outcome`: what costs is how many events are not resolved, not how many there are.
pub(crate) fn blocked_sessions(connection: &Connection) -> Read<Vec<(EndpointName, u64)>> {
    let mut statement = connection.prepare_cached(
        "SELECT p.name, count(DISTINCT e.session) FROM event e INDEXED BY event_outcome JOIN endpoint p ON p.id = e.endpoint \
         WHERE e.outcome IN (?1, ?2) AND e.session IS NOT NULL GROUP BY p.id",
    )?;
    let rows = statement.query_map([Outcome::Failed, Outcome::Handoff].map(codes::outcome), |row| {
        Ok((row.get::<_, String>(0)?.into(), u64::try_from(row.get::<_, i64>(1)?).unwrap_or(0)))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// The place of an inbox record or a lease: when, in which table, and its row.
type Record = (i64, u8, i64);

/// The tables of records and leases, each with its columns of time and id, and what it has of a lease.
const INBOX_TABLES: [(&str, &str, &str, &str); 3] = [
    ("inbox", "recorded_at", "message_id", "NULL, NULL"),
    ("event", "recorded_at", "event_id", "NULL, NULL"),
    ("sprag_lease", "taken_at", "message_id", "owner, expires_at"),
];

pub(crate) fn inbox(connection: &Connection, filter: &InboxFilter, page: &Page) -> Read<Listing<InboxRow>> {
    let limit = limit(page)?;
    let after: Option<Record> = match page.after.as_deref() {
        Some(cursor) => {
            let parse = || {
                let mut parts = cursor.split(':');
                let record = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
                parts.next().is_none().then_some(record)
            };
            Some(parse().ok_or_else(|| strange(cursor))?)
        }
        None => None,
    };
    let mut found: Vec<(Record, InboxRow)> = Vec::new();
    // One walk per endpoint and table along `inbox_age`, `event_recorded` and `lease_age`, each no longer than the page.
    for (endpoint, name) in endpoints(connection)? {
        let name = EndpointName::from(name);
        if filter.endpoint.as_ref().is_some_and(|wanted| *wanted != name) {
            continue;
        }
        for (number, (table, at_column, id_column, lease_columns)) in (0..).zip(INBOX_TABLES) {
            let mut conditions = Conditions::default();
            conditions.add("endpoint = ?", endpoint);
            conditions.add(&format!("{at_column} <= ?"), after.map_or(i64::MAX, |(at, _, _)| at));
            if let Some(since) = filter.since {
                conditions.add(&format!("{at_column} >= ?"), since.0);
            }
            if let Some(until) = filter.until {
                conditions.add(&format!("{at_column} < ?"), until.0);
            }
            if let Some(id) = &filter.message_id {
                conditions.add("hash = ?", inbox_hash(&name, id));
                conditions.add(&format!("{id_column} = ?"), id.as_str().to_owned());
            }
            let by = if filter.message_id.is_some() { format!("INDEXED BY {table}_hash") } else { String::new() };
            let sql = format!(
                "SELECT {at_column}, id, {id_column}, {lease_columns} FROM {table} {by} WHERE {} ORDER BY {at_column} DESC, id DESC",
                conditions.sql()
            );
            let values: Vec<&dyn ToSql> = conditions.values.iter().map(AsRef::as_ref).collect();
            let mut statement = connection.prepare_cached(&sql)?;
            let mut rows = statement.query(&values[..])?;
            let mut left = limit + 1;
            while left > 0
                && let Some(row) = rows.next()?
            {
                let record = (row.get(0)?, number, row.get(1)?);
                if after.is_none_or(|after| record < after) {
                    found.push((record, inbox_row(&name, row)?));
                    left -= 1;
                }
            }
        }
    }
    found.sort_unstable_by_key(|(record, _)| std::cmp::Reverse(*record));
    let Listing { items, next } = cut(found, limit, |((at, table, id), _)| format!("{at}:{table}:{id}"));
    Ok(Listing { items: items.into_iter().map(|(_, row)| row).collect(), next })
}

/// Counted along `inbox_age` and `event_recorded`, which have an entry for each record and nothing else: five million take about 0.3 s.
pub(crate) fn inbox_size(connection: &Connection, endpoint: &EndpointName) -> Read<u64> {
    let Some(endpoint) = endpoint_id(connection, endpoint)? else { return Ok(0) };
    let mut size = 0;
    for sql in [
        "SELECT count(*) FROM inbox INDEXED BY inbox_age WHERE endpoint = ?1",
        "SELECT count(*) FROM event INDEXED BY event_recorded WHERE endpoint = ?1 AND recorded_at IS NOT NULL",
    ] {
        let count: i64 = connection.prepare_cached(sql)?.query_row([endpoint], |row| row.get(0))?;
        size += u64::try_from(count).unwrap_or(0);
    }
    Ok(size)
}

fn inbox_row(endpoint: &EndpointName, row: &Row<'_>) -> rusqlite::Result<InboxRow> {
    let expires_at = row.get::<_, Option<i64>>(4)?.map(Timestamp);
    Ok(InboxRow {
        endpoint: endpoint.clone(),
        recorded_at: Timestamp(row.get(0)?),
        message_id: row.get::<_, String>(2)?.into(),
        lease: row.get::<_, Option<String>>(3)?.map(|owner| LeaseRow { owner: owner.into(), expires_at }),
    })
}

fn endpoints(connection: &Connection) -> rusqlite::Result<Vec<(i64, String)>> {
    let mut statement = connection.prepare_cached("SELECT id, name FROM endpoint")?;
    let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    rows.collect()
}

pub(crate) fn audit(connection: &Connection, filter: AuditFilter, page: &Page) -> Read<Listing<AuditRow>> {
    let limit = limit(page)?;
    let mut conditions = Conditions::default();
    conditions.add("id < ?", number(page)?.unwrap_or(i64::MAX));
    let texts = [
        ("endpoint = ?", filter.endpoint.map(|endpoint| endpoint.to_string())),
        ("by_whom = ?", filter.by),
        ("verb = ?", filter.verb),
        ("substr(target, 1, length(?)) = ?", filter.target),
    ];
    for (condition, value) in texts {
        if let Some(value) = value {
            conditions.add(condition, value);
        }
    }
    if let Some(since) = filter.since {
        conditions.add("at >= ?", since.0);
    }
    if let Some(until) = filter.until {
        conditions.add("at < ?", until.0);
    }
    let mut statement = connection.prepare_cached(&format!(
        "SELECT id, at, by_whom, verb, endpoint, target, reason, count FROM audit WHERE {} ORDER BY id DESC LIMIT {}",
        conditions.sql(),
        limit + 1
    ))?;
    let values: Vec<&dyn ToSql> = conditions.values.iter().map(AsRef::as_ref).collect();
    let rows = statement.query_map(&values[..], |row| {
        Ok(AuditRow {
            id: row.get(0)?,
            entry: AuditEntry {
                at: Timestamp(row.get(1)?),
                by: row.get(2)?,
                verb: row.get(3)?,
                endpoint: row.get::<_, Option<String>>(4)?.map(EndpointName::from),
                target: row.get(5)?,
                reason: row.get(6)?,
                count: u64::try_from(row.get::<_, i64>(7)?).unwrap_or(0),
            },
            actions: Vec::new(),
        })
    })?;
    let mut listing = cut(rows.collect::<Result<Vec<_>, _>>()?, limit, |row| row.id.to_string());
    for row in &mut listing.items {
        row.actions = actions::of_audit(connection, row.id)?;
    }
    Ok(listing)
}

pub(crate) fn outbox(connection: &Connection, page: &Page) -> Read<Listing<OutboxListRow>> {
    let limit = limit(page)?;
    let mut statement = connection.prepare_cached(
        "SELECT o.id, p.name, o.entity, o.message_id, o.session, o.created_at, o.tries, o.error, o.again_at IS NULL, o.event_id \
         FROM outbox o JOIN endpoint p ON p.id = o.endpoint WHERE o.id > ?1 ORDER BY o.id LIMIT ?2",
    )?;
    let above = number(page)?.unwrap_or(i64::MIN);
    let rows = statement.query_map((above, i64::try_from(limit + 1).unwrap_or(i64::MAX)), |row| {
        Ok(OutboxListRow {
            id: row.get(0)?,
            endpoint: row.get::<_, String>(1)?.into(),
            entity: row.get::<_, String>(2)?.into(),
            message_id: row.get::<_, Option<String>>(3)?.map(MessageId::from),
            session: row.get::<_, Option<String>>(4)?.map(SessionId::from),
            created_at: Timestamp(row.get(5)?),
            tries: row.get(6)?,
            error: row.get(7)?,
            poison: row.get(8)?,
            event_id: row.get::<_, Option<String>>(9)?.map(EventId::from),
        })
    })?;
    Ok(cut(rows.collect::<Result<Vec<_>, _>>()?, limit, |row| row.id.to_string()))
}

/// Rows are read up to their last column before the message, and no other process works on the file: ten times as many as of a server's cost less.
pub(crate) fn outbox_size(connection: &Connection) -> Read<Vec<(EndpointName, OutboxSize)>> {
    let mut statement = connection.prepare_cached(
        "SELECT p.name, sum(o.again_at IS NOT NULL), sum(o.again_at IS NULL) \
         FROM (SELECT endpoint, again_at FROM outbox ORDER BY id LIMIT ?1) o JOIN endpoint p ON p.id = o.endpoint GROUP BY p.id",
    )?;
    let rows = statement.query_map([10 * OUTBOX_COUNTED], |row| {
        let count = |column: usize| Ok::<_, rusqlite::Error>(u64::try_from(row.get::<_, i64>(column)?).unwrap_or(0));
        Ok((row.get::<_, String>(0)?.into(), OutboxSize { waiting: count(1)?, poison: count(2)? }))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema;

    /// Three times as many completed events as a part may pass over, one in each millisecond, and a failed one among the oldest of them.
    fn filled() -> Connection {
        let mut connection = Connection::open_in_memory().unwrap();
        schema::migrate(&mut connection).unwrap();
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
