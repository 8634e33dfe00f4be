use std::{path::Path, time::Duration};

use sprag_core::ids::EntityName;

use super::{document::Document, file::root_key, schema::SchemaKey, variables::Variable, *};

fn parse_in(text: &str, base: &Path) -> Result<Config, String> {
    parse::parse(text, base).map_err(|findings| ConfigError { file: FILE.into(), findings }.to_string())
}

fn wrong(text: &str) -> String {
    parse_in(text, Path::new(".")).unwrap_err()
}

pub(crate) fn right(text: &str) -> Config {
    parse_in(text, Path::new("/somewhere")).unwrap()
}

const SHOP: &str = r#"
[[topic]]
name = "shop"
subscriptions = [{ name = "billing", requires_session = true, filter = "EventTypeId LIKE 'Order%'" }]

[[queue]]
name = "invoices"

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "billing" }
handlers = ["payment"]
inbox = { retention = "7d" }
retry = { strategy = "linear", base = "1s", rules = [{ kind = "timeout", attempts = 2 }] }
publish = ["invoices"]

[handler.payment]
config = { currency = "EUR", rate = 3 }
grant = ["state", "http:api.example.com"]
ca_files = ["partner.pem"]
limits = { time = "5s", memory = "64MiB", http_requests = 2 }
"#;

#[test]
fn the_example_of_the_contract_means_what_it_says() {
    let config = right(SHOP);
    let endpoint = &config.endpoints[0];
    assert_eq!(endpoint.source.as_str(), "shop/billing");
    assert_eq!((endpoint.concurrency, endpoint.max_batch), (None, 256));
    let retry = endpoint.retry.as_ref().expect("a retry");
    assert_eq!(retry.schedule.base, Duration::from_secs(1));
    assert_eq!(retry.schedule.attempts, 5);
    let rule = retry.rules[0].schedule.as_ref().expect("a schedule");
    assert_eq!((rule.attempts, rule.base), (2, Duration::from_secs(1)), "what a rule leaves out comes from the policy");
    let handler = config.handler(&"payment".into());
    assert_eq!((handler.limits.memory, handler.limits.http_requests), (64 << 20, 2));
    assert_eq!(handler.grant, ["state", "http:api.example.com"]);
    assert_eq!(handler.authorities, [Path::new("/somewhere/partner.pem")]);
    let expected = [("currency".to_owned(), "EUR".to_owned()), ("rate".to_owned(), "3".to_owned())];
    assert_eq!(handler.config, Some(expected.into()));
    assert_eq!(config.host.data, Path::new("/somewhere/.sprag"));
    assert_eq!(config.host.console.to_string(), "127.0.0.1:8080");
}

#[test]
fn reserved_keys_keep_their_released_error_code() {
    let findings = wrong(
        r#"
tokens = 1
host = { tls = 1, backup = 1 }
oidc = { client_id = 1 }
embedded = { websockets = 1 }
queue = [{ name = "q", auto_delete_on_idle = 1, partitioned = 1 }]
topic = [{ name = "t", auto_delete_on_idle = 1, partitioned = 1, subscriptions = [{ name = "s", auto_delete_on_idle = 1 }] }]
"#,
    );
    assert_eq!(findings.matches("is not supported; remove it [SPR0103]").count(), 10, "{findings}");
}

#[test]
fn a_key_of_the_other_webhook_section_names_that_section() {
    for (section, key, advice) in [
        ("webhook", "verify", "it is a key of [[ingress]], which receives webhooks"),
        ("webhook", "entity", "it is a key of [[ingress]]"),
        ("webhook", "types", "it is a key of [[ingress]]"),
        ("ingress", "url", "it is a key of [[webhook]], which sends notifications"),
        ("ingress", "ca_files", "it is a key of [[webhook]]"),
        ("webhook", "signal", "did you mean `signals`?"),
        ("queue", "verify", "valid keys: "),
    ] {
        let findings = wrong(&format!("[[{section}]]\nname = 'a'\n{key} = 'b'"));
        let expected = format!("unknown key `{key}` in [[{section}]] \"a\"; {advice}");
        assert!(findings.contains(&expected), "{findings}");
    }
}

