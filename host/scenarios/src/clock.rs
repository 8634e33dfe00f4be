//! Virtual time. Each execution injects a stopped clock into its thread, and the engine's writer inherits it.

use sprag_clock::VirtualClock;
pub(crate) use sprag_clock::now;
use sprag_core::time::Timestamp;

pub(crate) fn set(time: Timestamp) {
    VirtualClock::current().expect("the execution has injected a clock").set(time);
}
