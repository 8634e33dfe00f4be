//! Statements for operators' listings. `sql_store` decodes their rows and cuts them into pages.

use sprag_core::{ids::EndpointName, outcome::Outcome, time::Timestamp};
use sprag_sql::common::{
    row::{Position, Row, text},
    write::{Key, message_key},
};
use sprag_store::query::{AuditFilter, Condition, EVENTS_READ, EventFilter, InboxFilter, Page};
use tokio_postgres::types::ToSql;

use crate::{
    connections::{Connection, Value, borrowed, column},
    correlation_key,
    driver::{ReadColumn as _, Text, convert},
    fault::Fault,
};

/// Conditions with their values, joined by AND.
#[derive(Default)]
pub(crate) struct Conditions {
    pub(crate) text: String,
    values: Vec<Value<'static>>,
}

impl Conditions {
    /// The value's place in the statement.
    pub(crate) fn value(&mut self, value: impl ToSql + Sync + Send + 'static) -> usize {
        self.values.push(Box::new(value));
        self.values.len()
    }

    /// `?` in the condition stands for the value.
    pub(crate) fn add(&mut self, condition: &str, value: impl ToSql + Sync + Send + 'static) {
        let place = self.value(value);
        self.text.push_str(" AND ");
        self.text.push_str(&condition.replace('?', &format!("${place}")));
    }

    /// A filter's conditions on the table with the alias `e`.
    pub(crate) fn of<'a>(filter: impl Iterator<Item = Condition<'a>>) -> Self {
        let mut conditions = Self::default();
        for condition in filter {
            match condition {
                Condition::Equals(column, text) => conditions.add(&format!("e.{column} = ?"), Text(text.to_owned())),
                Condition::StartsWith(column, text) => {
                    conditions.add(&format!("starts_with(e.{column}, ?)"), Text(text.to_owned()));
                }
                Condition::Since(time) => conditions.add("e.at >= ?", time.0),
                Condition::Before(time) => conditions.add("e.at < ?", time.0),
            }
        }
        conditions
    }

    pub(crate) async fn rows(&self, connection: Connection<'_>, sql: &str) -> Result<Vec<Row>, Fault> {
        convert(connection.rows(sql, &borrowed(&self.values)).await?)
    }
}

/// An event's columns.
macro_rules! columns {
    () => {
        "e.hash, e.endpoint, e.event_id, e.message_id, e.source_id, e.session, e.event_type, e.outcome, e.reason, e.error_kind, e.error_text, \
         e.attempts, e.handler, e.digest, e.enqueued_at, e.at, e.kept_header IS NOT NULL, \
         (SELECT count(*) FROM sprag_history h WHERE h.event = e.hash AND h.kind = 'duplicate'), \
         (SELECT a.id FROM sprag_action a WHERE a.target = e.hash AND a.state = 'open'), \
         (SELECT min(h.n) FROM sprag_history h WHERE h.event = e.hash), e.correlation_id, e.payload_digest, e.reason_kind"
    };
}
pub(crate) const EVENT_COLUMNS: &str = columns!();

/// Whether `sprag_event_session` leads to the session's events of this outcome.
fn is_by_session(filter: &EventFilter, outcome: Outcome) -> bool {
    filter.session.is_some() && outcome != Outcome::Completed
}

/// False while the index is being built in the background.
pub(crate) async fn has_index(connection: Connection<'_>, name: &str) -> Result<bool, Fault> {
    let sql = "SELECT FROM pg_index WHERE indexrelid = to_regclass($1) AND indisvalid";
    Ok(connection.row(sql, &[&name]).await?.is_some())
}

/// The outcomes in `sprag_event_session_history`. The others are in `sprag_event_session`.
const HISTORY_OUTCOMES: [Outcome; 2] = [Outcome::Completed, Outcome::Pending];

/// Whether the filter needs `sprag_event_session_history`, and that index exists.
async fn uses_session_history(connection: Connection<'_>, filter: &EventFilter) -> Result<bool, Fault> {
    let is_needed =
        filter.session.is_some() && filter.possible_outcomes().iter().any(|it| HISTORY_OUTCOMES.contains(it));
    Ok(is_needed && has_index(connection, "sprag_event_session_history").await?)
}

pub(crate) fn names(outcomes: impl IntoIterator<Item = Outcome>) -> Vec<String> {
    outcomes.into_iter().map(|outcome| outcome.name().to_owned()).collect()
}

