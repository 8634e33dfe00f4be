//! The query for each [`Part`].
//!
//! Left behind are `sprag_fence` and the leases that expire, which end with their process; the messages in `settled`,
//! which are completed; and `message.enqueue_seq` and the times of entities, which only Service Bus clients see.

use sprag_core::{action::ActionKind, effect::HistoryKind, outcome::Outcome};
use sprag_entities::transfer::Part;

use crate::{codes, messages::DEFERRED};

/// A larger value is selected as its row id, and read in pieces.
const LARGEST_INLINE: usize = 1 << 20;

pub(super) struct Queries {
    /// The ids of the skipped endpoints, as a list for `IN`.
    skipped: String,
}

/// The table and column behind a result column of [`blob`].
pub(super) fn large_column(part: Part, column: &str) -> Option<(&'static str, &'static str)> {
    match (part, column) {
        (Part::Outbox, "body") => Some(("outbox", "body")),
        (_, "body") => Some(("message", "body")),
        (_, "kept_body") => Some(("kept", "body")),
        (_, "original_body") => Some(("kept", "original_body")),
        (_, "recording") => Some(("kept", "recording")),
        _ => None,
    }
}

fn blob(table: &str, column: &str) -> String {
    format!("CASE WHEN length({table}.{column}) > {LARGEST_INLINE} THEN {table}.rowid ELSE {table}.{column} END")
}

/// An expression that turns the codes in `column` into names.
fn named<const N: usize>(column: &str, names: [(i64, &str); N]) -> String {
    let cases: String = names.iter().map(|(code, name)| format!(" WHEN {code} THEN '{name}'")).collect();
    format!("CASE {column}{cases} END")
}

fn outcome() -> String {
    named("t.outcome", Outcome::ALL.map(|it| (codes::outcome(it), it.name())))
}

impl Queries {
    pub(super) fn new(skipped: &[i64]) -> Self {
        Self { skipped: skipped.iter().map(i64::to_string).collect::<Vec<_>>().join(", ") }
    }

    /// `table` as `t`, with its endpoint as `p`. `CROSS JOIN` makes SQLite read it once, in the order of its key.
    fn with_endpoint(&self, table: &str) -> String {
        format!("{table} t CROSS JOIN endpoint p ON p.id = t.endpoint AND p.id NOT IN ({})", self.skipped)
    }

    pub(super) fn of(&self, part: Part) -> String {
        match part {
            Part::Queued => self.messages("0"),
            Part::Scheduled => self.messages("1"),
            Part::Parked => self.messages("2"),
            Part::DeadLetters => self.messages("3, 4, 5, 6, 7"),
            Part::Sessions => {
                "SELECT e.name AS entity, t.session, t.state FROM session t CROSS JOIN entity e ON e.id = t.entity"
                    .into()
            }
            // An id can have a second row once its first one has expired.
            Part::SeenIds => "SELECT e.name AS entity, t.message_id, t.seq, \
                 t.at + (e.spec ->> '$.duplicate_detection.secs') * 1000 AS expires_at \
                 FROM seen t CROSS JOIN entity e ON e.id = t.entity \
                 WHERE e.spec ->> '$.duplicate_detection' IS NOT NULL AND NOT EXISTS (SELECT 1 FROM seen o \
                 INDEXED BY seen_id WHERE o.id_hash = t.id_hash AND o.entity = t.entity \
                 AND o.message_id = t.message_id AND o.id > t.id)"
                .into(),
            Part::State => self.state("substr(p.name, 1, 1) <> char(1)"),
            // The omitted keys describe the stopped process.
            Part::HostState => self.state(
                "substr(p.name, 1, 1) = char(1) AND substr(p.name, 2) NOT IN ('probe', 'event-types') \
                 AND t.key NOT GLOB 'release-status/*'",
            ),
            Part::Components => "SELECT id, part, content FROM sprag_component".into(),
            Part::Inbox => self.inbox(),
            Part::Finals => {
                format!("SELECT p.name AS endpoint, t.message_id, t.at FROM {}", self.with_endpoint("final"))
            }
            Part::Decisions => format!(
                "SELECT p.name AS endpoint, t.message_id, {} AS outcome, t.rest, t.at FROM {}",
                outcome(),
                self.with_endpoint("decision")
            ),
            Part::Leases => format!(
                "SELECT p.name AS endpoint, t.message_id, t.owner, t.taken_at FROM {} WHERE t.expires_at IS NULL",
                self.with_endpoint("sprag_lease")
            ),
            Part::Events => self.events(),
            Part::History => self.history(),
            // Skipping an endpoint never drops messages.
            Part::Outbox => format!(
                "SELECT p.name AS endpoint, t.entity, t.session, t.message_id, t.event_id, t.created_at, t.tries, \
                 t.error, t.again_at, t.header, {} AS body \
                 FROM outbox t CROSS JOIN endpoint p ON p.id = t.endpoint ORDER BY t.id",
                blob("t", "body")
            ),
            Part::Audit => "SELECT id, at, by_whom, verb, endpoint, target, reason, count FROM audit".into(),
            Part::Actions => format!(
                "SELECT t.id, {} AS kind, p.name AS endpoint, t.event_id, t.session, t.reason, t.by_whom, t.at, \
                 {} AS state, t.text, t.ended_at, t.idempotency_key, coalesce(t.audit, 0) AS audit FROM {}",
                named("t.kind", ActionKind::ALL.map(|it| (codes::action(it), it.name()))),
                named("t.state", [(0, "open"), (1, "applied"), (2, "conflict")]),
                self.with_endpoint("action")
            ),
        }
    }

