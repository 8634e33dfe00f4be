//! Finds the steps for the service handlers of release 0.6.0, which had a `url` and could share an endpoint.
//!
//! A service that must leave an endpoint takes no message along, so the upgrade waits until it has none there. Once the
//! user has split the configuration, only the stored events show where the service has run.

use std::collections::{BTreeMap, BTreeSet};

use sprag_config::{Config, Endpoint};
use sprag_core::ids::{Digest, EventType, HandlerName};
use sprag_runtime::Registry;
use sprag_store::survey::EventCount;

use super::{
    report::{OutdatedStore, ServiceFinding, ServiceVerdict},
    stores,
};
use crate::failure::Failure;

const ANY: &str = "*";

/// `registry` has the components that would serve.
pub(super) async fn review(
    config: &Config,
    registry: &Registry,
    outdated: &[OutdatedStore],
) -> Result<Vec<ServiceFinding>, Failure> {
    let mut findings = removed_keys(config);
    if config.services().next().is_none() {
        return Ok(findings);
    }
    findings.extend(config.services().filter_map(|name| wrong_endpoints(config, name)));
    for endpoint in &config.endpoints {
        let handlers = EndpointHandlers::of(config, endpoint, registry);
        if !outdated.is_empty() {
            findings.extend(
                config.services().filter(|name| handlers.takes(name)).filter_map(|name| full_types(name, endpoint)),
            );
        }
        let events = stores::outdated_events(config, outdated, endpoint).await?;
        let has_left = |name: &&HandlerName| !handlers.takes(name) && events.iter().any(|it| has_run(name, it));
        let moving = Vec::from_iter(handlers.leaving.iter().chain(config.services().filter(has_left)));
        if moving.is_empty() {
            continue;
        }
        findings.extend(handlers.split(config, endpoint));
        let claims = Claims::new(config, registry, &handlers, &moving, &events);
        let queued = stores::outdated_messages(config, outdated, endpoint).await?.counts;
        for name in moving {
            let is_own = |aliases: &[EventType]| claims.owner(aliases) == Some(name);
            let is_unresolved = |it: &&EventCount| {
                let has_no_run = it.digest.is_none() && is_own(std::slice::from_ref(&it.event_type));
                !it.outcome.is_final() && (has_no_run || has_run(name, it))
            };
            let queued = queued.iter().filter(|(aliases, _)| is_own(aliases)).map(|(_, count)| count).sum();
            let unresolved = events.iter().filter(is_unresolved).map(|it| it.count).sum();
            findings.extend(backlog(name, endpoint, queued, unresolved));
            findings.push(moved(name, endpoint));
        }
    }
    Ok(findings)
}

fn removed_keys(config: &Config) -> Vec<ServiceFinding> {
    let findings = config.posted_services.iter().map(|(name, posted)| {
        let keys = Vec::from_iter(posted.keys.iter().map(|key| format!("`{key}`"))).join(", ");
        let detail = format!(
            "replace {keys} in [handler.{name}] with `service = true`; the application now connects to Sprag and \
             announces its types, with a token from `sprag token create NAME --role service --handler {name}`, and \
             runs one job at a time unless it sets `concurrency`"
        );
        ServiceFinding::new(name, None, ServiceVerdict::RemovedKeys, detail)
    });
    findings.collect()
}

/// The workers of a service are recorded in the one store of its endpoints.
fn wrong_endpoints(config: &Config, name: &HandlerName) -> Option<ServiceFinding> {
    let endpoints = config.endpoints.iter().filter(|it| it.handlers.is_empty() || it.handlers.contains(name));
    let stores = BTreeSet::from_iter(endpoints.map(|endpoint| endpoint.store.place()));
    let detail = match stores.len() {
        0 if !config.endpoints.is_empty() => format!("no endpoint lists it; add one, or remove [handler.{name}]"),
        0 | 1 => return None,
        _ => "its endpoints have different stores; give each store's endpoints a service with its own name".to_owned(),
    };
    Some(ServiceFinding::new(name, None, ServiceVerdict::WrongEndpoints, detail))
}

/// Release 0.6.0 has stored this digest with each run of a service.
fn has_run(service: &HandlerName, events: &EventCount) -> bool {
    events.digest == Some(Digest::of(format!("service {service}").as_bytes()))
}

fn backlog(name: &HandlerName, endpoint: &Endpoint, queued: u64, unresolved: u64) -> Option<ServiceFinding> {
    let detail =
        format!("it still has messages at {} (queued or scheduled: {queued}, unresolved: {unresolved})", endpoint.name);
    (queued + unresolved > 0).then(|| ServiceFinding::new(name, Some(endpoint), ServiceVerdict::HasMessages, detail))
}

fn moved(name: &HandlerName, endpoint: &Endpoint) -> ServiceFinding {
    let mut detail = format!(
        "the markers that `once` has written at {} will no longer match, so a message that is sent again runs again; \
         workflows that have called it there must end on the old release",
        endpoint.name
    );
    if endpoint.remote.is_some()
        || endpoint.servicebus.is_some()
        || endpoint.rabbitmq.is_some()
        || endpoint.kafka.is_some()
    {
        detail += "; the upgrade cannot see the messages in its broker, so check that none is left for the service";
    }
    ServiceFinding::new(name, Some(endpoint), ServiceVerdict::Moves, detail)
}