const REACH: &str = "SELECT max(r.at) FROM unnest($1::text[]) AS o(name) CROSS JOIN LATERAL \
     (SELECT min(w.at) AS at, count(*) AS events FROM (SELECT e.at FROM sprag_event e \
     WHERE e.outcome = o.name AND e.at <= $2 AND e.at >= $3 ORDER BY e.at DESC LIMIT $4) w) r WHERE r.events = $4";

/// The time down to which one part reads. None: to the end. Pending events do not count: they are in hand.
pub(crate) async fn reach(
    connection: Connection<'_>,
    filter: &EventFilter,
    after: Option<&Position>,
) -> Result<Option<Timestamp>, Fault> {
    let is_walked = |outcome: &Outcome| *outcome != Outcome::Pending && !is_by_session(filter, *outcome);
    let walked = names(filter.possible_outcomes().into_iter().filter(is_walked));
    let Some(range) = filter.scan_range(after.map(|(at, _)| *at)).filter(|_| !walked.is_empty()) else {
        return Ok(None);
    };
    if uses_session_history(connection, filter).await? {
        return Ok(None);
    }
    let row = connection.row(REACH, &[&walked, range.end(), range.start(), &i64::from(EVENTS_READ)]).await?;
    Ok(row.map(|row| row.read::<Option<i64>>(0)).transpose()?.flatten().map(Timestamp))
}

pub(crate) async fn newest_first(
    connection: Connection<'_>,
    filter: &EventFilter,
    after: Option<&Position>,
    batch: i64,
) -> Result<Vec<Row>, Fault> {
    let uses_history = uses_session_history(connection, filter).await?;
    let (sql, conditions) = newest_first_statement(filter, after, batch, uses_history);
    conditions.rows(connection, &sql).await
}

/// The predicates of the partial indexes that hold exactly these outcomes. They spare the query of each claim on a
/// remote broker the session's skipped events.
fn index_predicates(outcomes: &[Outcome]) -> Option<&'static [&'static str]> {
    const DEFERRED: &str = "= 'deferred'";
    const BLOCKING: &str = "IN ('failed', 'handoff')";
    let has_blocking = outcomes.contains(&Outcome::Failed) && outcomes.contains(&Outcome::Handoff);
    match (outcomes.len(), outcomes.contains(&Outcome::Deferred), has_blocking) {
        (1, true, _) => Some(&[DEFERRED]),
        (2, _, true) => Some(&[BLOCKING]),
        (3, true, true) => Some(&[DEFERRED, BLOCKING]),
        _ => None,
    }
}

