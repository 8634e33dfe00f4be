//! Tells all hosts what has been erased lately, so that they do not store the copies that they still have in memory.
//!
//! Sessions, state keys and prefixes are listed only as hashes.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use sprag_api::{Result, shared::SharedState};
use sprag_core::{
    ids::{Digest, SessionId},
    time::Timestamp,
};

const KEYS: &str = "erasure/";
/// Far longer than a host keeps a live event or a shadow sample before it stores it.
const RETENTION: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
pub struct RecentErasure {
    at: Timestamp,
    sessions: BTreeSet<String>,
    /// Each with its length in bytes.
    prefixes: Vec<(usize, String)>,
    #[serde(default)]
    keys: BTreeSet<String>,
}

impl RecentErasure {
    pub fn new(sessions: &BTreeSet<SessionId>, prefixes: &[String], at: Timestamp) -> Self {
        Self {
            at,
            sessions: sessions.iter().map(|session| hash(session.as_str())).collect(),
            prefixes: prefixes.iter().map(|prefix| (prefix.len(), hash(prefix))).collect(),
            keys: BTreeSet::new(),
        }
    }

    /// Adds state keys that were named exactly.
    #[must_use]
    pub fn with_keys(self, keys: &BTreeSet<String>) -> Self {
        Self { keys: keys.iter().map(|key| hash(key)).collect(), ..self }
    }

    pub async fn list(state: &SharedState) -> Result<Vec<Self>> {
        Ok(state.list(KEYS, None).await?.into_iter().map(|(_, erased)| erased).collect())
    }

    pub async fn announce(&self, state: &SharedState) -> Result<()> {
        let name = hash(&format!("{:?}{:?}{:?}", self.sessions, self.prefixes, self.keys));
        state.set(&format!("{KEYS}{name}"), self, RETENTION).await?;
        Ok(())
    }

    /// On the system clock of the host that erased.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    pub fn has_session(&self, session: Option<&SessionId>) -> bool {
        session.is_some_and(|session| self.sessions.contains(&hash(session.as_str())))
    }

    pub fn has_key(&self, key: &str) -> bool {
        let has_prefix = |(length, prefix): &(usize, String)| key.get(..*length).is_some_and(|it| hash(it) == *prefix);
        self.prefixes.iter().any(has_prefix) || self.keys.contains(&hash(key))
    }
}

pub fn hash(text: &str) -> String {
    Digest::of(text.as_bytes()).to_string()[..16].to_owned()
}