#[test]
fn each_mistake_has_one_clear_message_with_its_place() {
    for (text, expected) in [
        (
            "[host]\nconsol = \"x\"\n",
            "sprag.toml:2:1: unknown key `consol` in [host]; did you mean `console`? [SPR0102]",
        ),
        ("[hots]\n", "sprag.toml:1:2: unknown key `hots` in the file; did you mean `host`? [SPR0102]"),
        (
            "[host]\nshutdown_grace = 30\n",
            "sprag.toml:2:18: `shutdown_grace` in [host]: expected a quoted string, not the number 30, such as \"30s\" [SPR0104]",
        ),
        ("[host]\nshutdown_grace = \"30\"\n", "is not a duration such as"),
        ("[host]\nshutdown_grace = \"2h\"\n", "\"2h\" is not between 0s and 1h"),
        ("[host]\nmax_size = \"1KiB\"\n", "\"1KiB\" is not between 16MiB and 16TiB"),
        ("[host]\nmax_size = \"64m\"\n", "is not a size such as"),
        ("[host]\nwatch = \"yes\"\n", "expected true or false, not a value of type string"),
        ("[host]\nconsole = \"8080\"\n", "is not an address such as"),
        ("[host]\nconsole = \"0.0.0.0:8080\"\n", "can be reached from other machines"),
        (
            "[host]\ncontrol_key = \"hunter2\"\n",
            "inline secrets are not allowed; use \"env:NAME\" or \"file:PATH\" [SPR0108]",
        ),
        (
            "[host]\ncontrol_key = \"env:SPRAG_TEST_NOT_SET\"\n",
            "the environment variable SPRAG_TEST_NOT_SET is not set",
        ),
        ("[plugins]\nurl = \"x\"\n", "sprag.toml:1:2: unknown key `plugins` in the file; valid keys: host, "),
        ("[embedded]\nlisten = \"on\"\n", "\"on\" is neither an address such as \"127.0.0.1:5672\" nor \"off\""),
        ("[embedded]\nlisten = \"0.0.0.0:5672\"\n", "without encryption"),
        (
            "[embedded]\nlisten = \"0.0.0.0:5672\"\nplain_beyond_loopback = true\n",
            "[embedded] has no `keys`, so anyone who can reach 0.0.0.0:5672 could read and send messages; add a key [SPR0105]",
        ),
        ("[embedded]\nadministration = \"0.0.0.0:5300\"\n", "listen on loopback behind a TLS proxy"),
        (
            "[embedded]\nadministration = \"0.0.0.0:5300\"\ntls = { listen = \"127.0.0.1:5671\", certificate = \"c.pem\", key = \"k.pem\" }\n",
            "list the accepted host names in `administration_names`",
        ),
        ("[embedded]\nkeys = [{ name = \"k\", key = \"hunter2\" }]\n", "inline secrets are not allowed"),
        (
            "[embedded]\nkeys = [{ name = \"k\", key = \"env:HOME\", rights = [\"read\"] }]\n",
            "\"read\" is not one of send, listen, manage",
        ),
        ("[embedded]\nlink_idle = \"0s\"\n", "\"0s\" is not between 1s and 3650d"),
        ("[embedded]\ntls = { listen = \"127.0.0.1:5671\" }\n", "needs `certificate`"),
        ("[[queue]]\nname = \"q\"\nmax_delivery_count = 0\n", "0 is not between 1 and 2000"),
        ("[[queue]]\nrequires_session = true\n", "[[queue]] needs `name`, for instance name = \"orders\" [SPR0105]"),
        (
            "[[queue]]\nname = \"a\"\n[[queue]]\nname = \"a\"\n",
            "sprag.toml:4:8: there are two entities named \"a\" [SPR0107]",
        ),
        ("[[queue]]\nname = \"a\\u0007\"\n", "has control characters"),
        (
            "[[queue]]\nname = \"q\"\nforward_too = \"r\"\n",
            "sprag.toml:3:1: unknown key `forward_too` in [[queue]] \"q\"; did you mean `forward_to`? [SPR0102]",
        ),
        (
            "[[queue]]\nname = \"q\"\nstatus = \"send-disable\"\n",
            "\"send-disable\" is not one of active, disabled, send-disabled, receive-disabled; did you mean \"send-disabled\"?",
        ),
        ("[[queue]]\nname = \"q\"\nmax_size = \"1B\"\n", "\"1B\" is not between 1KiB and 16TiB"),
        (
            "[[queue]]\nname = \"q\"\nforward_to = \"q\"\n",
            "sprag.toml:3:14: `forward_to` of \"q\" names itself [SPR0104]",
        ),
        (
            "[[queue]]\nname = \"orders\"\n[[queue]]\nname = \"q\"\nforward_dead_letters_to = \"order\"\n",
            "sprag.toml:5:27: there is no queue \"order\"; did you mean \"orders\"? [SPR0106]",
        ),
        (
            "[[queue]]\nname = \"q\"\nforward_to = \"t/s\"\n[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\" }]\n",
            "`forward_to` names the subscription \"t/s\"; messages can only be forwarded to queues and topics",
        ),
        (
            "[[queue]]\nname = \"r\"\n[[queue]]\nname = \"q\"\nforward_to = \"r\"\nrequires_session = true\n",
            "\"q\" requires sessions, so it cannot forward",
        ),
        (
            "[[queue]]\nname = \"r\"\n[[queue]]\nname = \"q\"\nforward_to = \"r\"\n[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\n",
            "sprag.toml:8:10: endpoint \"e\" would receive no messages: its source forwards its messages [SPR0104]",
        ),
        ("[[topic]]\nname = \"t\"\nforward_to = \"q\"\n", "unknown key `forward_to` in [[topic]] \"t\""),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", filter = \"a = \" }]\n",
            "sprag.toml:3:41: `filter`, at character 5: ",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", filter = 3 }]\n",
            "`filter` in `subscriptions` of [[topic]] \"t\" \"s\": expected a string such as \"EventTypeId LIKE 'Order%'\", or a table, not the number 3",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", filter = { subjct = \"x\" } }]\n",
            "unknown key `subjct` in `filter` of `subscriptions` of [[topic]] \"t\" \"s\"; did you mean `subject`?",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", filter = {} }]\n",
            "an empty filter matches all messages",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", filter = { properties = { a = [1] } } }]\n",
            "`a` in `properties` of a filter must be a string, number or boolean",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", filter = \"a = 1\", rules = [{ name = \"r\" }] }]\n",
            "a subscription has `filter` or `rules`, not both",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", rules = [{ name = \"r\" }, { name = \"R\" }] }]\n",
            "there are two rules named \"R\" [SPR0107]",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", rules = [{ filter = \"a = 1\" }] }]\n",
            "needs `name`, for instance name = \"big\"",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", rules = [{ name = \"r\", action = \"a = 1\" }] }]\n",
            "`action`, at character 1: ",
        ),
        (
            "[[topic]]\nname = \"t\"\nsubscriptions = [{ name = \"s\", rules = [{ name = \"a/b\" }] }]\n",
            "invalid rule name \"a/b\"",
        ),
        ("[queue]\nname = \"a\"\n", "write [[queue]], not a value of type table"),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"order\" }\n[[queue]]\nname = \"orders\"\n",
            "there is no queue \"order\"; did you mean \"orders\"? [SPR0106]",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { topic = \"t\", subscription = \"s\" }\n",
            "there is no subscription \"t/s\"; add { name = \"s\" } to the subscriptions of topic \"t\"",
        ),
        ("[[endpoint]]\nname = \"e\"\nsource = { topic = \"t\" }\n", "a source must be { queue = NAME } or"),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\nretry = { strategy = \"exponental\" }\n[[queue]]\nname = \"q\"\n",
            "did you mean \"exponential\"?",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\nretry = { base = \"10m\" }\n[[queue]]\nname = \"q\"\n",
            "`max` of a retry is shorter than its `base`",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\nretry = { rules = [{ attempts = 1 }] }\n[[queue]]\nname = \"q\"\n",
            "needs at least one of",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\npublish = [\"nowhere\"]\n[[queue]]\nname = \"q\"\n",
            "there is no queue \"nowhere\"; add [[queue]]",
        ),
        (
            "[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\ninbox = { lease = \"5s\" }\n",
            "sprag.toml:6:19: `lease` of an inbox requires `mode = \"lease\"` [SPR0104]",
        ),
        (
            "[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\ninbox = { mode = \"lease\", lease = \"0s\" }\n",
            "\"0s\" is not between 1s and 1d",
        ),
        (
            "[[queue]]\nname = \"q\"\nrequires_session = true\n[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\ninbox = { mode = \"lease\" }\n",
            "sprag.toml:5:8: endpoint \"e\" has a source with sessions, which already prevent concurrent duplicates",
        ),
        (
            "[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\ninbox = { retention = \"0s\" }\n",
            "\"0s\" is not between 1m and 3650d",
        ),
        (
            "[store.a]\nkind = \"postgres\"\nurl = \"env:HOME\"\ninbox_table = \"InboxMessages\"\n",
            "`inbox_table` of [store.a] is for another kind of store",
        ),
        (
            "[store.a]\nkind = \"postgres\"\nurl = \"env:HOME\"\nsql_as_store = true\n",
            "`sql_as_store` of [store.a] is for another kind of store",
        ),
        ("[handler.a]\ngrant = [\"stat\"]\n", "unknown grant \"stat\"; did you mean \"state\"?"),
        (
            "[handler.a]\ngrant = [\"http://api.example.com/v1\"]\n",
            "the grant \"http://api.example.com/v1\": expected a host, not a URL: \"http:api.example.com\"",
        ),
        ("[handler.a]\ngrant = [\"http\"]\n", "unknown grant \"http\"; "),
        ("[handler.a]\ngrant = [\"sql\"]\n", "unknown grant \"sql\""),
        (
            "[handler.a]\ngrant = [\"sql:main\"]\n",
            "no endpoint that runs it has store = \"main\" with inbox = { mode = \"transaction\" }",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\nstore = \"a\"\ninbox = { mode = \"transaction\" }\n[[queue]]\nname = \"q\"\n[store.a]\nkind = \"embedded\"\n[handler.h]\ngrant = [\"sql:embedded\"]\n",
            "; to use its endpoint's store, grant \"sql:a\"",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\nstore = \"memory\"\ninbox = { mode = \"transaction\" }\n[[queue]]\nname = \"q\"\n",
            "the store \"memory\" has no SQL",
        ),
        (
            "[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\nstore = \"a\"\ninbox = { mode = \"transaction\" }\n[[queue]]\nname = \"q\"\n[store.a]\nkind = \"postgres\"\nurl = \"env:HOME\"\n",
            "so [store.a] needs `sql_role`",
        ),
        ("[handler.a]\nisolation = \"none\"\n", "\"none\" is not one of message, session, pooled"),
        ("[[endpoint]]\nmax_batch = 0\n", "`max_batch` in [[endpoint]]: 0 is not between 1 and 1000"),
        ("[host\n", "sprag.toml:1:6:"),
    ] {
        let got = wrong(text);
        assert!(got.contains(expected), "{text}\n  got: {got}\n  not: {expected}");
    }
}

/// The runtime's defaults and those that the sample shows are the same.
#[test]
fn limits_left_out_are_the_runtimes() {
    let default = right("").handler(&"any".into());
    assert_eq!(default.limits, sprag_runtime::Limits::default());
    assert!(default.config.is_none() && default.grant.is_empty());
    assert_eq!(default.isolation, sprag_runtime::Isolation::default());
}

#[test]
fn everything_wrong_is_said_in_one_go_in_the_order_of_the_file() {
    let got = wrong("[host]\nwatch = 1\nconsol = 2\n[[queue]]\nlock_duration = \"1h\"\n");
    let lines: Vec<&str> = got.lines().collect();
    assert_eq!(lines.len(), 4, "{got}");
    for (line, place) in lines.iter().zip(["sprag.toml:2:", "sprag.toml:3:", "sprag.toml:4:", "sprag.toml:5:"]) {
        assert!(line.starts_with(place), "{line}");
    }
}

#[test]
fn two_endpoints_on_one_source_are_refused() {
    let text = "[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"a\"\nsource = { queue = \"q\" }\n[[endpoint]]\nname = \"b\"\nsource = { queue = \"q\" }\n";
    assert!(wrong(text).contains("two endpoints read \"q\""));
}

/// The sample is right as it is, and with every key of it written.
#[test]
fn the_sample_can_be_used() {
    right(&sample());
    let folder = secrets();
    let secret = |name: &str| format!("file:{}", folder.path().join(name).display());
    std::fs::write(folder.path().join("rabbitmq.txt"), "amqp://localhost").expect("written");
    let all: String = sample()
        .replace("# [rabbitmq.main]", "[rabbitmq.main]")
        .replace("env:RABBITMQ_URL", &secret("rabbitmq.txt"))
        .replace("# [kafka.events]", "[kafka.events]")
        .replace("env:KAFKA_PASSWORD", "env:HOME")
        .replace("env:KAFKA_KEY_PASSWORD", "env:HOME")
        .replace("env:KAFKA_STORE_PASSWORD", "env:HOME")
        .replace("env_file = \".env\"", "env_file = \"/dev/null\"")
        // A keystore excludes `certificate_file`.
        .replace("# keystore =", "## keystore =")
        // The sample's endpoint is not on NimBus's topology.
        .replace("# routing_keys =", "## routing_keys =")
        // [embedded] excludes the PostgreSQL engine.
        .replace("engine = \"main\"", "engine = \"embedded\"")
        // Sections that are left out, and secrets that are there.
        .replace("# [oidc]", "[oidc]")
        .replace("# [embedded]", "[embedded]")
        .replace("# [servicebus.prod]", "[servicebus.prod]")
        .replace("# [store.main]", "[store.main]")
        // The kind that has nearly all keys of a store.
        .replace("kind = \"postgres\"", "kind = \"sqlserver\"")
        .replace("# [[schedule]]", "[[schedule]]")
        .replace("# [[ingress]]", "[[ingress]]")
        .replace("env:STRIPE_WEBHOOK_SECRET", &secret("webhook.txt"))
        .replace("# [[webhook]]", "[[webhook]]")
        .replace("env:SPRAG_WEBHOOK_SECRET", &secret("webhook.txt"))
        .replace("env:SPRAG_OLD_WEBHOOK_SECRET", &secret("webhook.txt"))
        .replace("env:SPRAG_KEY", "env:HOME")
        .replace("env:OTLP_AUTHORIZATION", "env:HOME")
        .replace("env:SERVICEBUS_CONNECTION", &secret("connection.txt"))
        .replace("env:DATABASE_URL", &secret("url.txt"))
        .lines()
        .map(|line| {
            let is_key = |rest: &&str| rest.split_once(" = ").is_some_and(|(name, _)| !name.contains(' '));
            let key = line.strip_prefix("# ").filter(is_key).filter(|key| !key.starts_with("control_key"));
            format!("{}\n", key.unwrap_or(line))
        })
        .collect();
    // A webhook has an address or a queue, not both.
    let mut all = all.replace("queue = \"operations\"\n", "").replace("transport = \"prod\"\n", "");
    // What the sample's examples point to.
    all.push_str("\n[[queue]]\nname = \"invoices\"\n[[queue]]\nname = \"Resolver\"\n");
    right(&all);
}

#[test]
fn the_sample_in_docs_is_fresh() {
    let text = read_doc("sprag.toml");
    assert!(text == sample(), "run: sprag check --print-sample > docs/sprag.toml");
}

#[test]
fn the_schema_in_docs_is_current() {
    let text = read_doc("sprag.schema.json");
    assert!(text == json_schema(), "run: sprag check --print-schema > docs/sprag.schema.json");
}

fn read_doc(name: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name)).expect(name)
}

