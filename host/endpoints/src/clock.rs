//! The clock that the hosts of one engine share.

use std::sync::Arc;

use sprag_core::time::{Skew, Timestamp};
use sprag_transport::Transport;

/// The host's clock, corrected by its skew from the engine's. Without an engine there is no correction.
#[derive(Clone)]
pub struct EngineClock(Option<Arc<dyn Transport>>);

impl EngineClock {
    pub(crate) fn new(engine: Option<Arc<dyn Transport>>) -> Self {
        Self(engine)
    }

    pub fn skew(&self) -> Skew {
        self.0.as_ref().map(|engine| engine.clock_skew()).unwrap_or_default()
    }

    pub fn now(&self) -> Timestamp {
        self.skew().apply(sprag_clock::now())
    }
}
