//! Routes messages with the cached catalog, and inserts the copies of many messages with one statement.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use sprag_core::{
    ids::{Digest, EntityName, MessageId, SequenceNumber},
    message::{Delivery, Message},
    outcome::clip,
    run::Outgoing,
    time::Timestamp,
};
use sprag_engine::Rejection;
use sprag_entities::{EntityIndex, Placement, Prepared, Router, Sink, Unmatched, UnmatchedLog, check_session};
use sprag_sql::common::{
    fault::Fault,
    write::{Key, millis},
};
use sprag_transport::{Error, Receipt};
use tokio_postgres::Row;

use super::{
    catalog::{Catalog, Entity},
    lane::{Lane, part},
    status::IDLE_POLL,
};
use crate::{
    connections::{Step, column},
    driver::{ReadColumn as _, Text, now},
};

/// One sent message with all of its copies. The number of the first entry is the message's.
#[derive(Debug, Default)]
pub(super) struct Routed {
    pub(super) entries: Vec<Entry>,
    /// The transaction fails with a conflict if the catalog is newer than this.
    version: Option<i64>,
    /// The same if this lane of the outbox has rows.
    pub(super) outbox_lane: Option<Key>,
}

/// A copy, a duplicate check, or only a number for a message without copies.
#[derive(Debug, Default)]
pub(super) struct Entry {
    row: Option<NewRow>,
    id_hash: Option<Key>,
    /// For a duplicate check, which covers the next `span` entries.
    window: Option<i64>,
    span: i64,
    /// The copy is dropped if a message with its `id_hash` is waiting.
    is_unique: bool,
    /// Reported after the commit, unless the message turns out to be a duplicate. For a check, only if it does.
    unmatched: Option<(Unmatched, Arc<UnmatchedLog>)>,
}

#[derive(Debug)]
struct NewRow {
    lane: Lane,
    part: i16,
    message: Prepared,
    due: Option<Timestamp>,
    ttl: Option<Duration>,
    rejection: Option<Rejection>,
}

impl Routed {
    fn rows(&self) -> impl Iterator<Item = &NewRow> {
        self.entries.iter().filter_map(|entry| entry.row.as_ref())
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows().map(|row| row.message.bytes()).sum()
    }

    pub(super) fn has_unmatched(&self) -> bool {
        self.entries.iter().any(|entry| entry.unmatched.is_some())
    }

    /// The lanes that may get an active message.
    pub(super) fn lanes(&self) -> Vec<&Lane> {
        self.rows().filter(|row| row.part == part::ACTIVE).map(|row| &row.lane).collect()
    }
}

pub(super) fn id_hash(entity: i32, id: &MessageId) -> Key {
    Digest::of(&[&entity.to_be_bytes(), id.as_str().as_bytes()].concat()).0.to_vec()
}

pub(super) struct Collector<'a> {
    catalog: &'a Catalog,
    entries: Vec<Entry>,
}

impl Collector<'_> {
    fn row(&self, entity: EntityIndex, message: &Prepared) -> NewRow {
        let Entity { id, spec } = &*self.catalog.all()[entity];
        let session =
            message.message.session_id.as_ref().filter(|it| spec.requires_session && check_session(it).is_ok());
        let lane = session.map_or_else(|| Lane::single(*id), |session| Lane::session(*id, session));
        NewRow { lane, part: part::ACTIVE, message: message.clone(), due: None, ttl: None, rejection: None }
    }

    /// The active successor of a scheduled message. Its lifetime starts now, and it can still be found by id.
    pub(super) fn activate(&mut self, entity: EntityIndex, message: &Prepared, expires_at: Option<Timestamp>) {
        let ttl = expires_at.zip(message.message.scheduled_for).map(|(end, due)| end.since(due));
        let row = NewRow { ttl, ..self.row(entity, message) };
        let id_hash = Some(id_hash(row.lane.entity(), message.id()));
        self.entries.push(Entry { row: Some(row), id_hash, ..Entry::default() });
    }
}

