//! Tells the rebuilder when to read the sources again. It reads all of them, so a notification needs no details.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::mpsc::{self, Receiver, RecvTimeoutError, Sender},
    time::Duration,
};

use notify::{
    Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher as _,
    event::{AccessKind, AccessMode},
};

enum Signal {
    Changed,
    Stop,
}

/// Dropping it ends the wait of its [`Notifications`].
pub(super) struct StopOnDrop(Sender<Signal>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        // The rebuilder may have ended already.
        let _ = self.0.send(Signal::Stop);
    }
}

/// The host is stopping.
pub(super) struct Stopped;

pub(super) struct Notifications {
    signals: Receiver<Signal>,
    /// `None` once notifications have failed or missed a change, as on many network file systems.
    watcher: Option<RecommendedWatcher>,
    watched: BTreeSet<PathBuf>,
    has_changed: bool,
}

impl Notifications {
    pub(super) fn new() -> (Self, StopOnDrop) {
        let (sender, signals) = mpsc::channel();
        let stop = StopOnDrop(sender.clone());
        let watcher = notify::recommended_watcher(move |event: notify::Result<Event>| {
            // The rebuilder's own reads would wake it for ever.
            let is_read = |kind| matches!(kind, EventKind::Access(it) if it != AccessKind::Close(AccessMode::Write));
            if !event.is_ok_and(|event| is_read(event.kind)) {
                // The rebuilder may have ended already.
                let _ = sender.send(Signal::Changed);
            }
        });
        let watcher = watcher.inspect_err(|error| tracing::debug!(%error, "sources are polled")).ok();
        (Self { signals, watcher, watched: BTreeSet::new(), has_changed: false }, stop)
    }

    pub(super) fn are_working(&self) -> bool {
        self.watcher.is_some()
    }

    pub(super) fn give_up(&mut self, reason: &str) {
        if self.watcher.take().is_some() {
            tracing::debug!("sources are polled from now on: {reason}");
        }
    }

    /// Watches these directories from now on. A change in a new one may have come first, so that counts as a change.
    pub(super) fn watch(&mut self, directories: BTreeSet<PathBuf>) {
        let Some(watcher) = &mut self.watcher else { return };
        let mut paths = watcher.paths_mut();
        for directory in self.watched.difference(&directories) {
            // The watch of a deleted directory has ended by itself.
            let _ = paths.remove(directory);
        }
        let mut added = directories.difference(&self.watched).peekable();
        self.has_changed |= added.peek().is_some();
        let result = added.try_for_each(|directory| paths.add(directory, RecursiveMode::NonRecursive));
        match result.and_then(|()| paths.commit()) {
            Ok(()) => self.watched = directories,
            Err(error) => self.give_up(&error.to_string()),
        }
    }

    /// Waits for all of `time`, and remembers a change.
    pub(super) fn pause(&mut self, time: Duration) -> Result<(), Stopped> {
        let end = sprag_clock::real::instant() + time;
        while self.receive(end.saturating_duration_since(sprag_clock::real::instant()))? {}
        Ok(())
    }

    /// Returns whether a change has been announced since the last call, and waits at most `time` for one.
    pub(super) fn wait(&mut self, time: Duration) -> Result<bool, Stopped> {
        if !self.has_changed {
            self.receive(time)?;
        }
        Ok(std::mem::take(&mut self.has_changed))
    }

    /// Whether the next [`Self::wait`] returns at once.
    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    fn receive(&mut self, time: Duration) -> Result<bool, Stopped> {
        match self.signals.recv_timeout(time) {
            Ok(Signal::Changed) => self.has_changed = true,
            Err(RecvTimeoutError::Timeout) => return Ok(false),
            Ok(Signal::Stop) | Err(RecvTimeoutError::Disconnected) => return Err(Stopped),
        }
        Ok(true)
    }
}
