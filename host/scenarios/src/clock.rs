//! Virtual time.
//!
//! The worker takes its clock as a plain function. An execution's tasks all run on one thread, so the time belongs to
//! that thread, and the engine's threads get a handle to it.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::SeqCst},
};

use sprag_core::time::Timestamp;

thread_local! {
    static NOW: Arc<AtomicI64> = Arc::default();
}

pub(crate) fn now() -> Timestamp {
    NOW.with(|now| Timestamp(now.load(SeqCst)))
}

pub(crate) fn set(time: Timestamp) {
    NOW.with(|now| now.store(time.0, SeqCst));
}

pub(crate) fn handle() -> sprag_embedded::Clock {
    let now = NOW.with(Arc::clone);
    Arc::new(move || Timestamp(now.load(SeqCst)))
}
