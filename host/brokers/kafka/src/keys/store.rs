//! The sessions' keys in the engine's store. Every write is a compare-and-set, so all hosts agree on them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use sprag_core::{
    effect::StoreWrite,
    format::kafka::{KEYS_NAMESPACE, keys_entry},
    ids::SessionId,
    run::{StateRead, StateWrite, Version},
};
use sprag_engine::Inbound;
use sprag_store::{Error, Store, shared::SharedState};

use super::entry::{Entry, Key};
use crate::{mapping, naming::KeyFormat, options::SourceOptions};

/// An entry without a live row outlasts its last use by at least this, which is four times Kafka's default retention.
const MIN_TTL: Duration = Duration::from_secs(28 * 86_400);
/// Longer, so that a busy session's entry is rewritten only once a week.
const TTL: Duration = Duration::from_secs(35 * 86_400);
const SOURCES: &str = "sources";

/// The sources of all hosts whose sessions can be decoded keys, by `TOPIC/ENDPOINT`.
pub(super) type Sources = BTreeMap<String, KeyFormat>;

pub(super) struct LoadedEntry {
    pub(super) entry: Entry,
    /// `None` if the entry is new or expires soon.
    stored: Option<Entry>,
    name: String,
    version: Version,
}

pub(crate) struct KeyStore(SharedState);

impl KeyStore {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self(SharedState::in_namespace(store, KEYS_NAMESPACE))
    }

    /// Tells the publishers of all hosts about a source. `None`: its sessions are not decoded keys.
    pub(crate) async fn announce(&self, options: &SourceOptions, format: Option<KeyFormat>) -> Result<(), Error> {
        let name = format!("{}/{}", options.topic, options.endpoint);
        loop {
            let (sources, version) = self.0.get::<Sources>(SOURCES).await?;
            let mut sources = sources.unwrap_or_default();
            let previous = sources.remove(&name);
            sources.extend(format.map(|format| (name.clone(), format)));
            if previous == format || self.0.compare_and_set(SOURCES, version, &sources, None).await? {
                return Ok(());
            }
        }
    }

    pub(super) async fn sources(&self) -> Result<Sources, Error> {
        Ok(self.0.get(SOURCES).await?.0.unwrap_or_default())
    }

    /// The topic whose keys were the first to be published to `topic`. That is `candidate` if there is none yet.
    pub(super) async fn origin(&self, topic: &str, candidate: Option<&str>) -> Result<Option<String>, Error> {
        let name = format!("origin/{topic}");
        let Some(candidate) = candidate.map(str::to_owned) else { return Ok(self.0.get(&name).await?.0) };
        Ok(self.0.insert(&name, &candidate, None).await?.or(Some(candidate)))
    }

    /// Stores a batch's decoded keys. It must precede the batch, and can be repeated.
    pub(crate) async fn remember(&self, batch: &[Inbound], options: &SourceOptions) -> Result<(), Error> {
        let mut by_session: BTreeMap<&SessionId, Vec<(Key, bool)>> = BTreeMap::new();
        for Inbound { message, .. } in batch {
            if message.property(mapping::KEY_JSON).is_some()
                && let Some((session, key)) = message.session_id.as_ref().zip(Key::of(message))
                && !key.is_plain(session)
            {
                by_session.entry(session).or_default().push((key, mapping::deletes_row(message, options)));
            }
        }
        loop {
            let mut entries = try_join_all(by_session.keys().map(|session| self.load(session))).await?;
            for (loaded, records) in entries.iter_mut().zip(by_session.values()) {
                for (key, is_deleted) in records {
                    loaded.entry.note_record(key, options, *is_deleted);
                }
            }
            if self.save(entries).await? {
                return Ok(());
            }
        }
    }

    pub(super) async fn load(&self, session: &SessionId) -> Result<LoadedEntry, Error> {
        let name = keys_entry(session);
        let Some(row) = self.0.store().state_get(self.0.namespace(), &name).await? else {
            return Ok(LoadedEntry { entry: Entry::default(), stored: None, name, version: Version::default() });
        };
        let entry: Entry = serde_json::from_slice(&row.value)
            .map_err(|error| Error::Unavailable(format!("the stored Kafka keys in {name:?} are invalid: {error}")))?;
        let is_lasting = row.expires_at.is_none_or(|at| at > sprag_clock::now().after(MIN_TTL));
        Ok(LoadedEntry { stored: is_lasting.then(|| entry.clone()), entry, name, version: row.version })
    }

    /// Writes the changed entries, which must be sorted. Returns false, and writes none, if one of them is outdated.
    pub(super) async fn save(&self, entries: Vec<LoadedEntry>) -> Result<bool, Error> {
        let mut write = StoreWrite::default();
        for LoadedEntry { entry, stored, name, version } in entries {
            if stored.as_ref() != Some(&entry) {
                let value = serde_json::to_vec(&entry).expect("an entry has no maps");
                let ttl = (!entry.has_live_row()).then_some(TTL);
                write.unit.reads.push(StateRead::Key { key: name.clone(), version });
                write.unit.writes.push(StateWrite { key: name, value: Some(value.into()), ttl });
            }
        }
        if write.unit.writes.is_empty() {
            return Ok(true);
        }
        match self.0.store().write(self.0.namespace(), write).await {
            Ok(_) => Ok(true),
            Err(Error::StateConflict) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
