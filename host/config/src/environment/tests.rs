use std::{path::Path, time::Duration};

use crate::{
    Config, ConfigError,
    document::Document,
    file::root_key,
    schema::Kind,
    variables::{Variable, variable_part},
};

const SHOP: &str = r#"
[host]
console = "127.0.0.1:8080"

[[topic]]
name = "shop"
subscriptions = [{ name = "bills-2", requires_session = true }, { name = "mail", filter = "a = 1" }]

[[queue]]
name = "in.voices"

[servicebus.prod]

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "bills-2" }
retry = { base = "1s", rules = [{ kind = "timeout", attempts = 2 }] }

[handler.payment]
config = { currency = "EUR", Rate = 3 }
"#;

fn parse_with(variables: &[(&str, &str)]) -> Result<Config, String> {
    let variables: Vec<Variable> = variables
        .iter()
        .map(|(name, value)| Variable { name: (*name).to_owned(), value: Some((*value).to_owned()) })
        .collect();
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("connection.txt");
    let secret = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=Root;SharedAccessKey=none";
    std::fs::write(&file, secret).expect("written");
    let connection = Variable {
        name: "SPRAG_SERVICEBUS__PROD__CONNECTION".to_owned(),
        value: Some(format!("file:{}", file.display())),
    };
    let all: Vec<Variable> = [connection].into_iter().chain(variables).collect();
    Document::new(SHOP, Path::new("/somewhere"), &all)
        .parse()
        .map_err(|findings| ConfigError { file: "sprag.toml".into(), findings }.to_string())
}

#[test]
fn every_kind_of_value_can_be_given() {
    let config = parse_with(&[
        ("SPRAG_HOST__CONSOLE", "127.0.0.1:9"),
        ("SPRAG_HOST__CONSOLE_NAMES", "sprag, sprag.example.com"),
        ("SPRAG_HOST__WATCH", "True"),
        ("SPRAG_HOST__SHUTDOWN_GRACE", "\"00:00:05\""),
        ("SPRAG_EMBEDDED__LISTEN", "off"),
        ("SPRAG_EMBEDDED__TLS", "{ listen = \"127.0.0.1:5671\", certificate = \"/tls/c.pem\", key = \"/tls/k.pem\" }"),
        ("SPRAG_QUEUE__IN_VOICES__MAX_DELIVERY_COUNT", "3"),
        ("SPRAG_TOPIC__SHOP__SUBSCRIPTIONS__BILLS_2__LOCK_DURATION", "10s"),
        ("SPRAG_TOPIC__SHOP__SUBSCRIPTIONS__MAIL__FILTER__SUBJECT", "x"),
        ("SPRAG_ENDPOINT__BILLING__INBOX__RETENTION", "30d"),
        ("SPRAG_ENDPOINT__BILLING__RETRY__ATTEMPTS", "7"),
        ("SPRAG_ENDPOINT__BILLING__RETRY__RULES", "[{ kind = \"trap\", attempts = 1 }]"),
        ("SPRAG_HANDLER__PAYMENT__CONFIG__CURRENCY", "NOK\r"),
        ("SPRAG_HANDLER__PAYMENT__CONFIG__RATE", "4"),
        ("SPRAG_HANDLER__PAYMENT__CONFIG__NEW_ONE", "1"),
        ("SPRAG_HANDLER__PAYMENT__LIMITS__MEMORY", "128Mi"),
    ])
    .unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((config.host.console.port(), config.host.watch), (9, true));
    assert_eq!(config.host.console_names, ["sprag", "sprag.example.com"]);
    assert_eq!(config.host.shutdown_grace, Duration::from_secs(5));
    assert!(config.embedded.is_written && config.embedded.listen.is_asked_for);
    assert_eq!(config.embedded.tls.as_ref().expect("a port").key, Path::new("/tls/k.pem"));
    assert_eq!(config.queues[0].max_delivery_count, 3);
    let [bills, mail] = &config.topics[0].subscriptions[..] else { panic!("two subscriptions") };
    assert_eq!((bills.lock_duration, bills.requires_session), (Duration::from_secs(10), true));
    assert!(format!("{:?}", mail.filter).contains("Correlation"));
    let endpoint = &config.endpoints[0];
    assert_eq!(endpoint.inbox.as_ref().expect("an inbox").retention, Duration::from_secs(30 * 86_400));
    let retry = endpoint.retry.as_ref().expect("a retry");
    assert_eq!((retry.schedule.attempts, retry.schedule.base), (7, Duration::from_secs(1)));
    assert_eq!(retry.rules[0].kind.as_deref(), Some("trap"));
    let handler = config.handler(&"payment".into());
    let entries = [("Rate", "4"), ("currency", "NOK"), ("new_one", "1")];
    assert_eq!(handler.config, Some(entries.map(|(name, value)| (name.to_owned(), value.to_owned())).into()));
    assert_eq!(handler.secret_keys, entries.map(|(name, _)| name.to_owned()).into());
    assert_eq!(handler.limits.memory, 128 << 20);
    assert_eq!(config.servicebus["prod"].connection.host, "ns.servicebus.windows.net");
}

