//! `[rabbitmq.NAME]`, and the keys of a source on RabbitMQ.

use std::collections::BTreeMap;

use sprag_core::{format::PublishFormat, ids::EntityName};
use sprag_rabbitmq::Url;

use crate::{
    config::Config,
    document::{BAD_VALUE, DUPLICATE, MISSING, Node, SECRET},
    settings::{
        endpoint::Endpoint,
        rabbitmq::{Binding, Exchange, RabbitMq, RabbitSource},
        source::Topology,
    },
};

/// The keys of [`RabbitSource`].
pub(super) const SOURCE_KEYS: &[&str] = &["session_from", "max_backlog", "max_message_size", "queue_type", "bindings"];

impl RabbitMq {
    /// `config` holds the brokers that precede this one.
    pub(crate) fn resolve(mut self, name: &str, root: &Node<'_>, config: &Config) -> Self {
        let node = root.get("rabbitmq").entry(name);
        if root.get("servicebus").names().contains(&name) {
            node.report(DUPLICATE, format!("[rabbitmq.{name}] and [servicebus.{name}] have the same name; rename one"));
        }
        if !node.document.is_offline {
            node.get("url").check(SECRET, Url::parse(&self.url));
        }
        if self.heartbeat.subsec_nanos() != 0 {
            node.reject("heartbeat", format!("`heartbeat` in {} must be a whole number of seconds", node.label));
        }
        let mut names: Vec<EntityName> = config.destinations().cloned().collect();
        names.extend(config.sources().map(|queue| queue.name.clone()));
        for (item, exchange) in node.get("exchanges").items().iter().zip(&mut self.exchanges) {
            if names.contains(&exchange.name) {
                let fix = "choose another `name`, and set `exchange` to the name on RabbitMQ";
                let text = format!("there are two destinations named {:?}; {fix}", exchange.name);
                item.get("name").report(DUPLICATE, text);
            }
            names.push(exchange.name.clone());
            exchange.resolve(item);
        }
        Self { url_file: node.get("url").secret_file(), ca_files: node.document.paths(&self.ca_files), ..self }
    }
}

impl Exchange {
    fn resolve(&mut self, node: &Node<'_>) {
        if !node.has("exchange") {
            self.exchange = self.name.to_string();
        }
        check_short_string(&node.get("exchange"), &self.exchange);
        infer_type(node, &self.exchange, &mut self.kind);
        if let Some(template) = self.template.as_deref().or(self.exchange.is_empty().then_some(self.name.as_str())) {
            self.routing_key = node.get("routing_key").check(BAD_VALUE, template.parse()).unwrap_or_default();
        }
    }
}

impl Endpoint {
    /// No format suits all of RabbitMQ's consumers, and some drop a message in the wrong one without an error.
    pub(crate) fn check_publish_format(&mut self, node: &Node<'_>, brokers: &BTreeMap<String, RabbitMq>) {
        // On NimBus's topology the format also applies to the endpoint's own topic, which needs the default.
        if self.has_publish_format || self.remote.as_ref().is_some_and(|it| it.topology == Topology::Nimbus) {
            return;
        }
        let mut names = brokers.values().flat_map(|broker| &broker.exchanges).map(|exchange| &exchange.name);
        let Some(exchange) = names.find(|name| self.publish.as_ref().is_none_or(|list| list.contains(name))) else {
            return;
        };
        self.lacks_publish_format = true;
        if !node.document.is_for_upgrade {
            let text = format!(
                "{} may publish to the RabbitMQ exchange {exchange:?}, so it needs `publish_format`; set the format \
                 that the consumers read, one of {}, or give it a `publish` list without exchanges. \
                 publish_format = \"plain\" sends the body unchanged, but BareWire and MassTransit need their own \
                 formats",
                node.label,
                PublishFormat::NAMES.join(", ")
            );
            node.report(MISSING, text);
        }
    }
}

impl RabbitSource {
    pub(crate) fn resolve(mut self, node: &Node<'_>, transport: String, queue: &str, config: &Config) -> Self {
        check_short_string(&node.get("queue"), queue);
        let mut others = config.endpoints.iter().filter_map(|endpoint| endpoint.rabbitmq.as_ref());
        if others.any(|other| other.transport == transport && other.queue == queue) {
            let advice = "each would get only some of its messages; bind a queue for each to the same exchange";
            node.report(DUPLICATE, format!("two endpoints read {queue:?}, so {advice}"));
        }
        let exchanges = config.rabbitmq.get(&transport).map_or(&[][..], |broker| &broker.exchanges);
        for (item, binding) in node.get("bindings").items().iter().zip(&mut self.bindings) {
            binding.resolve(item, exchanges);
        }
        let session_from =
            self.selector.as_ref().and_then(|text| node.get("session_from").check(BAD_VALUE, text.parse()));
        Self { transport, queue: queue.into(), session_from, has_queue_type_key: node.has("queue_type"), ..self }
    }
}

