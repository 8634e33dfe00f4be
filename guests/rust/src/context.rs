//! Information about the current run.

use std::time::{Duration, SystemTime};

use crate::imports::{context, envelope};

pub use crate::bindings::sprag::handler::context::TraceContext;

/// The endpoint's configured name.
pub fn endpoint() -> String {
    context::endpoint()
}

/// The handler's configured name.
pub fn handler() -> String {
    context::handler()
}

/// The event's attempt number, counted from 1.
pub fn attempt() -> u32 {
    context::attempt()
}

/// How often the message has been delivered, counted from 1. A transient result raises it, but not [`attempt`]. A retry
/// or a resubmission starts again at 1. In a workflow's step, both are the number of the try.
pub fn delivery_count() -> u32 {
    context::delivery_count()
}

/// The time left before the run fails as `timeout`.
pub fn remaining() -> Duration {
    Duration::from_millis(context::remaining())
}

/// The current time. Unlike `SystemTime::now`, a test can freeze it. Both panic on `wasm32-unknown-unknown`.
pub fn now() -> SystemTime {
    #[cfg(not(target_family = "wasm"))]
    if let Some(time) = context::frozen_time() {
        return time;
    }
    SystemTime::now()
}

/// W3C trace context of the message, if it carries one.
pub fn trace() -> Option<TraceContext> {
    context::trace()
}

/// The format, envelope attributes, system properties and annotations of the message being handled.
pub fn metadata() -> crate::Metadata {
    envelope::get_metadata()
}
