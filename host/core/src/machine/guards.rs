//! Limits on messages that loop, keep conflicting or crash the host.

use std::time::Duration;

use super::{Arrival, Rules};
use crate::{
    effect::{HistoryKind, HistoryLine, OutcomeWrite, StoreWrite},
    message::{MAX_HOPS, Message, MessageType, Value, property},
    outcome::{Failure, kind},
    run::End,
    time::Timestamp,
    time::doubled,
};

const MAX_CONFLICTS: u32 = 10;
/// The history entry before a try in isolation. It is stored, and other hosts compare it: do not reword it.
const ISOLATED: &str = "retried alone after a host crash";
/// The entry that ends the isolation. The same applies.
const SHARED: &str = "other runs continue meanwhile";

/// The hop count of the messages that a run of `cause` publishes.
pub fn next_hop(cause: &Message) -> Result<i64, Failure> {
    let hops = cause.property(property::HOP_COUNT).and_then(Value::as_i64).unwrap_or(0);
    if hops >= MAX_HOPS {
        let text = format!("the message has passed through {MAX_HOPS} handlers, which indicates a loop");
        return Err(Failure::new(kind::COMPONENT_ERROR, text));
    }
    Ok(hops + 1)
}

/// The longest random delay before a run is repeated after its `conflicts`-th conflict, or the result that ends the
/// repetitions. `in_sql`: the last conflict was in the handler's SQL, not in its state.
pub fn after_conflict(conflicts: u32, in_sql: bool) -> Result<Duration, End> {
    if conflicts >= MAX_CONFLICTS {
        let cause = match in_sql {
            true => "SQL timed out waiting for a lock, or conflicted with another transaction,",
            false => "state was modified concurrently",
        };
        return Err(End::transient(format!("the handler's {cause} {MAX_CONFLICTS} times")));
    }
    Ok(doubled(Duration::from_millis(1), conflicts).min(Duration::from_millis(64)))
}

/// What is known about crashes during earlier deliveries of a message.
#[derive(Debug, Clone, Copy, Default)]
pub struct CrashEvidence {
    /// Interrupted runs in this host's flight recorder.
    pub recorded: u32,
    /// No other run was in progress at this host's last crash.
    pub recorded_alone: bool,
    /// Earlier deliveries, if they may have gone to other hosts.
    pub deliveries: Option<u32>,
    /// The crashes of the message whose place this wake has taken.
    pub inherited: u32,
}

/// The host crashes that count against a delivery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Crashes {
    /// Stays below the endpoint's limit until the delivery is shown to be the cause.
    pub count: u32,
    pub is_last_try: bool,
    /// The further crashes that `count` leaves out.
    pub unattributed: u32,
}

impl CrashEvidence {
    pub fn is_empty(&self) -> bool {
        self.recorded == 0 && self.inherited == 0 && self.deliveries.unwrap_or(0) == 0
    }

    /// Other hosts' crashes are the deliveries that the broker has counted and the event's history does not explain.
    pub fn weigh(&self, rules: &Rules, arrival: &Arrival, mut history: Vec<HistoryLine>) -> Crashes {
        history.retain(|line| {
            line.message_id == arrival.message_id
                && line.error.as_ref().is_none_or(|error| error.kind != kind::HOST_ENDED)
        });
        let says =
            |line: &HistoryLine, text| line.kind == HistoryKind::Transient && line.reason.as_deref() == Some(text);
        let explained = history.iter().filter(|line| !says(line, ISOLATED) && !says(line, SHARED)).count();
        let explained = u32::try_from(explained).unwrap_or(u32::MAX);
        let count =
            self.recorded.max(self.deliveries.unwrap_or(0).saturating_sub(explained)).saturating_add(self.inherited);
        let crashed_alone = history.last().is_some_and(|line| says(line, ISOLATED)) || self.recorded_alone;
        // After its last delivery the broker would dead-letter the message, and its session would lose its order.
        let is_last_delivery = self.deliveries.is_some() && arrival.last_delivery;
        // A crash also costs every prefetched message one delivery, although it never ran.
        let may_be_prefetched = rules.sessions && count == 1 && self.recorded == 0 && self.inherited == 0;
        if may_be_prefetched && !is_last_delivery {
            return Crashes::default();
        }
        let last_try = rules.host_ended_limit.saturating_sub(1);
        let attributed = if crashed_alone || is_last_delivery { count } else { count.min(last_try) };
        Crashes { count: attributed, is_last_try: count > 0 && count >= last_try, unattributed: count - attributed }
    }
}

/// The evidence that the next host needs, should the try in isolation crash too. In all notes, `is_first` is
/// the result of [`claims_event`](super::claims_event).
pub fn isolation_note(arrival: &Arrival, is_first: bool, now: Timestamp) -> StoreWrite {
    note(arrival, is_first, now, Some(ISOLATED.to_owned()), None)
}

/// Withdraws an [`isolation_note`].
pub fn sharing_note(arrival: &Arrival, is_first: bool, now: Timestamp) -> StoreWrite {
    note(arrival, is_first, now, Some(SHARED.to_owned()), None)
}

/// Explains a counted delivery whose commit failed, so that no host takes it for a crash.
pub fn uncommitted_note(arrival: &Arrival, is_first: bool, now: Timestamp, error: String) -> StoreWrite {
    let note = note(arrival, is_first, now, None, Some(Failure::new("not-committed", error)));
    StoreWrite { claims_event: arrival.kind == MessageType::Event, ..note }
}

pub(super) fn note(
    arrival: &Arrival,
    is_first: bool,
    now: Timestamp,
    reason: Option<String>,
    error: Option<Failure>,
) -> StoreWrite {
    let line = HistoryLine::new(arrival.event_id.clone(), HistoryKind::Transient, now);
    let line = HistoryLine { message_id: arrival.message_id.clone(), reason, error, ..line };
    // Later writes find the row taken, and add no digest.
    let payload_digest = is_first.then(|| arrival.payload_digest()).flatten();
    let outcome = OutcomeWrite { payload_digest, ..arrival.undecided(now) };
    StoreWrite { claims_event: is_first, outcome: Some(outcome), history: Some(line), ..Default::default() }
}
