//! Runs a handler as a query, which must leave no trace.

use std::sync::Arc;

use super::Handler;
pub use crate::ends::READ_ONLY;
use crate::{
    component::LoadError,
    config::{HandlerConfig, Isolation},
    ends::Stop,
    run_state::RunState,
};

/// The failure text for a query that tried to do `action`.
pub fn forbidden(action: &str) -> String {
    format!("a query cannot {action}; send the message or use a call instead")
}

impl Handler {
    /// The same code with read-only folders and without recording. Its instances are fresh or restored whatever the
    /// configured isolation is, and no message ever runs in one of them.
    pub(super) fn for_queries(&self) -> Result<Arc<Self>, LoadError> {
        let mut cached = self.query_handler.lock();
        if let Some(handler) = &*cached {
            return Ok(Arc::clone(handler));
        }
        let config = HandlerConfig { isolation: Isolation::Message, ..self.sandboxed_config() };
        Ok(Arc::clone(cached.insert(self.with_config(config)?)))
    }
}

impl RunState {
    /// Precedes each write. Traps a query, and a workflow outside a step, so that the handler cannot ignore the error.
    pub(crate) fn forbid_in_query(&self, action: &str) -> wasmtime::Result<()> {
        self.require_step(action)?;
        if self.input.is_query() { Err(wasmtime::Error::new(Stop::ReadOnly(forbidden(action)))) } else { Ok(()) }
    }
}
