//! `sprag topology` and `sprag check` for RabbitMQ. The JSON has the same fields as for Service Bus.

use serde_json::{Value, json};
use sprag_assembly::{
    failure::{Exit, Failure},
    rabbitmq::{broker, sources},
};
use sprag_config::{Config, Endpoint, RabbitSource};
use sprag_core::format::{Format, PublishFormat};
use sprag_rabbitmq::{
    Broker, Error,
    topology::{Entity, Existence, Locks, QueueCounts, TopologyClient},
};

use crate::args::TopologyCommand;

pub(super) struct TopologyReport {
    pub(super) lines: Vec<String>,
    pub(super) json: Value,
    pub(super) has_differences: bool,
}

/// Exchanges and queues precede their bindings.
fn required(config: &Config, name: &str) -> Vec<Entity> {
    let mut all: Vec<Entity> = Vec::new();
    let mut add = |entity: Entity| {
        if !all.iter().any(|other| (other.kind(), other.name()) == (entity.kind(), entity.name())) {
            all.push(entity);
        }
    };
    for exchange in config.rabbitmq[name].exchanges.iter().filter(|it| !it.exchange.is_empty()) {
        add(Entity::Exchange { name: exchange.exchange.clone(), kind: exchange.kind.clone() });
    }
    for (_, source) in sources(config, name) {
        let queue = &source.queue;
        let is_ordered = source.session_from.is_some();
        add(Entity::Queue { name: queue.clone(), kind: source.queue_type.clone(), is_ordered });
        for binding in source.bindings.clone() {
            add(Entity::Exchange { name: binding.exchange.clone(), kind: binding.kind });
            add(Entity::Binding { exchange: binding.exchange, queue: queue.clone(), routing_key: binding.routing_key });
        }
    }
    all
}

async fn inspect(client: &TopologyClient, entities: Vec<Entity>) -> Result<Vec<(Entity, Existence)>, Error> {
    let mut states = Vec::new();
    for entity in entities {
        let state = client.inspect(&entity).await?;
        states.push((entity, state));
    }
    Ok(states)
}

pub(super) async fn run(
    verb: &TopologyCommand,
    config: &Config,
    name: &str,
    is_json: bool,
) -> Result<TopologyReport, Failure> {
    let failure = |error: Error| {
        let exit = if matches!(error, Error::Unavailable(_)) { Exit::TryAgain } else { Exit::Failed };
        Failure::new(exit, format!("[rabbitmq.{name}]: {error}")).code("SPR0505").help("sprag explain SPR0505")
    };
    let broker = broker(name, &config.rabbitmq[name])?;
    if !is_json {
        anstream::eprintln!("[rabbitmq.{name}] at {}", broker.url().map_err(failure)?);
    }
    let client = TopologyClient::connect(&broker).await.map_err(failure)?;
    let report = match (inspect(&client, required(config, name)).await, verb) {
        (Err(error), _) => Err(error),
        (Ok(states), TopologyCommand::Show(_)) => Ok(show(&states)),
        (Ok(states), TopologyCommand::Diff(_)) => Ok(diff(&states)),
        (Ok(states), TopologyCommand::Apply(_)) => {
            if let Err(refusal) = check_queue_types(config, name, &states, is_json) {
                client.close().await;
                return Err(refusal);
            }
            apply(&client, &states).await
        }
    };
    client.close().await;
    report.map_err(failure)
}

/// MassTransit declares a `queue:` address as a classic queue, and RabbitMQ refuses that if the queue is of another
/// type. Only the sender sees the error, and a queue's type cannot be changed later.
fn check_queue_types(
    config: &Config,
    name: &str,
    states: &[(Entity, Existence)],
    is_json: bool,
) -> Result<(), Failure> {
    let is_missing = |queue: &str| {
        states.iter().any(|it| matches!(it, (Entity::Queue { name, .. }, Existence::Missing) if name == queue))
    };
    for (endpoint, source) in sources(config, name).filter(|(_, it)| !it.has_queue_type_key && is_missing(&it.queue)) {
        let queue = &source.queue;
        let problem = format!("MassTransit's Send to queue:{queue} fails on a quorum queue");
        let to_exchange = format!(
            "send to exchange:{queue}, and add {{ exchange = {queue:?}, type = \"fanout\" }} to the source's `bindings`"
        );
        if may_get_masstransit_sends(endpoint, source) {
            let option = if source.session_from.is_some() { "?singleactiveconsumer=true" } else { "" };
            let text = format!("the source of endpoint {:?} needs `queue_type`, because {problem}", endpoint.name);
            return Err(Failure::new(Exit::Configuration, text).code("SPR0105").help(format!(
                "set queue_type = \"classic\" and send to queue:{queue}{option}; or set queue_type = \"quorum\", \
                 {to_exchange}"
            )));
        }
        if !is_json {
            anstream::eprintln!("note: {problem}; if you use it, {to_exchange}");
        }
    }
    Ok(())
}

/// `Send` goes through a fanout exchange with the queue's name.
fn may_get_masstransit_sends(endpoint: &Endpoint, source: &RabbitSource) -> bool {
    endpoint.formats.format == Some(Format::MassTransit)
        || endpoint.formats.publish_format == PublishFormat::MassTransit
        || source.bindings.iter().any(|binding| binding.exchange == source.queue && binding.kind == "fanout")
}

