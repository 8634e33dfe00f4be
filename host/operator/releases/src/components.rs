//! Compiles components with their handlers' current configuration.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use sprag_core::ids::HandlerName;
use sprag_runtime::{
    Handler, HandlerConfig, LoadError, Runtime,
    watch::{Configs, Control},
};
use tokio::sync::Notify;

pub(crate) struct ComponentLoader {
    runtime: Runtime,
    configs: Mutex<Configs>,
    is_reconfigured: AtomicBool,
}

impl ComponentLoader {
    pub(crate) fn new(runtime: Runtime, configs: Configs) -> Self {
        Self { runtime, configs: Mutex::new(configs), is_reconfigured: false.into() }
    }

    pub(crate) fn config_of(&self, name: &HandlerName) -> HandlerConfig {
        let configs = Arc::clone(&self.configs.lock());
        HandlerConfig { name: Some(name.clone()), ..configs(name) }
    }

    pub(crate) async fn load(&self, name: &HandlerName, bytes: Vec<u8>) -> Result<Arc<Handler>, LoadError> {
        self.runtime.load_async(bytes, self.config_of(name), |_| {}).await
    }

    /// Whether the configuration has changed since the last call.
    pub(crate) fn take_reconfigured(&self) -> bool {
        self.is_reconfigured.swap(false, Relaxed)
    }
}

/// Gives new secrets to the loaded files and to the deployed versions.
pub struct HandlerReloader {
    pub(crate) watcher: Control,
    pub(crate) components: Arc<ComponentLoader>,
    pub(crate) wake_follower: Arc<Notify>,
}

impl HandlerReloader {
    /// Blocks until the files have the new values, and returns one error for each that keeps its old ones. Deployed
    /// versions follow in the background, and log their errors.
    pub fn reconfigure(&self, configs: Configs) -> Vec<String> {
        let errors = self.watcher.reconfigure(Arc::clone(&configs));
        *self.components.configs.lock() = configs;
        self.components.is_reconfigured.store(true, Relaxed);
        self.wake_follower.notify_one();
        errors
    }
}