#[test]
fn a_handlers_variable_keeps_its_name_and_is_checked() {
    let handler = parse_with(&[("SPRAG_HANDLER__PAYMENT__ENV__API_KEY", "k")]).unwrap().handler(&"payment".into());
    assert_eq!(handler.secrets(), [("env.API_KEY".to_owned(), "k".to_owned())].into());
    for (table, expected) in [
        (r#"{ "A=B" = 1 }"#, "cannot name a variable"),
        (r#"{ A = "hunter2\u0000" }"#, "the variable A contains a NUL byte"),
        (r#"{ A = "env:UNSET_VARIABLE" }"#, "UNSET_VARIABLE is not set"),
    ] {
        let error = parse_with(&[("SPRAG_HANDLER__PAYMENT__ENV", table)]).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn an_error_names_its_variable() {
    for (name, value, expected) in [
        (
            "SPRAG_HOST__CONSOL",
            "x",
            "environment variable SPRAG_HOST__CONSOL: unknown key CONSOL; did you mean SPRAG_HOST__CONSOLE? \
             [SPR0102]",
        ),
        ("SPRAG_HOTS__CONSOLE", "x", "did you mean SPRAG_HOST__CONSOLE?"),
        ("SPRAG_host__console", "x", "did you mean SPRAG_HOST__CONSOLE?"),
        ("SPRAG_HOST__", "x", "SPRAG_HOST__ must be followed by one of ENGINE, DATA"),
        ("SPRAG_HOST__TLS", "x", "`tls` is not supported; remove the variable [SPR0103]"),
        (
            "SPRAG_HOST__CONSOLE",
            "8080",
            "environment variable SPRAG_HOST__CONSOLE: `console` in [host]: \"8080\" is not an address",
        ),
        ("SPRAG_HOST__CONSOLE", "", "is not an address"),
        ("SPRAG_HOST__CONSOLE__PORT", "1", "`console` has no nested keys; did you mean SPRAG_HOST__CONSOLE?"),
        ("SPRAG_HOST__WATCH", "yes", "`watch`: expected a value such as false, not \"yes\""),
        ("SPRAG_HOST__MAX_SIZE", "1KiB", "\"1KiB\" is not between 16MiB and 16TiB"),
        (
            "SPRAG_QUEUE__IN_VOICES__MAX_DELIVERY_COUNT",
            "many",
            "`max_delivery_count`: expected a value such as 10, not \"many\"",
        ),
        ("SPRAG_QUEUE__IN_VOICES__MAX_DELIVERY_COUNT", "0", "0 is not between 1 and 2000"),
        (
            "SPRAG_QUEUE__INVOICES__TTL",
            "1d",
            "no `queue` is called INVOICES; did you mean SPRAG_QUEUE__IN_VOICES__TTL?",
        ),
        ("SPRAG_QUEUE__IN_VOICES__NAME", "x", "change its name in the file"),
        (
            "SPRAG_QUEUE__IN_VOICES",
            "x",
            "a key is missing after \"in.voices\", as in SPRAG_QUEUE__IN_VOICES__REQUIRES_SESSION",
        ),
        ("SPRAG_STORE__MAIN__URL", "x", "declare it in the configuration file first"),
        (
            "SPRAG_ENDPOINT__BILLING__RETRY__RULES__0__KIND",
            "x",
            "the entries of `rules` have no names; set the whole list: SPRAG_ENDPOINT__BILLING__RETRY__RULES='[{",
        ),
        ("SPRAG_ENDPOINT__BILLING__RETRY", "often", "expected a TOML inline table"),
        (
            "SPRAG_ENDPOINT__BILLING__RETRY",
            "{ bse = \"1s\" }",
            "environment variable SPRAG_ENDPOINT__BILLING__RETRY: unknown key `bse`",
        ),
        ("SPRAG_ENDPOINT__BILLING__STORE", "main", "there is no [store.main]"),
    ] {
        let errors = parse_with(&[(name, value)]).expect_err(name);
        assert!(errors.contains(expected), "{name}: {errors}");
    }
    let text = Variable { name: "SPRAG_HOST__DATA".to_owned(), value: None };
    let findings = Document::new("", Path::new("."), &[text]).parse().unwrap_err();
    assert_eq!((findings[0].text.as_str(), findings[0].at), ("it is not UTF-8", None));
}

#[test]
fn an_ambiguous_name_is_refused() {
    let text = "[[queue]]\nname = \"a-b\"\n[[queue]]\nname = \"a.b\"\n";
    let variable = Variable { name: "SPRAG_QUEUE__A_B__TTL".to_owned(), value: Some("1d".to_owned()) };
    let findings = Document::new(text, Path::new("."), &[variable]).parse().unwrap_err();
    assert_eq!(findings[0].text, "A_B matches both a-b and a.b; set the value in the file");
}

/// Every key is in a table, and differs from its part of a variable's name only in case.
#[test]
fn the_form_is_unambiguous_for_every_key() {
    for key in crate::tests::all_keys() {
        assert_eq!(variable_part(key.name).to_lowercase(), key.name, "a key is written as it is, in capitals");
    }
    for key in root_key().keys() {
        assert!(key.element().kind() == Kind::Table, "[{}] must be a table", key.name);
    }
    for (name, expected) in
        [("a--b", "A_B"), ("_a_", "A"), ("Größe 2", "GRÖSSE_2"), ("orders/billing", "ORDERS_BILLING")]
    {
        assert_eq!(variable_part(name), expected);
    }
}
