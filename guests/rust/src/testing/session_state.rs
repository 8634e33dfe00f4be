//! A test's view of one session's committed state.

use serde::{Serialize, de::DeserializeOwned};

use super::State;

impl State {
    /// The keys that [`state::session`](crate::state::session) has in this session.
    pub fn session(&mut self, session_id: &str) -> SessionState<'_> {
        SessionState { state: self, prefix: crate::session::key_prefix(session_id) }
    }
}

/// One session's part of a [`State`]. Its keys have no prefix.
#[derive(Debug)]
pub struct SessionState<'a> {
    state: &'a mut State,
    prefix: String,
}

impl SessionState<'_> {
    /// The value's bytes, or `None` if the key is absent.
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.state.get(&self.stored_key(key)).cloned()
    }

    /// The value of this key, read as JSON.
    #[track_caller]
    pub fn get_json<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.state.get_json(&self.stored_key(key))
    }

    /// Sets a key, and returns its previous value.
    pub fn insert(&mut self, key: &str, value: impl Into<Vec<u8>>) -> Option<Vec<u8>> {
        let key = self.stored_key(key);
        self.state.insert(key, value.into())
    }

    /// Sets a key to a value written as JSON.
    pub fn set_json(&mut self, key: &str, value: &impl Serialize) {
        let key = self.stored_key(key);
        self.state.set_json(&key, value);
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<Vec<u8>> {
        let key = self.stored_key(key);
        self.state.remove(&key)
    }

    /// The session's keys, in byte order.
    pub fn keys(&self) -> Vec<String> {
        self.state.keys().filter_map(|key| key.strip_prefix(&self.prefix)).map(str::to_owned).collect()
    }

    fn stored_key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }
}