impl Sink for Collector<'_> {
    /// The database assigns the numbers later.
    type Number = ();
    type Error = Error;

    fn store(&mut self, entity: EntityIndex, message: &Prepared, placement: Placement<'_>) -> Result<(), Error> {
        let (mut row, mut entry) = (self.row(entity, message), Entry::default());
        match placement {
            Placement::Queued { due, ttl, is_own } => {
                (row.due, row.ttl, entry.is_unique) = (due, ttl, is_own);
                entry.id_hash = (is_own || due.is_some()).then(|| id_hash(row.lane.entity(), message.id()));
                if let Some(due) = due {
                    row.part = part::SCHEDULED;
                    let observed = &self.catalog.observed;
                    if due < observed.now().after(2 * IDLE_POLL) {
                        observed.due_soon.notify_one();
                    }
                }
            }
            Placement::Dead { is_transfer, reason, description } => {
                row.part = if is_transfer { part::TRANSFER } else { part::DEAD };
                row.rejection = Some(Rejection { reason: reason.into(), description: clip(description) });
            }
        }
        self.entries.push(Entry { row: Some(row), ..entry });
        Ok(())
    }

    fn discard(&mut self, message: Unmatched) {
        let log = Arc::clone(&self.catalog.unmatched);
        self.entries.push(Entry { unmatched: Some((message, log)), ..Entry::default() });
    }

    fn deduplicate(
        &mut self,
        entity: EntityIndex,
        message: &Prepared,
        window: Duration,
        route: &dyn Fn(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (check, id_hash) = (self.entries.len(), Some(id_hash(self.catalog.all()[entity].id, message.id())));
        let duplicate = Unmatched::duplicate(&self.catalog.all()[entity].spec, message);
        let unmatched = Some((duplicate, Arc::clone(&self.catalog.unmatched)));
        self.entries.push(Entry { id_hash, window: Some(millis(window)), unmatched, ..Entry::default() });
        route(self)?;
        self.entries[check].span = (self.entries.len() - check - 1) as i64;
        Ok(())
    }

    fn check_room(&self, entity: EntityIndex, bytes: u64) -> Result<(), String> {
        self.catalog.check_room(entity, bytes)
    }
}

impl Catalog {
    /// Collects what `route` stores.
    pub(super) fn route(
        &self,
        route: impl FnOnce(Router<'_>, &mut Collector<'_>) -> Result<(), Error>,
    ) -> Result<Routed, Error> {
        let mut collector = Collector { catalog: self, entries: Vec::with_capacity(1) };
        route(Router::new(&self.topology, self.observed.now()), &mut collector)?;
        Ok(Routed { entries: collector.entries, version: Some(self.version), outbox_lane: None })
    }

    pub(super) fn needs_sizes(&self, name: &EntityName) -> bool {
        self.topology.position(name).is_some_and(|index| self.is_limited(index))
    }

    pub(super) fn route_sent(&self, entity: &Entity, messages: &[Prepared]) -> Result<Vec<Routed>, Error> {
        entity.spec.check_destination()?;
        messages.iter().try_for_each(|it| entity.spec.accepts(&it.message, it.size.into()))?;
        self.check_room(entity.index(), messages.iter().map(|it| u64::from(it.size)).sum()).map_err(Error::Full)?;
        messages.iter().map(|it| self.route(|router, sink| router.send(sink, entity.index(), it))).collect()
    }

    /// `None` if the destination refuses the message. The relay then retries it from the outbox and reports why.
    pub(super) fn route_outgoing(
        &self,
        Outgoing { entity: name, message }: &Outgoing,
    ) -> Result<Option<Routed>, Error> {
        match self.get(name) {
            Ok(entity) if message.is_direct() => Ok(self.route_own(&entity, message.clone()).ok()),
            Ok(entity) if entity.spec.topic_name().is_none() => {
                Ok(self.route_sent(&entity, &[Prepared::new(message.clone())?]).ok().and_then(|mut one| one.pop()))
            }
            // The queue of a calling workflow may have been deleted.
            Err(_) if message.is_for_workflow() => Ok(None),
            _ => Err(Error::Refused(format!("there is no queue or topic {name:?} to send to"))),
        }
    }

    pub(super) fn route_inbound(
        &self,
        entity: &Entity,
        message: &Prepared,
        rejection: Option<&Rejection>,
    ) -> Result<Routed, Error> {
        let rejection = rejection.map(|it| (it.reason.as_str(), it.description.as_str()));
        self.route(|router, sink| router.ingest(sink, entity.index(), message, rejection))
    }

