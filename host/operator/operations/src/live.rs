//! What happens, for those who watch: signals of the loops in the shape that operators see.

use sprag_api::{Live, view::LiveEvent};
use sprag_core::{reason::ReasonKind, time::Timestamp};
use sprag_macros::async_trait;
use tokio::sync::broadcast::{Receiver, error::RecvError};

use sprag_worker::signal::{Attention, Signal, SignalKind, Signals};

pub(super) struct Listener {
    signals: Receiver<Signal>,
    /// The events of other hosts.
    remote: Option<Receiver<LiveEvent>>,
    _attention: Attention,
}

impl Listener {
    pub(super) fn new(signals: &Signals, remote: Option<Receiver<LiveEvent>>) -> Self {
        Self { signals: signals.subscribe(), remote, _attention: signals.attention() }
    }
}

#[async_trait]
impl Live for Listener {
    async fn next(&mut self) -> Option<LiveEvent> {
        let received = tokio::select! {
            signal = self.signals.recv() => signal.map(|signal| event(signal, sprag_clock::now())),
            Some(event) = async { Some(self.remote.as_mut()?.recv().await) } => event,
        };
        match received {
            Ok(event) => Some(event),
            // A listener that is too slow is told so; it never holds up the loops.
            Err(RecvError::Lagged(count)) => Some(missed(count, sprag_clock::now())),
            Err(RecvError::Closed) => None,
        }
    }
}

/// So many events were not told to this listener.
pub fn missed(count: u64, at: Timestamp) -> LiveEvent {
    LiveEvent { at: at.into(), kind: "missed".to_owned(), text: Some(count.to_string()), ..LiveEvent::default() }
}

/// A signal as whoever watches sees it, and whoever is told by a hook.
pub fn event(signal: Signal, at: Timestamp) -> LiveEvent {
    let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let reason_kind = match &signal.kind {
        SignalKind::Outcome { reason_kind, .. } => *reason_kind,
        SignalKind::PutBack { .. } => None,
        _ => Some(ReasonKind::Plain),
    };
    let (kind, text, error, retry_in) = match signal.kind {
        SignalKind::Outcome { outcome, reason, error, retry_in, .. } => (outcome.name(), reason, error, retry_in),
        SignalKind::Received => ("received", None, None, None),
        SignalKind::SessionBlocked { by, error, retry_in } => {
            ("session_blocked", Some(by.name().to_owned()), error, retry_in)
        }
        SignalKind::DuplicateDetected => ("duplicate_detected", None, None, None),
        SignalKind::PutBack { text, pause } => ("put_back", Some(text), None, Some(pause)),
        SignalKind::CircuitChanged { from, to, reason } => {
            ("circuit_changed", Some(format!("{} to {}: {reason}", from.name(), to.name())), None, None)
        }
        SignalKind::HandlerReloaded { digest, before } => {
            let before = before.map(|before| format!(" (was {})", before.short())).unwrap_or_default();
            ("handler_reloaded", Some(format!("{}{before}", digest.short())), None, None)
        }
    };
    let about_an_event = !signal.event_id.as_str().is_empty();
    LiveEvent {
        at: at.into(),
        kind: kind.replace('-', "_"),
        endpoint: Some(signal.endpoint).filter(|endpoint| !endpoint.as_str().is_empty()),
        session: signal.session,
        event_id: about_an_event.then_some(signal.event_id),
        event_type: about_an_event.then_some(signal.event_type),
        handler: signal.handler,
        attempt: signal.attempt,
        took_ms: signal.took.map(millis),
        error_summary: error.as_ref().map(sprag_core::outcome::Failure::summary),
        error,
        text,
        reason_kind,
        retry_in_ms: retry_in.map(millis),
    }
}
