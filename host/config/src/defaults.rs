//! Settings that the file does not declare: those of a handler without a section, and of a directory without a file.

use std::{path::Path, sync::LazyLock};

use sprag_core::ids::{EntityName, HandlerName};
use sprag_runtime::HandlerConfig;

use crate::{
    config::Config,
    document::Document,
    sections::entities::default_queue,
    settings::{
        endpoint::{Endpoint, Inbox},
        entities::{Queue, Topic},
        host::HostOptions,
    },
    validate::check_name,
};

/// A topic, an endpoint with an inbox and a handler, with every other key at its default.
static DEFAULTS: LazyLock<Config> = LazyLock::new(|| {
    let text = "topic = [{ name = 't' }]\nendpoint = [{ name = 'e' }]\nhandler.h = {}";
    Document::new(text, Path::new("."), &[]).parse().expect("the defaults are valid")
});

/// A topic with every key at its default.
pub fn default_topic(name: &str) -> Topic {
    Topic { name: name.into(), ..DEFAULTS.topics[0].clone() }
}

fn default_endpoint(name: &str, source: EntityName, host: &HostOptions) -> Endpoint {
    let defaults = DEFAULTS.endpoints[0].clone();
    let inbox = defaults.inbox.map(|inbox| Inbox { store: host.default_store(), ..inbox });
    Endpoint { name: name.into(), source, store: host.default_store(), inbox, ..defaults }
}

impl Config {
    /// Adds an endpoint with an inbox and every handler, and its session queue. Both are named after the directory.
    pub fn with_folder(self, folder: &Path) -> Self {
        let name = folder_name(folder);
        let mut config = self;
        config.queues.push(Queue { requires_session: true, ..default_queue(&name) });
        config.endpoints.push(default_endpoint(&name, EntityName::from(name.as_str()), &config.host));
        config
    }

    /// Replaces the queue of [`Self::with_folder`] with a topic, because several handlers claim one event type (P28).
    ///
    /// Each of the `conflicting` handlers gets a subscription and an endpoint, and the `rest` share one of each.
    pub fn with_conflicts(self, folder: &Path, conflicting: &[HandlerName], rest: &[HandlerName]) -> Self {
        let name = folder_name(folder);
        let mut config = self;
        config.queues.retain(|queue| queue.name.as_str() != name);
        config.endpoints.retain(|endpoint| endpoint.name.as_str() != name);
        let mut subscriptions = Vec::new();
        let mut add = |endpoint: String, handlers: Vec<HandlerName>| {
            let entity = format!("{name}/{endpoint}");
            subscriptions.push(Queue { requires_session: true, ..default_queue(&entity) });
            let defaults = default_endpoint(&endpoint, EntityName::from(entity), &config.host);
            config.endpoints.push(Endpoint { handlers, ..defaults });
        };
        if !rest.is_empty() {
            add(name.clone(), rest.to_vec());
        }
        for handler in conflicting {
            add(format!("{name}-{handler}"), vec![handler.clone()]);
        }
        config.topics.push(Topic { subscriptions, ..default_topic(&name) });
        config
    }

    /// The settings of a handler; the defaults when it has no section.
    pub fn handler(&self, name: &HandlerName) -> HandlerConfig {
        let config = self.handlers.get(name).unwrap_or_else(|| &DEFAULTS.handlers["h"]).clone();
        HandlerConfig { name: Some(name.clone()), ..config }
    }
}

/// The name of the endpoint that serves a directory without a configuration file.
pub fn folder_name(folder: &Path) -> String {
    let name =
        folder.canonicalize().ok().as_deref().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    match name {
        Some(name) if check_name(&name).is_ok() => name,
        _ => "main".to_owned(),
    }
}
