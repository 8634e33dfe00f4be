//! Copies each [`Part`] into Sprag's tables, and computes the keys that this engine needs.

use std::collections::BTreeSet;

use sprag_core::ids::{EventId, SessionId};
use sprag_entities::{
    check_session,
    transfer::{Error, Part, Result, Source, Value},
};
use sprag_sql::common::{
    action::action_key,
    write::{self, digest_key, message_key},
};
use sprag_store::codec;

use super::{
    copy::CopyWriter,
    progress::ImportProgress,
    session::{Session, failed, verify_count},
};
use crate::{
    correlation_key,
    driver::Text,
    engine::{
        catalog::{Catalog, Entity},
        lane::{Lane, part},
        routing::id_hash,
    },
};

pub(super) struct Context {
    pub(super) catalog: Catalog,
    /// Added to the source's ids. They are 0 unless endpoints have already used this database as their store.
    pub(super) action_offset: i64,
    pub(super) audit_offset: i64,
}

/// Fields in the binary format of `COPY`.
type Fields = Vec<Option<Vec<u8>>>;

/// The lists of columns are separated by spaces.
struct Mapping {
    part: Part,
    table: &'static str,
    /// Selects the part's rows where parts share a table.
    condition: &'static str,
    /// The columns that are the same on both sides.
    copied: &'static str,
    /// `derive` computes the target's columns `derived` from the source's columns `inputs`.
    inputs: &'static str,
    derived: &'static str,
    derive: fn(&Context, Part, &[Value<'_>]) -> Result<Fields>,
}

impl Mapping {
    const fn plain(part: Part, table: &'static str, copied: &'static str) -> Self {
        Self { part, table, condition: "true", copied, inputs: "", derived: "", derive: |_, _, _| Ok(Vec::new()) }
    }

    const fn messages(part: Part, condition: &'static str) -> Self {
        let copied = "seq enqueued_at size deliveries due_at expires_at moved_at parked_as session reason description \
            header body";
        Self {
            condition,
            inputs: "entity is_transfer id_assigned session is_found_by_id header body",
            derived: "entity part id_assigned lane id_hash",
            derive: message_keys,
            ..Self::plain(part, "sprag_message", copied)
        }
    }

    /// Rows whose key is the hash of an endpoint and a message id.
    const fn hashed(part: Part, table: &'static str, copied: &'static str) -> Self {
        let plain = Self::plain(part, table, copied);
        Self { inputs: "endpoint message_id", derived: "hash", derive: identity_hash, ..plain }
    }
}

const STATE: &str = "endpoint key version value expires_at";
const EVENT: &str = "endpoint event_id message_id source_id session event_type outcome reason error_kind error_text \
    attempts handler digest enqueued_at at correlation_id kept_session kept_header kept_body original_session \
    original_header original_body recording payload_digest reason_kind";
const HISTORY: &str = "kind at message_id outcome attempt started_at took handler digest reason error_kind error_text \
    by_whom queued cause published retry_at reason_kind";
const OUTBOX: &str = "endpoint entity session message_id event_id created_at tries error again_at header body";
const ACTION: &str = "kind endpoint event_id session reason by_whom at state text ended_at";

/// History and the outbox get new numbers, in the order in which they are read.
const MAPPINGS: [Mapping; 18] = [
    Mapping::messages(Part::Queued, "part = 0"),
    Mapping::messages(Part::Scheduled, "part = 1"),
    Mapping::messages(Part::Parked, "part = 2"),
    Mapping::messages(Part::DeadLetters, "part > 2"),
    Mapping {
        inputs: "entity session",
        derived: "entity lane",
        derive: session_keys,
        ..Mapping::plain(Part::Sessions, "sprag_lane", "state")
    },
    Mapping {
        inputs: "entity message_id",
        derived: "id_hash",
        derive: seen_key,
        ..Mapping::plain(Part::SeenIds, "sprag_seen", "seq expires_at")
    },
    Mapping { condition: "ascii(endpoint) <> 1", ..Mapping::plain(Part::State, "sprag_state", STATE) },
    Mapping { condition: "ascii(endpoint) = 1", ..Mapping::plain(Part::HostState, "sprag_state", STATE) },
    Mapping::plain(Part::Components, "sprag_component", "id part content"),
    Mapping::hashed(Part::Inbox, "sprag_inbox", "endpoint message_id recorded_at"),
    Mapping::hashed(Part::Finals, "sprag_final", "endpoint message_id at"),
    Mapping::hashed(Part::Decisions, "sprag_decision", "endpoint message_id outcome rest at"),
    Mapping::hashed(Part::Leases, "sprag_lease", "endpoint message_id owner taken_at"),
    Mapping {
        inputs: "endpoint event_id correlation_id",
        derived: "hash correlation_key",
        derive: event_keys,
        ..Mapping::plain(Part::Events, "sprag_event", EVENT)
    },
    Mapping {
        inputs: "endpoint event_id",
        derived: "event",
        ..Mapping::hashed(Part::History, "sprag_history", HISTORY)
    },
    Mapping {
        inputs: "entity session",
        derived: "lane",
        derive: outbox_lane,
        ..Mapping::plain(Part::Outbox, "sprag_outbox", OUTBOX)
    },
    Mapping {
        inputs: "id",
        derived: "id",
        derive: audit_id,
        ..Mapping::plain(Part::Audit, "sprag_audit", "at by_whom verb endpoint target reason count")
    },
    Mapping {
        inputs: "id audit endpoint event_id session idempotency_key state",
        derived: "id audit target idempotency_key",
        derive: action_keys,
        ..Mapping::plain(Part::Actions, "sprag_action", ACTION)
    },
];

/// Other endpoints may already use the database as their store, but two sets of one endpoint's data cannot be merged.
pub(super) fn check_endpoints(session: &Session, source: &dyn Source) -> Result<()> {
    let is_per_endpoint = |it: &&Mapping| it.part == Part::State || it.derived.starts_with("hash");
    for Mapping { part, table, condition, .. } in MAPPINGS.iter().filter(is_per_endpoint) {
        let rows = session.rows(&format!("SELECT DISTINCT endpoint FROM {table} WHERE {condition}"), &[])?;
        let used: BTreeSet<String> = rows.iter().map(|row| row.get::<_, Text<String>>(0).0).collect();
        if used.is_empty() {
            continue;
        }
        source.read(*part, &["endpoint"], &mut |row| match text(&row[0])? {
            name if used.contains(name) => Err(Error(format!(
                "both engines have {} of endpoint {name:?}; move into an empty database, or keep the database's \
                 with --skip-endpoint",
                part.label()
            ))),
            _ => Ok(()),
        })?;
    }
    Ok(())
}

/// Returns the number of rows.
pub(super) fn copy(
    session: &Session,
    source: &dyn Source,
    context: &Context,
    progress: &mut dyn ImportProgress,
) -> Result<u64> {
    // An endpoint that has changed its store can be paused in both.
    source.read(Part::HostState, &["endpoint", "key"], &mut |row| {
        let delete = "DELETE FROM sprag_state WHERE endpoint = $1 AND key = $2";
        session.execute(delete, &[&Text(text(&row[0])?), &bytes(&row[1])]).map(drop)
    })?;
    let mut total = 0;
    for mapping in &MAPPINGS {
        let (step, rows) = (mapping.part.label(), format!("{} WHERE {}", mapping.table, mapping.condition));
        let (expected, before) = (source.count(mapping.part)?, session.count(&rows)?);
        progress.begin(step, expected);
        copy_part(session, source, context, mapping, progress).map_err(|error| Error(format!("{step}: {error}")))?;
        verify_count(step, expected, session.count(&rows)?.saturating_sub(before))?;
        progress.verified(step, expected);
        total += expected;
    }
    Ok(total)
}

fn copy_part(
    session: &Session,
    source: &dyn Source,
    context: &Context,
    mapping: &Mapping,
    progress: &mut dyn ImportProgress,
) -> Result<()> {
    let list = |names: &'static str| names.split_whitespace().collect::<Vec<_>>();
    let (inputs, copied) = (list(mapping.inputs), list(mapping.copied));
    let columns = [list(mapping.derived), copied.clone()].concat();
    let statement = format!("COPY {} ({}) FROM STDIN (FORMAT binary)", mapping.table, columns.join(", "));
    let field_count = i16::try_from(columns.len()).map_err(Error::new)?.to_be_bytes();

    let mut writer = CopyWriter::start(session, &statement)?;
    writer.write(CopyWriter::BINARY_HEADER)?;
    source.read(mapping.part, &[&inputs[..], &copied[..]].concat(), &mut |row| {
        let (inputs, copied) = row.split_at(inputs.len());
        writer.write(&field_count)?;
        for field in (mapping.derive)(context, mapping.part, inputs)? {
            writer.write_field(field.as_deref())?;
        }
        copied.iter().try_for_each(|value| writer.write_value(value))?;
        progress.advance(1);
        Ok(())
    })?;
    writer.write(CopyWriter::BINARY_TRAILER)?;
    writer.finish().map_err(failed)
}

fn optional_text<'a>(value: &Value<'a>) -> Option<&'a str> {
    if let Value::Text(text) = value { Some(text) } else { None }
}