/// What the documentation shows of entities can be used as it is.
#[test]
fn the_entities_in_docs_are_right() {
    let text = read_doc("connect/queues.md");
    let block = text.split("```toml\n").nth(2).and_then(|rest| rest.split("```").next()).expect("a block of TOML");
    let config = right(block);
    assert_eq!(config.topics[0].subscriptions[0].rules.len(), 2);
    assert_eq!(config.topics[0].subscriptions[1].forward_to, Some("letters".into()));
}

pub(super) fn all_keys() -> Vec<SchemaKey> {
    fn below(parent: SchemaKey) -> Vec<SchemaKey> {
        parent.element().keys().flat_map(|key| [vec![key], below(key)].concat()).collect()
    }
    below(root_key())
}

#[test]
fn the_sample_shows_every_section() {
    let text = sample();
    for SchemaKey { name, .. } in all_keys().into_iter().filter(|key| key.element().keys().next().is_some()) {
        let shown = [format!("[{name}]"), format!("[{name}."), format!("Keys of `{name}`"), format!(".{name}`:")];
        assert!(shown.iter().any(|shown| text.contains(shown)), "the sample does not show {name}");
    }
    assert!(!text.contains("= null"), "every key needs a default or an example");
}

#[test]
fn keys_are_documented_and_their_defaults_and_examples_are_valid() {
    let document = Document { is_offline: true, ..Document::new("", Path::new("."), &[]) };
    for key in all_keys() {
        assert!(key.schema["description"].is_string() && !key.schema["type"].is_null(), "{}", key.name);
        for value in [key.schema.get("default"), key.schema["examples"].get(0)].into_iter().flatten() {
            let text = key.to_toml(value);
            let value = toml::de::DeValue::parse(&text).unwrap().into_inner();
            validate::validate(&document::Node::root(&document, &value), key);
            assert_eq!(document.findings.take(), [], "{} = {text}", key.name);
        }
    }
}

