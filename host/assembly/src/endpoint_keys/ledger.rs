//! Remembers each endpoint's keys.
//!
//! The engine has those of all its hosts. An endpoint's store and its separate inbox have a copy, by which they are
//! recognised under another name or URL. The data directory has those of this host's last start, which outlast a change
//! of the engine's database.

use std::{collections::BTreeSet, fs, io, sync::Arc};

use sprag_config::Config;
use sprag_core::ids::EndpointName;
use sprag_files::Readers;
use sprag_operations::sources::{ATOMIC_SOURCES, Sources};
use sprag_store::{Error, Store, shared::SharedState};

use super::{
    keys::{AllKeys, InboxKeys, Keys},
    stores::Stores,
};
use crate::failure::Failure;

const NAMESPACE: &str = "\u{1}endpoint-keys";
const FILE: &str = "endpoints.json";

// The prefixes of the keys in the engine, in an endpoint's store, and in its inbox's store.
const SERVED: &str = "served/";
pub(super) const STORED: &str = "stored/";
pub(super) const INBOX: &str = "inbox/";

pub(super) struct Ledger {
    /// Every endpoint that has been served, also if it has been removed since.
    pub known: AllKeys,
    /// Those that the engine's database knows.
    pub in_engine: BTreeSet<EndpointName>,
    /// The endpoints of this host's last start.
    pub last_start: BTreeSet<EndpointName>,
}

impl Ledger {
    pub(super) async fn read(stores: &Stores<'_>, last_start: Option<AllKeys>) -> Result<Self, Error> {
        let config = stores.config;
        let mut known = list(Arc::clone(&stores.engine), SERVED).await?;
        let mut in_engine = BTreeSet::from_iter(known.keys().cloned());
        let mut add = |name, keys| {
            known.entry(name).or_insert(keys);
        };
        last_start.iter().flatten().for_each(|(name, keys)| add(name.clone(), keys.clone()));
        for place in config.stores.keys() {
            let Some(store) = stores.store(place) else { continue };
            // Other engines can share the store, and their queues are not this engine's.
            for (name, keys) in list(store, STORED).await? {
                if keys.namespace.is_some() || config.endpoints.iter().any(|endpoint| endpoint.name == name) {
                    add(name, Keys { store: place.clone(), ..keys });
                }
            }
        }
        // An engine that an earlier release has served knows only these.
        let (sources, _) = SharedState::new(Arc::clone(&stores.engine)).get::<Sources>(ATOMIC_SOURCES).await?;
        let sources = sources.unwrap_or_default();
        for (name, source) in &sources {
            let (store, inbox) = (config.host.default_store().place().to_owned(), Some(InboxKeys::default()));
            add(
                name.clone(),
                Keys {
                    source: source.clone(),
                    namespace: None,
                    inbound: None,
                    store,
                    has_offsets: false,
                    handlers: BTreeSet::new(),
                    inbox,
                },
            );
        }
        in_engine.extend(sources.keys().cloned());
        let last_start = match last_start {
            Some(keys) => keys.into_keys().collect(),
            None if config.host.engine.is_none() => sources.into_keys().collect(),
            None => BTreeSet::new(),
        };
        Ok(Self { known, in_engine, last_start })
    }

    pub(super) async fn write(&self, stores: &Stores<'_>, configured: &AllKeys) -> Result<(), Error> {
        for (name, keys) in configured {
            // Before the new marks, because both names may be those of one database.
            for (prefix, place) in self.known.get(name).into_iter().flat_map(marks) {
                let has_left = marks(keys).all(|mark| mark != (prefix, place));
                if let Some(store) = stores.store(place).filter(|_| has_left) {
                    state(store).delete(&format!("{prefix}{name}")).await?;
                }
            }
            let marked = marks(keys).filter_map(|(prefix, place)| Some((prefix, stores.store(place)?)));
            for (prefix, store) in Vec::from_iter(marked.chain([(SERVED, Arc::clone(&stores.engine))])) {
                let (state, key) = (state(store), format!("{prefix}{name}"));
                let (stored, version) = state.get::<Keys>(&key).await?;
                if stored.as_ref() != Some(keys) {
                    // If this loses, a host that starts at the same time has recorded the endpoint.
                    state.compare_and_set(&key, version, keys, None).await?;
                }
            }
        }
        Ok(())
    }
}

/// The stores that have a copy of the keys, each with its prefix.
fn marks(keys: &Keys) -> impl Iterator<Item = (&'static str, &str)> {
    let inbox = keys.inbox.as_ref().and_then(|inbox| inbox.store.as_deref());
    [(STORED, keys.store.as_str())].into_iter().chain(inbox.map(|store| (INBOX, store)))
}

/// Whether the endpoint has last used this store, as its store ([`STORED`]) or for its inbox ([`INBOX`]).
pub(super) async fn is_marked(store: Arc<dyn Store>, prefix: &str, endpoint: &EndpointName) -> Result<bool, Error> {
    Ok(state(store).get::<Keys>(&format!("{prefix}{endpoint}")).await?.0.is_some())
}

fn state(store: Arc<dyn Store>) -> SharedState {
    SharedState::in_namespace(store, NAMESPACE)
}

async fn list(store: Arc<dyn Store>, prefix: &str) -> Result<AllKeys, Error> {
    Ok(state(store).list(prefix, None).await?.into_iter().map(|(name, keys)| (name.into(), keys)).collect())
}

pub(super) fn read_file(config: &Config) -> Result<Option<AllKeys>, Failure> {
    let read = match fs::read(config.host.data.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    read.map(Some).map_err(|error| file_failure(config, "read", &error).help("restore the file, or delete it"))
}

pub(super) fn write_file(config: &Config, configured: &AllKeys) -> Result<(), Failure> {
    let (path, bytes) = (config.host.data.join(FILE), serde_json::to_vec(configured).expect("names are JSON"));
    if fs::read(&path).is_ok_and(|stored| stored == bytes) {
        return Ok(());
    }
    sprag_files::replace(&path, &bytes, Readers::All).map_err(|error| file_failure(config, "write", &error))
}

fn file_failure(config: &Config, verb: &str, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot {verb} {}: {error}", config.host.data.join(FILE).display())).code("SPR0403")
}
