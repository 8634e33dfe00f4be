//! Limits the records that a producer has on the wire to what a shutdown can wait for.
//!
//! A broker enforces a quota by not reading from the connection. A record that is sent meanwhile cannot be withdrawn,
//! and arrives even after the host's exit. So records wait here during a quota's delay, as in Java's client. Because a
//! delay starts without notice, the unacknowledged bytes are also limited to a part of the recent throughput.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::error::Error;

const MIN_BYTES: usize = 8 << 10;
/// Two periods are the time over which a broker averages a client's rate by default.
const PERIOD: Duration = Duration::from_secs(5);
/// The window is this fraction of the bytes that were acknowledged in the last two periods.
const DIVISOR: usize = 4;
/// Without a quota's delay, a record this late has an unavailable partition, which must not hold up the others.
const OVERDUE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct SendWindow {
    /// Admits records in the order of their arrival. Only its holder waits for `changed`.
    turn: tokio::sync::Mutex<()>,
    changed: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_closed: bool,
    next_id: u64,
    /// When each unacknowledged record was admitted.
    in_flight: BTreeMap<u64, Instant>,
    bytes: usize,
    period_start: Option<Instant>,
    /// The bytes of the previous period and of the current one.
    acknowledged: [usize; 2],
}

impl State {
    fn limit(&mut self, now: Instant) -> usize {
        let age = now - *self.period_start.get_or_insert(now);
        if age >= PERIOD {
            self.acknowledged = [if age < PERIOD * 2 { self.acknowledged[1] } else { 0 }, 0];
            self.period_start = Some(now);
        }
        MIN_BYTES.max(self.acknowledged.iter().sum::<usize>() / DIVISOR)
    }

    /// When a record can be admitted, unless room is freed earlier.
    fn ready_at(&mut self, size: usize, throttled_until: Option<Instant>, now: Instant) -> Instant {
        let is_full = self.bytes + size > self.limit(now);
        match self.in_flight.values().next() {
            Some(&oldest) if is_full => oldest.max(throttled_until.unwrap_or(oldest)) + OVERDUE,
            _ => throttled_until.unwrap_or(now),
        }
    }
}

impl SendWindow {
    /// Waits until a record of `size` bytes may be sent. A record that exceeds the window is sent alone.
    pub async fn admit(&self, size: usize, throttled_until: impl Fn() -> Option<Instant>) -> Result<Slot<'_>, Error> {
        let _turn = self.turn.lock().await;
        loop {
            let ready_at = {
                let mut state = self.state.lock();
                if state.is_closed {
                    return Err(Error::Delayed("the host is stopping".to_owned()));
                }
                let now = Instant::now();
                let ready_at = state.ready_at(size, throttled_until(), now);
                if ready_at <= now {
                    let id = state.next_id;
                    state.next_id += 1;
                    state.bytes += size;
                    state.in_flight.insert(id, now);
                    return Ok(Slot { window: self, id, size });
                }
                ready_at
            };
            // The timeout and the notification both lead to another check.
            let _ = timeout_at(ready_at, self.changed.notified()).await;
        }
    }

    /// Fails waiting and later records.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }
}

/// A record's part of the window, which is freed on drop.
pub struct Slot<'a> {
    window: &'a SendWindow,
    id: u64,
    size: usize,
}

impl Slot<'_> {
    pub fn acknowledge(self) {
        self.window.state.lock().acknowledged[1] += self.size;
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        state.in_flight.remove(&self.id);
        state.bytes -= self.size;
        self.window.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_throttled_record_waits_and_a_stop_withdraws_it() {
        let window = SendWindow::default();
        let until = Instant::now() + Duration::from_secs(40);
        drop(window.admit(1, || Some(until)).await.unwrap());
        assert_eq!(Instant::now(), until);

        let (result, ()) = tokio::join!(window.admit(1, || Some(until + PERIOD)), async { window.close() });
        assert!(result.is_err());
        assert_eq!(Instant::now(), until);
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_recent_throughput() {
        let window = SendWindow::default();
        let room = || Vec::from_iter((0..20).map_while(|_| window.admit(100_000, || None).now_or_never())).len();
        assert_eq!(room(), 1);
        window.admit(4_000_000, || None).await.unwrap().acknowledge();
        assert_eq!(room(), 10);
        sleep(PERIOD * 2).await;
        assert_eq!(room(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unavailable_partition_delays_the_others_only_once() {
        let window = SendWindow::default();
        let start = Instant::now();
        let mut unacknowledged = Vec::new();
        for _ in 0..10 {
            unacknowledged.push(window.admit(100_000, || None).await.unwrap());
        }
        assert_eq!(start.elapsed(), OVERDUE);
    }
}