    /// The target cannot defer messages. Queueing one would run it out of order, so it becomes a dead letter.
    pub(super) fn messages(&self, states: &str) -> String {
        format!(
            "SELECT e.name AS entity, t.state IN (6, 7) AS is_transfer, t.flags & 1 AS id_assigned, \
             t.id_hash <> 0 AS is_found_by_id, t.seq, t.enqueued_at, length(t.header) + length(t.body) AS size, \
             t.deliveries, t.due AS due_at, iif(t.state < 3, t.expires_at, NULL) AS expires_at, t.moved_at, \
             t.parked_as, t.session, iif(t.state = {DEFERRED}, 'Deferred', t.reason) AS reason, \
             iif(t.state = {DEFERRED}, 'a Service Bus client had deferred it before the move to PostgreSQL', \
             t.description) AS description, t.header, {} AS body \
             FROM message t CROSS JOIN entity e ON e.id = t.entity \
             WHERE t.state IN ({states}) AND t.seq NOT IN settled",
            blob("t", "body")
        )
    }

    fn state(&self, condition: &str) -> String {
        format!(
            "SELECT p.name AS endpoint, CAST(t.key AS BLOB) AS key, t.version, t.value, t.expires_at \
             FROM {} WHERE {condition}",
            self.with_endpoint("state")
        )
    }

    /// Most records are in their event's row. An id that is recorded twice is read once.
    fn inbox(&self) -> String {
        let same_record =
            "SELECT 1 FROM inbox o INDEXED BY inbox_hash WHERE o.hash = t.hash AND o.endpoint = t.endpoint";
        format!(
            "SELECT p.name AS endpoint, t.message_id AS message_id, t.recorded_at AS recorded_at FROM {} \
             WHERE NOT EXISTS ({same_record} AND o.message_id = t.message_id AND o.id > t.id) \
             UNION ALL SELECT p.name, t.event_id, t.recorded_at FROM {} \
             WHERE +t.recorded_at IS NOT NULL AND NOT EXISTS ({same_record} AND o.message_id = t.event_id)",
            self.with_endpoint("inbox"),
            self.with_endpoint("event")
        )
    }

    fn events(&self) -> String {
        format!(
            "SELECT p.name AS endpoint, t.event_id, iif(t.flags & 1, t.event_id, t.message_id) AS message_id, \
             iif(t.flags & 2, t.event_id, t.source_id) AS source_id, t.session, t.event_type, {} AS outcome, t.reason, \
             t.error_kind, t.error_text, t.attempts, v.handler, v.digest, t.enqueued_at, t.at, t.correlation_id, \
             t.payload_digest, t.reason_kind, k.session AS kept_session, k.header AS kept_header, {} AS kept_body, \
             k.original_session, k.original_header, {} AS original_body, {} AS recording \
             FROM {} LEFT JOIN version v ON v.id = t.version LEFT JOIN kept k ON k.event = t.id",
            outcome(),
            blob("k", "body"),
            blob("k", "original_body"),
            blob("k", "recording"),
            self.with_endpoint("event")
        )
    }

    fn history(&self) -> String {
        format!(
            "SELECT p.name AS endpoint, e.event_id, {} AS kind, t.at, t.message_id, {} AS outcome, t.attempt, \
             t.started_at, t.took, v.handler, v.digest, t.reason, t.error_kind, t.error_text, t.by_whom, t.queued, \
             t.cause, t.published, t.retry_at, t.reason_kind FROM history t CROSS JOIN event e ON e.id = t.event \
             CROSS JOIN endpoint p ON p.id = e.endpoint AND p.id NOT IN ({}) \
             LEFT JOIN version v ON v.id = t.version ORDER BY t.event, t.n",
            named("t.kind", HistoryKind::ALL.map(|it| (codes::history(it), it.name()))),
            outcome(),
            self.skipped
        )
    }
}