#[test]
fn offline_loading_reads_no_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(FILE);
    // `connection` and `url` may come from environment overrides.
    for text in [FAR, &FAR.replace("connection =", "#").replace("url =", "#").replace("control_key =", "#")] {
        std::fs::write(&file, format!("{text}[handler.h]\nconfig = {{ token = 'env:PATH', plain = 'x' }}")).unwrap();
        assert!(Config::load(&file).is_err());
        let config = Config::load_offline(&file).unwrap();
        assert_eq!(config.handler(&"h".into()).config.unwrap()["token"], "env:PATH");
        assert_eq!(config.handlers["h"].secret_keys, ["token".to_owned()].into());
        assert_eq!(config.endpoints[0].store.name(), "main");
    }
}

/// Case A62.
#[test]
fn a_retention_that_is_too_short_is_warned_about() {
    let text = "[[queue]]\nname = \"q\"\nrequires_session = true\n[[endpoint]]\nname = \"e\"\nsource = { queue = \"q\" }\n\
                inbox = { retention = \"10m\" }\nretry = { base = \"10m\", max = \"30m\", attempts = 3 }\n";
    let warnings = right(text).warnings();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains("expire after 10m but a message can be redelivered after 1h"), "{}", warnings[0]);
    let enough = text.replace("retention = \"10m\"", "retention = \"1h\"");
    assert_eq!(right(&enough).warnings(), [""; 0]);
}

