//! State that outlives the restart with which `dev` applies a new configuration.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use sprag_config::Config;
use sprag_runtime::Runtime;
use sprag_server::ServerBinding;
use sprag_store::Store;

use crate::{
    engine::HostEngine,
    failure::{Exit, Failure},
    hostfile::{self, Written},
    plan::Plan,
    resources,
};

const LOCK_RETRIES: u32 = 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Emptying the slot deletes `.sprag/host.json`.
pub(crate) type HostFileSlot = Rc<RefCell<Option<Written>>>;

#[derive(Default)]
pub(crate) struct Persistent {
    /// The owner's API token.
    pub token: String,
    /// Keeps the HTTP ports open, so that clients wait during a restart instead of being refused.
    pub sockets: Option<ServerBinding>,
    pub host_file: HostFileSlot,
    pub memory_store: Option<Arc<dyn Store>>,
    wasm: Option<Runtime>,
    /// Closed before the next start, even if this one failed halfway.
    engine: Option<HostEngine>,
}

impl Persistent {
    pub(crate) fn with_new_token() -> Self {
        Self { token: hostfile::random_hex(32), ..Self::default() }
    }

    /// Closes the previous start's engine, and opens the configured one.
    pub(crate) async fn open_engine(&mut self, plan: &Plan) -> Result<HostEngine, Failure> {
        let mut retries = 0;
        if let Some(previous) = self.engine.take() {
            previous.close().await;
            // A compiler that is being spawned shares the old lock's descriptor until it calls exec.
            retries = LOCK_RETRIES;
        }
        let engine = loop {
            match HostEngine::open(&plan.config).await {
                Err(failure) if failure.exit == Exit::DataHeld && retries > 0 => retries -= 1,
                result => break result?,
            }
            tokio::time::sleep(LOCK_RETRY_DELAY).await;
        };
        // Only `dev` restarts.
        self.engine = plan.show.map(|_| engine.clone());
        Ok(engine)
    }

    /// The WebAssembly runtime, which the first start creates.
    pub(crate) async fn wasm(&mut self, config: &Config) -> Result<Runtime, Failure> {
        sprag_runtime::set_memory_size(config.host.memory);
        match &self.wasm {
            Some(wasm) => Ok(wasm.clone()),
            None => Ok(self.wasm.insert(resources::runtime(config).await?).clone()),
        }
    }
}