/// Reads at most a batch per outcome, from `sprag_event_outcome` or an index by session, and merges the results.
fn newest_first_statement(
    filter: &EventFilter,
    after: Option<&Position>,
    batch: i64,
    uses_history: bool,
) -> (String, Conditions) {
    let mut conditions = Conditions::of(filter.conditions());
    if let Some((at, key)) = after {
        let (at, key) = (conditions.value(*at), conditions.value(key.clone()));
        // The first part is for the index.
        conditions.text.push_str(&format!(" AND e.at <= ${at} AND (e.at < ${at} OR e.hash > ${key})"));
    }
    if let Some(id) = &filter.correlation_id {
        conditions.add(&correlation_key::condition(), correlation_key::hash(id));
        // The expression keeps the planner from preferring `sprag_event_outcome` to `sprag_event_correlation`.
        conditions.add("coalesce(e.outcome, 'pending') = ANY(?::text[])", names(filter.possible_outcomes()));
        let (text, batch) = (conditions.text.clone(), conditions.value(batch));
        let order = format!("ORDER BY e.at DESC, e.hash LIMIT ${batch}");
        let matches = format!("SELECT * FROM sprag_event e WHERE true{text} {order}");
        return (format!("SELECT {EVENT_COLUMNS} FROM ({matches}) e {order}"), conditions);
    }
    let (in_history, others): (Vec<Outcome>, Vec<Outcome>) =
        filter.possible_outcomes().into_iter().partition(|outcome| uses_history && HISTORY_OUTCOMES.contains(outcome));
    let (pending, decided): (Vec<Outcome>, Vec<Outcome>) =
        others.into_iter().partition(|outcome| *outcome == Outcome::Pending);
    let (of_session, walked): (Vec<Outcome>, Vec<Outcome>) =
        decided.into_iter().partition(|outcome| is_by_session(filter, *outcome));
    let text = conditions.text.clone();
    let batch = conditions.value(batch);
    let order = format!("ORDER BY e.at DESC, e.hash LIMIT ${batch}");
    let mut parts = Vec::new();
    if let Some(session) = filter.session.as_ref().filter(|_| uses_history) {
        let session = conditions.value(Text(session.to_string()));
        let kinds = conditions.value(Vec::from_iter(in_history.iter().map(|outcome| *outcome == Outcome::Pending)));
        // These are the index's expressions. `sprag_event_outcome` matches none, so the planner cannot prefer it.
        // With the hash in the order, it would read and sort all of the session's events.
        parts.push(format!(
            "(SELECT w.* FROM unnest(${kinds}::boolean[]) AS o(is_pending) CROSS JOIN LATERAL \
             (SELECT * FROM sprag_event e WHERE hashtext(e.session) = hashtext(${session}) \
             AND (e.outcome IS NULL) = o.is_pending AND coalesce(e.outcome, 'completed') = 'completed'{text} \
             ORDER BY e.at DESC FETCH FIRST ${batch} ROWS WITH TIES) w)"
        ));
    }
    if !walked.is_empty() {
        let walked = conditions.value(names(walked));
        parts.push(format!(
            "(SELECT w.* FROM unnest(${walked}::text[]) AS o(name) CROSS JOIN LATERAL \
             (SELECT * FROM sprag_event e WHERE e.outcome = o.name{text} {order}) w)"
        ));
    }
    if let Some((session, predicates)) = filter.session.as_ref().zip(index_predicates(&of_session)) {
        // `sprag_event_session` serves until the partial indexes are built.
        let session = conditions.value(Text(session.to_string()));
        for predicate in predicates {
            parts.push(format!(
                "(SELECT * FROM sprag_event e WHERE e.outcome <> 'completed' AND e.outcome || '' {predicate} \
                 AND hashtext(e.session) = hashtext(${session}){text} {order})"
            ));
        }
    } else if !of_session.is_empty() {
        let of_session = conditions.value(names(of_session));
        // The concatenation keeps the planner from also reading all failures in `sprag_event_outcome`.
        parts.push(format!(
            "(SELECT * FROM sprag_event e WHERE e.outcome <> 'completed' \
             AND e.outcome || '' = ANY(${of_session}::text[]){text} {order})"
        ));
    }
    if !pending.is_empty() {
        // In the index's own order: that all of these outcomes are one, it does not know.
        let order = order.replace("ORDER BY", "ORDER BY e.outcome DESC,");
        parts.push(format!("(SELECT * FROM sprag_event e WHERE e.outcome IS NULL{text} {order})"));
    }
    let sql = format!("SELECT {} FROM ({}) e {order}", columns!(), parts.join(" UNION ALL "));
    (sql, conditions)
}

/// A row for each session, in order. It reads `sprag_event_session`.
const HAS_UNCOMPLETED: &str = "SELECT (SELECT true FROM sprag_event e \
     WHERE e.session = q.session AND e.outcome <> 'completed' LIMIT 1) IS NOT NULL \
     FROM unnest((SELECT $1::text[])) WITH ORDINALITY AS q(session, n) ORDER BY q.n";

pub(crate) async fn may_have_uncompleted(connection: Connection<'_>, sessions: &[&str]) -> Result<Vec<bool>, Fault> {
    let rows = connection.rows(HAS_UNCOMPLETED, &borrowed(&[column(sessions, Text)])).await?;
    rows.iter().map(|row| row.read(0)).collect()
}

const FIND_EVENTS: &str = concat!(
    "SELECT ",
    columns!(),
    " FROM sprag_event e WHERE e.event_id = $1 \
     OR (e.message_id = $1 AND e.message_id <> e.event_id) OR (e.source_id = $1 AND e.source_id <> e.event_id)",
);

pub(crate) async fn find_events(connection: Connection<'_>, id: &str) -> Result<Vec<Row>, Fault> {
    convert(connection.rows(FIND_EVENTS, &[&Text(id)]).await?)
}

pub(crate) const HISTORY: &str = "SELECT kind, at, message_id, outcome, attempt, started_at, took, handler, digest, reason, error_kind, error_text, by_whom, queued, cause, \
     published, retry_at, reason_kind FROM sprag_history WHERE event = $1 ORDER BY n";

pub(crate) const KEPT: &str =
    "SELECT kept_session, kept_header, kept_body FROM sprag_event WHERE hash = $1 AND kept_header IS NOT NULL";
pub(crate) const RECORDING: &str = "SELECT recording FROM sprag_event WHERE hash = $1 \
     AND kept_header IS NOT NULL AND recording IS NOT NULL";
