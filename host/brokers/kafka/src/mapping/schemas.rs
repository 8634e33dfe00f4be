//! Finds the Schema Registry ids in a batch's records, and holds their schemas while it is converted.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    client::Record,
    error::Error,
    options::SourceOptions,
    registry::{Document, RecordPart, Schema, SchemaError, SchemaId},
};

/// Confluent's serializers can write the start of a frame into these headers instead.
pub(crate) const KEY_HEADER: &str = "__key_schema_id";
pub(super) const VALUE_HEADER: &str = "__value_schema_id";

/// A key or value that names its schema.
pub(super) struct Frame<'a> {
    pub(super) id: SchemaId,
    pub(super) payload: Cow<'a, [u8]>,
    pub(super) part: RecordPart,
}

impl<'a> Frame<'a> {
    pub(super) fn of(record: &'a Record, part: RecordPart) -> Option<Self> {
        let (bytes, header) = match part {
            RecordPart::Key => (record.key.as_deref()?, KEY_HEADER),
            RecordPart::Value => (record.value.as_deref()?, VALUE_HEADER),
        };
        if let Some((_, Some(prefix))) = record.headers.iter().flatten().rfind(|(name, _)| name == header)
            && let Some((guid, rest)) = prefix.strip_prefix(&[1]).and_then(<[u8]>::split_first_chunk)
        {
            return Some(Self { id: SchemaId::Guid(*guid), payload: [rest, bytes].concat().into(), part });
        }
        let (id, payload) = split_id(bytes)?;
        Some(Self { id: SchemaId::Number(id), payload: payload.into(), part })
    }
}

/// The serializers write a zero byte and the schema's id, which is positive, before the payload.
pub(super) fn split_id(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (id, payload) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    let id = i32::from_be_bytes(*id);
    (id > 0).then_some((id, payload))
}

pub(crate) struct Schemas {
    by_id: BTreeMap<(SchemaId, RecordPart), Result<Arc<dyn Schema>, SchemaError>>,
    parts: Vec<RecordPart>,
}

impl Schemas {
    pub(super) async fn load(records: &[Record], parts: &[RecordPart], options: &SourceOptions) -> Result<Self, Error> {
        let mut schemas = Self { by_id: BTreeMap::new(), parts: parts.to_vec() };
        let Some(registry) = &options.registry else { return Ok(schemas) };
        let mut ids = BTreeSet::new();
        for part in parts {
            ids.extend(records.iter().filter_map(|record| Some((Frame::of(record, *part)?.id, *part))));
        }
        for (id, part) in ids {
            let schema = registry.schema(id, &part.subject(&options.topic)).await;
            if let Err(SchemaError::Unavailable(reason)) = schema {
                return Err(Error::Registry(reason.to_string()));
            }
            schemas.by_id.insert((id, part), schema);
        }
        Ok(schemas)
    }

    /// The frames without which the record is unreadable.
    pub(super) fn required_frames<'a>(&self, record: &'a Record, options: &SourceOptions) -> Vec<Frame<'a>> {
        let needs_key = options.session_from.is_none() || options.key_field().is_some();
        let parts = self.parts.iter().filter(|part| needs_key || **part == RecordPart::Value);
        parts.filter_map(|part| Frame::of(record, *part)).collect()
    }

    /// Whether `dead_letter_unknown` lets the record's session continue without it.
    pub(crate) fn may_pass(&self, record: &Record, options: &SourceOptions) -> bool {
        options.registry.as_ref().is_some_and(|registry| registry.dead_letters_unknown())
            && self.required_frames(record, options).iter().any(|frame| self.is_unknown(frame.id))
    }

    pub(super) fn is_unknown(&self, id: SchemaId) -> bool {
        self.parts.iter().any(|part| matches!(self.by_id.get(&(id, *part)), Some(Err(SchemaError::Unknown(_)))))
    }

    /// `None` if the source has no registry. The error is the description of a rejection.
    pub(super) fn decode(&self, frame: &Frame<'_>) -> Result<Option<Document>, String> {
        let describe = |error: &dyn std::error::Error| format!("Schema Registry's schema {}: {error}", frame.id);
        match self.by_id.get(&(frame.id, frame.part)) {
            Some(Ok(schema)) => schema.decode(&frame.payload, frame.part).map(Some).map_err(|error| describe(&*error)),
            Some(Err(error)) => Err(describe(error)),
            None => Ok(None),
        }
    }
}
