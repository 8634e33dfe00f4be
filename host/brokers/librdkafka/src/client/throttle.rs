//! Tracks the delays of Kafka's quotas. A broker states one in a response, and then ignores the connection that long.

#![allow(unsafe_code, reason = "calls into librdkafka")]

use std::{
    collections::BTreeMap,
    ffi::{CStr, c_char, c_int, c_void},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rdkafka::bindings::{self as sys, rd_kafka_t};
use tracing::warn;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// By the address of the client, because the callback's opaque pointer belongs to the `rdkafka` crate.
static THROTTLES: Mutex<BTreeMap<usize, Weak<Mutex<Throttle>>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
pub(super) struct Throttle {
    /// When the longest delay ends.
    pub(super) until: Option<Instant>,
    warned_at: Option<Instant>,
}

/// Records a new client's delays, each before the acknowledgements of the same response are reported.
///
/// The `rdkafka` crate cannot set this callback, and its statistics arrive too late to hold back the next record.
pub(super) fn watch(client: *mut rd_kafka_t, throttle: &Arc<Mutex<Throttle>>) {
    let mut all = THROTTLES.lock();
    all.retain(|_, throttle| throttle.strong_count() > 0);
    all.insert(client.addr(), Arc::downgrade(throttle));
    // SAFETY: the caller owns the client, which contains its configuration. The bundled librdkafka stores one aligned
    // pointer, which its threads test for null before they call it, and which never changes again.
    unsafe { sys::rd_kafka_conf_set_throttle_cb(sys::rd_kafka_conf(client).cast_mut(), Some(record_delay)) }
}

unsafe extern "C" fn record_delay(client: *mut rd_kafka_t, _: *const c_char, _: i32, delay_ms: c_int, _: *mut c_void) {
    let Ok(delay_ms @ 1..) = u64::try_from(delay_ms) else { return };
    let Some(throttle) = THROTTLES.lock().get(&client.addr()).and_then(Weak::upgrade) else { return };
    let mut throttle = throttle.lock();
    let now = sprag_clock::real::instant();
    throttle.until = throttle.until.max(Some(now + Duration::from_millis(delay_ms)));
    if throttle.warned_at.is_none_or(|at| now - at >= WARNING_INTERVAL) {
        throttle.warned_at = Some(now);
        // SAFETY: the client is alive during its callback, and owns its name, such as `billing#producer-1`.
        let name = unsafe { CStr::from_ptr(sys::rd_kafka_name(client)) }.to_string_lossy();
        let (client_id, instance) = name.rsplit_once('#').unwrap_or((&name, ""));
        let role = instance.split_once('-').map_or("client", |(role, _)| role);
        warn!(client_id, delay_ms, "Kafka throttles this {role}; if a backlog grows, raise its quota");
    }
}