    /// Routes a connector's message.
    pub(super) fn route_fed(
        &self,
        entity: &Entity,
        message: &Prepared,
        rejection: Option<&Rejection>,
    ) -> Result<Routed, Error> {
        let rejection = rejection.map(|it| (it.reason.as_str(), it.description.as_str()));
        self.route(|router, sink| router.ingest_in_order(sink, entity.index(), message, rejection))
    }

    /// Routes one of the host's own messages. It carries what its original did, so its size is not checked. A
    /// concurrent declaration does not fail the settlement that it belongs to.
    pub(super) fn route_own(&self, entity: &Entity, message: Message) -> Result<Routed, Error> {
        let message = Prepared::new(message)?;
        entity.spec.accepts(&message.message, 0)?;
        Ok(Routed { version: None, ..self.route(|router, sink| router.send_own(sink, entity.index(), &message))? })
    }

    /// Routes a new dead letter to `forward_dead_letters_to`. `None`: it stays with its entity.
    pub(super) fn route_dead(&self, entity: &Entity, delivery: &Delivery, rejection: &Rejection) -> Option<Routed> {
        self.forward_dead(entity, &delivery.message, delivery.id_assigned, rejection)
    }

    pub(super) fn forward_dead(
        &self,
        entity: &Entity,
        message: &Message,
        id_assigned: bool,
        rejection: &Rejection,
    ) -> Option<Routed> {
        let (reason, description) = (Some(rejection.reason.as_str()), Some(rejection.description.as_str()));
        self.route(|router, sink| {
            router.forward_dead(sink, entity.index(), message, id_assigned, reason, description).map(drop)
        })
        .inspect_err(|error| tracing::warn!(entity = %entity.spec.name, %error, "cannot forward a dead letter"))
        .ok()
        .filter(|routed| !routed.entries.is_empty())
        .map(|routed| Routed { version: None, ..routed })
    }

    /// Uses the last observed sizes, so concurrent sends can together exceed a limit.
    pub(super) fn check_room(&self, entity: EntityIndex, bytes: u64) -> Result<(), String> {
        for &index in [entity].iter().chain(&self.topology.entities[entity].subscriptions) {
            let Entity { id, spec } = &*self.all()[index];
            let Some(limit) = spec.max_size else { continue };
            let used = self.observed.bytes(*id);
            if used + bytes > limit {
                return Err(format!("{} is full: {used} of {limit} bytes are in use", spec.name));
            }
        }
        Ok(())
    }
}

/// Skips a statement unless `new_call` has found that all ids are new.
macro_rules! if_new {
    () => {
        " WHERE (SELECT current_setting('sprag.are_new')::boolean)"
    };
}
pub(super) use if_new;

/// `unnest` is in a select list, because in `FROM` it would copy the bodies into a tuple store.
macro_rules! insert {
    ($filter:expr) => {
        concat!(
            "WITH drawn AS MATERIALIZED (SELECT sprag_number($3, $4, $5) AS numbers, ",
            now!(),
            " AS now FROM sprag_check_routes($1, $2), sprag_check_sequence($9::int[], $20::bytea[])",
            $filter,
            "), inserted AS (INSERT INTO sprag_message (entity, part, id_assigned, seq, enqueued_at, size, due_at, \
             expires_at, moved_at, lane, id_hash, session, reason, description, header, body) \
             SELECT entity, part, id_assigned, numbers[n], now, size, CASE WHEN part = 1 THEN due END, \
             least(coalesce(due, now), 1::bigint << 62) + ttl, CASE WHEN part > 2 THEN now END, lane, \
             id_hash, session, reason, description, header, body \
             FROM drawn, (SELECT unnest((SELECT $6::bigint[])) AS n, unnest((SELECT $7::bytea[])) AS id_hash, \
             unnest((SELECT $8::bool[])) AS is_unique, unnest((SELECT $9::int[])) AS entity, \
             unnest((SELECT $10::smallint[])) AS part, unnest((SELECT $11::bool[])) AS id_assigned, \
             unnest((SELECT $12::bigint[])) AS due, unnest((SELECT $13::bigint[])) AS ttl, \
             unnest((SELECT $14::bytea[])) AS lane, unnest((SELECT $15::text[])) AS session, \
             unnest((SELECT $16::text[])) AS reason, unnest((SELECT $17::text[])) AS description, \
             unnest((SELECT $18::bytea[])) AS header, unnest((SELECT $19::bytea[])) AS body, \
             unnest((SELECT $21::bigint[])) AS size) q \
             WHERE numbers[n] > 0 AND (NOT is_unique \
             OR (SELECT 1 FROM sprag_message WHERE id_hash = q.id_hash AND part + 0 <= 2 LIMIT 1) IS NULL)) \
             SELECT numbers FROM drawn"
        )
    };
}
const INSERT: &str = insert!("");
pub(super) const INSERT_IF_NEW: &str = insert!(if_new!());

