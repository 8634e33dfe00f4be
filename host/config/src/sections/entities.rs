//! `[[queue]]` and `[[topic]]`: the entities of the host's engine.

use std::{collections::BTreeMap, path::Path, sync::LazyLock, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use sprag_core::ids::EntityName;
use sprag_embedded::{Correlation, DEFAULT_RULE, FilterSpec, FilterValue, Literal, RuleSpec};
use toml::de::DeValue;

use crate::{
    config::Config,
    document::{BAD_VALUE, DUPLICATE, Document, Node},
    schema::{self, SchemaKey, duration, name, size},
    settings::entities::{Queue, Topic},
    validate::validate,
};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct QueueSection {
    #[serde(flatten)]
    queue: Queue,
    /// Discard a message if the same message id was sent within this window. Default: off.
    #[schemars(transform = duration("20s", "7d"), example = &"10m")]
    duplicate_window: Option<Duration>,
    /// Maximum body size. The preset of an [[ingress]] raises the default to its provider's limit.
    #[schemars(transform = size("1KiB", "100MiB"), extend("default" = "1MiB"))]
    max_message_size: u64,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct TopicSection {
    #[serde(flatten)]
    topic: Topic,
    /// The topic's subscriptions.
    #[schemars(example = json!([{ "name": "billing", "filter": SQL_EXAMPLE }]))]
    subscriptions: Vec<SubscriptionSection>,
}

const SQL_EXAMPLE: &str = "EventTypeId LIKE 'Order%'";

#[derive(Deserialize, JsonSchema)]
struct SubscriptionSection {
    #[serde(flatten)]
    queue: Queue,
    /// A Service Bus SQL filter, or a table for a correlation filter, whose values must all match case-sensitively.
    /// Default: all messages.
    #[schemars(example = SQL_EXAMPLE)]
    filter: Option<Filter>,
    /// Alternative to `filter`. Matching rules without an action deliver one copy in total; each matching rule with an
    /// action delivers another.
    #[schemars(example = json!([{ "name": "big", "filter": "total > 1000", "action": "SET priority = 'high'" }]))]
    rules: Vec<RuleSection>,
}

#[derive(Deserialize, JsonSchema)]
struct RuleSection {
    /// Rule name: at most 50 characters, without / \ ? # @.
    #[schemars(transform = name, example = &"big")]
    name: String,
    /// A SQL or correlation filter. Default: all messages.
    #[schemars(example = &"total > 1000")]
    filter: Option<Filter>,
    /// Modify the copy with `SET name = value` and `REMOVE name`. The copy gets a `RuleName` property.
    #[schemars(example = &"SET priority = 'high'; REMOVE note")]
    action: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(with = "CorrelationKeys", extend("type" = ["string", "object"]))]
#[expect(clippy::large_enum_variant, reason = "it exists only while the file is read")]
enum Filter {
    Sql(String),
    Correlation(#[serde(with = "CorrelationKeys")] Correlation),
}

#[derive(Deserialize, JsonSchema)]
#[serde(remote = "Correlation")]
struct CorrelationKeys {
    /// Message id.
    #[schemars(example = &"order-1")]
    message_id: Option<String>,
    /// Session id.
    #[schemars(example = &"customer-1")]
    session_id: Option<String>,
    /// Subject (label).
    #[schemars(example = &"OrderPlaced")]
    subject: Option<String>,
    /// Content type.
    #[schemars(example = &"application/json")]
    content_type: Option<String>,
    /// Correlation id.
    #[schemars(example = &"order-1")]
    correlation_id: Option<String>,
    /// Destination address.
    #[schemars(example = &"billing")]
    to: Option<String>,
    /// Reply address.
    #[schemars(example = &"answers")]
    reply_to: Option<String>,
    /// Reply session id.
    #[schemars(example = &"customer-1")]
    reply_to_session_id: Option<String>,
    /// Application properties: strings, numbers or booleans.
    #[serde(skip_deserializing)]
    #[schemars(with = "BTreeMap<String, ()>", extend("additionalProperties" = { "type": PROPERTY_TYPES }))]
    #[schemars(example = json!({ "EventTypeId": "OrderPlaced", "total": 3 }))]
    properties: BTreeMap<String, FilterValue>,
    #[serde(skip)]
    literals: BTreeMap<String, Literal>,
}

const PROPERTY_TYPES: [&str; 3] = ["string", "number", "boolean"];

/// A queue with every key at its default.
///
/// A connector's source adds one while the file is being resolved, so the defaults come from this section's schema alone.
pub fn default_queue(name: &str) -> Queue {
    static SCHEMA: LazyLock<Value> = LazyLock::new(schema::derive::<QueueSection>);
    static DEFAULT: LazyLock<Queue> = LazyLock::new(|| {
        const TEXT: &str = "{ name = 'q' }";
        let document = Document::new(TEXT, Path::new("."), &[]);
        let table = DeValue::parse(TEXT).expect("the text is valid TOML").into_inner();
        let node = Node::root(&document, &table);
        let values = validate(&node, SchemaKey::root(&SCHEMA)).expect("the text is a table");
        QueueSection::deserialize(values).expect("only `name` is required").resolve(&node)
    });
    Queue { name: name.into(), ..DEFAULT.clone() }
}

impl QueueSection {
    pub(crate) fn resolve(self, node: &Node<'_>) -> Queue {
        if self.queue.name.as_str().contains('/') {
            let reason = "which separates a topic from its subscription";
            node.reject("name", format!("the queue name {:?} must not contain `/`, {reason}", self.queue.name));
        }
        Queue {
            duplicate_window: self.duplicate_window,
            max_message_size: self.max_message_size,
            has_sessions_key: node.has("requires_session"),
            has_size_key: node.has("max_message_size"),
            ..self.queue
        }
    }
}

impl TopicSection {
    pub(crate) fn resolve(mut self, node: &Node<'_>) -> Topic {
        for (node, section) in node.get("subscriptions").items().iter().zip(self.subscriptions) {
            self.topic.subscriptions.push(section.resolve(node, &self.topic.name));
        }
        Topic { has_size_key: node.has("max_message_size"), ..self.topic }
    }
}

impl SubscriptionSection {
    fn resolve(self, node: &Node<'_>, topic: &EntityName) -> Queue {
        if node.has("filter") && node.has("rules") {
            let text = "a subscription has `filter` or `rules`, not both; the filter can be one of the rules";
            node.reject("filter", text);
        }
        let mut rules: Vec<RuleSpec> = Vec::new();
        for (item, RuleSection { name, filter, action }) in node.get("rules").items().iter().zip(self.rules) {
            if rules.iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
                node.get("rules").report(DUPLICATE, format!("there are two rules named {name:?}"));
            }
            let rule = RuleSpec { action: action.map(Into::into), ..RuleSpec::new(DEFAULT_RULE, FilterSpec::All) };
            check_rule(item, "action", &rule);
            check_rule(item, "name", &RuleSpec::new(name.as_str(), FilterSpec::All));
            rules.push(RuleSpec { name, filter: filter.map_or(FilterSpec::All, |it| it.resolve(item)), ..rule });
        }
        let name = format!("{topic}/{}", self.queue.name).into();
        let filter = self.filter.map(|filter| filter.resolve(node));
        Queue { name, filter, rules, has_sessions_key: node.has("requires_session"), ..self.queue }
    }
}

impl Filter {
    fn resolve(self, parent: &Node<'_>) -> FilterSpec {
        let filter = match self {
            Self::Sql(text) => FilterSpec::Sql(text),
            Self::Correlation(mut correlation) => {
                let node = parent.get("filter").get("properties");
                let property = |name: &str| Some((name.to_owned(), read_property(&node.entry(name), name)?));
                correlation.properties = node.names().into_iter().filter_map(property).collect();
                if correlation == Correlation::default() {
                    parent.reject("filter", "an empty filter matches all messages; remove it");
                    return FilterSpec::All;
                }
                FilterSpec::Correlation(Box::new(correlation))
            }
        };
        check_rule(parent, "filter", &RuleSpec::new(DEFAULT_RULE, filter.clone()));
        filter
    }
}

/// Reads the TOML value itself, because JSON cannot hold `inf` or integers beyond 64 bits.
fn read_property(node: &Node<'_>, name: &str) -> Option<FilterValue> {
    Some(match node.value? {
        DeValue::String(text) => FilterValue::Text(text.to_string()),
        DeValue::Boolean(flag) => FilterValue::Bool(*flag),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_or_else(|_| FilterValue::Text(number.to_string()), FilterValue::Int),
        DeValue::Float(number) => FilterValue::Double(node.check(BAD_VALUE, number.as_str().parse())?),
        _ => {
            node.report(BAD_VALUE, format!("`{name}` in `properties` of a filter must be a string, number or boolean"));
            return None;
        }
    })
}

fn check_rule(node: &Node<'_>, key: &str, rule: &RuleSpec) {
    if let Err(error) = rule.validate() {
        node.reject(key, format!("`{key}`, at character {}: {}", error.position, error.problem));
    }
}

/// Checks that entity names are unique and that forwarding targets exist.
pub(crate) fn check_names(root: &Node<'_>, config: &Config) {
    let mut names = std::collections::BTreeSet::new();
    let mut declare = |node: &Node<'_>, name: &EntityName| {
        if !names.insert(name.clone()) {
            node.get("name").report(DUPLICATE, format!("there are two entities named {name:?}"));
        }
    };
    for (node, queue) in root.get("queue").items().iter().zip(&config.queues) {
        declare(node, &queue.name);
        check_forwarding(node, queue, config);
    }
    for (node, topic) in root.get("topic").items().iter().zip(&config.topics) {
        declare(node, &topic.name);
        for (node, subscription) in node.get("subscriptions").items().iter().zip(&topic.subscriptions) {
            declare(node, &subscription.name);
            check_forwarding(node, subscription, config);
        }
    }
}

fn check_forwarding(node: &Node<'_>, queue: &Queue, config: &Config) {
    let Queue { name, forward_to, forward_dead_letters_to, .. } = queue;
    for (key, target) in [("forward_to", forward_to), ("forward_dead_letters_to", forward_dead_letters_to)] {
        let Some(target) = target else { continue };
        if target == name {
            node.reject(key, format!("`{key}` of {name:?} names itself"));
        } else if config.topics.iter().flat_map(|topic| &topic.subscriptions).any(|it| it.name == *target) {
            let rule = "messages can only be forwarded to queues and topics";
            node.reject(key, format!("`{key}` names the subscription {target:?}; {rule}"));
        } else {
            check_entity(&node.get(key), target, config.entities());
        }
    }
    if forward_to.is_some() && queue.requires_session {
        let fix = "remove `forward_to` or `requires_session`";
        node.reject("forward_to", format!("{name:?} requires sessions, so it cannot forward: {fix}"));
    }
}

/// Reports `name` unless it is among `known`.
pub(crate) fn check_entity<'a>(node: &Node<'_>, name: &EntityName, known: impl Iterator<Item = &'a EntityName>) {
    let (kind, fix) = match name.as_str().split_once('/') {
        Some((topic, name)) => {
            ("subscription", format!("add {{ name = {name:?} }} to the subscriptions of topic {topic:?}"))
        }
        None => ("queue", format!("add [[queue]] name = {name:?}")),
    };
    let known: Vec<&str> = known.map(EntityName::as_str).collect();
    node.check_reference(name.as_str(), &known, &format!("there is no {kind} {name:?}"), &fix);
}
