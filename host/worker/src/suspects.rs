//! Finds the message that crashes the host, without blaming those that ran at the same time.
//!
//! Every run that a crash interrupted is a suspect. Suspects are retried one at a time. A suspect's last permitted try
//! has the whole host to itself, and only a crash during such a try fails it as `host-ended`.

use sprag_core::{
    effect::{HistoryKind, HistoryLine, StoreWrite},
    ids::SequenceNumber,
    machine::{Answer, Arrival},
    message::Origin,
    outcome::kind,
    time::Timestamp,
};
use sprag_store::Error;
use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::{config::EndpointConfig, flight::FlightRecorder};

/// The history entry before a try in isolation. It is stored, and other hosts compare it: do not reword it.
const ISOLATED: &str = "retried alone after a host crash";

/// Admits the runs of all endpoints of a host.
#[derive(Default)]
pub(crate) struct Isolation {
    suspect: Mutex<()>,
    host: RwLock<()>,
}

/// The right to run, held until the run's commit has ended.
pub(crate) enum RunPermit<'a> {
    Shared { _host: RwLockReadGuard<'a, ()>, _suspect: Option<MutexGuard<'a, ()>> },
    Alone { _host: RwLockWriteGuard<'a, ()> },
}

impl Isolation {
    pub(crate) async fn admit(&self, crashes: Crashes) -> RunPermit<'_> {
        if crashes.is_last_try {
            return RunPermit::Alone { _host: self.host.write().await };
        }
        let suspect = if crashes.count > 0 { Some(self.suspect.lock().await) } else { None };
        RunPermit::Shared { _host: self.host.read().await, _suspect: suspect }
    }
}

/// The host crashes that count against a delivery.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Crashes {
    /// Stays below the endpoint's limit until the delivery is shown to be the cause.
    pub(crate) count: u32,
    is_last_try: bool,
}

/// The flight recorder's key for a delivery. A remote broker numbers parked copies separately.
pub(crate) fn flight_key(config: &EndpointConfig, arrival: &Arrival) -> SequenceNumber {
    const PARKED: i64 = 1 << 62;
    match arrival.origin {
        Origin::Parked if config.expected.is_some() => SequenceNumber(arrival.sequence.0 | PARKED),
        _ => arrival.sequence,
    }
}

/// This host's crashes are in its flight recorder. Other hosts' are deliveries that the broker has counted and the
/// event's history does not explain.
pub(crate) async fn count_crashes(
    config: &EndpointConfig,
    recorder: &FlightRecorder,
    arrival: &Arrival,
    answer: &Answer,
) -> Result<Crashes, Error> {
    let key = flight_key(config, arrival);
    let local = recorder.ended(&config.name, key);
    let is_counted = config.is_shared && arrival.origin == Origin::Main;
    let earlier = if is_counted { arrival.delivery_count.saturating_sub(1) } else { 0 };
    if local == 0 && earlier == 0 || answer.decision.is_some() {
        return Ok(Crashes::default());
    }
    let mut history = config.store.history(&config.name, &arrival.event_id).await?;
    history.retain(|line| {
        line.message_id == arrival.message_id && line.error.as_ref().is_none_or(|error| error.kind != kind::HOST_ENDED)
    });
    let is_isolation =
        |line: &HistoryLine| line.kind == HistoryKind::Transient && line.reason.as_deref() == Some(ISOLATED);
    let explained = u32::try_from(history.iter().filter(|line| !is_isolation(line)).count()).unwrap_or(u32::MAX);
    let count = local.max(earlier.saturating_sub(explained));
    let crashed_alone = history.last().is_some_and(is_isolation) || recorder.ended_alone(&config.name, key);
    let last_try = config.host_ended_limit.saturating_sub(1);
    Ok(Crashes {
        // After its last delivery the broker would dead-letter the message, and its session would lose its order.
        count: if crashed_alone || is_counted && arrival.last_delivery { count } else { count.min(last_try) },
        is_last_try: count > 0 && count >= last_try,
    })
}

/// The evidence that the next host needs, should this try crash too.
pub(crate) fn isolation_note(arrival: &Arrival, now: Timestamp) -> StoreWrite {
    let line = HistoryLine {
        message_id: arrival.message_id.clone(),
        reason: Some(ISOLATED.to_owned()),
        ..HistoryLine::new(arrival.event_id.clone(), HistoryKind::Transient, now)
    };
    StoreWrite { outcome: Some(arrival.undecided(now)), history: Some(line), ..Default::default() }
}
