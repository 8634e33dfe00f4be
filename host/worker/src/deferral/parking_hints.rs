//! What a host remembers about sessions whose deferred events differ from their parked messages.

use std::collections::HashMap;

use sprag_core::{ids::SessionId, time::Timestamp};

/// The number of a session's deferred events and their latest change. Parking a message changes it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeferredEvents {
    pub(crate) count: u32,
    pub(crate) changed_at: Timestamp,
}

#[derive(Default)]
pub(crate) struct ParkingHints {
    /// Events whose messages were searched for in vain, for example after a purge.
    pub(crate) missing: parking_lot::Mutex<HashMap<SessionId, DeferredEvents>>,
}