/// Release 0.6.0's .NET library published a class under its name without the namespace.
fn full_types(name: &HandlerName, endpoint: &Endpoint) -> Option<ServiceFinding> {
    let format = Some(endpoint.formats.publish_format).filter(|format| format.uses_full_type())?;
    let detail = format!(
        "if it is written in C#, its messages from {} (publish_format = \"{}\") now have their class's full name as \
         type, subject and routing key, such as Shop.Events.OrderPaid instead of OrderPaid; add the full names to \
         bindings and filters that use the short ones",
        endpoint.name,
        format.name()
    );
    Some(ServiceFinding::new(name, Some(endpoint), ServiceVerdict::FullTypes, detail))
}

/// The handlers that the configuration gives an endpoint.
struct EndpointHandlers {
    /// Its components or, if it has none, its first service.
    staying: Vec<HandlerName>,
    /// The services that need another endpoint.
    leaving: Vec<HandlerName>,
}

impl EndpointHandlers {
    fn of(config: &Config, endpoint: &Endpoint, registry: &Registry) -> Self {
        let mut names = endpoint.handlers.clone();
        if names.is_empty() {
            let loaded = registry.handlers().into_iter().map(|handler| handler.name().clone());
            let all = loaded.chain(registry.unavailable()).chain(config.handlers.keys().cloned());
            names.extend(BTreeSet::from_iter(all));
        }
        let is_service = |name: &HandlerName| config.services().any(|service| service == name);
        let (mut leaving, mut staying): (Vec<_>, Vec<_>) = names.into_iter().partition(is_service);
        if staying.is_empty() && !leaving.is_empty() {
            staying.push(leaving.remove(0));
        }
        Self { staying, leaving }
    }

    fn takes(&self, name: &HandlerName) -> bool {
        self.staying.contains(name) || self.leaving.contains(name)
    }

    /// The first finding also has the endpoint's own section.
    fn split(&self, config: &Config, endpoint: &Endpoint) -> Vec<ServiceFinding> {
        let mut sections = vec![section(endpoint.name.as_str(), &self.staying)];
        let mut findings = Vec::new();
        for name in &self.leaving {
            let new = free_name(config, endpoint, name);
            let types = config.posted_services.get(name).map(|posted| posted.types.as_slice()).unwrap_or_default();
            let messages = match types.is_empty() || types.iter().any(|it| it.as_str() == ANY) {
                true => "its messages".to_owned(),
                false => Vec::from_iter(types.iter().map(EventType::as_str)).join(", "),
            };
            let detail = format!(
                "it shares the endpoint {} with other handlers; split that as follows, copy the settings that the \
                 service needs, and make senders and workflows send {messages} to {new}",
                endpoint.name
            );
            sections.push(section(&new, std::slice::from_ref(name)));
            let finding = ServiceFinding::new(name, Some(endpoint), ServiceVerdict::SharesEndpoint, detail);
            findings.push(ServiceFinding { split: Some(std::mem::take(&mut sections).join("\n")), ..finding });
        }
        findings
    }
}

fn section(endpoint: &str, handlers: &[HandlerName]) -> String {
    let handlers = toml::Value::from(Vec::from_iter(handlers.iter().map(HandlerName::as_str)));
    format!("[[endpoint]]\nname = {}\nhandlers = {handlers}\n", toml::Value::from(endpoint))
}

/// A name that no endpoint, queue or topic has, and that the split of another endpoint does not get.
fn free_name(config: &Config, from: &Endpoint, service: &HandlerName) -> String {
    let is_taken = |name: &str| {
        config.endpoints.iter().any(|it| it.name.as_str().eq_ignore_ascii_case(name))
            || config.entities().any(|it| it.as_str().eq_ignore_ascii_case(name))
    };
    let has_others = config.endpoints.iter().any(|it| it.name != from.name && it.handlers.contains(service));
    let mut name = if has_others { format!("{}-{service}", from.name) } else { service.to_string() };
    while is_taken(&name) {
        name += "-service";
    }
    name
}

/// The handler that the old release would choose for each type at an endpoint.
struct Claims {
    exact: BTreeMap<EventType, HandlerName>,
    /// A service whose `types` the configuration no longer has. By default, it had all unclaimed types.
    fallback: Option<HandlerName>,
}

impl Claims {
    fn new(
        config: &Config,
        registry: &Registry,
        handlers: &EndpointHandlers,
        moving: &[&HandlerName],
        events: &[EventCount],
    ) -> Self {
        let mut exact = BTreeMap::new();
        // Later entries replace earlier ones, so the history only fills the gaps.
        let has_moved = |it: &&EventCount| moving.iter().any(|name| has_run(name, it));
        let (of_moving, of_others): (Vec<_>, Vec<_>) = events.iter().partition(has_moved);
        for it in of_others.into_iter().chain(of_moving) {
            exact.extend(it.handler.clone().map(|handler| (it.event_type.clone(), handler)));
        }
        for component in handlers.staying.iter().filter(|name| !registry.is_service(name)) {
            let types = registry.get(component).map(|it| it.info().event_types.clone()).unwrap_or_default();
            exact.extend(types.into_iter().map(|event_type| (event_type, component.clone())));
        }
        for (name, posted) in
            config.posted_services.iter().filter(|(name, _)| handlers.takes(name) || moving.contains(name))
        {
            exact.extend(posted.types.iter().map(|event_type| (event_type.clone(), name.clone())));
        }
        let fallback = moving.iter().copied().find(|name| !config.posted_services.contains_key(*name)).cloned();
        Self { exact, fallback }
    }

    fn owner(&self, aliases: &[EventType]) -> Option<&HandlerName> {
        let claimed = aliases.iter().find_map(|alias| self.exact.get(alias));
        claimed.or_else(|| self.exact.get(&EventType::from(ANY))).or(self.fallback.as_ref())
    }
}
