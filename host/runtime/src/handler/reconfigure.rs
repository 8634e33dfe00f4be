//! Gives a loaded handler new settings without reading or compiling its file again.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicUsize},
};

use super::Handler;
use crate::{
    component::LoadError,
    config::HandlerConfig,
    http::Outbound,
    instances::{Kept, Restored},
    recording::Redactor,
    shared::Shared,
};

impl Handler {
    /// Returns the same code with these `config` values and freshly read CA files. Reusable instances are not carried
    /// over, because a guest may have cached the old values.
    pub fn reconfigure(self: &Arc<Self>, values: Option<BTreeMap<String, String>>) -> Result<Arc<Self>, LoadError> {
        if values == self.config().config && self.config().authorities.is_empty() {
            return Ok(Arc::clone(self));
        }
        self.with_config(HandlerConfig { config: values, ..self.config().clone() })
    }

    /// Returns the same code with read-only folders. It shares no instance with `self`.
    pub fn sandboxed(&self) -> Result<Arc<Self>, LoadError> {
        self.with_config(self.sandboxed_config())
    }

    pub(super) fn sandboxed_config(&self) -> HandlerConfig {
        let mut config = self.config().clone();
        config.folders.iter_mut().for_each(|folder| folder.write = false);
        config.limits.recording = 0;
        config
    }

    pub(super) fn with_config(&self, config: HandlerConfig) -> Result<Arc<Self>, LoadError> {
        let redactor = Redactor::for_handler(&config);
        // Each run of a scenario gets a sandbox, and should not parse the system's CA certificates again.
        let is_reload = config.config != self.config().config || !config.authorities.is_empty();
        let http = match &self.shared.http {
            Some(_) if is_reload => Some(Outbound::of(&config)?),
            Some(http) => Some(http.reuse_connector(&config)?),
            None => None,
        };
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            runtime: self.runtime.clone(),
            engine: self.engine.clone(),
            shared: Arc::new(Shared { name: self.name().clone(), config, http, redactor, ..*self.shared }),
            info: self.info.clone(),
            pre: self.pre.clone(),
            overflow: Arc::clone(&self.overflow),
            kept: Kept::new(self.runtime.inner.kept.clone()),
            image: self.image.clone(),
            restored: Restored::new(self.runtime.inner.restored.clone()),
            running: AtomicUsize::new(0),
            query_handler: Default::default(),
            ..*self
        }))
    }
}
