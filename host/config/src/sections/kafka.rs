//! `[kafka.NAME]`, and the keys of a source on Kafka.

use std::{mem, time::Duration};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_kafka::PartitionSet;
use toml::{Spanned, de::DeValue};

use crate::{
    config::Config,
    document::{BAD_VALUE, DUPLICATE, MISSING, Node},
    settings::{
        kafka::{Kafka, KafkaSasl, KafkaSource, KafkaSourceKeys},
        rabbitmq::RabbitSource,
    },
};

/// The keys of [`KafkaSourceKeys`].
pub(super) const SOURCE_KEYS: &[&str] = &["topics", "start", "group", "partitions", "key_format"];
const SASL_KEYS: [&str; 7] = ["username", "password", "token", "token_url", "client_id", "client_secret", "scope"];
const TLS_KEYS: &[&str] = &["ca_files", "certificate_file", "keystore", "truststore"];
const EVENT_HUBS_DOMAINS: [&str; 3] =
    [".servicebus.windows.net:", ".servicebus.usgovcloudapi.net:", ".servicebus.chinacloudapi.cn:"];
const MAX_TOPIC_NAME: usize = 249;

impl Kafka {
    /// Also accepts the forms of Java's `bootstrap.servers`: commas, and a listener's name before each address.
    fn resolve_brokers(&mut self, node: &Node<'_>) {
        for (item, list) in node.get("brokers").items().iter().zip(mem::take(&mut self.brokers)) {
            for entry in list.split(',').map(str::trim) {
                let (listener, address) = entry.split_once("://").unwrap_or(("", entry));
                item.check(BAD_VALUE, check_address(address));
                item.check(BAD_VALUE, self.apply_listener(&listener.to_uppercase()));
                self.brokers.push(address.to_owned());
            }
        }
        let is_event_hubs = |address: &String| EVENT_HUBS_DOMAINS.iter().any(|it| address.to_lowercase().contains(it));
        if self.brokers.iter().any(is_event_hubs) {
            // Microsoft's recommendations. The service answers a larger request by closing the connection.
            self.max_record_size.get_or_insert(1_000_000);
            self.request_timeout.get_or_insert(Duration::from_secs(60));
        }
    }

