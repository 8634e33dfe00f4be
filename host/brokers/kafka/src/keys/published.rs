//! Chooses a record's key and partition as it leaves the outbox, through which every sender's messages pass.

use std::{
    sync::{Arc, Once, OnceLock},
    time::Duration,
};

use sprag_core::{
    format::kafka::{KEY_ENDPOINT, KEY_SESSION},
    ids::SessionId,
    message::Message,
};
use sprag_store::Store;
use tokio::{sync::RwLock, time::Instant};
use tracing::warn;

use super::{
    entry::{Entry, Key},
    store::{KeyStore, Sources},
};
use crate::{
    client::OutgoingRecord,
    error::Error,
    mapping::{KEY_HEADER, numeric_key, session_key},
    monitor::Monitor,
    naming::KeyFormat,
};

/// How long a host can be unaware of another host's new source.
const SOURCES_VALID: Duration = Duration::from_secs(1);

/// The keys of one topic.
pub struct PublishedKeys {
    topic: String,
    store: KeyStore,
    /// This host's sources that read the topic.
    readers: Vec<Arc<Monitor>>,
    sources: RwLock<Option<(Instant, Arc<Sources>)>>,
    origin: OnceLock<String>,
    warning: Once,
}

impl PublishedKeys {
    /// `store` is the engine's, and `monitors` are the sources on the topic's cluster.
    pub fn new(topic: &str, store: Arc<dyn Store>, monitors: &[Arc<Monitor>]) -> Self {
        Self {
            topic: topic.to_owned(),
            store: KeyStore::new(store),
            readers: monitors.iter().filter(|monitor| monitor.options().topic == topic).cloned().collect(),
            sources: RwLock::new(None),
            origin: OnceLock::new(),
            warning: Once::new(),
        }
    }

    pub(crate) async fn apply(&self, message: &Message, record: &mut OutgoingRecord) -> Result<(), Error> {
        let Some(session) = &message.session_id else { return Ok(()) };
        let sources = self.sources().await?;
        let is_digest = session.as_str().starts_with("sha256:");
        if sources.is_empty() && !is_digest && Key::of(message).is_none_or(|key| key.is_plain(session)) {
            return Ok(());
        }
        let (key, pinned) = match self.number(session, &sources)? {
            Some(key) => (key.clone(), key),
            None => self.choose_and_pin(message, session).await?,
        };
        // A raw key keeps the header that its handler has copied.
        if key.schema.is_some() || record.key.as_ref() != Some(&key.bytes) {
            record.headers.retain(|(name, _)| name != KEY_HEADER);
        }
        record.headers.extend(key.schema.map(|schema| (KEY_HEADER.to_owned(), Some(schema))));
        record.partition_key = (pinned.bytes != key.bytes).then_some(pinned.bytes);
        record.key = Some(key.bytes);
        Ok(())
    }

    async fn sources(&self) -> Result<Arc<Sources>, Error> {
        let if_valid =
            |(at, sources): &(Instant, Arc<Sources>)| (at.elapsed() < SOURCES_VALID).then(|| Arc::clone(sources));
        if let Some(sources) = self.sources.read().await.as_ref().and_then(if_valid) {
            return Ok(sources);
        }
        let mut cached = self.sources.write().await;
        if let Some(sources) = cached.as_ref().and_then(if_valid) {
            return Ok(sources);
        }
        let sources = Arc::new(self.store.sources().await?);
        *cached = Some((Instant::now(), Arc::clone(&sources)));
        Ok(sources)
    }

    /// The only key that a source with a numeric `key_format` could read from the topic.
    fn number(&self, session: &SessionId, sources: &Sources) -> Result<Option<Key>, Error> {
        for reader in &self.readers {
            reader.check_number(session).map_err(Error::Refused)?;
        }
        let mut of_topic = sources.iter().filter(|(name, _)| name.split('/').next() == Some(&self.topic));
        Ok(of_topic.find_map(|(_, format)| numeric_key(session.as_str(), *format)).map(Key::new))
    }

    /// Returns the record's key, and the key that decides its partition.
    async fn choose_and_pin(&self, message: &Message, session: &SessionId) -> Result<(Key, Key), Error> {
        loop {
            let mut loaded = self.store.load(session).await?;
            let entry = &mut loaded.entry;
            let (own, pinned) = match entry.pinned(&self.topic) {
                Some(pinned) => (own_key(message, session, entry, Some(pinned)), pinned.clone()),
                None => self.choose_first(message, session, entry).await?,
            };
            entry.pin(&self.topic, &pinned);
            let key = own.filter(|own| entry.may_be_other_row(own, &pinned, session));
            if self.store.save(vec![loaded]).await? {
                return Ok((key.unwrap_or_else(|| pinned.clone()), pinned));
            }
        }
    }

    /// Returns the message's own key, and the key to pin. Rows of unrelated topics are not considered, because their
    /// ids can equal the session by chance.
    async fn choose_first(
        &self,
        message: &Message,
        session: &SessionId,
        entry: &Entry,
    ) -> Result<(Option<Key>, Key), Error> {
        let in_topic = entry.read_from(&self.topic);
        let origin = self.origin(None).await?;
        let related = in_topic.or_else(|| entry.read_from(origin?));
        let own = own_key(message, session, entry, related);
        if let Some(candidate) = own.as_ref().and_then(|key| entry.origin(key)) {
            self.origin(Some(candidate)).await?;
        }
        if let Some(key) = in_topic.or(own.as_ref()).or(related).cloned() {
            return Ok((own, key));
        }
        if let Some(cell) = self.readers.iter().find(|reader| reader.cell_format() == KeyFormat::Decoded) {
            return Err(Error::Refused(cell.explain_unknown_key()));
        }
        if let Some(origin) = origin {
            self.warning.call_once(|| {
                warn!(
                    topic = self.topic,
                    "a session is published with its text as the key, because this installation has not read its row \
                     from {origin:?}. If consumers need the row's key, or another cell publishes the same session, \
                     set the properties `kafka.key_session` and `kafka.key`"
                );
            });
        }
        Ok((None, Key::new(session_key(session))))
    }

    async fn origin(&self, candidate: Option<&str>) -> Result<Option<&str>, Error> {
        if self.origin.get().is_none()
            && let Some(origin) = self.store.origin(&self.topic, candidate).await?
        {
            self.origin.get_or_init(|| origin);
        }
        Ok(self.origin.get().map(String::as_str))
    }
}

/// The key that the message carries, or that its sender has read for the session.
fn own_key(message: &Message, session: &SessionId, entry: &Entry, preferred: Option<&Key>) -> Option<Key> {
    if message.text_property(KEY_SESSION) != Some(session.as_str()) {
        return None;
    }
    Key::of(message).or_else(|| match message.text_property(KEY_ENDPOINT) {
        Some(endpoint) => entry.read_by(endpoint, preferred).cloned(),
        None => Some(Key::new(session_key(session))),
    })
}