pub(crate) const ORIGINAL: &str = "SELECT original_session, original_header, original_body FROM sprag_event WHERE hash = $1 AND original_header IS NOT NULL";

/// The endpoints that have records, by hops along `sprag_inbox_age`, then one walk for each, no longer than the page.
const INBOX: &str = "WITH RECURSIVE names AS ((SELECT min(endpoint) AS name FROM sprag_inbox) \
     UNION ALL SELECT (SELECT min(i.endpoint) FROM sprag_inbox i WHERE i.endpoint > n.name) FROM names n WHERE n.name IS NOT NULL) \
     SELECT r.hash, r.endpoint, r.message_id, r.recorded_at FROM names n CROSS JOIN LATERAL \
     (SELECT * FROM sprag_inbox i WHERE i.endpoint = n.name AND i.recorded_at <= $1 AND (i.recorded_at < $1 OR i.hash > $2) \
     ORDER BY i.recorded_at DESC, i.hash LIMIT $3) r \
     WHERE n.name IS NOT NULL ORDER BY r.recorded_at DESC, r.hash LIMIT $3";
const INBOX_OF_ENDPOINT: &str = "SELECT hash, endpoint, message_id, recorded_at FROM sprag_inbox WHERE endpoint = $4 \
     AND recorded_at <= $1 AND (recorded_at < $1 OR hash > $2) ORDER BY recorded_at DESC, hash LIMIT $3";
const INBOX_NAMES: &str = "WITH RECURSIVE names AS ((SELECT min(endpoint) AS name FROM sprag_inbox) \
     UNION ALL SELECT (SELECT min(i.endpoint) FROM sprag_inbox i WHERE i.endpoint > n.name) FROM names n WHERE n.name IS NOT NULL) \
     SELECT name FROM names WHERE name IS NOT NULL";
const INBOX_OF_IDS: &str = "SELECT hash, endpoint, message_id, recorded_at FROM sprag_inbox WHERE hash = ANY($4::bytea[]) \
     AND recorded_at <= $1 AND (recorded_at < $1 OR hash > $2) ORDER BY recorded_at DESC, hash LIMIT $3";

/// Leases are few: those of running messages, handoffs and crashed hosts.
const LEASES: &str = "SELECT hash, endpoint, message_id, taken_at, owner, expires_at FROM sprag_lease WHERE ($4::text IS NULL OR endpoint = $4) \
     AND ($5::text IS NULL OR message_id = $5) AND taken_at <= $1 AND (taken_at < $1 OR hash > $2) ORDER BY taken_at DESC, hash LIMIT $3";

/// Returns leases and records.
pub(crate) async fn inbox(
    connection: Connection<'_>,
    filter: &InboxFilter,
    page: &Page,
    (at, key): Position,
) -> Result<(Vec<Row>, Vec<Row>), Fault> {
    let part = page.rows_to_read()?;
    let (endpoint, id) = (filter.endpoint.clone().map(Text), filter.message_id.clone().map(Text));
    // Leases first: what ends between the two statements is shown twice, not lost.
    let leases = connection.rows(LEASES, &[&at, &key, &part, &endpoint, &id]).await?;
    let rows = match (&filter.message_id, &filter.endpoint) {
        (Some(id), Some(endpoint)) => {
            connection.rows(INBOX_OF_IDS, &[&at, &key, &part, &vec![message_key(endpoint, id)]]).await?
        }
        (Some(id), None) => {
            let names = convert(connection.rows(INBOX_NAMES, &[]).await?)?;
            let keys = names.iter().map(|row| Ok(message_key(&text(row, 0)?.into(), id)));
            let keys = keys.collect::<Result<Vec<Key>, Fault>>()?;
            connection.rows(INBOX_OF_IDS, &[&at, &key, &part, &keys]).await?
        }
        (None, Some(_)) => connection.rows(INBOX_OF_ENDPOINT, &[&at, &key, &part, &endpoint]).await?,
        (None, None) => connection.rows(INBOX, &[&at, &key, &part]).await?,
    };
    Ok((convert(leases)?, convert(rows)?))
}

/// As many records of an endpoint are counted one by one; where there are more, what the planner expects is near enough and costs nothing.
const COUNTED: i64 = 10_000;
const INBOX_COUNT: &str =
    "SELECT count(*) FROM (SELECT 1 FROM sprag_inbox WHERE endpoint = $1 ORDER BY recorded_at LIMIT $2) AS part";
const INBOX_ESTIMATE: &str = "EXPLAIN SELECT 1 FROM sprag_inbox WHERE endpoint = $1";