#[test]
fn without_a_file_there_is_one_endpoint_named_after_the_folder() {
    let folder = tempfile::tempdir().expect("a folder");
    let shop = folder.path().join("shop");
    std::fs::create_dir(&shop).expect("a folder");
    let config = Config::for_folder(&shop).expect("no keys are no wrong keys");
    assert_eq!(config.queues[0].name.as_str(), "shop");
    assert!(config.queues[0].requires_session);
    assert_eq!((config.endpoints[0].name.as_str(), config.endpoints[0].source.as_str()), ("shop", "shop"));
    assert!(config.endpoints[0].inbox.is_some() && config.endpoints[0].handlers.is_empty());
}

/// Rule P28: handlers that claim the same type each get an endpoint of their own.
#[test]
fn without_a_file_conflicting_handlers_get_an_endpoint_each() {
    let folder = tempfile::tempdir().expect("a folder");
    let shop = folder.path().join("shop");
    std::fs::create_dir(&shop).expect("a folder");
    let variable = |name: &str, value: &str| Variable { name: name.to_owned(), value: Some(value.to_owned()) };
    let variables =
        [variable("SPRAG_TELEMETRY__OTLP", "http://collector:4318"), variable("SPRAG_RETENTION__AUDIT", "90d")];
    let config = Document::new("", &shop, &variables).parse().expect("right").with_folder(&shop);
    let config = config.with_conflicts(&shop, &["a".into(), "b".into()], &["c".into()]);
    let endpoints: Vec<_> = config
        .endpoints
        .iter()
        .map(|endpoint| (endpoint.name.as_str(), endpoint.source.as_str(), endpoint.handlers.len()))
        .collect();
    assert_eq!(endpoints, [("shop", "shop/shop", 1), ("shop-a", "shop/shop-a", 1), ("shop-b", "shop/shop-b", 1)]);
    assert_eq!(config.entities().map(EntityName::as_str).collect::<Vec<_>>(), ["shop"], "one place to send to");
    assert_eq!(config.keep.audit, Duration::from_secs(90 * 24 * 60 * 60), "what else was asked for stays");
    assert!(format!("{:?}", config.telemetry).contains("collector:4318"), "{:?}", config.telemetry);
}

