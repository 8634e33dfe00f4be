//! Builds the map of entities and endpoints from the configuration and from a sample of recent events.
//!
//! Handlers do not declare what they send, and counting it would cost every message, so it is read from the history.

use std::collections::{BTreeMap, BTreeSet};

use sprag_api::{MapEndpoint, MapEntity, MapSend, MessageMap, Result};
use sprag_core::{
    effect::HistoryKind,
    ids::{EndpointName, EntityName, EventType},
    outcome::Outcome,
};
use sprag_endpoints::EndpointDirectory;
use sprag_entities::{EntityKind, EntitySpec};
use sprag_store::query;
use sprag_worker::config::EndpointConfig;

use crate::entities::EntityService;

/// How many of an endpoint's newest events are read for their types.
const SAMPLED_EVENTS: u32 = 1_000;
/// How many of those are read for the messages that they sent. Each costs a query.
const SAMPLED_HISTORIES: usize = 100;

pub(super) async fn build(
    directory: &EndpointDirectory,
    entities: &EntityService,
    only: Option<&EndpointName>,
) -> Result<MessageMap> {
    let specs = entities.stored().await?.into_iter().map(|stored| stored.spec);
    let specs = Specs(specs.map(|spec| (spec.name.as_str().to_lowercase(), spec)).collect());
    let mut endpoints = Vec::new();
    for endpoint in directory.selected(only)? {
        endpoints.push(sample(endpoint, &specs).await?);
    }
    let mut names = BTreeSet::new();
    for endpoint in &endpoints {
        names.insert(endpoint.source.clone());
        names.extend(endpoint.sends.iter().map(|send| send.entity.clone()));
    }
    if only.is_none() {
        names.extend(specs.0.values().map(|spec| spec.name.clone()));
    }
    Ok(MessageMap { entities: names.into_iter().map(|name| specs.describe(name)).collect(), endpoints })
}

/// The engine's entities by lower-case name, because entity names compare without case.
struct Specs(BTreeMap<String, EntitySpec>);

impl Specs {
    fn get(&self, name: &str) -> Option<&EntitySpec> {
        self.0.get(&name.to_lowercase())
    }

    fn declared_name(&self, name: &str) -> EntityName {
        self.get(name).map_or_else(|| name.into(), |spec| spec.name.clone())
    }

    fn describe(&self, entity: EntityName) -> MapEntity {
        let spec = self.get(entity.as_str());
        let (kind, topic) = match spec {
            Some(EntitySpec { kind: EntityKind::Queue, .. }) => ("queue", None),
            Some(EntitySpec { kind: EntityKind::Topic, .. }) => ("topic", None),
            Some(spec) => ("subscription", spec.topic_name()),
            None => ("remote", entity.as_str().rsplit_once('/').map(|(topic, _)| topic)),
        };
        let topic = topic.map(|topic| self.declared_name(topic));
        let forward_to = spec.and_then(|spec| spec.forward_to.as_ref()).map(|to| self.declared_name(to.as_str()));
        MapEntity { entity, kind: kind.to_owned(), topic, forward_to }
    }
}

async fn sample(endpoint: &EndpointConfig, specs: &Specs) -> Result<MapEndpoint> {
    let filter = query::EventFilter { endpoint: Some(endpoint.name.clone()), ..Default::default() };
    let rows = endpoint.records.events(&filter, &query::Page { after: None, limit: SAMPLED_EVENTS }).await?.items;
    let receives = BTreeSet::from_iter(rows.iter().map(|row| row.outcome.event_type.clone()));

    // Types take turns, so that a frequent type does not hide what a rare one sends.
    let mut seen = BTreeMap::<&EventType, usize>::new();
    let mut committed = Vec::new();
    for row in rows.iter().filter(|row| matches!(row.outcome.outcome, Outcome::Completed | Outcome::Handoff)) {
        let turn = seen.entry(&row.outcome.event_type).or_default();
        *turn += 1;
        committed.push((*turn, &row.outcome.event_id));
    }
    committed.sort_by_key(|(turn, _)| *turn);
    committed.truncate(SAMPLED_HISTORIES);

    let mut sends = BTreeMap::<EntityName, BTreeSet<EventType>>::new();
    for entity in endpoint.destinations.listed() {
        sends.entry(specs.declared_name(entity.as_str())).or_default();
    }
    for (_, event_id) in committed {
        let history = endpoint.records.history(&endpoint.name, event_id).await?;
        let runs = history.into_iter().filter(|line| line.kind == HistoryKind::Run);
        for message in runs.filter_map(|line| line.published).flat_map(|published| published.first) {
            // Reserved addresses such as `$caller` are not entities.
            if !message.entity.as_str().starts_with('$') {
                sends.entry(specs.declared_name(message.entity.as_str())).or_default().insert(message.event_type);
            }
        }
    }
    let sends = sends.into_iter().map(|(entity, types)| MapSend { entity, event_types: Vec::from_iter(types) });
    Ok(MapEndpoint {
        endpoint: endpoint.name.clone(),
        source: specs.declared_name(endpoint.source.as_str()),
        receives: Vec::from_iter(receives),
        sends: sends.collect(),
    })
}