    /// Java ignores the listener's name, so it may be wrong. It can therefore turn TLS on, but never off.
    fn apply_listener(&mut self, listener: &str) -> Result<(), String> {
        match listener {
            "SASL_SSL" | "SASL_PLAINTEXT" if self.sasl.is_none() => {
                Err(format!("{listener}:// needs a login; set `sasl`"))
            }
            "SSL" | "SASL_SSL" if self.tls == Some(false) => Err(format!("{listener}:// contradicts `tls = false`")),
            "SSL" | "SASL_SSL" => {
                self.tls = Some(true);
                Ok(())
            }
            "PLAINTEXT" | "SASL_PLAINTEXT" if self.uses_tls() => {
                Err(format!("{listener}:// is not encrypted; confirm that with `tls = false`, or remove the prefix"))
            }
            "HTTP" | "HTTPS" | "SB" => {
                Err("this is not a Kafka listener; use the HOST:PORT of `bootstrap.servers`".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn resolve_stores(&mut self, node: &Node<'_>) {
        if node.has("keystore") {
            node.forbid(&["certificate_file"], |key| format!("`{key}` and `keystore` exclude each other; remove one"));
        }
        if !node.has("key_file") {
            node.forbid(&["key_password"], |key| {
                format!("`{key}` needs `key_file`; a `keystore` has its own `password`")
            });
        }
        if let Some(password) = &mut self.key_password {
            password.file = node.get("key_password").secret_file();
        }
        for (key, store) in [("keystore", &mut self.keystore), ("truststore", &mut self.truststore)] {
            let Some(store) = store else { continue };
            store.file = node.document.base.join(&store.file);
            if let Some(password) = &mut store.password {
                password.file = node.get(key).get("password").secret_file();
            }
        }
    }

    /// `config` holds the brokers that precede this one.
    pub(crate) fn resolve(mut self, name: &str, root: &Node<'_>, config: &Config) -> Self {
        let node = root.get("kafka").entry(name);
        for kind in ["servicebus", "rabbitmq"].into_iter().filter(|kind| root.get(kind).names().contains(&name)) {
            node.report(DUPLICATE, format!("[kafka.{name}] and [{kind}.{name}] have the same name; rename one"));
        }
        self.resolve_brokers(&node);
        for (item, topic) in node.get("topics").items().iter().zip(&self.topics) {
            item.check(BAD_VALUE, check_topic(topic.as_str()));
            if config.destinations().chain(config.sources().map(|queue| &queue.name)).any(|other| other == topic) {
                item.report(DUPLICATE, format!("there are two destinations named {topic:?}; rename the other one"));
            }
        }
        if node.has("certificate_file") != node.has("key_file") {
            node.report(MISSING, format!("{} needs both `certificate_file` and `key_file`, or neither", node.label));
        }
        if !self.uses_tls() {
            node.forbid(TLS_KEYS, |key| format!("`{key}` has no effect with `tls = false`"));
        }
        self.resolve_stores(&node);
        self.schema_registry = self.schema_registry.map(|registry| registry.resolve(&node.get("schema_registry")));
        self.sasl = self.sasl.map(|sasl| sasl.resolve(&node.get("sasl")));
        self.ca_files = node.document.paths(&self.ca_files);
        self.certificate_file = self.certificate_file.map(|file| node.document.base.join(file));
        self.key_file = self.key_file.map(|file| node.document.base.join(file));
        self
    }
}

impl KafkaSasl {
    fn resolve(mut self, node: &Node<'_>) -> Self {
        let (required, secret): (&[&str], &str) = match self.mechanism.as_str() {
            "oauth" if node.has("token") => (&["token"], "token"),
            "oauth" => (&["token_url", "client_id", "client_secret"], "client_secret"),
            _ => (&["username", "password"], "password"),
        };
        for key in SASL_KEYS {
            let is_required = required.contains(&key);
            let is_allowed = is_required || (key == "scope" && secret == "client_secret");
            // An environment override may supply a secret when the host runs.
            if is_required && !node.has(key) && !(node.document.is_offline && key == secret) {
                node.report(MISSING, format!("{} needs `{key}` for {:?}", node.label, self.mechanism));
            } else if !is_allowed && node.has(key) {
                node.reject(key, format!("`{key}` does not belong to a login with `{}`", required.join("`, `")));
            }
        }
        if self.token_url.as_deref().is_some_and(|url| !is_private_url(url)) {
            node.reject("token_url", "`token_url` receives the client's secret, so it must begin with https://");
        }
        if self.mechanism != "oauth" {
            node.forbid(&["extensions"], |key| format!("`{key}` needs `mechanism = \"oauth\"`"));
        }
        // RFC 7628, section 3.1.
        let is_name = |name: &str| !matches!(name, "" | "auth") && name.chars().all(|it| it.is_ascii_alphabetic());
        for name in self.extensions.keys().filter(|name| !is_name(name)) {
            node.reject(
                "extensions",
                format!("{name:?} is not a SASL extension; use only letters, without `extension_`"),
            );
        }
        if self.read_secret().is_ok_and(|value| value.contains("LoginModule")) {
            node.reject(
                secret,
                format!("`{secret}` refers to a whole JAAS configuration; supply only the secret in it"),
            );
        }
        self.secret_file = node.get(secret).secret_file();
        self
    }
}

fn is_private_url(url: &str) -> bool {
    let is_loopback = |authority: &str| {
        let host =
            authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(authority, |it| it.0);
        ["localhost", "127.0.0.1", "[::1]"].contains(&host)
    };
    url.starts_with("https://")
        || url.strip_prefix("http://").and_then(|rest| rest.split('/').next()).is_some_and(is_loopback)
}

/// The error does not quote the address, which may be a URL with a password.
fn check_address(address: &str) -> Result<(), &'static str> {
    let is_host = |host: &str| !host.is_empty() && !host.contains(|it: char| it.is_whitespace() || "/@,".contains(it));
    match address.rsplit_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0) => Ok(()),
        _ => Err("write each broker as \"HOST:PORT\", without a login or a path"),
    }
}

fn check_topic(name: &str) -> Result<(), String> {
    let has_legal_characters = name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    if has_legal_characters && name.len() <= MAX_TOPIC_NAME && !matches!(name, "." | "..") {
        return Ok(());
    }
    Err(format!("{name:?} is not the name of a Kafka topic, which has only letters, digits, `.`, `_` and `-`"))
}

/// A single number is refused, because it could also mean a count.
fn read_partitions(node: &Node<'_>) -> Option<PartitionSet> {
    let item_text = |item: &Spanned<DeValue<'_>>| match item.get_ref() {
        DeValue::Integer(number) => Some(number.to_string()),
        other => other.as_str().map(str::to_owned),
    };
    let text = match node.value? {
        DeValue::Array(items) => items.iter().map(item_text).collect::<Option<Vec<_>>>().map(|items| items.join(",")),
        other => other.as_str().map(str::to_owned),
    };
    let text = text.ok_or_else(|| "expected ranges such as \"0-3,8\", or a list such as [0, 1]".to_owned());
    node.check(BAD_VALUE, text.and_then(|text| text.parse()))
}

