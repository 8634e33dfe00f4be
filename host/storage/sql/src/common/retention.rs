//! The retention periods of the tables that `purge_tracking` covers.

use std::time::Duration;

use sprag_core::time::Timestamp;
use sprag_store::{Retention, rules::FENCE_RETENTION};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    Bodies,
    Outcomes,
    Audit,
    Fences,
    /// The row has its own expiry.
    Expired,
}

impl Age {
    /// Rows with an earlier time are purged.
    pub fn cutoff(self, keep: &Retention) -> Timestamp {
        match self {
            Self::Bodies => keep.now.before(keep.bodies),
            Self::Outcomes => keep.now.before(keep.outcomes),
            Self::Audit => keep.now.before(keep.audit),
            Self::Fences => keep.now.before(FENCE_RETENTION),
            Self::Expired => keep.now.after(Duration::from_millis(1)),
        }
    }
}
