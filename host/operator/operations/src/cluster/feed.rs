//! Forwards live events between hosts while a client is listening. Each host numbers its events, so a reader can
//! report how many it missed.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_api::{Result, shared::SharedState, view::LiveEvent};
use sprag_core::{ids::SessionId, time::Timestamp};
use sprag_endpoints::recent_erasures::RecentErasure;
use sprag_worker::signal::{Attention, Observer, Signal, Signals};
use tokio::sync::broadcast;

use super::status::Peers;
use crate::live;

/// Limits the database load that an open console causes.
const MAX_BATCH: usize = 1_000;
const KEPT_BATCHES: usize = 20;
const BATCH_TTL: Duration = Duration::from_secs(60);
/// Covers the polls that pass before this host learns of a new listener.
const BACKLOG: Duration = Duration::from_secs(2);
/// An event up to this long after its session's erasure may precede it, on another host's clock.
const MAX_SKEW: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Batch {
    /// The index after the last event.
    end: u64,
    events: Vec<LiveEvent>,
}

#[derive(Default)]
struct PendingSignals {
    signals: VecDeque<(Signal, Timestamp)>,
    dropped: u64,
}

struct Recorder(Mutex<PendingSignals>);

impl Observer for Recorder {
    fn signal(&self, signal: &Signal, _: Option<Timestamp>) {
        let entry = (signal.clone(), sprag_clock::now());
        let mut pending = self.0.lock();
        if pending.signals.len() == MAX_BATCH {
            pending.signals.pop_front();
            pending.dropped += 1;
        }
        pending.signals.push_back(entry);
    }
}

pub(super) struct Feed {
    signals: Signals,
    recorder: Arc<Recorder>,
    _attention: Option<Attention>,
    next_event: u64,
    written: VecDeque<String>,
    /// The next index to read from each peer.
    cursors: BTreeMap<String, u64>,
}

fn batch_key(host: &str, end: u64) -> String {
    format!("live/{host}/{end:020}")
}

impl Feed {
    pub(super) fn new(signals: &Signals) -> Self {
        let recorder = Arc::new(Recorder(Mutex::default()));
        signals.observe(recorder.clone());
        let (written, cursors) = Default::default();
        Self { signals: signals.clone(), recorder, _attention: None, next_event: 0, written, cursors }
    }

    /// Returns the index of the next event.
    pub(super) async fn publish(&mut self, state: &SharedState, host: &str, is_wanted: bool) -> Result<u64> {
        self._attention = is_wanted.then(|| self.signals.attention());
        if !is_wanted {
            let oldest = sprag_clock::now().before(BACKLOG);
            let mut pending = self.recorder.0.lock();
            pending.signals.retain(|(_, at)| *at >= oldest);
            pending.dropped = 0;
            return Ok(self.next_event);
        }
        let PendingSignals { mut signals, dropped } = std::mem::take(&mut *self.recorder.0.lock());
        remove_erased(state, &mut signals).await?;
        if !signals.is_empty() {
            self.next_event += dropped + signals.len() as u64;
            let key = batch_key(host, self.next_event);
            self.store_batch(state, &key, &signals).await?;
            self.written.push_back(key.clone());
            // An erasure that began after the first check may have listed the batches before this one was stored.
            if remove_erased(state, &mut signals).await? {
                self.store_batch(state, &key, &signals).await?;
            }
        }
        // Expired rows are purged only hourly, which is too late for this volume.
        if self.written.len() > KEPT_BATCHES
            && let Some(oldest) = self.written.pop_front()
        {
            state.delete(&oldest).await?;
        }
        Ok(self.next_event)
    }

    async fn store_batch(&self, state: &SharedState, key: &str, signals: &VecDeque<(Signal, Timestamp)>) -> Result<()> {
        let events = signals.iter().map(|(signal, at)| live::event(signal.clone(), *at)).collect();
        Ok(state.set(key, &Batch { end: self.next_event, events }, BATCH_TTL).await?)
    }

