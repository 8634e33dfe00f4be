//! Reloads secrets and certificates on SIGHUP. A value that cannot be used is reported, and the old one stays in use.

use std::{path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use sprag_api::view::HealthCheck;
use sprag_config::{Config, WebhookTo};
use sprag_releases::HandlerReloader;
use sprag_telemetry::otlp;
use sprag_worker::Stop;
use tokio::sync::Notify;

use crate::{
    databases,
    failure::Failure,
    handlers,
    lifecycle::{HealthProbe, Part, StopPhase, StopStep},
    namespaces,
    network::Credentials,
};

/// The errors of the most recent reload.
#[derive(Clone, Default)]
pub(crate) struct ReloadStatus(Arc<Mutex<Vec<String>>>);

impl ReloadStatus {
    /// A failed reload does not affect readiness, because the old values still serve.
    fn checks(&self) -> Vec<HealthCheck> {
        let errors = self.0.lock();
        if errors.is_empty() {
            return Vec::new();
        }
        let reason = Some(format!("{}; the previous values stay in use", errors.join("; ")));
        vec![HealthCheck { name: "reload".to_owned(), ok: false, needed: false, reason }]
    }
}

pub(crate) struct ConfigReloader {
    pub config: Config,
    pub folder: PathBuf,
    pub listeners: Credentials,
    pub handlers: HandlerReloader,
    pub ingresses: Arc<sprag_applications::ingress::Ingresses>,
    pub webhooks: sprag_hooks::Reloader,
    pub telemetry: Option<otlp::Reloader>,
    pub status: ReloadStatus,
    /// `sprag dev` hides informational log entries, so it prints the confirmation.
    pub is_dev: bool,
    pub requests: Arc<Notify>,
}

impl Part for ConfigReloader {
    fn health(&self) -> Option<HealthProbe> {
        let status = self.status.clone();
        Some(Box::new(move || status.checks()))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        let task = tokio::spawn(self.run());
        Ok(vec![StopStep::infallible(StopPhase::Reloading, async move { task.abort() })])
    }
}

impl ConfigReloader {
    /// Requests that arrive during a reload cause one more reload.
    async fn run(mut self) {
        let initial = self.config.clone();
        loop {
            self.requests.notified().await;
            let mut errors = tokio::task::block_in_place(|| self.apply());
            errors.extend(changes_requiring_restart(&initial, &self.config));
            // Stores re-read their files when they connect. Connecting now reports a bad file to the operator at once.
            for (name, database) in &self.config.stores {
                if let Err(problem) = databases::look(&self.config, name, database).await {
                    errors.push(format!("[store.{name}]: {}", problem.text()));
                }
            }
            self.status.0.lock().clone_from(&errors);
            for error in &errors {
                tracing::error!("reload failed: {error}; the previous values stay in use");
            }
            match (errors.is_empty(), self.is_dev) {
                (true, true) => anstream::eprintln!("secrets and certificates reloaded"),
                (true, false) => tracing::info!("secrets and certificates reloaded"),
                (false, _) => {}
            }
        }
    }

    fn apply(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        if let Some(file) = &self.config.file
            && Config::load(file).is_ok_and(|current| current.text != self.config.text)
        {
            tracing::warn!("{} has changed; restart the host to apply the changes", file.display());
        }
        match self.config.reread_secrets(&self.folder) {
            Ok(config) => self.config = config,
            // Certificates are independent of secrets, so they are still reloaded below.
            Err(error) => errors.push(error.to_string()),
        }
        let config = &self.config;
        errors.extend(self.listeners.reload(&config.embedded).err().map(|error| format!("[embedded.tls]: {error}")));
        errors.extend(self.handlers.reconfigure(handlers::configs(config)));
        self.ingresses.reload(&config.ingresses);
        for hook in &config.webhooks {
            if let WebhookTo::Web { address, secrets, timeout, authorities } = &hook.to
                && let Err(error) = self.webhooks.reload(&hook.name, address, secrets, *timeout, authorities)
            {
                errors.push(format!("webhook {}: {error}", hook.name));
            }
        }
        if let Some(Err(error)) = self.telemetry.as_ref().map(|telemetry| telemetry.reload(&config.telemetry.0)) {
            errors.push(format!("[telemetry]: {error}"));
        }
        // These clients re-read their files by themselves. A second client validates them without connecting.
        errors.extend(crate::http::identity_provider(config).err().map(|failure| failure.text));
        for (name, namespace) in &config.servicebus {
            errors.extend(namespaces::administration(name, namespace).err().map(|failure| failure.text));
        }
        errors
    }
}

fn changes_requiring_restart(initial: &Config, current: &Config) -> Vec<String> {
    let mut changed = Vec::new();
    // Queued retries and control messages are signed with the initial key.
    if current.host.control_key != initial.host.control_key {
        changed.push("host.control_key".to_owned());
    }
    for name in initial.stores.keys() {
        let target = databases::target(current, name);
        if target.is_some() && target != databases::target(initial, name) {
            changed.push(format!("the server or database of [store.{name}]"));
        }
    }
    for ((name, old), new) in initial.servicebus.iter().zip(current.servicebus.values()) {
        if !old.connection.has_same_target(&new.connection) {
            changed.push(format!("the namespace or entity of [servicebus.{name}]"));
        } else if old.by_azservicebus && old.connection != new.connection {
            changed.push(format!("the key of [servicebus.{name}], whose client is azservicebus,"));
        }
    }
    changed.iter().map(|setting| format!("changing {setting} requires a restart")).collect()
}
