//! Allocates instances on demand while the pool is full, so that no run waits for another's slot.

use std::sync::{Arc, OnceLock};

use tokio::sync::OwnedSemaphorePermit;
use wasmtime::{Engine, Result, component::Component};

use super::{Handler, link};
use crate::{bindings::EverythingPre, component::Outside, run_state::RunState};

/// A handler's code in an engine without a pool. It is loaded when it is first needed.
pub(super) struct Overflow {
    outside: Outside,
    /// Of one instance. `None` if the handler does not use the pool.
    pool_slots: Option<u32>,
    pre: OnceLock<Option<EverythingPre<RunState>>>,
}

impl Overflow {
    pub(super) fn new(outside: Outside, pool_slots: Option<u32>) -> Arc<Self> {
        Arc::new(Self { outside, pool_slots, pre: OnceLock::new() })
    }
}

impl Handler {
    /// The engine for a new instance, and its slot if it is the pool's.
    pub(super) fn allocate(&self) -> (&Engine, Option<OwnedSemaphorePermit>) {
        let Some(slots) = self.overflow.pool_slots else { return (&self.engine, None) };
        if let Ok(slot) = Arc::clone(&self.runtime.inner.pool_slots).try_acquire_many_owned(slots) {
            return (&self.engine, Some(slot));
        }
        let warn = |error: &wasmtime::Error| {
            tracing::warn!("runs of {} beyond the instance pool will fail and be retried: {error:#}", self.name());
        };
        let pre = self.overflow.pre.get_or_init(|| self.load_overflow().inspect_err(warn).ok());
        (pre.as_ref().map_or(&self.engine, EverythingPre::engine), None)
    }

    /// The code for a store of the engine that [`Self::allocate`] has returned.
    pub(super) fn code_for(&self, engine: &Engine) -> &EverythingPre<RunState> {
        match self.overflow.pre.get() {
            Some(Some(pre)) if Engine::same(pre.engine(), engine) => pre,
            _ => &self.pre,
        }
    }

    fn load_overflow(&self) -> Result<EverythingPre<RunState>> {
        let engine = self.runtime.overflow_engine(self.config().limits.stack)?;
        let code = self.pre.instance_pre().component().serialize()?;
        #[expect(unsafe_code, reason = "loads native code")]
        // SAFETY: this process has just serialised the code, and Wasmtime checks that the engines are compatible.
        let component = unsafe { Component::deserialize(&engine, code) }?;
        Ok(link(&engine, &component, &self.overflow.outside)?)
    }
}