    pub(super) async fn receive(
        &mut self,
        state: &SharedState,
        peers: &Peers,
        listeners: &broadcast::Sender<LiveEvent>,
    ) -> Result<()> {
        if listeners.receiver_count() == 0 {
            self.cursors = peers.iter().map(|(host, peer)| (host.clone(), peer.next_event)).collect();
        }
        for (host, peer) in peers {
            let cursor = self.cursors.entry(host.clone()).or_default();
            if *cursor >= peer.next_event {
                continue;
            }
            for (_, batch) in state.list::<Batch>(&format!("live/{host}/"), Some(batch_key(host, *cursor))).await? {
                let missed = batch.end.saturating_sub(*cursor + batch.events.len() as u64);
                let gap = (missed > 0).then(|| live::missed(missed, sprag_clock::now()));
                for event in gap.into_iter().chain(batch.events) {
                    // Sending fails only if the last listener has just left.
                    _ = listeners.send(event);
                }
                *cursor = batch.end;
            }
        }
        Ok(())
    }
}

/// Removes the signals of sessions that have been erased since. Returns whether there were any.
async fn remove_erased(state: &SharedState, signals: &mut VecDeque<(Signal, Timestamp)>) -> Result<bool> {
    let count = signals.len();
    if count == 0 {
        return Ok(false);
    }
    for erased in RecentErasure::list(state).await? {
        let until = erased.at().after(MAX_SKEW);
        signals.retain(|(signal, at)| *at > until || !erased.has_session(signal.session.as_ref()));
    }
    Ok(signals.len() < count)
}

/// Counts the stored live events of these sessions and, if `erases`, removes them. Listeners see them as missed.
pub(crate) async fn erase_live_events(
    state: &SharedState,
    sessions: &BTreeSet<SessionId>,
    erases: bool,
) -> Result<u64> {
    let mut count = 0;
    for (key, mut batch) in state.list::<Batch>("live/", None).await? {
        let is_selected = |event: &mut LiveEvent| event.session.as_ref().is_some_and(|it| sessions.contains(it));
        let found = batch.events.extract_if(.., is_selected).count() as u64;
        if erases && found > 0 {
            state.set(&format!("live/{key}"), &batch, BATCH_TTL).await?;
        }
        count += found;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use sprag_store::memory::MemoryStore;
    use sprag_worker::signal::SignalKind;

    use super::*;
    use crate::cluster::status::HostStatus;

    #[tokio::test]
    async fn an_event_whose_session_was_erased_before_it_was_stored_is_dropped() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let signals = Signals::default();
        let mut feed = Feed::new(&signals);
        for session in ["ada", "bob"] {
            signals.send(|| Signal { session: Some(session.into()), ..Signal::aside(SignalKind::DuplicateDetected) });
        }
        RecentErasure::new(&["ada".into()].into(), &[], sprag_clock::now()).announce(&state).await.unwrap();
        feed.publish(&state, "a", true).await.unwrap();
        for (session, stored) in [("ada", 0), ("bob", 1)] {
            assert_eq!(erase_live_events(&state, &[session.into()].into(), false).await.unwrap(), stored);
        }
    }

    #[tokio::test]
    async fn every_event_is_forwarded_once_or_counted_as_missed() {
        let _clock = sprag_clock::VirtualClock::stopped(Timestamp(0), 0).inject();
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let signals = Signals::default();
        let mut writer = Feed::new(&signals);
        let mut reader = Feed::new(&Signals::default());
        let (listeners, mut listener) = broadcast::channel(2 * MAX_BATCH);
        for (batches, size, missed) in [(2, 3, 0), (1, MAX_BATCH + 7, 7), (KEPT_BATCHES + 2, 2, 4), (1, 0, 0)] {
            let mut status = HostStatus::default();
            for _ in 0..batches {
                for _ in 0..size {
                    signals.send(|| Signal::aside(SignalKind::DuplicateDetected));
                }
                status.next_event = writer.publish(&state, "a", true).await.unwrap();
            }
            reader.receive(&state, &Peers::from([("a".to_owned(), status)]), &listeners).await.unwrap();
            if missed > 0 {
                assert_eq!(listener.try_recv().unwrap(), live::missed(missed as u64, Timestamp(0)));
            }
            assert_eq!(std::iter::from_fn(|| listener.try_recv().ok()).count(), batches * size - missed);
        }
    }
}
