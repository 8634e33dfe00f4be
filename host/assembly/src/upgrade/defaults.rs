//! Finds the defaults that would change a stored endpoint, entity or time, because the configuration omits them.

use std::{collections::BTreeMap, time::Duration};

use sprag_config::{Config, Endpoint, StoreKind, default_queue};
use sprag_core::ids::EntityName;
use sprag_postgres::PostgresStore;
use sprag_worker::InboxConfig;

use super::report::{ChangedDefault, OutdatedStore, Section};
use crate::{
    databases::{not_opened, postgres_options},
    failure::Failure,
};

/// What an earlier release has left.
pub(super) struct OldData<'a> {
    pub stores: &'a [OutdatedStore],
    /// The entities of the host's engine, if that is outdated, and whether each requires sessions.
    pub entities: BTreeMap<EntityName, bool>,
}

impl OldData<'_> {
    /// Whether the entity requires sessions, if it is stored. The engines fall back to ignoring case.
    fn find_entity(&self, name: &EntityName) -> Option<bool> {
        let lower = name.as_str().to_lowercase();
        let in_other_case = || self.entities.iter().find(|(other, _)| other.as_str().to_lowercase() == lower);
        self.entities.get_key_value(name).or_else(in_other_case).map(|(_, has_sessions)| *has_sessions)
    }

    /// A store keeps no list of its endpoints, and an idle one has no rows. Outside the engine, each therefore counts.
    fn has_endpoint(&self, endpoint: &Endpoint, config: &Config) -> bool {
        let is_separate_store = |store: &OutdatedStore| {
            store.server != config.host.engine && store.server.as_deref() == Some(endpoint.store.place())
        };
        endpoint.remote.is_some()
            || self.find_entity(&endpoint.source).is_some()
            || self.stores.iter().any(is_separate_store)
    }

    /// Only the short form used to turn sessions on.
    fn would_get_sessions(&self, endpoint: &Endpoint, config: &Config) -> bool {
        let had_sessions = self.find_entity(&endpoint.source).unwrap_or(!endpoint.has_source_key);
        !had_sessions && config.source_of(endpoint).is_some_and(|queue| !queue.has_sessions_key)
    }
}

pub(super) fn changed(config: &Config, old: &OldData<'_>) -> Vec<ChangedDefault> {
    let mut changes = Vec::new();
    for endpoint in config.endpoints.iter().filter(|endpoint| old.has_endpoint(endpoint, config)) {
        let would_get_sessions = old.would_get_sessions(endpoint, config);
        if would_get_sessions {
            let section = if endpoint.source.as_str().contains('/') { Section::Subscription } else { Section::Queue };
            let name = endpoint.source.to_string();
            let line = "requires_session = false".to_owned();
            changes.push(ChangedDefault { section, name, change: "require sessions".to_owned(), line });
        }
        // The lines must suffice together, so the inbox is judged as it is once the line above has been added.
        changes.extend(changed_inbox(endpoint, config.has_sessions(endpoint) && !would_get_sessions));
    }
    // Hosts refuse such an endpoint whether or not it is stored.
    changes.extend(config.endpoints.iter().filter(|endpoint| endpoint.lacks_publish_format).map(|endpoint| {
        ChangedDefault {
            section: Section::Endpoint,
            name: endpoint.name.to_string(),
            change: "be refused, because it may publish to RabbitMQ and states no format".to_owned(),
            line: "publish_format = \"plain\"".to_owned(),
        }
    }));
    let queues = config.queues.iter().map(|it| (Section::Queue, &it.name, it.has_size_key, it.max_message_size));
    let topics = config.topics.iter().map(|it| (Section::Topic, &it.name, it.has_size_key, it.max_message_size));
    for (section, name, is_stated, size) in queues.chain(topics) {
        let previous = default_queue(name.as_str()).max_message_size;
        if !is_stated && size != previous && old.find_entity(name).is_some() {
            let change = format!("accept webhooks of {} MiB", size >> 20);
            let line = format!("max_message_size = \"{}MiB\"", previous >> 20);
            changes.push(ChangedDefault { section, name: name.to_string(), change, line });
        }
    }
    changes
}

/// The stores on which handlers' SQL has had a server's zone other than UTC.
pub(super) async fn unnamed_time_zones(config: &Config) -> Result<Vec<ChangedDefault>, Failure> {
    let mut changes = Vec::new();
    for (name, database) in config.stores.iter().filter(|(_, database)| database.kind == StoreKind::Postgres) {
        let found = PostgresStore::unnamed_time_zone(&postgres_options(config, name, database)).await;
        if let Some(unnamed) = found.map_err(|error| not_opened(name, &error.into()))? {
            let change = format!("be refused: {unnamed}");
            let line = unnamed.utc_setting;
            changes.push(ChangedDefault { section: Section::Store, name: name.clone(), change, line });
        }
    }
    Ok(changes)
}

/// The line replaces the endpoint's whole `inbox`, because `inbox = true` can take no further key.
fn changed_inbox(endpoint: &Endpoint, has_sessions: bool) -> Option<ChangedDefault> {
    let inbox = endpoint.inbox.as_ref()?;
    let finding = |change: String, value: &str| ChangedDefault {
        section: Section::Endpoint,
        name: endpoint.name.to_string(),
        change,
        line: format!("inbox = {value}"),
    };
    if endpoint.has_source_key && endpoint.inbox_keys.is_none() {
        return Some(finding("get an inbox".to_owned(), "false"));
    }
    let (mut keys, mut changes) = (endpoint.inbox_keys.clone().unwrap_or_default(), Vec::new());
    if !has_sessions && endpoint.inbox_beside().is_none() && !endpoint.has_inbox_key("mode") {
        changes.push("take leases if it has no sessions".to_owned());
        keys.insert("mode".to_owned(), "record".to_owned());
    }
    let previous = InboxConfig::default().retention;
    if inbox.retention != previous && !endpoint.has_inbox_key("retention") {
        changes.push(format!("detect duplicate webhooks for {} days", days(inbox.retention)));
        keys.insert("retention".to_owned(), format!("{}d", days(previous)));
    }
    let keys = Vec::from_iter(keys.iter().map(|(key, value)| format!("{key} = {value:?}")));
    (!changes.is_empty()).then(|| finding(changes.join(", and "), &format!("{{ {} }}", keys.join(", "))))
}

fn days(time: Duration) -> u64 {
    time.as_secs() / (24 * 3_600)
}
