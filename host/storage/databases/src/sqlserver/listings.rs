//! What operators see: rows with filters and cursors.
//!
//! A cursor is the place of the last row of the part before, so a listing neither loses nor repeats what stays where it is.

use std::collections::BTreeMap;

use sprag_core::{
    effect::{HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, Published},
    ids::{ActionId, Digest, EndpointName, EventId},
    message::Message,
    outcome::{Failure, Outcome},
    time::Timestamp,
};
use sprag_store::{
    codec, decision,
    query::{
        AuditEntry, AuditFilter, AuditRow, EVENTS_READ, EventFilter, EventRow, FailureGroup, InboxFilter, InboxRow,
        LeaseRow, Listing, OUTBOX_COUNTED, OutboxListRow, OutboxSize, Page,
    },
};
use tiberius::Row;

use crate::postgres::write::{Key, event_key, message_key};

use super::{
    actions,
    check::outcome_of,
    connections::Connection,
    fault::Fault,
    purge::passing,
    script::{
        Names, Script, bytes, count, known, milliseconds_of, named, number, optional_bytes, optional_number,
        optional_text, owned, text, ticks, ticks_of, time,
    },
    write::digest_key,
};

/// How many rows are read at a time where only part of the filter can be asked of the database.
const BATCH: i64 = 1_000;

/// Longer ones are held against the rows here: the server looks for 4,000 characters at most.
const LONGEST_PREFIX: usize = 1_000;

fn limit(page: &Page) -> Result<usize, Fault> {
    match page.limit {
        1..=1_000 => Ok(page.limit as usize),
        other => Err(Fault::Invalid(format!("a listing takes 1 to 1000 at a time, not {other}"))),
    }
}

fn strange(cursor: &str) -> Fault {
    Fault::Invalid(format!("{cursor:?} is not where a listing goes on"))
}

fn number_in(page: &Page) -> Result<Option<i64>, Fault> {
    page.after.as_deref().map(|cursor| cursor.parse().map_err(|_| strange(cursor))).transpose()
}

/// A time and the key of a row.
type Place = (i64, Key);

fn place(page: &Page) -> Result<Option<Place>, Fault> {
    let Some(cursor) = page.after.as_deref() else { return Ok(None) };
    let parse = || {
        let (at, key) = cursor.split_once(':')?;
        let digits = key.as_bytes().chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok());
        let key = digits
            .collect::<Option<Key>>()
            .filter(|key| key.len() == 32 && key.len() * 2 == cursor.len() - at.len() - 1)?;
        Some((at.parse().ok()?, key))
    };
    parse().map(Some).ok_or_else(|| strange(cursor))
}

