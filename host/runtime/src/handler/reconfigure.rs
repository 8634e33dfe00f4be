//! Gives a loaded handler new settings without reading or compiling its file again.

use std::sync::{Arc, Weak, atomic::AtomicUsize};

use sprag_core::workflow::Definition;
use sprag_http::connect::Connector;

use super::Handler;
use crate::{
    component::LoadError,
    config::HandlerConfig,
    http::Outbound,
    instances::{Kept, Restored},
    recording::{Redactor, SecretMask},
    shared::Shared,
};

impl Handler {
    /// Returns the same code with the `config` and `env` of `values`, and freshly read CA files. Reusable instances are
    /// not carried over, because a guest may have cached the old values. Blocks while top-level code runs again.
    pub fn reconfigure(self: &Arc<Self>, values: HandlerConfig) -> Result<Arc<Self>, LoadError> {
        let HandlerConfig { config, secret_keys, env, secret_variables, sql_addresses, .. } = values;
        let has_same_variables = env == self.config().env;
        let has_same_values = config == self.config().config && sql_addresses == self.config().sql_addresses;
        if has_same_variables && has_same_values && self.config().authorities.is_empty() {
            return Ok(Arc::clone(self));
        }
        let config =
            HandlerConfig { config, secret_keys, env, secret_variables, sql_addresses, ..self.config().clone() };
        if has_same_variables {
            return self.with_config(config);
        }
        let http = self.shared.http.as_ref().map(|_| Outbound::of(&config)).transpose()?;
        let mut handler = self.with_outbound(config, http);
        handler.initialize()?;
        let info = handler.describe()?;
        let types = |workflow: &Definition| (workflow.event_type.clone(), workflow.receives.clone());
        let has_same_workflows = info.workflows.iter().map(types).eq(self.info.workflows.iter().map(types));
        if info.event_types != self.info.event_types || !has_same_workflows {
            return Err(LoadError::ChangedTypes);
        }
        Ok(handler.into_arc())
    }

    /// The same without blocking the calling task.
    pub async fn reconfigure_async(self: &Arc<Self>, values: HandlerConfig) -> Result<Arc<Self>, LoadError> {
        let handler = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || handler.reconfigure(values)).await;
        result.map_err(|error| LoadError::Invalid(format!("the loading task failed: {error}")))?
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
        // Each run of a scenario gets a sandbox, and should not parse the system's CA certificates again.
        let is_reload = config.config != self.config().config || !config.authorities.is_empty();
        let http = match &self.shared.http {
            Some(_) if is_reload => Some(Outbound::of(&config)?),
            Some(http) => Some(http.reuse_connector(&config)?),
            None => None,
        };
        Ok(self.with_outbound(config, http).into_arc())
    }

    /// Returns the same handler with another connector, such as one on a test's fake network.
    pub fn with_connector(&self, connector: Connector) -> Result<Arc<Self>, LoadError> {
        let http = Outbound::with_connector(self.config(), Arc::new(connector))?;
        Ok(self.with_outbound(self.config().clone(), Some(http)).into_arc())
    }

    fn with_outbound(&self, config: HandlerConfig, http: Option<Outbound>) -> Self {
        let redactor = Redactor::for_handler(&config);
        let mask = SecretMask::for_handler(&config);
        let settings = config.settings();
        Self {
            this: Weak::new(),
            runtime: self.runtime.clone(),
            shared: Arc::new(Shared {
                name: self.name().clone(),
                source_lines: self.shared.source_lines.clone(),
                config,
                http,
                redactor,
                mask,
                settings,
                ..*self.shared
            }),
            info: self.info.clone(),
            code: self.code.clone(),
            kept: Kept::new(self.runtime.inner.kept.clone()),
            image: self.image.clone(),
            uninitialized: self.uninitialized.clone(),
            restored: Restored::new(self.runtime.inner.restored.clone()),
            running: AtomicUsize::new(0),
            query_handler: Default::default(),
            ..*self
        }
    }
}