/// A folder with the secrets that `FAR` points to.
fn secrets() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let connection = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=Root;SharedAccessKey=geheim";
    for (name, text) in [
        ("connection.txt", connection),
        ("url.txt", "postgres://u:geheim@h/d"),
        ("key.txt", "k"),
        ("webhook.txt", "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"),
    ] {
        std::fs::write(folder.path().join(name), text).expect("written");
    }
    folder
}

const FAR: &str = r#"
[host]
control_key = "file:key.txt"

[servicebus.prod]
connection = "file:connection.txt"

[store.main]
kind = "postgres"
url = "file:url.txt"

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "bills", filter = "EventTypeId LIKE 'Order%'", transport = "prod", lock_duration = "1m" }
store = "main"
inbox = {}
publish = ["invoices"]
"#;

/// P21: a subscription on Service Bus forwards into a queue of the endpoint's, which is what is received from.
#[test]
fn a_source_on_service_bus() {
    let folder = secrets();
    let config = parse_in(FAR, folder.path()).unwrap();
    let endpoint = &config.endpoints[0];
    assert_eq!(endpoint.source.as_str(), "billing");
    let remote = endpoint.remote.as_ref().expect("it is on Service Bus");
    assert_eq!((remote.transport.as_str(), remote.requires_session), ("prod", true));
    assert_eq!((remote.lock_duration, remote.max_delivery_count), (Duration::from_secs(60), 10));
    let subscription = remote.subscription.as_ref().expect("it is one of a topic");
    assert_eq!((subscription.topic.as_str(), subscription.name.as_str()), ("shop", "bills"));
    assert_eq!(endpoint.store, StoreRef::Named("main".to_owned()));
    assert_eq!(config.servicebus["prod"].connection.host, "ns.servicebus.windows.net");
    assert!(!format!("{config:?}").contains("geheim"), "no secret is shown");
    let warnings = config.warnings();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains("waits on Service Bus for more than 30days"), "{}", warnings[0]);
    let chosen = parse_in(&FAR.replace("inbox = {}", "inbox = { retention = '7d' }"), folder.path()).unwrap();
    assert_eq!(chosen.warnings(), [""; 0]);
}

/// P5: a statement of the store ends before the lock does, whoever has the shortest.
#[test]
fn a_statement_does_not_outlast_a_lock() {
    let folder = secrets();
    let with = |lock: &str| {
        let text = FAR.replace("lock_duration = \"1m\"", &format!("lock_duration = \"{lock}\""));
        parse_in(&text, folder.path()).unwrap()
    };
    let usual = Duration::from_secs(10);
    for (lock, time) in [("1m", usual), ("30s", usual), ("6s", Duration::from_secs(2))] {
        assert_eq!(with(lock).time_in_store("main", usual), time, "a lock of {lock}");
    }
    assert_eq!(with("6s").time_in_store("another", usual), usual, "nobody's lock depends on it");
}