impl KafkaSourceKeys {
    /// The names in `topic` or `topics`.
    pub(super) fn resolve_topics(&self, node: &Node<'_>, topic: Option<&EntityName>) -> Option<Vec<String>> {
        if let Some(topic) = topic {
            node.forbid(&["topics"], |_| "a source has `topic` or `topics`; list all topics in `topics`".to_owned());
            node.get("topic").check(BAD_VALUE, check_topic(topic.as_str()));
            return Some(vec![topic.to_string()]);
        }
        let Some(topics) = self.topics.as_ref().filter(|topics| !topics.is_empty()) else {
            node.report(MISSING, "a source on Kafka needs `topic`, or at least one name in `topics`");
            return None;
        };
        let list = node.get("topics");
        for (index, topic) in topics.iter().enumerate() {
            list.check(BAD_VALUE, check_topic(topic));
            if topics[..index].contains(topic) {
                list.report(DUPLICATE, format!("`topics` lists {topic:?} twice"));
            }
        }
        Some(topics.clone())
    }

    /// `common` has the keys that a source on RabbitMQ has too.
    pub(super) fn resolve(
        self,
        node: &Node<'_>,
        (transport, topics): (String, Vec<String>),
        endpoint: &EndpointName,
        common: RabbitSource,
        config: &Config,
    ) -> KafkaSource {
        if !node.has("start") {
            let choices = "\"earliest\" for all records of the topic, or \"latest\" for new ones only";
            node.report(MISSING, format!("a source on Kafka needs `start`: {choices}"));
        }
        let group = self.group.unwrap_or_else(|| endpoint.to_string());
        let others = config.endpoints.iter().filter_map(|endpoint| endpoint.kafka.as_ref());
        let in_group = others.filter(|other| other.transport == transport && other.group == group);
        for topic in in_group.flat_map(|other| &other.topics).filter(|topic| topics.contains(topic)) {
            node.report(DUPLICATE, format!("two endpoints read {topic:?} as the group {group:?}; give each its own"));
        }
        KafkaSource {
            transport,
            topics,
            group,
            start: self.start.and_then(|text| node.get("start").check(BAD_VALUE, text.parse())).unwrap_or_default(),
            key_format: self.key_format,
            partitions: read_partitions(&node.get("partitions")),
            session_from: common.selector.and_then(|text| node.get("session_from").check(BAD_VALUE, text.parse())),
            max_backlog: common.max_backlog,
            max_message_size: common.max_message_size,
        }
    }
}

#[cfg(test)]
mod tests {
    use sprag_kafka::StartPosition;

    use super::*;
    use crate::{ConfigError, FILE, document::Document};

    const TEXT: &str = "
[kafka.main]
brokers = ['kafka-1:9092', '[::1]:9092']
topics = ['invoices']
sasl = { mechanism = 'plain', username = 'app', password = 'file:password' }
[[endpoint]]
name = 'billing'
source = { transport = 'main', topic = 'orders', start = 'latest', partitions = '4, 0-1' }
handlers = ['billing']
publish = ['invoices']
inbox = {}
[[endpoint]]
name = 'audit'
handlers = ['audit']
source = { transport = 'main', topic = 'orders', start = '2026-11-29T12:00:00Z', session_from = '$.id' }
";

