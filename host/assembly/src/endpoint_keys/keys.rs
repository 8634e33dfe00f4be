//! The settings by which an endpoint's data is found.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
};

use serde::{Deserialize, Serialize};
use sprag_config::{Config, Endpoint, StoreKind};
use sprag_core::ids::{EndpointName, EntityName};

use crate::{databases, failure::Failure, reserved_ids};

pub(super) type AllKeys = BTreeMap<EndpointName, Keys>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Keys {
    /// On Service Bus, the entity there in either mode.
    pub source: EntityName,
    /// The source's `[servicebus.NAME]`.
    pub namespace: Option<String>,
    /// In connector mode on Service Bus, the engine's queue that stores the source's messages.
    pub inbound: Option<EntityName>,
    pub store: String,
    /// It reads Kafka, and its offsets are stored under its name.
    pub has_offsets: bool,
    pub handlers: BTreeSet<String>,
    /// An inbox that is turned off keeps its last keys.
    pub inbox: Option<InboxKeys>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct InboxKeys {
    /// `None` for the endpoint's own store.
    pub store: Option<String>,
    /// The table on SQL Server unless it is the default, or the account on Cosmos DB.
    pub table: Option<String>,
    /// Their names are part of their events' ids.
    pub ingresses: BTreeSet<String>,
    pub id_from: Option<String>,
}

impl Keys {
    pub(super) fn has_source_of(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.source.as_str().eq_ignore_ascii_case(other.source.as_str())
    }

    /// Whether the timers that were set with the keys `before` still reach the endpoint. A change of mode on one
    /// Service Bus entity has its own check (SPR0509), and a connector takes over direct mode's timers there.
    pub(super) fn keeps_timers_of(&self, before: &Self) -> bool {
        let is_same = |(one, is_remote): (&EntityName, bool), (other, is_other_remote): (&EntityName, bool)| {
            is_remote == is_other_remote && one.as_str().eq_ignore_ascii_case(other.as_str())
        };
        is_same(self.timer_queue(), before.timer_queue())
            || is_same((&self.source, self.namespace.is_some()), (&before.source, before.namespace.is_some()))
    }

    /// The queue in which new timers are scheduled, and whether it is on Service Bus.
    pub(super) fn timer_queue(&self) -> (&EntityName, bool) {
        self.inbound.as_ref().map_or((&self.source, self.namespace.is_some()), |inbound| (inbound, false))
    }

    pub(super) fn inbox_store(&self) -> &str {
        self.inbox.as_ref().and_then(|inbox| inbox.store.as_deref()).unwrap_or(&self.store)
    }
}

/// The keys of the configured endpoints.
pub(super) fn of_all(config: &Config, known: &AllKeys) -> Result<AllKeys, Failure> {
    let all_handlers = handler_names(config).map_err(|error| {
        Failure::failed(format!("cannot read {}: {error}", config.host.handlers.display())).code("SPR0403")
    })?;
    let keys = |endpoint: &Endpoint| {
        let remote = endpoint.service_bus_entity();
        let listed = BTreeSet::from_iter(endpoint.handlers.iter().map(ToString::to_string));
        Keys {
            source: remote.map_or(&endpoint.source, |(entity, _)| entity).clone(),
            namespace: remote.map(|(_, remote)| remote.transport.clone()),
            inbound: endpoint.servicebus.is_some().then(|| endpoint.source.clone()),
            store: endpoint.store.place().to_owned(),
            has_offsets: endpoint.kafka.is_some(),
            handlers: if listed.is_empty() { all_handlers.clone() } else { listed },
            inbox: inbox_keys(config, endpoint).or_else(|| known.get(&endpoint.name)?.inbox.clone()),
        }
    };
    Ok(config.endpoints.iter().map(|endpoint| (endpoint.name.clone(), keys(endpoint))).collect())
}

fn inbox_keys(config: &Config, endpoint: &Endpoint) -> Option<InboxKeys> {
    let place = endpoint.inbox.as_ref()?.store.place();
    let ingresses = config.ingresses.iter().filter(|it| reserved_ids::reaches(config, &it.entity, &endpoint.source));
    Some(InboxKeys {
        store: endpoint.inbox_beside().map(|_| place.to_owned()),
        table: inbox_table(config, place),
        ingresses: ingresses.map(|ingress| ingress.name.clone()).collect(),
        id_from: endpoint.formats.id_from.as_ref().map(ToString::to_string),
    })
}

pub(super) fn inbox_table(config: &Config, store: &str) -> Option<String> {
    let database = config.stores.get(store)?;
    match database.kind {
        StoreKind::Postgres => None,
        StoreKind::SqlServer => {
            let schema = database.inbox_schema.as_deref().unwrap_or("nimbus");
            let table = format!("{schema}.{}", database.inbox_table.as_deref().unwrap_or("InboxMessages"));
            (!table.eq_ignore_ascii_case("nimbus.InboxMessages")).then_some(table)
        }
        StoreKind::Cosmos => databases::target(config, store),
    }
}

/// The handlers of an endpoint that lists none. Their files may still be compiling, so the registry lacks them.
fn handler_names(config: &Config) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::from_iter(config.handlers.keys().map(ToString::to_string));
    let entries = match fs::read_dir(&config.host.handlers) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(names),
        entries => entries?,
    };
    for entry in entries {
        names.extend(entry?.file_name().to_str().and_then(|name| name.strip_suffix(".wasm")).map(str::to_owned));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(source: &str) -> Keys {
        Keys {
            source: source.into(),
            namespace: None,
            inbound: None,
            store: "embedded".into(),
            has_offsets: false,
            handlers: BTreeSet::new(),
            inbox: None,
        }
    }

    #[test]
    fn timers_are_kept_while_their_queue_is_read() {
        let direct = |source: &str| Keys { namespace: Some("prod".into()), ..local(source) };
        let connector = |source: &str| Keys { inbound: Some("shop.inbound".into()), ..direct(source) };
        for (before, now, is_kept) in [
            // Release 0.6.0 recorded every connector by its inbound queue, as Kafka and RabbitMQ sources still are.
            (local("shop.inbound"), connector("orders"), true),
            (connector("orders"), local("shop.inbound"), true),
            (connector("orders"), connector("sales"), true),
            (direct("orders"), connector("orders"), true),
            (connector("orders"), direct("orders"), true),
            (direct("orders"), connector("sales"), false),
            (connector("orders"), direct("sales"), false),
            (connector("orders"), local("orders"), false),
            (direct("orders"), local("orders"), false),
            (local("orders"), local("sales"), false),
        ] {
            assert_eq!(now.keeps_timers_of(&before), is_kept, "{} to {}", before.source, now.source);
        }
    }
}