fn text<'a>(value: &Value<'a>) -> Result<&'a str> {
    optional_text(value).ok_or_else(|| Error::new("a row of the source lacks a name or an id"))
}

fn integer(value: &Value<'_>) -> Result<i64> {
    if let Value::Integer(number) = value { Ok(*number) } else { Err(Error::new("a row of the source lacks a number")) }
}

/// Empty for a large value.
fn bytes<'a>(value: &Value<'a>) -> &'a [u8] {
    if let Value::Bytes(bytes) = value { bytes } else { &[] }
}

fn field(bytes: impl Into<Vec<u8>>) -> Option<Vec<u8>> {
    Some(bytes.into())
}

fn entity<'c>(context: &'c Context, name: &Value<'_>) -> Result<&'c Entity> {
    let name = text(name)?;
    let index = context.catalog.topology.position(&name.into());
    Ok(&context.catalog.all()[index.ok_or_else(|| Error(format!("the source has no entity {name:?}")))?])
}

fn message_keys(context: &Context, kind: Part, row: &[Value<'_>]) -> Result<Fields> {
    let Entity { id, spec } = entity(context, &row[0])?;
    let part = match kind {
        Part::Queued => part::ACTIVE,
        Part::Scheduled => part::SCHEDULED,
        Part::Parked => part::PARKED,
        _ if integer(&row[1])? != 0 => part::TRANSFER,
        _ => part::DEAD,
    };
    let session = optional_text(&row[3]).map(SessionId::from);
    let session = session.filter(|session| spec.requires_session && check_session(session).is_ok());
    let lane = session.map_or_else(|| Lane::single(*id), |session| Lane::session(*id, &session));
    // A message that cannot be decoded is copied as it is. Neither engine can find it by its id.
    let message = (integer(&row[4])? != 0).then(|| codec::decode(bytes(&row[5]), bytes(&row[6]), None).ok());
    let hash = message.flatten().and_then(|message| message.message_id).map(|message_id| id_hash(*id, &message_id));
    let id_assigned = [u8::from(integer(&row[2])? != 0)];
    Ok(vec![field(id.to_be_bytes()), field(part.to_be_bytes()), field(id_assigned), field(lane.0), hash])
}

fn session_keys(context: &Context, _: Part, row: &[Value<'_>]) -> Result<Fields> {
    let id = entity(context, &row[0])?.id;
    Ok(vec![field(id.to_be_bytes()), field(Lane::session(id, &text(&row[1])?.into()).0)])
}

fn seen_key(context: &Context, _: Part, row: &[Value<'_>]) -> Result<Fields> {
    Ok(vec![field(id_hash(entity(context, &row[0])?.id, &text(&row[1])?.into()))])
}

fn identity_hash(_: &Context, _: Part, row: &[Value<'_>]) -> Result<Fields> {
    Ok(vec![field(message_key(&text(&row[0])?.into(), &text(&row[1])?.into()))])
}

fn event_keys(context: &Context, kind: Part, row: &[Value<'_>]) -> Result<Fields> {
    let mut fields = identity_hash(context, kind, row)?;
    fields.push(optional_text(&row[2]).and_then(|id| field(correlation_key::next(id).to_be_bytes())));
    Ok(fields)
}

fn outbox_lane(_: &Context, _: Part, row: &[Value<'_>]) -> Result<Fields> {
    let entity = text(&row[0])?.into();
    Ok(vec![optional_text(&row[1]).map(|session| write::lane(&entity, &session.into()))])
}

fn audit_id(context: &Context, _: Part, row: &[Value<'_>]) -> Result<Fields> {
    Ok(vec![field((integer(&row[0])? + context.audit_offset).to_be_bytes())])
}

fn action_keys(context: &Context, _: Part, row: &[Value<'_>]) -> Result<Fields> {
    let id = integer(&row[0])?;
    // Its control message is signed, and names the id.
    if context.action_offset > 0 && text(&row[6])? == "open" {
        return Err(Error(format!(
            "action {id} is unfinished, and the database has actions of its own, so its id cannot be kept; run the \
             embedded engine until `sprag audit` shows no open action"
        )));
    }
    let (event, session) = (optional_text(&row[3]).map(EventId::from), optional_text(&row[4]).map(SessionId::from));
    Ok(vec![
        field((id + context.action_offset).to_be_bytes()),
        field((integer(&row[1])? + context.audit_offset).to_be_bytes()),
        field(action_key(&text(&row[2])?.into(), event.as_ref(), session.as_ref())),
        optional_text(&row[5]).map(digest_key),
    ])
}
