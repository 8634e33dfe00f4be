//! A shared table whose entries last as long as their guards.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

pub(crate) struct Registry<T> {
    /// By a key that is never reused.
    pub(crate) entries: Mutex<HashMap<u64, T>>,
    next_key: AtomicU64,
}

pub(crate) struct Registered<'a, T>(&'a Registry<T>, u64);

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self { entries: Mutex::default(), next_key: 0.into() }
    }
}

impl<T> Registry<T> {
    pub(crate) fn add(&self, entry: T) -> Registered<'_, T> {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        self.entries.lock().insert(key, entry);
        Registered(self, key)
    }
}

impl<T> Drop for Registered<'_, T> {
    fn drop(&mut self) {
        self.0.entries.lock().remove(&self.1);
    }
}