/// Requires the locks of [`Routed::lanes`]. The last statement returns one array with a number for each entry.
pub(super) fn steps<'a>(sent: &[&'a Routed]) -> Vec<Step<'a>> {
    let entries: Vec<&'a Entry> = sent.iter().flat_map(|it| &it.entries).collect();
    // The statement does not see its own rows.
    let mut unique = HashSet::new();
    let (stored, rows): (Vec<(i64, &'a Entry)>, Vec<&'a NewRow>) = (1..)
        .zip(entries.iter().copied())
        .filter(|&(_, entry)| !entry.is_unique || unique.insert(&entry.id_hash))
        .filter_map(|(n, entry)| Some(((n, entry), entry.row.as_ref()?)))
        .unzip();
    vec![Step {
        sql: INSERT,
        values: vec![
            Box::new(sent.iter().filter_map(|it| it.version).min()),
            Box::new(Vec::from_iter(sent.iter().copied().filter_map(|it| it.outbox_lane.as_ref()))),
            column(&entries, |it| &it.id_hash),
            column(&entries, |it| it.window),
            column(&entries, |it| it.span),
            column(&stored, |(n, _)| n),
            column(&stored, |(_, it)| &it.id_hash),
            column(&stored, |(_, it)| it.is_unique),
            column(&rows, |it| it.lane.entity()),
            column(&rows, |it| it.part),
            column(&rows, |it| it.message.id_assigned),
            column(&rows, |it| it.due.map(|at| at.0)),
            column(&rows, |it| it.ttl.map(millis)),
            column(&rows, |it| &it.lane.0),
            column(&rows, |it| it.message.message.session_id.as_ref().map(Text)),
            column(&rows, |it| it.rejection.as_ref().map(|it| Text(&it.reason))),
            column(&rows, |it| it.rejection.as_ref().map(|it| Text(&it.description))),
            column(&rows, |it| it.message.parts().0),
            column(&rows, |it| it.message.parts().1),
            Box::new(Vec::from_iter(BTreeSet::from_iter(rows.iter().map(|it| &it.lane.0)))),
            column(&rows, |it| i64::from(it.message.size)),
        ],
    }]
}

/// Reads the result of committed [`steps`], which is the last of `results`, and reports the unmatched messages.
pub(super) fn receipts<'a>(
    sent: impl Iterator<Item = &'a Routed>,
    results: &[Vec<Row>],
) -> Result<Vec<Receipt>, Fault> {
    let missing = || Fault::Unreadable("the numbers of sent messages are missing".into());
    let numbers: Vec<i64> = results.last().and_then(|rows| rows.first()).ok_or_else(missing)?.read(0)?;
    let (mut rest, mut receipts) = (&numbers[..], Vec::new());
    for routed in sent {
        let numbers = rest.split_off(..routed.entries.len()).ok_or_else(missing)?;
        let (mut has_copy, mut was_discarded) = (false, false);
        for (index, entry) in routed.entries.iter().enumerate().filter(|(index, _)| numbers[*index] > 0) {
            has_copy |= entry.row.is_some();
            if let Some((message, log)) = &entry.unmatched
                && (!message.is_duplicate() || numbers.get(index + 1) == Some(&0))
            {
                was_discarded |= !message.is_duplicate();
                log.record(message);
            }
        }
        let sequence = SequenceNumber(*numbers.first().ok_or_else(missing)?);
        receipts.push(Receipt {
            sequence,
            is_unmatched: was_discarded && !has_copy,
            is_duplicate: numbers.contains(&0),
        });
    }
    Ok(receipts)
}

/// Precedes the locks of a transaction that renumbers messages of these lanes. See `sequences.sql`.
pub(super) fn check_sequence<'a>(entities: Vec<i32>, lanes: &'a [Lane]) -> Step<'a> {
    let lanes = column(&Vec::from_iter(lanes), |lane| &lane.0);
    Step { sql: "SELECT FROM sprag_check_sequence($1, $2)", values: vec![Box::new(entities), lanes] }
}
