//! Finds out which open operations the function awaits.
//!
//! A future is not told that it has lost a `select` by reference. So the executor *probes* it: it wakes the future and
//! polls the function, and a future that this poll does not reach is idle. A *scope* is the function, or one member of
//! the SDK's joins and races. Only scopes that have been polled are probed, which keeps a large join linear.
//!
//! A combinator with wakers of its own, such as `FuturesUnordered`, yields its results in the order of the wakes, which
//! a probe would change. Its operations count as background work, and only two kinds are probed, after every outcome. A
//! receive that it has stopped polling must leave its signals in the mailbox, which keeps their order. A step that it
//! has stopped polling cannot run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use crate::bindings::sprag::handler::workflow::Attention;

static NEXT_GROUP_ID: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static TRACKER: RefCell<Option<Tracker>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Waiter {
    Operation(u32),
    /// A join or a race.
    Group(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Function,
    Member { group: usize, index: usize },
}

/// Tracks this thread's polls until it is dropped. Without one, this module's functions record nothing.
pub(super) struct Tracking {
    outer: Option<Tracker>,
}

impl Tracking {
    pub fn start() -> Self {
        Self { outer: TRACKER.replace(Some(Tracker::default())) }
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        TRACKER.set(self.outer.take());
    }
}

/// One of the SDK's joins and races.
pub(crate) struct TrackedGroup(usize);

impl TrackedGroup {
    pub fn new() -> Self {
        Self(NEXT_GROUP_ID.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the members to poll, out of `count`.
    pub fn record_poll(&self, mut woken: BTreeSet<usize>, count: usize, waker: &Waker) -> BTreeSet<usize> {
        if record_poll(Waiter::Group(self.0), waker) {
            // A poll passes the group's new attention on to its operations.
            woken.extend(0..count);
        }
        woken
    }

    pub fn poll_member<T>(&self, index: usize, waker: &Waker, poll: impl FnOnce() -> T) -> T {
        poll_scope(Scope::Member { group: self.0, index }, waker, poll)
    }
}

impl Drop for TrackedGroup {
    fn drop(&mut self) {
        remove(Waiter::Group(self.0));
    }
}

/// Calls `poll`, which polls the scope's future with `waker`.
pub(super) fn poll_scope<T>(scope: Scope, waker: &Waker, poll: impl FnOnce() -> T) -> T {
    let outer = with_tracker(|tracker| {
        tracker.polled_scopes.insert(scope);
        tracker.current.replace((scope, waker.data()))
    });
    let output = poll();
    with_tracker(|tracker| tracker.current = outer);
    output
}

/// Records that a waiter is pending on `waker`. Returns whether its attention has changed.
pub(super) fn record_poll(waiter: Waiter, waker: &Waker) -> bool {
    with_tracker(|tracker| tracker.record_poll(waiter, waker))
}

/// Follows [`record_poll`] for a receive.
pub(super) fn record_receive(id: u32, waker: &Waker) {
    with_tracker(|tracker| {
        let waiter = Waiter::Operation(id);
        if tracker.attention(waiter) == Some(Attention::Background) {
            tracker.background_receives.insert(waiter, waker.clone());
        } else {
            tracker.background_receives.remove(&waiter);
        }
    });
}

/// Follows [`record_poll`] for a step.
pub(super) fn record_step(id: u32, waker: &Waker) {
    with_tracker(|tracker| {
        if tracker.attention(Waiter::Operation(id)) == Some(Attention::Background) {
            tracker.background_steps.insert(id, BackgroundStep { waker: waker.clone(), is_probed: false });
        } else {
            tracker.background_steps.remove(&id);
        }
    });
}

/// Returns true if this poll only answers the probe of a background step. That is most polls of a large set.
pub(super) fn answer_probe(id: u32, waker: &Waker) -> bool {
    with_tracker(|tracker| {
        let step = tracker.background_steps.get_mut(&id);
        step.is_some_and(|step| step.waker.data() == waker.data() && std::mem::take(&mut step.is_probed))
    })
}

/// Whether this is a receive in a combinator with its own wakers, which the function has stopped polling.
pub(super) fn is_paused(id: u32) -> bool {
    let waiter = Waiter::Operation(id);
    with_tracker(|it| it.background_receives.contains_key(&waiter) && it.attention(waiter) == Some(Attention::Idle))
}

/// Forgets a waiter that has ended or has been dropped.
pub(super) fn remove(waiter: Waiter) {
    with_tracker(|tracker| {
        // A group's members can be references to futures that outlive it.
        tracker.set_idle(waiter);
        tracker.entries.remove(&waiter);
        tracker.background_receives.remove(&waiter);
    });
}

/// Probes the scopes that were polled since the last probe. `poll` polls the function, and returns whether it advanced.
pub(super) fn probe(mut poll: impl FnMut() -> bool) {
    loop {
        with_tracker(Tracker::begin_probe).into_iter().for_each(Waker::wake);
        let has_advanced = poll();
        with_tracker(Tracker::end_probe);
        if !has_advanced {
            break;
        }
    }
    with_tracker(|tracker| tracker.polled_scopes.clear());
}

/// The open operations that have become idle since [`take_changes`].
pub(super) fn newly_idle() -> Vec<u32> {
    with_tracker(|tracker| {
        let ids = tracker.changed.iter().filter_map(|waiter| match waiter {
            Waiter::Operation(id) if tracker.attention(*waiter) == Some(Attention::Idle) => Some(*id),
            _ => None,
        });
        ids.collect()
    })
}

/// The open operations whose attention differs from the one that the host knows.
///
/// A background step has answered its probe, so it is reported as awaited. The host then lets a pool continue after a
/// failure. The step stays in the background if it would otherwise keep a cancellation from background waits.
pub(super) fn take_changes() -> Vec<(u32, Attention)> {
    with_tracker(|tracker| {
        let awaits_steps = tracker.background_steps.is_empty() || !tracker.can_cancel_background_wait();
        if std::mem::replace(&mut tracker.awaits_background_steps, awaits_steps) != awaits_steps {
            tracker.changed.extend(tracker.background_steps.keys().copied().map(Waiter::Operation));
        }
        let mut changes = Vec::new();
        for waiter in std::mem::take(&mut tracker.changed) {
            let (Waiter::Operation(id), Some(entry)) = (waiter, tracker.entries.get_mut(&waiter)) else { continue };
            let is_awaited_step = awaits_steps && tracker.background_steps.contains_key(&id);
            let attention = if is_awaited_step { Attention::Awaited } else { entry.attention };
            if entry.reported != attention {
                entry.reported = attention;
                changes.push((id, attention));
            }
        }
        changes
    })
}

fn with_tracker<T: Default>(action: impl FnOnce(&mut Tracker) -> T) -> T {
    TRACKER.with_borrow_mut(|tracker| tracker.as_mut().map(action).unwrap_or_default())
}

#[derive(Default)]
struct Tracker {
    /// The scope that is being polled, and the address that identifies its waker.
    current: Option<(Scope, *const ())>,
    polled_scopes: BTreeSet<Scope>,
    entries: BTreeMap<Waiter, Entry>,
    awaited: BTreeMap<(Scope, Waiter), Waker>,
    background_receives: BTreeMap<Waiter, Waker>,
    background_steps: BTreeMap<u32, BackgroundStep>,
    /// The host knows those steps as awaited.
    awaits_background_steps: bool,
    /// Woken by the probe, and not polled since.
    probed: BTreeSet<Waiter>,
    changed: BTreeSet<Waiter>,
}

struct BackgroundStep {
    waker: Waker,
    is_probed: bool,
}

struct Entry {
    /// The scope that polled it last.
    scope: Scope,
    attention: Attention,
    reported: Attention,
}

impl Tracker {
    fn record_poll(&mut self, waiter: Waiter, waker: &Waker) -> bool {
        let Some((scope, scope_waker)) = self.current else { return false };
        let attention = if waker.data() == scope_waker {
            self.attention_of(scope)
        } else if waker.data().is_null() {
            // A no-op waker, as in `now_or_never`.
            Attention::Idle
        } else {
            Attention::Background
        };
        self.probed.remove(&waiter);
        let opened = Entry { scope, attention: Attention::Awaited, reported: Attention::Awaited };
        let entry = self.entries.entry(waiter).or_insert(opened);
        self.awaited.remove(&(entry.scope, waiter));
        if attention == Attention::Awaited {
            self.awaited.insert((scope, waiter), waker.clone());
        }
        let has_changed = entry.attention != attention;
        entry.scope = scope;
        entry.attention = attention;
        if has_changed {
            self.changed.insert(waiter);
        }
        has_changed
    }

    fn attention(&self, waiter: Waiter) -> Option<Attention> {
        self.entries.get(&waiter).map(|entry| entry.attention)
    }

    fn attention_of(&self, scope: Scope) -> Attention {
        let Scope::Member { group, .. } = scope else { return Attention::Awaited };
        self.attention(Waiter::Group(group)).unwrap_or(Attention::Awaited)
    }

    /// A background wait takes a cancellation only while no operation is awaited.
    fn can_cancel_background_wait(&self) -> bool {
        let operations = self.entries.range(..Waiter::Group(0));
        let count = |attention| operations.clone().filter(|(_, entry)| entry.attention == attention).count();
        count(Attention::Background) > self.background_steps.len() && count(Attention::Awaited) == 0
    }

    fn begin_probe(&mut self) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for scope in std::mem::take(&mut self.polled_scopes) {
            for (waiter, waker) in self.awaited_in(scope, scope) {
                self.probed.insert(waiter);
                wakers.push(waker);
            }
        }
        for step in self.background_steps.values_mut() {
            step.is_probed = true;
            wakers.push(step.waker.clone());
        }
        self.probed.extend(self.background_receives.keys());
        wakers.extend(self.background_receives.values().cloned());
        wakers
    }

    fn end_probe(&mut self) {
        let unpolled = self.background_steps.iter().filter(|(_, step)| step.is_probed);
        self.probed.extend(unpolled.map(|(id, _)| Waiter::Operation(*id)));
        for waiter in std::mem::take(&mut self.probed) {
            self.set_idle(waiter);
        }
    }

    /// Also applies to everything that is awaited within a group.
    fn set_idle(&mut self, waiter: Waiter) {
        let Some(entry) = self.entries.get_mut(&waiter) else { return };
        entry.attention = Attention::Idle;
        self.awaited.remove(&(entry.scope, waiter));
        self.changed.insert(waiter);
        match waiter {
            Waiter::Operation(id) => _ = self.background_steps.remove(&id),
            Waiter::Group(group) => {
                let first = Scope::Member { group, index: 0 };
                let last = Scope::Member { group, index: usize::MAX };
                for (inner, _) in self.awaited_in(first, last) {
                    self.set_idle(inner);
                }
            }
        }
    }

    fn awaited_in(&self, first: Scope, last: Scope) -> Vec<(Waiter, Waker)> {
        let range = (first, Waiter::Operation(0))..=(last, Waiter::Group(usize::MAX));
        self.awaited.range(range).map(|((_, waiter), waker)| (*waiter, waker.clone())).collect()
    }
}
