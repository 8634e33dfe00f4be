//! The lanes for which callers wait on this host. Claims take them ahead of a backlog.
//!
//! Thousands of callers can wait for lanes that are running or idle, so a claim names only those with a *hint* that
//! they are ready. This host's sends, commits and releases give hints, and a periodic search finds the other lanes.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use parking_lot::Mutex;
use sprag_core::ids::SessionId;
use tokio::sync::watch;

use super::lane::Lane;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Target {
    Lane(Lane),
    /// The number of a message without a session.
    Message(i64),
}

/// By entity id. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct AwaitedLanes(Arc<Mutex<HashMap<i32, Source>>>);

#[derive(Default)]
struct Source {
    waiters: HashMap<Target, Waiters>,
    /// By number, so the oldest comes first.
    hints: BTreeMap<u64, Target>,
    last_hint: u64,
    new_messages: watch::Sender<()>,
}

#[derive(Default)]
struct Waiters {
    count: usize,
    /// The number of the last hint, which may have been used since. Numbers start at 1.
    hint: u64,
}

impl Source {
    fn hint(&mut self, target: Target) {
        if let Some(waiters) = self.waiters.get_mut(&target)
            && !self.hints.contains_key(&waiters.hint)
        {
            self.last_hint += 1;
            waiters.hint = self.last_hint;
            self.hints.insert(self.last_hint, target);
        }
    }
}

/// A caller waits until this is dropped.
pub(super) struct Registration {
    lanes: AwaitedLanes,
    entity: i32,
    target: Target,
}

impl AwaitedLanes {
    fn with<T>(&self, entity: i32, action: impl FnOnce(&mut Source) -> T) -> T {
        action(self.0.lock().entry(entity).or_default())
    }

    pub(super) fn register(&self, entity: i32, target: Target) -> Registration {
        self.with(entity, |source| {
            source.waiters.entry(target.clone()).or_default().count += 1;
            source.hint(target.clone());
            if !matches!(&target, Target::Lane(lane) if lane.session_id().is_some()) {
                source.new_messages.send_replace(());
            }
        });
        Registration { lanes: self.clone(), entity, target }
    }

    /// Changes when a message is registered, which is after its send has woken the claimers.
    pub(super) fn subscribe(&self, entity: i32) -> watch::Receiver<()> {
        self.with(entity, |source| source.new_messages.subscribe())
    }

    /// Keeps the lanes that have a caller.
    pub(super) fn filter<'a>(&self, lanes: impl Iterator<Item = &'a Lane>) -> Vec<Lane> {
        let sources = self.0.lock();
        let is_awaited = |lane: &&Lane| {
            let source = sources.get(&lane.entity()).filter(|source| !source.waiters.is_empty());
            source.is_some_and(|source| source.waiters.contains_key(&Target::Lane((*lane).clone())))
        };
        lanes.filter(is_awaited).cloned().collect()
    }

    /// Does nothing if the target has no caller.
    pub(super) fn hint(&self, entity: i32, target: Target) {
        self.with(entity, |source| source.hint(target));
    }

    pub(super) fn hint_lane(&self, lane: &Lane) {
        self.hint(lane.entity(), Target::Lane(lane.clone()));
    }

    pub(super) fn remove_hint(&self, lane: &Lane) {
        self.with(lane.entity(), |source| {
            if let Some(waiters) = source.waiters.get(&Target::Lane(lane.clone())) {
                source.hints.remove(&waiters.hint);
            }
        });
    }

    /// Removes the oldest hints.
    pub(super) fn take_hints(&self, entity: i32, max: usize) -> Vec<Target> {
        self.with(entity, |source| {
            std::iter::from_fn(|| source.hints.pop_first()).take(max).map(|(_, target)| target).collect()
        })
    }

    pub(super) fn without_hint(&self, entity: i32) -> Vec<Target> {
        self.with(entity, |source| {
            let waiters = source.waiters.iter().filter(|(_, waiters)| !source.hints.contains_key(&waiters.hint));
            waiters.map(|(target, _)| target.clone()).collect()
        })
    }

    /// The awaited sessions of all entities.
    pub(super) fn sessions(&self) -> Vec<SessionId> {
        let session = |target: &Target| match target {
            Target::Lane(lane) => lane.session_id(),
            Target::Message(_) => None,
        };
        self.0.lock().values().flat_map(|source| source.waiters.keys()).filter_map(session).collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.lanes.with(self.entity, |source| {
            let Some(waiters) = source.waiters.get_mut(&self.target) else { return };
            waiters.count -= 1;
            if waiters.count == 0 {
                source.hints.remove(&waiters.hint);
                source.waiters.remove(&self.target);
            }
        });
    }
}