const UNVERIFIED: &str = "not verified (AMQP cannot list bindings); `sprag topology apply` ensures it";

fn show(states: &[(Entity, Existence)]) -> TopologyReport {
    let describe = |(entity, state): &(Entity, Existence)| {
        let (exists, text, settings) = match state {
            Existence::Missing => (Some(false), "missing".to_owned(), json!({})),
            Existence::Unknown => (None, UNVERIFIED.to_owned(), json!({})),
            Existence::Exists(None) => (Some(true), "exists".to_owned(), json!({})),
            Existence::Exists(Some(QueueCounts { messages, consumers })) => (
                Some(true),
                format!("exists (ready messages: {messages}, consumers: {consumers})"),
                json!({ "messages": messages, "consumers": consumers }),
            ),
        };
        let json = json!({
            "entity": entity.name(), "kind": entity.kind(), "exists": exists,
            "status": (exists == Some(true)).then_some("active"), "settings": settings, "rules": [],
        });
        (format!("{entity}: {text}"), json)
    };
    let (lines, json) = states.iter().map(describe).unzip();
    TopologyReport { lines, json: Value::Array(json), has_differences: false }
}

fn reference(entity: &Entity) -> Value {
    json!({ "entity": entity.name(), "kind": entity.kind() })
}

fn step(change: &str, entity: &Entity) -> Value {
    json!({
        "change": change, "entity": entity.name(), "kind": entity.kind(),
        "settings": [], "rule": null, "rule_before": null,
    })
}

fn diff(states: &[(Entity, Existence)]) -> TopologyReport {
    let with = |wanted: Existence| states.iter().filter(move |(_, state)| *state == wanted).map(|(entity, _)| entity);
    let mut lines: Vec<_> = with(Existence::Missing).map(|entity| format!("create {entity}")).collect();
    let has_differences = !lines.is_empty();
    if !has_differences {
        lines.push("all exchanges and queues exist".to_owned());
    }
    lines.extend(with(Existence::Unknown).map(|entity| format!("{entity}: {UNVERIFIED}")));
    let changes: Value = with(Existence::Missing).map(|entity| step("create", entity)).collect();
    let unverified: Value = with(Existence::Unknown).map(reference).collect();
    let json = json!({ "changes": changes, "conflicts": [], "left": [], "unverified": unverified });
    TopologyReport { lines, json, has_differences }
}

/// A direct exchange compares keys literally, so a binding with the default key `#` would receive nothing.
async fn unmatched_bindings(client: &TopologyClient, states: &[(Entity, Existence)]) -> Result<Vec<String>, Error> {
    let mut problems = Vec::new();
    for (entity, state) in states {
        let (Entity::Exchange { name, .. }, Existence::Exists(_)) = (entity, state) else { continue };
        let has_default_key = states.iter().any(|(other, _)| {
            matches!(other, Entity::Binding { exchange, routing_key, .. } if exchange == name && routing_key == "#")
        });
        if has_default_key && client.is_unexpectedly_direct(entity).await? {
            problems
                .push(format!("{entity} is direct, so the key \"#\" matches nothing; set the binding's `routing_key`"));
        }
    }
    Ok(problems)
}

async fn apply(client: &TopologyClient, states: &[(Entity, Existence)]) -> Result<TopologyReport, Error> {
    if let Some(problem) = unmatched_bindings(client, states).await?.pop() {
        return Err(Error::Refused(problem));
    }
    let mut lines = Vec::new();
    let mut done = Vec::new();
    let mut untouched = Vec::new();
    for (entity, state) in states {
        if let Existence::Exists(_) = state {
            lines.push(format!("kept {entity}"));
            untouched.push(reference(entity));
            continue;
        }
        client.create(entity).await?;
        let (change, past) = if *state == Existence::Missing { ("create", "created") } else { ("ensure", "ensured") };
        lines.push(format!("{past} {entity}"));
        done.push(step(change, entity));
    }
    Ok(TopologyReport {
        lines,
        json: json!({ "done": done, "untouched": untouched, "left": [] }),
        has_differences: false,
    })
}

/// The level and text of each finding of `sprag check`.
pub(crate) async fn problems(
    broker: &Broker,
    config: &Config,
    name: &str,
) -> Result<Vec<(&'static str, String)>, Error> {
    let client = TopologyClient::connect(broker).await?;
    let states = inspect(&client, required(config, name)).await?;
    let mut problems = Vec::from_iter(unmatched_bindings(&client, &states).await?.into_iter().map(|it| ("error", it)));
    for (entity, state) in states {
        match (&entity, state) {
            (Entity::Binding { .. }, _) => {}
            (_, Existence::Missing) => {
                problems.push(("error", format!("{entity} does not exist; run `sprag topology apply`")))
            }
            (Entity::Queue { name, is_ordered: true, .. }, Existence::Exists(Some(counts))) if counts.consumers > 0 => {
                // Each lock accounts for one consumer.
                let Locks { is_held, dead, .. } = client.locks(name).await?;
                if counts.consumers > u32::from(is_held) + dead {
                    problems.push(("warning", format!("{entity} has another consumer; sessions require a single one")));
                }
            }
            _ => {}
        }
    }
    client.close().await;
    Ok(problems)
}