    fn parse(text: &str) -> Result<Config, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("password"), "hunter2\r\n").unwrap();
        let parsed = Document::new(text, directory.path(), &[]).parse();
        parsed.map_err(|findings| ConfigError { file: FILE.into(), findings }.to_string())
    }

    #[test]
    fn a_source_gets_a_session_queue_and_a_group() {
        let config = parse(TEXT).unwrap();
        let billing = &config.endpoints[0];
        let source = billing.kafka.as_ref().unwrap();
        assert!(billing.source.as_str() == "billing.inbound" && config.has_sessions(billing));
        assert_eq!((source.group.as_str(), source.start), ("billing", StartPosition::Latest));
        assert_eq!(source.partitions.as_ref().unwrap().to_string(), "0-1,4");
        let listed = parse(&TEXT.replace("'4, 0-1'", "[1, 0, '4']")).unwrap();
        assert_eq!(listed.endpoints[0].kafka.as_ref().unwrap().partitions, source.partitions);
        assert!(config.kafka["main"].uses_tls());
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn java_addresses_and_stores_are_accepted() {
        let text = "[kafka.main]\nbrokers = ['SSL://a:1, INTERNAL://b:2']\n";
        let cluster = &parse(text).unwrap().kafka["main"];
        assert!(cluster.brokers == ["a:1", "b:2"] && cluster.uses_tls() && cluster.max_record_size.is_none());
        let config = parse(&format!("{text}keystore = {{ file = 'a.p12', password = 'file:password' }}")).unwrap();
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn event_hubs_gets_its_recommended_limits() {
        let cluster = &parse(&TEXT.replace("kafka-1", "shop.servicebus.windows.net")).unwrap().kafka["main"];
        assert_eq!(
            (cluster.max_record_size, cluster.request_timeout),
            (Some(1_000_000), Some(Duration::from_secs(60)))
        );
    }

    #[test]
    fn mistakes_are_explained_without_secrets() {
        let oauth =
            "'oauth', client_id = 'a', client_secret = 'file:password', token_url = 'http://localhost.example/'";
        for (from, to, expected) in [
            (", start = 'latest'", "", "needs `start`"),
            ("'latest'", "'newest'", "is not earliest, latest, committed, or a time"),
            ("T12:00:00Z", "", "has no time zone"),
            ("'4, 0-1'", "4", "or a list such as [0, 1]"),
            ("'4, 0-1'", "[]", "is not a list of partitions"),
            ("'4, 0-1'", "'3-1'", "is not a list of partitions"),
            ("topic = 'orders', start = 'l", "queue = 'orders', start = 'l", "needs `topic`"),
            ("topic = 'orders'", "topics = []", "at least one name in `topics`"),
            ("topic = 'orders'", "topics = ['a', 'b', 'a']", "lists \"a\" twice"),
            ("topic = 'orders'", "topics = ['orders.*']", "is not the name of a Kafka topic"),
            ("topic = 'orders'", "topic = 'a', topics = ['b']", "list all topics in `topics`"),
            (
                "topic = 'orders', start = '2",
                "topics = ['a', 'orders'], group = 'billing', start = '2",
                "two endpoints",
            ),
            ("'orders'", "'my orders'", "is not the name of a Kafka topic"),
            ("'main', topic", "'mian', topic", "there is no [kafka.mian]; did you mean \"main\"?"),
            ("transport = 'main', ", "", "`start` of a source is for Kafka only"),
            ("session_from = '$.id'", "group = 'billing'", "two endpoints read \"orders\""),
            ("session_from = '$.id'", "session_from = false", "always has sessions"),
            ("session_from = '$.id'", "subscription = 'a'", "a source on Kafka has no `subscription`"),
            ("session_from = '$.id'", "duplicate_window = '1h'", "use the endpoint's `inbox`"),
            ("'kafka-1:9092'", "'kafka-1'", "HOST:PORT"),
            ("'kafka-1:9092'", "'SASL_PLAINTEXT://a:9092'", "confirm that with `tls = false`"),
            ("'kafka-1:9092'", "'https://a:443'", "not a Kafka listener"),
            ("'plain'", "'GSSAPI'", "does not support Kerberos"),
            ("'plain'", "'SCRAM-SHA-512'", "did you mean \"scram-sha-512\"?"),
            ("'plain'", "'plain', extensions = { a = 'b' }", "needs `mechanism = \"oauth\"`"),
            ("'plain'", "'oauth', extensions = { extension_a = 'b' }", "without `extension_`"),
            ("sasl =", "key_password = 'file:password'\nsasl =", "needs `key_file`"),
            ("'kafka-1:9092'", "'SASL_SSL://app:hunter2@a:9092'", "HOST:PORT"),
            ("publish = ['invoices']", "publish = ['refunds']", "`topics` in [kafka.NAME]"),
            ("[kafka.main]", "[[queue]]\nname = 'invoices'\n[kafka.main]", "two destinations named"),
            ("'file:password'", "'hunter2'", "inline secrets are not allowed"),
            ("username = 'app', ", "", "needs `username`"),
            ("sasl =", "schema_registry = 'https://app:hunter2@a'\nsasl =", "the URL has a login"),
            ("sasl =", "schema_registry = 'a:8081'\nsasl =", "expected one URL"),
            ("sasl =", "schema_registry = { url = 'https://a', username = 'app' }\nsasl =", "needs both"),
            ("inbox = {}", "[[endpoint]]\nname = 'rows'\nformat = 'debezium'", "needs a source on Kafka"),
            ("'plain'", "'oauth'", "`username` does not belong"),
            ("'plain', username = 'app', password = 'file:password'", oauth, "must begin with https://"),
            ("topics =", "key_file = 'key.pem'\ntopics =", "needs both"),
            ("topics =", "tls = false\nca_files = ['ca.pem']\ntopics =", "has no effect"),
        ] {
            let error = parse(&TEXT.replace(from, to)).expect_err(to);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{to}: {error}");
        }
    }
}
