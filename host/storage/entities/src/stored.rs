//! The inventory of an engine, for comparison with a configuration.

use crate::EntitySpec;

/// An entity that an engine holds, with its message counts.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredEntity {
    pub spec: EntitySpec,
    /// A configuration has declared it at some time. False: it was created through the administration API.
    pub was_declared: bool,
    pub active: u64,
    pub scheduled: u64,
    /// Includes the messages that a client has deferred.
    pub parked: u64,
    /// Includes transfer dead letters.
    pub dead_letters: u64,
}

impl StoredEntity {
    /// Without messages.
    pub fn new(spec: EntitySpec, was_declared: bool) -> Self {
        Self { spec, was_declared, active: 0, scheduled: 0, parked: 0, dead_letters: 0 }
    }
}