pub(crate) async fn inbox_size(connection: Connection<'_>, endpoint: EndpointName) -> Result<u64, Fault> {
    let endpoint = Text(endpoint);
    let counted = connection.row(INBOX_COUNT, &[&endpoint, &COUNTED]).await?;
    let counted: i64 = counted.map(|row| row.read(0)).transpose()?.unwrap_or_default();
    let counted = u64::try_from(counted).unwrap_or_default();
    if counted < COUNTED.unsigned_abs() {
        return Ok(counted);
    }
    let plan = connection.row(INBOX_ESTIMATE, &[&endpoint]).await?;
    let plan: String = plan.map(|row| row.read(0)).transpose()?.unwrap_or_default();
    Ok(expected_rows(&plan).unwrap_or_default().max(counted))
}

/// `Seq Scan on sprag_inbox  (cost=0.00..1.00 rows=123 width=4)`.
fn expected_rows(plan: &str) -> Option<u64> {
    let (_, rest) = plan.split_once(" rows=")?;
    rest.split(' ').next()?.parse().ok()
}

pub(crate) async fn audit(
    connection: Connection<'_>,
    filter: AuditFilter,
    below: i64,
    limit: i64,
) -> Result<Vec<Row>, Fault> {
    let mut conditions = Conditions::of(filter.conditions());
    let (below, limit) = (conditions.value(below), conditions.value(limit));
    let sql = format!(
        "SELECT id, at, by_whom, verb, endpoint, target, reason, count FROM sprag_audit e WHERE id < ${below}{} ORDER BY id DESC LIMIT ${limit}",
        conditions.text
    );
    conditions.rows(connection, &sql).await
}

pub(crate) const OUTBOX: &str = "SELECT id, endpoint, entity, message_id, session, created_at, tries, error, again_at IS NULL, event_id \
     FROM sprag_outbox WHERE id > $2 ORDER BY id LIMIT $1";

/// What waits among the oldest rows, and the poison among those that were tried most often, along `sprag_outbox_tries`: it was tried until it was given up.
pub(crate) const OUTBOX_SIZE: &str = "SELECT endpoint, count(*), 0 FROM (SELECT endpoint, again_at FROM sprag_outbox ORDER BY id LIMIT $1) o \
     WHERE again_at IS NOT NULL GROUP BY endpoint UNION ALL \
     SELECT endpoint, 0, count(*) FROM (SELECT endpoint, again_at FROM sprag_outbox ORDER BY tries DESC, id DESC LIMIT $2) o \
     WHERE again_at IS NULL GROUP BY endpoint";

#[cfg(test)]
mod tests {
    use sprag_store::prelude::*;
    use sprag_testkit::{databases::migrated_database, store::listings};

    use super::*;
    use crate::{Options, PostgresStore};