/// What the page on NimBus shows can be used as it is.
#[test]
fn the_configuration_in_from_nimbus_is_right() {
    let folder = secrets();
    let text = read_doc("from-nimbus.md");
    let block = text.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("a block of TOML");
    let mut block = block.to_owned();
    for (variable, file) in [
        ("SPRAG_CONTROL_KEY", "key.txt"),
        ("SERVICEBUS_CONNECTION", "connection.txt"),
        ("DATABASE_URL", "url.txt"),
        ("NIMBUS_DATABASE", "url.txt"),
    ] {
        block = block.replace(&format!("\"env:{variable}\""), &format!("\"file:{file}\""));
    }
    let config = parse_in(&block, folder.path()).unwrap();
    let endpoint = &config.endpoints[0];
    assert_eq!(endpoint.inbox_beside(), Some(&StoreRef::Named("nimbus".to_owned())));
    assert_eq!(endpoint.source.as_str(), "billing/billing");
}

const ON_NIMBUS: &str = "source = { topology = \"nimbus\", transport = \"prod\", lock_duration = \"1m\" }\n";

fn on_nimbus() -> String {
    let source = FAR.lines().find(|line| line.starts_with("source")).expect("there is one");
    FAR.replace(&format!("{source}\n"), ON_NIMBUS)
}

/// P21: NimBus's topic and subscription have the endpoint's name.
#[test]
fn a_source_on_nimbus_s_topology() {
    let folder = secrets();
    let config = parse_in(&on_nimbus(), folder.path()).unwrap();
    assert_eq!(config.endpoints[0].source.as_str(), "billing/billing");
    assert!(config.endpoints[0].inbox.is_some());
    let config = parse_in(&on_nimbus().replace("inbox = {}", ""), folder.path()).unwrap();
    assert!(config.endpoints[0].inbox.is_none(), "NimBus's ids derive from the payload");
    assert_eq!(config.warnings(), [""; 0]);
}

#[test]
fn what_nimbus_s_topology_does_not_go_with() {
    let folder = secrets();
    for (from, to, expected) in [
        ("transport = \"prod\"", "queue = \"q\", transport = \"prod\"", "named after the endpoint: remove `queue`"),
        ("lock_duration = \"1m\"", "filter = \"a = 1\"", "remove `filter`"),
        ("lock_duration = \"1m\"", "requires_session = false", "requires sessions"),
        ("name = \"billing\"", "name = \"resolver\"", "NimBus cannot have an endpoint named \"resolver\""),
        ("name = \"billing\"", "name = \"a/b\"", "NimBus cannot have an endpoint named \"a/b\""),
        ("transport = \"prod\", ", "", "set `transport`"),
        ("topology = \"nimbus\"", "topology = \"nimbos\"", "did you mean \"nimbus\"?"),
        (
            "file:connection.txt\"",
            "file:connection.txt\"\nclient = \"azservicebus\"",
            "which `client = \"azservicebus\"` cannot serve",
        ),
    ] {
        let text = on_nimbus();
        assert!(text.contains(from), "{from}");
        let got = parse_in(&text.replace(from, to), folder.path()).unwrap_err();
        assert!(got.contains(expected), "{to}\n  got: {got}\n  not: {expected}");
    }
}

/// P34, P31, and sections that are named and not there: each with what to do.
#[test]
fn what_a_source_on_service_bus_needs() {
    let folder = secrets();
    for (from, to, expected) in [
        ("store = \"main\"\n", "", "use a shared database"),
        ("store = \"main\"\n", "store = \"memory\"\n", "use a shared database"),
        ("store = \"main\"\n", "store = \"mian\"\n", "there is no [store.mian]; did you mean \"main\"? [SPR0106]"),
        ("transport = \"prod\"", "transport = \"test\"", "there is no [servicebus.test]; add [servicebus.test] with"),
        ("control_key = \"file:key.txt\"\n", "", "[host] needs `control_key`"),
        (", transport = \"prod\"", "", "`filter` of a source is for Service Bus"),
        ("kind = \"postgres\"", "kind = \"postgress\"", "did you mean \"postgres\"?"),
        ("url = \"file:url.txt\"", "url = \"postgres://u:p@h/d\"", "inline secrets are not allowed"),
        ("[store.main]", "[store.memory]", "\"memory\" is a built-in store"),
        (
            "topic = \"shop\", subscription = \"bills\"",
            "queue = \"bills\"",
            "`filter` of a source requires a subscription",
        ),
        ("file:connection.txt", "file:key.txt", "the connection string has a part without `=`"),
    ] {
        assert!(FAR.contains(from), "{from}");
        let got = parse_in(&FAR.replace(from, to), folder.path()).unwrap_err();
        assert!(got.contains(expected), "{to}\n  got: {got}\n  not: {expected}");
        assert!(!got.contains("geheim"), "no secret is shown: {got}");
    }
    std::fs::write(folder.path().join("endpoint.txt"), "Endpoint=sb://ns.servicebus.windows.net").expect("written");
    let keyless = FAR.replace("file:connection.txt\"", "file:endpoint.txt\"\ncredential = \"managed-identity\"");
    let config = parse::parse(&keyless, folder.path()).expect("an identity needs no key");
    assert_eq!(config.servicebus["prod"].credential.as_deref(), Some("managed-identity"));
    let alone = FAR.replace("store = \"main\"\n", "single_host = true\n");
    assert!(parse::parse(&alone, folder.path()).is_ok(), "who promises to be alone may keep its records here");
}