fn cursor((at, key): &Place) -> String {
    use std::fmt::Write as _;
    key.iter().fold(format!("{at}:"), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Cuts a list that was read one longer than asked for.
fn cut<T>(mut items: Vec<T>, limit: usize, cursor: impl Fn(&T) -> String) -> Listing<T> {
    let more = items.len() > limit;
    items.truncate(limit);
    let next = items.last().filter(|_| more).map(cursor);
    Listing { items, next }
}

/// Everything of the filter that SQL decides, but the outcomes. SQL Server does not see spaces at the end of a text, so lengths are compared too.
fn conditions(script: &mut Script<'_>, filter: &EventFilter) -> String {
    let mut out = String::new();
    let mut same = |script: &mut Script<'_>, column: &str, value: &str| {
        let place = script.place(owned(value));
        out.push_str(&format!(" AND {column} = {place} AND DATALENGTH({column}) = DATALENGTH({place})"));
    };
    if let Some(endpoint) = &filter.endpoint {
        same(script, "e.endpoint", endpoint.as_str());
    }
    if let Some(event_type) = &filter.event_type {
        same(script, "e.event_type", event_type.as_str());
    }
    if let Some(session) = &filter.session {
        out.push_str(&format!(" AND e.session_key = {}", script.hash(digest_key(session.as_str()).into())));
    }
    if let Some(since) = filter.since {
        out.push_str(&format!(" AND e.noted_at >= {}", script.place(since.0.into())));
    }
    if let Some(until) = filter.until {
        out.push_str(&format!(" AND e.noted_at < {}", script.place(until.0.into())));
    }
    if let Some(prefix) = filter.id_prefix.as_deref().filter(|prefix| (1..=LONGEST_PREFIX).contains(&prefix.len())) {
        out.push_str(&format!(" AND CHARINDEX({}, e.event_id) = 1", script.place(owned(prefix))));
    }
    out
}

/// The columns that [`EVENT`] is made of. They are named wherever rows are put together: engines differ in what they make of `*` there.
const EVENT_COLUMNS: &str = "hash, endpoint, event_id, message_id, source_id, session_id, event_type, outcome, reason, error_kind, error_text, attempts, \
     handler, digest, enqueued_at, noted_at, kept_header";

/// An event's columns, for [`read_event`].
const EVENT: &str = "e.hash, e.endpoint, e.event_id, e.message_id, e.source_id, e.session_id, e.event_type, e.outcome, e.reason, e.error_kind, \
     e.error_text, e.attempts, e.handler, e.digest, e.enqueued_at, e.noted_at, CASE WHEN e.kept_header IS NULL THEN 0 ELSE 1 END, \
     (SELECT COUNT(*) FROM #history AS h WHERE h.event = e.hash AND h.kind = 'duplicate'), \
     (SELECT o.action_id FROM #open_action AS o WHERE o.target = e.hash), \
     (SELECT MIN(h.n) FROM #history AS h WHERE h.event = e.hash)";

fn failure(row: &Row, first: usize) -> Result<Option<Failure>, Fault> {
    let (kind, text) = (optional_text(row, first)?, optional_text(row, first + 1)?);
    Ok(kind.map(|kind| Failure { kind, text: text.unwrap_or_default() }))
}

fn digest(row: &Row, column: usize) -> Result<Option<Digest>, Fault> {
    let read = |bytes: &[u8]| bytes.try_into().map_err(|_| Fault::Unreadable("a digest has not 32 bytes".to_owned()));
    Ok(optional_bytes(row, column)?.map(read).transpose()?.map(Digest))
}

fn read_event(row: &Row) -> Result<EventRow, Fault> {
    let outcome = OutcomeWrite {
        event_id: text(row, 2)?.into(),
        message_id: optional_text(row, 3)?.map(Into::into),
        source_id: optional_text(row, 4)?.map(Into::into),
        session: optional_text(row, 5)?.map(Into::into),
        event_type: text(row, 6)?.into(),
        outcome: optional_text(row, 7)?.map_or(Ok(Outcome::Pending), |name| outcome_of(&name))?,
        guard: OutcomeGuard::default(),
        reason: optional_text(row, 8)?,
        error: failure(row, 9)?,
        attempts: count(row, 11)?,
        handler: optional_text(row, 12)?.map(Into::into),
        digest: digest(row, 13)?,
        enqueued_at: Timestamp(number(row, 14)?),
        at: Timestamp(number(row, 15)?),
        keep: None,
    };
    Ok(EventRow {
        endpoint: text(row, 1)?.into(),
        outcome,
        duplicates: count(row, 17)?,
        ordinal: optional_number(row, 19)?.unwrap_or(0),
        has_message: number(row, 16)? == 1,
        open_action: optional_number(row, 18)?.map(ActionId),
    })
}

pub(crate) async fn events(
    connection: &mut Connection,
    filter: EventFilter,
    page: Page,
) -> Result<Listing<EventRow>, Fault> {
    let limit = limit(&page)?;
    let mut after = place(&page)?;
    if filter.possible_outcomes().is_empty() {
        return Ok(Listing { items: Vec::new(), next: None });
    }
    let reach = reach(connection, &filter, after.as_ref()).await?;
    let filter = EventFilter { since: filter.since.max(reach), ..filter };
    let long = filter.id_prefix.as_ref().is_some_and(|prefix| prefix.len() > LONGEST_PREFIX);
    let all_in_sql = filter.error_text.is_none() && filter.group.is_none() && filter.digest.is_none() && !long;
    let batch = if all_in_sql { i64::from(page.limit) + 1 } else { BATCH };
    let mut found: Vec<(Place, EventRow)> = Vec::new();
    loop {
        let rows = newest_first(connection, &filter, after.as_ref(), batch).await?;
        for row in &rows {
            let place: Place = (number(row, 15)?, bytes(row, 0)?.to_vec());
            let event = read_event(row)?;
            after = Some(place.clone());
            if filter.takes(&event) {
                found.push((place, event));
            }
        }
        if found.len() > limit || (rows.len() as i64) < batch {
            break;
        }
    }
    let Listing { items, next } = cut(found, limit, |(place, _)| cursor(place));
    let below = |reach: Timestamp| cursor(&(reach.0 - 1, vec![u8::MAX; 32]));
    Ok(Listing { items: items.into_iter().map(|(_, row)| row).collect(), next: next.or(reach.map(below)) })
}

/// `= 'failed'`, for the column of the outcome.
fn is_it(outcome: Outcome) -> String {
    match outcome {
        Outcome::Pending => "IS NULL".to_owned(),
        decided => format!("= '{}'", decided.name()),
    }
}

/// The time down to which one part reads. None: to the end. The events of a session have an index of their own.
async fn reach(
    connection: &mut Connection,
    filter: &EventFilter,
    after: Option<&Place>,
) -> Result<Option<Timestamp>, Fault> {
    if filter.is_of_time_alone() || filter.session.is_some() {
        return Ok(None);
    }
    let names = connection.names();
    let mut script = Script::new(&names);
    let until = filter.until.map_or(i64::MAX, |until| until.0.saturating_sub(1));
    let from = script.place(after.map_or(until, |(at, _)| until.min(*at)).into());
    let since = script.place(filter.since.map_or(i64::MIN, |since| since.0).into());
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
async fn newest_first(
    connection: &mut Connection,
    filter: &EventFilter,
    after: Option<&Place>,
    batch: i64,
) -> Result<Vec<Row>, Fault> {
    let names = connection.names();
    let mut script = Script::new(&names);
    let mut text = conditions(&mut script, filter);
    if let Some((at, key)) = after {
        let (at, key) = (script.place((*at).into()), script.hash(key.clone().into()));
        // The first part is for the index.
        text.push_str(&format!(" AND e.noted_at <= {at} AND (e.noted_at < {at} OR e.hash < {key})"));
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

pub(crate) async fn find_events(connection: &mut Connection, id: &str) -> Result<Vec<EventRow>, Fault> {
    let names = connection.names();
    let mut script = Script::new(&names);
    let key = script.hash(digest_key(id).into());
    let sql = format!(
        "SELECT {EVENT} FROM #event AS e WHERE e.hash IN (SELECT a.hash FROM #event AS a WHERE a.id_key = {key} \
         UNION SELECT b.hash FROM #event AS b WHERE b.message_key = {key} \
         UNION SELECT c.hash FROM #event AS c WHERE c.source_key = {key})"
    );
    script.add(&sql, vec![]);
    let mut found = connection.rows(script).await?.iter().map(read_event).collect::<Result<Vec<_>, _>>()?;
    found.sort_by(|a, b| {
        (a.endpoint.as_str(), a.outcome.event_id.as_str()).cmp(&(b.endpoint.as_str(), b.outcome.event_id.as_str()))
    });
    Ok(found)
}

const HISTORY: &str = "SELECT kind, noted_at, message_id, outcome, attempt, started_at, took, handler, digest, reason, error_kind, error_text, \
     by_whom, queued, cause, published, retry_at FROM #history WHERE event = CAST(? AS binary(32)) ORDER BY n";

pub(crate) async fn history(
    connection: &mut Connection,
    endpoint: &EndpointName,
    event_id: &EventId,
) -> Result<Vec<HistoryLine>, Fault> {
    let kind = |name: &str| known(HistoryKind::from_name(name), "a kind of history");
    let read = |row: &Row| {
        Ok(HistoryLine {
            event_id: event_id.clone(),
            kind: named(row, 0, kind)?,
            at: Timestamp(number(row, 1)?),
            message_id: optional_text(row, 2)?.map(Into::into),
            outcome: optional_text(row, 3)?.map(|name| outcome_of(&name)).transpose()?,
            attempt: count(row, 4)?,
            started_at: optional_number(row, 5)?.map(Timestamp),
            took: optional_number(row, 6)?.map(decision::from_nanos),
            handler: optional_text(row, 7)?.map(Into::into),
            digest: digest(row, 8)?,
            reason: optional_text(row, 9)?,
            error: failure(row, 10)?,
            by: optional_text(row, 12)?,
            queued: optional_number(row, 13)?.map(decision::from_nanos),
            cause: optional_text(row, 14)?.map(Into::into),
            published: optional_text(row, 15)?.as_deref().and_then(Published::from_text),
            retry_at: optional_number(row, 16)?.map(Timestamp),
        })
    };
    let names = connection.names();
    let script = Script::of(&names, HISTORY, vec![event_key(endpoint, event_id).into()]);
    connection.rows(script).await?.iter().map(read).collect()
}

pub(crate) const KEPT: &str = "SELECT kept_session, kept_header, kept_body FROM #event WHERE hash = CAST(? AS binary(32)) AND kept_header IS NOT NULL";

pub(crate) const ORIGINAL: &str = "SELECT original_session, original_header, original_body FROM #event \
     WHERE hash = CAST(? AS binary(32)) AND original_header IS NOT NULL";

/// What one of these two finds of the event.
pub(crate) async fn message(
    connection: &mut Connection,
    sql: &'static str,
    event: Key,
) -> Result<Option<Message>, Fault> {
    let names = connection.names();
    let script = Script::of(&names, sql, vec![event.into()]);
    let Some(row) = connection.row(script).await? else { return Ok(None) };
    let session = optional_text(&row, 0)?;
    Ok(Some(codec::decode(bytes(&row, 1)?, bytes(&row, 2)?, session.as_deref())?))
}

pub(crate) async fn failure_groups(
    connection: &mut Connection,
    filter: EventFilter,
) -> Result<Vec<FailureGroup>, Fault> {
    let outcomes = FailureGroup::outcomes_of(&filter);
    if outcomes.is_empty() {
        return Ok(Vec::new());
    }
    let long_prefix = filter.id_prefix.as_ref().filter(|prefix| prefix.len() > LONGEST_PREFIX);
    if long_prefix.is_some() {
        return Err(Fault::Invalid(format!("the start of an event id has at most {LONGEST_PREFIX} bytes here")));
    }
    let mut groups: BTreeMap<String, FailureGroup> = BTreeMap::new();
    for row in alike(connection, &filter, &outcomes).await? {
        let (endpoint, event_type) = (text(&row, 0)?, text(&row, 1)?);
        let (kind, error) = match optional_text(&row, 2)? {
            Some(kind) => (kind, text(&row, 3)?),
            None => (FailureGroup::UNSUPPORTED.0.to_owned(), FailureGroup::UNSUPPORTED.1.to_owned()),
        };
        let key = FailureGroup::key_of(&endpoint, &event_type, &kind, &error);
        let has_text = |part: &String| error.to_lowercase().contains(&part.to_lowercase());
        let version = digest(&row, 7)?;
        if filter.group.as_ref().is_some_and(|wanted| *wanted != key)
            || !filter.takes_version(version.as_ref())
            || !filter.error_text.as_ref().is_none_or(has_text)
        {
            continue;
        }
        let events = u64::try_from(number(&row, 4)?).unwrap_or(0);
        let (oldest, newest) = (Timestamp(number(&row, 5)?), Timestamp(number(&row, 6)?));
        let group = groups.entry(key.clone()).or_insert_with(|| FailureGroup {
            key,
            endpoint: endpoint.into(),
            event_type: event_type.into(),
            first_line: FailureGroup::first_line_of(&error),
            kind,
            count: 0,
            oldest,
            newest,
            digests: Default::default(),
        });
        group.digests.extend(version);
        group.count += events;
        group.oldest = group.oldest.min(oldest);
        group.newest = group.newest.max(newest);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse((group.newest, group.count)));
    Ok(groups)
}

/// Failures that are alike as far as SQL can tell; what is left is put together by who asks. Where the whole text is asked about, it is whole.
async fn alike(connection: &mut Connection, filter: &EventFilter, outcomes: &[Outcome]) -> Result<Vec<Row>, Fault> {
    let names = connection.names();
    let mut script = Script::new(&names);
    let conditions = conditions(&mut script, filter);
    let what = if filter.error_text.is_some() {
        "COALESCE(e.error_text, '')"
    } else {
        "CASE WHEN CHARINDEX(NCHAR(10), e.error_text) > 0 THEN LEFT(e.error_text, CHARINDEX(NCHAR(10), e.error_text) - 1) ELSE COALESCE(e.error_text, '') END"
    };
    let outcomes = outcomes.iter().map(|outcome| format!("'{}'", outcome.name())).collect::<Vec<_>>().join(", ");
    let sql = format!(
        "SELECT g.endpoint, g.event_type, g.kind, g.line, COUNT(*), MIN(g.noted_at), MAX(g.noted_at), g.digest FROM \
         (SELECT e.endpoint, e.event_type, e.error_kind AS kind, {what} AS line, e.noted_at, e.digest FROM #event AS e \
         WHERE e.outcome IN ({outcomes}) AND (e.error_kind IS NOT NULL OR e.outcome = 'unsupported'){conditions}) AS g GROUP BY g.endpoint, DATALENGTH(g.endpoint), g.event_type, DATALENGTH(g.event_type), \
         g.kind, DATALENGTH(g.kind), g.line, DATALENGTH(g.line), g.digest"
    );
    script.add(&sql, vec![]);
    connection.rows(script).await
}

/// Along `event_outcome`: what costs is how many events are not resolved, not how many there are.
const BLOCKED: &str = "SELECT b.endpoint, COUNT(*) FROM (SELECT e.endpoint, e.session_key FROM #event AS e \
     WHERE e.outcome IN ('failed', 'handoff') AND e.session_key IS NOT NULL GROUP BY e.endpoint, DATALENGTH(e.endpoint), e.session_key) AS b \
     GROUP BY b.endpoint, DATALENGTH(b.endpoint)";

pub(crate) async fn blocked_sessions(connection: &mut Connection) -> Result<Vec<(EndpointName, u64)>, Fault> {
    let names = connection.names();
    let rows = connection.rows(Script::of(&names, BLOCKED, vec![])).await?;
    rows.iter().map(|row| Ok((text(row, 0)?.into(), count(row, 1)?.into()))).collect()
}

/// Newest first along the index on time. A listing for one endpoint or one id passes over the others' rows: the table is NimBus's, and has no index for it.
const INBOX: &str = "IdentityHash, EndpointId, MessageId, CreatedAtUtc";

pub(crate) async fn inbox(
    connection: &mut Connection,
    filter: InboxFilter,
    page: Page,
) -> Result<Listing<InboxRow>, Fault> {
    let limit = limit(&page)?;
    // Nothing is recorded after the end of time, so all of it comes before this place. What is older than `since` comes last, and is cut off.
    let last = filter.until.map_or(i64::MAX, |until| ticks_of(until.0).saturating_sub(1));
    let (at, key) = place(&page)?.unwrap_or((last, vec![0; 32]));
    let names = connection.names();
    let mut script = Script::new(&names);
    // Leases first: what ends between the two statements is shown twice, not lost.
    let leases = leases(connection, &filter, &page, (at, &key)).await?;
    let (at, key) = (script.place(time(at)), script.hash(key.into()));
    let mut rows = format!("#inbox WHERE CreatedAtUtc <= {at} AND (CreatedAtUtc < {at} OR IdentityHash > {key})");
    match (&filter.endpoint, &filter.message_id) {
        (Some(endpoint), Some(id)) => {
            rows += &format!(" AND IdentityHash = {}", script.hash(message_key(endpoint, id).into()));
        }
        (endpoint, id) => {
            let parts = [
                ("EndpointId", endpoint.as_ref().map(|endpoint| endpoint.as_str())),
                ("MessageId", id.as_ref().map(|id| id.as_str())),
            ];
            for (column, value) in parts {
                let Some(value) = value else { continue };
                let place = script.place(owned(value));
                rows += &format!(" AND {column} = {place} AND DATALENGTH({column}) = DATALENGTH({place})");
            }
        }
    }
    script.page(INBOX, &rows, ("CreatedAtUtc", "DESC"), "IdentityHash", page.limit + 1);
    let rows = connection.rows(script).await?;
    let read = |row: &Row| {
        let at = ticks(row, 3)?;
        let recorded_at = Timestamp(milliseconds_of(at));
        let place: Place = (at, bytes(row, 0)?.to_vec());
        Ok((
            place,
            InboxRow { endpoint: text(row, 1)?.into(), message_id: text(row, 2)?.into(), recorded_at, lease: None },
        ))
    };
    let records = rows.iter().map(read);
    let mut found = leases.iter().map(lease).chain(records).collect::<Result<Vec<_>, Fault>>()?;
    found.retain(|(_, row)| filter.since.is_none_or(|since| row.recorded_at >= since));
    found.sort_by(|((at, hash), _), ((other, other_hash), _)| other.cmp(at).then_with(|| hash.cmp(other_hash)));
    let Listing { items, next } = cut(found, limit, |(place, _)| cursor(place));
    Ok(Listing { items: items.into_iter().map(|(_, row)| row).collect(), next })
}

/// Leases are few: those in hand, those of handoffs, and what dead hosts left.
const LEASES: &str = "SELECT TOP (?) hash, endpoint, message_id, taken_at, owner, expires_at FROM #lease WHERE taken_at <= ? \
     AND (taken_at < ? OR hash > CAST(? AS binary(32)))";

async fn leases(
    connection: &mut Connection,
    filter: &InboxFilter,
    page: &Page,
    (at, key): (i64, &Key),
) -> Result<Vec<Row>, Fault> {
    let names = connection.names();
    // Records are placed by finer times: what was taken within the place's own millisecond comes after it, unless the place is at its start.
    let last = milliseconds_of(at);
    let before = if ticks_of(last) == at { last } else { last + 1 };
    let values = vec![(i64::from(page.limit) + 1).into(), last.into(), before.into(), key.into()];
    let mut script = Script::of(&names, LEASES, values);
    match (&filter.endpoint, &filter.message_id) {
        (Some(endpoint), Some(id)) => {
            script.add(" AND hash = CAST(? AS binary(32))", vec![message_key(endpoint, id).into()]);
        }
        (Some(endpoint), None) => {
            script.add(" AND endpoint_key = CAST(? AS binary(32))", vec![digest_key(endpoint.as_str()).into()]);
        }
        (None, Some(id)) => {
            let place = script.place(owned(id.as_str()));
            script.add(&format!(" AND message_id = {place} AND DATALENGTH(message_id) = DATALENGTH({place})"), vec![]);
        }
        (None, None) => {}
    }
    script.add(" ORDER BY taken_at DESC, hash", vec![]);
    connection.rows(script).await
}

fn lease(row: &Row) -> Result<(Place, InboxRow), Fault> {
    let taken_at = number(row, 3)?;
    let lease = LeaseRow { owner: text(row, 4)?.into(), expires_at: optional_number(row, 5)?.map(Timestamp) };
    let place: Place = (ticks_of(taken_at), bytes(row, 0)?.to_vec());
    let recorded_at = Timestamp(taken_at);
    let (endpoint, message_id) = (text(row, 1)?.into(), text(row, 2)?.into());
    Ok((place, InboxRow { endpoint, message_id, recorded_at, lease: Some(lease) }))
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
    let (looked_at, newest) = part_of(connection, &names, INBOX_NEWEST, &endpoint).await?;
    if looked_at < SAMPLE {
        // These were all there are.
        return Ok(newest);
    }
    let table = vec![owned(&names.inbox_schema), owned(&names.inbox_table)];
    let row = connection.row(Script::of(&names, INBOX_ROWS, table)).await?;
    let rows = row.map(|row| optional_number(&row, 0)).transpose()?.flatten();
    let rows = rows.and_then(|rows| u64::try_from(rows).ok()).unwrap_or_default().max(SAMPLE);
    let (_, oldest) = part_of(connection, &names, INBOX_OLDEST, &endpoint).await?;
    Ok(share(rows, newest, oldest))
}

/// How many records at one end were looked at, and how many of them are the endpoint's.
async fn part_of(
    connection: &mut Connection,
    names: &Names,
    sql: &str,
    endpoint: &EndpointName,
) -> Result<(u64, u64), Fault> {
    let values = vec![owned(endpoint.as_str()), owned(endpoint.as_str()), SAMPLE.cast_signed().into()];
    let row = connection.row(Script::of(names, sql, values)).await?;
    let row = row.ok_or_else(|| Fault::Unreadable("a count has no answer".to_owned()))?;
    let own = optional_number(&row, 1)?.unwrap_or_default();
    Ok((count(&row, 0)?.into(), u64::try_from(own).unwrap_or_default()))
}

/// Of so many rows, when so many of the newest and of the oldest ones are the endpoint's.
fn share(rows: u64, newest: u64, oldest: u64) -> u64 {
    rows.saturating_mul(newest + oldest) / (2 * SAMPLE)
}

const AUDIT: &str =
    "SELECT TOP (?) id, noted_at, by_whom, verb, endpoint, target, reason, events FROM #audit WHERE id < ?";

pub(crate) async fn audit(
    connection: &mut Connection,
    filter: AuditFilter,
    page: Page,
) -> Result<Listing<AuditRow>, Fault> {
    let limit = limit(&page)?;
    let below = number_in(&page)?.unwrap_or(i64::MAX);
    let names = connection.names();
    let mut script = Script::of(&names, AUDIT, vec![(i64::from(page.limit) + 1).into(), below.into()]);
    let texts = [
        ("endpoint", filter.endpoint.as_ref().map(|endpoint| endpoint.as_str())),
        ("by_whom", filter.by.as_deref()),
        ("verb", filter.verb.as_deref()),
    ];
    for (column, value) in texts {
        let Some(value) = value else { continue };
        let place = script.place(owned(value));
        script.add(&format!(" AND {column} = {place} AND DATALENGTH({column}) = DATALENGTH({place})"), vec![]);
    }
    if let Some(start) = filter.target.as_deref().filter(|start| !start.is_empty()) {
        if start.len() > LONGEST_PREFIX {
            return Err(Fault::Invalid(format!("the start of a target has at most {LONGEST_PREFIX} bytes here")));
        }
        let place = script.place(owned(start));
        script.add(&format!(" AND CHARINDEX({place}, target) = 1"), vec![]);
    }
    if let Some(since) = filter.since {
        script.add(" AND noted_at >= ?", vec![since.0.into()]);
    }
    if let Some(until) = filter.until {
        script.add(" AND noted_at < ?", vec![until.0.into()]);
    }
    script.add(" ORDER BY id DESC", vec![]);
    let rows = connection.rows(script).await?;
    let ids = rows.iter().map(|row| number(row, 0)).collect::<Result<Vec<i64>, _>>()?;
    let mut actions = actions::of_audit(connection, &ids).await?;
    let mut found = Vec::with_capacity(rows.len());
    for (row, id) in rows.iter().zip(ids) {
        let entry = AuditEntry {
            at: Timestamp(number(row, 1)?),
            by: text(row, 2)?,
            verb: text(row, 3)?,
            endpoint: optional_text(row, 4)?.map(Into::into),
            target: text(row, 5)?,
            reason: optional_text(row, 6)?,
            count: u64::try_from(number(row, 7)?).unwrap_or(0),
        };
        found.push(AuditRow { id, entry, actions: actions.remove(&id).unwrap_or_default() });
    }
    Ok(cut(found, limit, |row| row.id.to_string()))
}

const OUTBOX: &str = "SELECT TOP (?) id, endpoint, entity, message_id, session_id, created_at, tries, error, \
     CASE WHEN again_at IS NULL THEN 1 ELSE 0 END, event_id FROM #outbox WHERE id > ? ORDER BY id";

pub(crate) async fn outbox(connection: &mut Connection, page: Page) -> Result<Listing<OutboxListRow>, Fault> {
    let limit = limit(&page)?;
    let above = number_in(&page)?.unwrap_or(i64::MIN);
    let read = |row: &Row| {
        Ok(OutboxListRow {
            id: number(row, 0)?,
            endpoint: text(row, 1)?.into(),
            entity: text(row, 2)?.into(),
            message_id: optional_text(row, 3)?.map(Into::into),
            session: optional_text(row, 4)?.map(Into::into),
            created_at: Timestamp(number(row, 5)?),
            tries: count(row, 6)?,
            error: optional_text(row, 7)?,
            poison: number(row, 8)? == 1,
            event_id: optional_text(row, 9)?.map(Into::into),
        })
    };
    let names = connection.names();
    let values = vec![(i64::from(page.limit) + 1).into(), above.into()];
    let rows = connection.rows(Script::of(&names, OUTBOX, values)).await?;
    Ok(cut(rows.iter().map(read).collect::<Result<Vec<_>, Fault>>()?, limit, |row| row.id.to_string()))
}

/// What waits among the oldest rows, and the poison among those that were tried most often, along `outbox_tries`: it was tried until it was given up.
const OUTBOX_SIZE: &str = "SELECT w.endpoint, COUNT(*), 0 FROM (SELECT TOP (?) endpoint, again_at FROM #outbox ORDER BY id) AS w \
     WHERE w.again_at IS NOT NULL GROUP BY w.endpoint, DATALENGTH(w.endpoint) UNION ALL \
     SELECT p.endpoint, 0, COUNT(*) FROM (SELECT TOP (?) endpoint, again_at FROM #outbox ORDER BY tries DESC, id DESC) AS p \
     WHERE p.again_at IS NULL GROUP BY p.endpoint, DATALENGTH(p.endpoint)";

pub(crate) async fn outbox_size(connection: &mut Connection) -> Result<Vec<(EndpointName, OutboxSize)>, Fault> {
    let names = connection.names();
    let counted = i64::from(OUTBOX_COUNTED);
    let mut sizes: BTreeMap<String, OutboxSize> = BTreeMap::new();
    for row in connection.rows(Script::of(&names, OUTBOX_SIZE, vec![counted.into(), counted.into()])).await? {
        let size = sizes.entry(text(&row, 0)?).or_default();
        size.waiting += u64::from(count(&row, 1)?);
        size.poison += u64::from(count(&row, 2)?);
    }
    Ok(sizes.into_iter().map(|(endpoint, size)| (endpoint.into(), size)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_come_back_and_others_are_refused() {
        let at = (-5, (0..32).collect::<Key>());
        let page = |cursor: &str| Page { after: Some(cursor.to_owned()), limit: 1 };
        assert_eq!(place(&page(&cursor(&at))).unwrap(), Some(at.clone()));
        let whole = cursor(&at);
        for strange in ["", ":", "1:", "x:00", "1:0", &whole[..whole.len() - 1], &format!("{whole}00"), "1:é"] {
            assert!(matches!(place(&page(strange)), Err(Fault::Invalid(_))), "{strange:?}");
        }
    }
}
