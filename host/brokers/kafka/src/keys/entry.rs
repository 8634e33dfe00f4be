//! The keys of one session, and the rules that choose between them.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprag_core::{
    format::kafka::{KEY, KEY_SESSION},
    ids::SessionId,
    message::{Message, Value},
};

use crate::{
    mapping::{KEY_HEADER, numeric_key, session_key},
    naming::KeyFormat::{Double, Float, Integer, Long, Short},
    options::SourceOptions,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Key {
    pub(super) bytes: Bytes,
    /// The value of [`KEY_HEADER`].
    pub(super) schema: Option<Bytes>,
}

impl Key {
    pub(super) fn new(bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), schema: None }
    }

    /// The key that the message has from its record or its handler.
    pub(super) fn of(message: &Message) -> Option<Self> {
        let bytes_of = |name| match message.property(name)? {
            Value::Binary(bytes) => Some(bytes.clone()),
            other => other.as_str().map(|text| Bytes::copy_from_slice(text.as_bytes())),
        };
        if message.text_property(KEY_SESSION)? != message.session_id.as_ref()?.as_str() {
            return None;
        }
        Some(Self { bytes: bytes_of(KEY)?, schema: bytes_of(KEY_HEADER) })
    }

    /// Whether it is only the session's text or number, and so names no particular table.
    pub(super) fn is_plain(&self, session: &SessionId) -> bool {
        let is_number = |format| numeric_key(session.as_str(), format).is_some_and(|key| self.bytes == key);
        self.schema.is_none()
            && (self.bytes == session_key(session) || [Short, Integer, Long, Float, Double].into_iter().any(is_number))
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        Vec::from_iter([key.bytes].iter().chain(&key.schema).map(|part| BASE64_STANDARD.encode(part))).join(" ")
    }
}

impl TryFrom<String> for Key {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let mut parts = text.split(' ').map(|part| BASE64_STANDARD.decode(part).map(Bytes::from));
        Ok(Self { bytes: parts.next().transpose()?.unwrap_or_default(), schema: parts.next().transpose()? })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Source {
    endpoint: String,
    topic: String,
    /// Otherwise the topic may have events, whose keys nothing ever deletes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_table: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_deleted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KnownKey {
    key: Key,
    /// Where it was read. Sources after the first may have read Sprag's own output.
    sources: Vec<Source>,
    /// The topics to which the session was first published with this key.
    pinned_in: BTreeSet<String>,
}

/// Stored as JSON, with the oldest key first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry(Vec<KnownKey>);

impl Entry {
    /// A published key stays even if it may be an event's, because a row must keep its partition in a compacted topic.
    pub(super) fn has_live_row(&self) -> bool {
        let is_published = self.0.iter().any(|known| !known.pinned_in.is_empty());
        self.0
            .iter()
            .flat_map(|known| &known.sources)
            .any(|source| !source.is_deleted && (source.is_table || is_published))
    }

    pub(super) fn note_record(&mut self, key: &Key, options: &SourceOptions, is_deleted: bool) {
        let SourceOptions { endpoint, topic, .. } = options;
        let is_same = |source: &Source| source.endpoint == endpoint.as_str() && source.topic == *topic;
        let sources = &mut self.find_or_add(key).sources;
        if !sources.iter().any(is_same) {
            let is_table = options.is_from_kafka_connect();
            sources.push(Source { endpoint: endpoint.to_string(), topic: topic.clone(), is_table, is_deleted });
        }
        // This includes the row's keys from before a change of their schema.
        for source in self.0.iter_mut().flat_map(|known| &mut known.sources).filter(|source| is_same(source)) {
            source.is_deleted = is_deleted;
        }
    }

    /// The newest key that was read from `topic`.
    pub(super) fn read_from(&self, topic: &str) -> Option<&Key> {
        self.0.iter().rfind(|known| known.sources.iter().any(|source| source.topic == topic)).map(|known| &known.key)
    }

    /// A key that `endpoint` has read: `preferred` if it is one, else the first.
    pub(super) fn read_by(&self, endpoint: &str, preferred: Option<&Key>) -> Option<&Key> {
        let read = self.0.iter().filter(|known| known.sources.iter().any(|source| source.endpoint == endpoint));
        read.map(|known| &known.key).min_by_key(|key| Some(*key) != preferred)
    }

    /// The topic from which the key was first read.
    pub(super) fn origin(&self, key: &Key) -> Option<&str> {
        Some(&self.0.iter().find(|known| known.key == *key)?.sources.first()?.topic)
    }

    pub(super) fn pinned(&self, topic: &str) -> Option<&Key> {
        self.0.iter().find(|known| known.pinned_in.contains(topic)).map(|known| &known.key)
    }

    pub(super) fn pin(&mut self, topic: &str, key: &Key) {
        self.find_or_add(key).pinned_in.insert(topic.to_owned());
    }

    /// Whether replacing `own` with `pinned` could name another row: customer 7 and order 7 are both session `7`.
    pub(super) fn may_be_other_row(&self, own: &Key, pinned: &Key, session: &SessionId) -> bool {
        if own == pinned || own.is_plain(session) {
            return false;
        }
        // A key that no source has stored is the handler's choice.
        self.origin(own).is_none_or(|origin| self.origin(pinned) != Some(origin))
    }

    fn find_or_add(&mut self, key: &Key) -> &mut KnownKey {
        let index = self.0.iter().position(|known| known.key == *key).unwrap_or(self.0.len());
        if index == self.0.len() {
            self.0.push(KnownKey { key: key.clone(), sources: Vec::new(), pinned_in: BTreeSet::new() });
        }
        &mut self.0[index]
    }
}