    /// No listing reads the whole table.
    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn listings_go_by_their_indexes() {
        let database = migrated_database().await;
        let client = database.client().await;
        let fill = "INSERT INTO sprag_event (hash, endpoint, event_id, message_id, source_id, session, event_type, outcome, attempts, enqueued_at, at) \
             SELECT sha256(n::text::bytea), 'e', n::text, 'm' || n, 's' || n, (n % 5000)::text, 't', \
             CASE n % 3 WHEN 0 THEN 'completed' WHEN 1 THEN 'failed' ELSE 'skipped' END, 1, 0, n FROM generate_series(1, 30000) n; ANALYZE sprag_event";
        client.batch_execute(fill).await.unwrap();
        let of_session = EventFilter {
            session: Some("7".into()),
            outcomes: vec![Outcome::Failed, Outcome::Deferred],
            ..EventFilter::default()
        };
        let of_group = EventFilter { group: Some("0123456789abcdef".to_owned()), ..EventFilter::default() };
        let by_start =
            EventFilter { id_prefix: Some("29".to_owned()), since: Some(Timestamp(25_000)), ..EventFilter::default() };
        let after = (20_000, vec![0; 32]);
        let (all, all_values) = newest_first_statement(&EventFilter::default(), Some(&after), 101, false);
        let (session, session_values) = newest_first_statement(&of_session, None, 101, false);
        let outcomes = vec![Outcome::Failed, Outcome::Handoff, Outcome::Deferred];
        let of_claim = EventFilter { outcomes, ..of_session.clone() };
        let (claim, claim_values) = newest_first_statement(&of_claim, None, 101, false);
        let deferred = EventFilter { outcomes: vec![Outcome::Deferred], ..of_session };
        let (deferred, deferred_values) = newest_first_statement(&deferred, None, 101, false);
        let (group, group_values) = newest_first_statement(&of_group, None, 1_000, false);
        let (start, start_values) = newest_first_statement(&by_start, None, 101, false);
        let correlated = EventFilter { correlation_id: Some("c".to_owned()), ..EventFilter::default() };
        let (correlated, correlated_values) = newest_first_statement(&correlated, Some(&after), 101, false);
        let whole = EventFilter { session: Some("7".into()), ..EventFilter::default() };
        let (whole, whole_values) = newest_first_statement(&whole, Some(&after), 101, true);
        let far: Vec<Value<'static>> = vec![
            Box::new(names([Outcome::Completed, Outcome::Failed])),
            Box::new(i64::MAX),
            Box::new(i64::MIN),
            Box::new(1_000_i64),
        ];
        let find = Conditions { text: String::new(), values: vec![Box::new("m7")] };
        for (sql, values, indexes) in [
            (all.as_str(), all_values, &["sprag_event_outcome"][..]),
            (&session, session_values, &["sprag_event_session"]),
            (&deferred, deferred_values, &["sprag_event_deferred"]),
            (&claim, claim_values, &["sprag_event_deferred", "sprag_event_blocking"]),
            (&whole, whole_values, &["sprag_event_session_history"]),
            (&correlated, correlated_values, &["sprag_event_correlation"]),
            (&group, group_values, &["sprag_event_outcome"]),
            (&start, start_values, &["sprag_event_outcome"]),
            (REACH, Conditions { text: String::new(), values: far }, &["sprag_event_outcome"]),
            (FIND_EVENTS, find, &["sprag_event_id", "sprag_event_message", "sprag_event_source"]),
        ] {
            let rows = client.query(&format!("EXPLAIN {sql}"), &borrowed(&values.values)).await.unwrap();
            let plan = rows.iter().map(|row| row.get(0)).collect::<Vec<String>>().join("\n");
            assert!(!plan.contains("Seq Scan on sprag_event"), "{plan}");
            assert!(indexes.iter().all(|index| plan.contains(index)), "{plan}");
        }
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_search_goes_on_in_parts() {
        let database = migrated_database().await;
        let store = PostgresStore::open(Options::new(database.url())).await.unwrap();
        let fill = format!(
            "INSERT INTO sprag_event (hash, endpoint, event_id, event_type, outcome, error_kind, error_text, attempts, enqueued_at, at) \
             SELECT sha256(n::text::bytea), 'shop', 'e-' || n, 't', CASE n WHEN 7 THEN 'failed' ELSE 'completed' END, \
             CASE n WHEN 7 THEN 'trap' END, CASE n WHEN 7 THEN 'boom' END, 1, 0, n FROM generate_series(1, {}) n; ANALYZE sprag_event",
            3 * EVENTS_READ
        );
        database.client().await.batch_execute(&fill).await.unwrap();
        listings::a_search_goes_on_in_parts(&store).await;

        // A search by session takes one page. Until its index is built, it has a cursor like any other search.
        let client = database.client().await;
        client.batch_execute("UPDATE sprag_event SET session = 'old' WHERE event_id = 'e-1'").await.unwrap();
        let filter = EventFilter { session: Some("old".into()), ..EventFilter::default() };
        let found = store.events(&filter, &Page::default()).await.unwrap();
        assert_eq!((found.items.len(), found.next), (1, None));
        client.batch_execute("DROP INDEX sprag_event_session_history").await.unwrap();
        assert!(store.events(&filter, &Page::default()).await.unwrap().next.is_some());
    }

    /// A few are counted, though nobody has ever looked at the table; of many the planner knows about how many there are.
    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_large_inbox_is_estimated() {
        let database = migrated_database().await;
        let store = PostgresStore::open(Options::new(database.url())).await.unwrap();
        let client = database.client().await;
        let fill = "INSERT INTO sprag_inbox SELECT sha256(n::text::bytea), CASE WHEN n % 50 = 0 THEN 'few' ELSE 'many' END, n::text, n \
             FROM generate_series(1, 50000) n; ANALYZE sprag_inbox";
        client.batch_execute(fill).await.unwrap();
        assert_eq!(store.inbox_size(&"few".into()).await.unwrap(), 1_000);
        let many = store.inbox_size(&"many".into()).await.unwrap();
        assert!((45_000..53_000).contains(&many), "49,000 are taken for {many}");
    }
}