/// Spec 4, mode `lease`: for sources without sessions, 30 seconds unless it says otherwise.
#[test]
fn an_inbox_with_leases() {
    let text = |inbox: &str| {
        format!("queue = [{{ name = 'q', requires_session = false }}]\n[[endpoint]]\nname = 'q'\ninbox = {inbox}\n")
    };
    for (written, mode, lease) in [
        ("{}", Mode::Lease, 30),
        ("{ lease = \"90s\" }", Mode::Lease, 90),
        ("{ mode = \"record\" }", Mode::Record, 30),
        ("{ store = \"memory\" }", Mode::Record, 30),
        ("{ mode = \"lease\" }", Mode::Lease, 30),
        ("{ mode = \"lease\", lease = \"90s\" }", Mode::Lease, 90),
    ] {
        let config = right(&text(written));
        let inbox = config.endpoints[0].inbox.as_ref().expect("an inbox");
        assert_eq!((inbox.mode, inbox.lease), (mode, Duration::from_secs(lease)), "{written}");
    }
}

/// What is this host's own can have a name of its own, which grants of SQL use, too.
#[test]
fn a_store_of_this_host_under_another_name() {
    let text = |section: &str, endpoint: &str| {
        format!(
            "[store.main]\n{section}\n[[queue]]\nname = \"q\"\n[[endpoint]]\nname = \"e\"\nsource = {{ queue = \"q\" }}\nstore = \"main\"\n{endpoint}\n"
        )
    };
    let sql = "inbox = { mode = \"transaction\" }\n[handler.h]\ngrant = [\"sql:main\"]";
    let config = right(&text("kind = \"embedded\"", sql));
    let endpoint = &config.endpoints[0];
    assert_eq!((&endpoint.store, endpoint.store.name()), (&StoreRef::default(), "main"));
    assert!(endpoint.inbox_beside().is_none() && config.stores.is_empty() && endpoint.volatile().is_none());
    let same = right(&text("kind = \"embedded\"", "inbox = { store = \"embedded\" }"));
    assert!(same.endpoints[0].inbox_beside().is_none(), "two names, one store");

    let config = right(&text("kind = \"memory\"", "inbox = {}"));
    assert!(config.endpoints[0].volatile().is_some());
    assert!(
        config.warnings()[0].contains("`run` refuses that without `allow_volatile = true`"),
        "{:?}",
        config.warnings()
    );
    let beside = right(&text("kind = \"embedded\"", "inbox = { store = \"memory\" }\nallow_volatile = true"));
    assert_eq!(beside.endpoints[0].volatile(), Some("its inbox"));

    assert!(wrong(&text("kind = \"memory\"", sql)).contains("the store \"memory\" has no SQL"));
    assert!(wrong(&text("kind = \"memory\"\npool = 3", "")).contains("`pool` of [store.main] is for another kind"));
    assert!(wrong(&text("kind = \"postgres\"", "")).contains("[store.main] needs `url`"));
}

#[test]
fn format_keys_are_read() {
    let endpoint = "[[queue]]\nname = 'q'\n[[endpoint]]\nname = 'e'\nsource = { queue = 'q' }\n";
    assert_eq!(right(endpoint).endpoints[0].formats, Default::default());
    let keys = "format = 'nimbus'\npublish_format = 'masstransit'\ntype_from = '$.kind'\nid_from = 'x-id'";
    let formats = right(&format!("{endpoint}{keys}")).endpoints.remove(0).formats;
    assert_eq!((formats.format.unwrap().name(), formats.publish_format.name()), ("nimbus", "masstransit"));
    assert_eq!([formats.type_from, formats.id_from].map(|it| it.unwrap().to_string()), ["$.kind", "x-id"]);
    let findings = super::parse::parse(&format!("{endpoint}type_from = '$.a['"), Path::new(".")).unwrap_err();
    assert_eq!(findings[0].at, Some((6, 13)));
}

#[test]
fn only_the_control_key_keeps_its_byte_order_mark() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("key"), "\u{feff}secret\r\n").unwrap();
    let text = "[host]\ncontrol_key = 'file:key'\n[embedded]\nkeys = [{ name = 'a', key = 'file:key' }]";
    let config = super::parse::parse(text, folder.path()).unwrap();
    assert_eq!(config.embedded.keys[0].key, "secret");
    assert_eq!(config.host.control_key.unwrap(), "\u{feff}secret");
}