impl Binding {
    fn resolve(&mut self, node: &Node<'_>, exchanges: &[Exchange]) {
        check_short_string(&node.get("exchange"), &self.exchange);
        check_short_string(&node.get("routing_key"), &self.routing_key);
        infer_type(node, &self.exchange, &mut self.kind);
        if let Some(Exchange { exchange, kind, .. }) = exchanges.iter().find(|it| it.exchange == self.exchange) {
            if node.has("type") && *kind != self.kind {
                node.reject(
                    "type",
                    format!("{exchange:?} has the type {kind:?} in `exchanges`; set `type` only there"),
                );
            }
            self.kind.clone_from(kind);
        }
        if self.kind == "direct" && !node.has("routing_key") {
            node.reject(
                "exchange",
                format!("a binding to the direct exchange {:?} needs `routing_key`", self.exchange),
            );
        }
    }
}

/// MassTransit and NServiceBus declare a fanout exchange `Namespace:Type`, and fail if it exists with another type.
fn infer_type(node: &Node<'_>, exchange: &str, kind: &mut String) {
    if !node.has("type") && exchange.contains(':') {
        "fanout".clone_into(kind);
    }
}

fn check_short_string(node: &Node<'_>, text: &str) {
    if text.len() > 255 || text.contains(char::is_control) {
        node.report(BAD_VALUE, format!("{}: use at most 255 bytes, without control characters", node.subject));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{ConfigError, FILE, Mode, StoreRef, document::Document};

    const TEXT: &str = "
[host]
engine = 'db'
[store.db]
kind = 'postgres'
url = 'file:database'
[rabbitmq.main]
url = 'file:broker'
exchanges = [{ name = 'orders', type = 'fanout' }, { name = 'replies', exchange = '' }]
[[endpoint]]
name = 'orders'
source = { queue = 'orders', transport = 'main', session_from = '$.id', bindings = [{ exchange = 'orders' }] }
handlers = ['orders']
publish = ['orders', 'audit.inbound']
publish_format = 'plain'
inbox = {}
[[endpoint]]
name = 'audit'
source = { queue = 'log', transport = 'main', lock_duration = '2s', session_from = false }
handlers = ['log']
publish = []
";

    fn parse(text: &str, is_offline: bool) -> Result<Config, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("database"), "postgres://user:hunter2@localhost/db").unwrap();
        std::fs::write(directory.path().join("broker"), "amqp://user:hunter2@localhost\r\n").unwrap();
        let document = Document { is_offline, ..Document::new(text, directory.path(), &[]) };
        document.parse().map_err(|findings| ConfigError { file: FILE.into(), findings }.to_string())
    }

    #[test]
    fn a_source_gets_a_queue_and_the_engines_store() {
        for is_offline in [false, true] {
            let config = parse(TEXT, is_offline).unwrap();
            let [orders, audit] = &config.endpoints[..] else { panic!("expected two endpoints") };
            assert_eq!((orders.source.as_str(), &orders.store), ("orders.inbound", &StoreRef::Named("db".into())));
            assert!(orders.remote.is_none() && orders.inbox_beside().is_none());
            assert!(config.has_sessions(orders) && !config.has_sessions(audit));
            assert_eq!(config.source_of(audit).unwrap().lock_duration, Duration::from_secs(2));
            assert_eq!(orders.rabbitmq.as_ref().unwrap().bindings[0].kind, "fanout");
            assert!(config.source_of(audit).unwrap().dead_letter_on_expiry);
            assert_eq!(audit.inbox.as_ref().unwrap().mode, Mode::Lease);
            let routes = config.rabbitmq["main"].exchanges.iter().map(|it| (&*it.exchange, it.routing_key.clone()));
            assert!(routes.eq([("orders", "{type}".parse().unwrap()), ("", "replies".parse().unwrap())]));
            assert!(!format!("{config:?}").contains("hunter2"));
            let implicit = config.with_folder("shop".as_ref()).endpoints.remove(2);
            assert!(implicit.store.name() == "db" && implicit.inbox_beside().is_none());
        }
    }

    #[test]
    fn an_exchange_named_after_a_dotnet_type_is_a_fanout() {
        let bindings =
            "{ exchange = 'Shop:Placed' }, { exchange = 'Shop:Paid', type = 'topic' }, { exchange = 'shop' }";
        let text =
            TEXT.replace("{ exchange = 'orders' }", bindings).replace("exchange = ''", "exchange = 'Shop:Reply'");
        let config = parse(&text, false).unwrap();
        let kinds = config.endpoints[0].rabbitmq.as_ref().unwrap().bindings.iter().map(|it| &it.kind);
        assert_eq!(Vec::from_iter(kinds), ["fanout", "topic", "topic"]);
        assert_eq!(config.rabbitmq["main"].exchanges[1].kind, "fanout");
    }

    #[test]
    fn an_endpoint_that_may_publish_to_an_exchange_states_its_format() {
        let choices =
            "one of plain, cloudevents, cloudevents-binary, nimbus, barewire, masstransit, nservicebus, wolverine";
        for (from, to, endpoint, exchange) in [
            ("publish_format = 'plain'", "", "orders", "orders"),
            ("publish = []", "", "audit", "orders"),
            ("publish = []", "publish = ['replies']", "audit", "replies"),
        ] {
            for is_offline in [false, true] {
                let error = parse(&TEXT.replace(from, to), is_offline).unwrap_err();
                let expected = format!("{endpoint:?} may publish to the RabbitMQ exchange {exchange:?}");
                assert!(error.contains(&expected) && error.contains(choices), "{error}");
                assert_eq!(error.lines().count(), 1, "{error}");
            }
        }
        for keys in ["publish = ['orders.inbound']", "publish_format = 'barewire'"] {
            assert!(!parse(&TEXT.replace("publish = []", keys), false).unwrap().endpoints[1].lacks_publish_format);
        }
    }

    #[test]
    fn mistakes_are_explained_without_secrets() {
        let long = format!("'{}'", "é".repeat(128));
        for (from, to, expected) in [
            ("engine = 'db'", "engine = 'dv'", "there is no [store.dv]; did you mean \"db\"?"),
            ("'postgres'", "'sqlserver'", "must name a store with kind = \"postgres\""),
            ("[host]", "[embedded]\n[host]", "[embedded] requires the embedded engine"),
            ("inbox = {}", "store = 'embedded'", "cannot use the embedded store"),
            ("[host]", "[host]\nmax_size = '1GiB'", "limits only the embedded engine"),
            ("inbox = {}", "store = 'memory'", "keeps its records in this host only"),
            ("file:broker", "amqp://user:hunter2@localhost", "inline secrets are not allowed"),
            ("file:broker", "file:database", "`url` in [rabbitmq.main]"),
            ("exchanges =", "heartbeat = '1500ms'\nexchanges =", "whole number of seconds"),
            ("'main', lock", "'mian', lock", "there is no [rabbitmq.mian]; did you mean \"main\"?"),
            ("transport = 'main', session", "session", "`session_from` of a source is for RabbitMQ and Kafka only"),
            ("lock_duration = '2s'", "requires_session = true", "set `session_from`"),
            (", session_from = false", "", "a source on RabbitMQ needs `session_from`"),
            ("session_from = false", "session_from = true", "expected a quoted string or false, not true"),
            ("queue = 'log'", "topic = 'log'", "needs `queue`"),
            ("'log'", "'orders'", "two endpoints read \"orders\""),
            ("'log'", long.as_str(), "at most 255 bytes"),
            ("'replies'", "'orders'", "two destinations named \"orders\""),
            ("'replies'", "'audit.inbound'", "that name is taken"),
            ("'audit'", "'a/b'", "must not contain `/`"),
            ("'audit.inbound'", "'invoices'", "or add it to `exchanges`"),
            ("exchange = ''", "routing_key = '{type'", "unmatched braces"),
            ("'fanout'", "'direct'", "needs `routing_key`"),
            ("exchange = 'orders'", "exchange = 'orders', type = 'topic'", "has the type \"fanout\""),
            ("$.id", "$.items[*]", "is not a JSON path to a single value"),
        ] {
            let error = parse(&TEXT.replace(from, to), false).expect_err(to);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{to}: {error}");
        }
    }
}
