//! `sprag check --live` against a second Sprag as a strict broker, and a real PostgreSQL.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use serde_json::{Value, json};
use sprag_cosmos::{CosmosInbox, Options};
use sprag_servicebus::{
    ConnectionString,
    administration::{Administration, Config},
};
use sprag_store::{inbox::Inbox as _, query::Page};
use sprag_testkit::databases::{COSMOS_KEY, Database, cosmos, migrated_database, tds};
use sprag_tests::{
    host::Place,
    proxy::{Proxy, Slowness},
};
use tokio::runtime::{Builder, Runtime};

use crate::services::nimbus::system::Namespace;

const STEPS: [&str; 9] = ["setup", "send", "failure", "retry", "parking", "resubmit", "drain", "duplicate", "cleanup"];

struct Services {
    namespace: Namespace,
    database: Database,
    runtime: Runtime,
}

impl Services {
    fn start() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        Self { namespace: Namespace::start(""), database: runtime.block_on(migrated_database()), runtime }
    }

    /// One endpoint for each source.
    fn project(&self, namespace_settings: &str, sources: &[&str]) -> Place {
        let mut config = format!("{namespace_settings}\n[store.db]\nkind = 'postgres'\nurl = 'file:url'\n");
        for (index, source) in sources.iter().enumerate() {
            config += &format!(
                "[[endpoint]]\nname = 'e{index}'\nsource = {{ {source}, transport = 'azure' }}\nstore = 'db'\n\
                 handlers = ['noop']\n"
            );
        }
        let place = self.namespace.project(&config, &[("test-noop", "noop")]);
        fs::write(place.path().join("url"), self.database.url()).expect("the URL is written");
        place
    }

    /// Every entity, schema and table, with the tables' rows.
    fn snapshot(&self) -> Vec<String> {
        const DATABASE: &str = "SELECT nspname::text FROM pg_namespace WHERE nspname NOT LIKE 'pg\\_%' UNION ALL \
            SELECT tablename || query_to_xml('TABLE ' || tablename, true, false, '')::text FROM pg_tables \
            WHERE schemaname = 'public' ORDER BY 1";
        self.runtime.block_on(async {
            let connection = ConnectionString::parse(&self.namespace.connection()).expect("a connection string");
            let config = Config { port: Some(self.namespace.administration_port), ..Config::new(connection) };
            let client = Administration::new(config).expect("a client");
            let entities = [client.queues().await.expect("queues"), client.topics().await.expect("topics")];
            let rows = self.database.client().await.query(DATABASE, &[]).await.expect("the catalog");
            let entities = entities.iter().flatten().map(|entity| entity.path.to_string());
            entities.chain(rows.iter().map(|row| row.get(0))).collect()
        })
    }
}

/// The exit code, and `LEVEL STEP` for each step.
fn check(place: &Place) -> (Option<i32>, Vec<String>) {
    let ended = place.sprag(&["check", "--live", "--json"]);
    eprintln!("{}{}", ended.stdout, ended.stderr);
    let line = |item: &Value| Some(format!("{} {}", item["level"].as_str()?, item["step"].as_str()?));
    (ended.code, ended.json()["items"].as_array().expect("a listing").iter().filter_map(line).collect())
}

#[test]
fn every_kind_of_source_passes_and_existing_data_is_untouched() {
    let services = Services::start();
    let sources = [
        "queue = 'orders', requires_session = true",
        "queue = 'shares-the-first-check', requires_session = true",
        "topology = 'nimbus'",
        "topic = 'shop', subscription = 'bills', filter = 'total > 5', requires_session = false",
    ];
    let place = services.project("", &sources);
    place.sprag(&["topology", "apply"]).done();
    let host = place.run();
    host.send("orders", &[json!({ "id": "first", "session": "check", "type": "noop", "body": {} })]);
    host.outcome("first", "completed");
    assert_eq!(host.stop(), Some(0));
    let before = services.snapshot();

    let passed = STEPS.map(|step| format!("ok {step}"));
    let without_sessions =
        passed.clone().map(|line| line.replace("ok parking", "skipped parking").replace("ok drain", "skipped drain"));
    assert_eq!(check(&place), (Some(0), [passed.clone(), passed, without_sessions].concat()));
    assert_eq!(services.snapshot(), before);
}

#[test]
fn a_failed_check_removes_what_it_created() {
    let services = Services::start();
    let place = services.project("operation_timeout = '1s'", &["queue = 'orders'"]);
    let before = services.snapshot();

    // The queues exist by the time that the database turns out to be missing.
    let url = services.database.url();
    fs::write(place.path().join("url"), url.replace(services.database.name(), "missing")).unwrap();
    assert_eq!(check(&place), (Some(1), vec!["error setup".to_owned(), "ok cleanup".to_owned()]));
    assert_eq!(services.snapshot(), before);

    // Administration works, but nothing speaks AMQP at the address.
    let Namespace { amqp, administration_port, .. } = &services.namespace;
    let connection = services.namespace.connection().replace(amqp, &format!("127.0.0.1:{administration_port}"));
    fs::write(place.path().join("connection"), connection).unwrap();
    fs::write(place.path().join("url"), url).unwrap();
    let (code, steps) = check(&place);
    assert_eq!((code, [&*steps[1], &steps[2], &steps[8]]), (Some(1), ["error send", "skipped failure", "ok cleanup"]));
    assert_eq!(services.snapshot(), before);
}

#[test]
fn ctrl_c_removes_what_it_created() {
    let services = Services::start();
    let place = services.project("", &["queue = 'orders'"]);
    place.sprag(&["topology", "apply"]).done();
    let before = services.snapshot();
    let amqp = &services.namespace.amqp;
    let proxy = Proxy::start(&services.runtime, amqp.parse().unwrap(), Slowness::default());
    let connection = services.namespace.connection().replace(amqp, &proxy.address().to_string());
    fs::write(place.path().join("connection"), connection).unwrap();
    for (trigger, next_message) in [("live check as", "first"), ("failure was recorded", "parked-1")] {
        // The check cannot finish before the signal arrives, because this message does not reach the broker.
        proxy.silence_at(next_message);
        let mut child = place.command(&["check", "--live"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains(trigger)), "{trigger}");
        assert!(Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap().success());
        assert!(lines.any(|line| line.contains("interrupted")), "{trigger}");
        // This closes the pipe before the cleanup, as Ctrl-C does to `sprag check --live | tee`.
        drop(lines);
        proxy.silence(false);
        let code = child.wait().unwrap().code();
        assert_eq!((code, &services.snapshot()), (Some(1), &before), "{trigger}");
    }
}

mod variants {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn fakes_of_sql_server_and_cosmos_are_left_clean() {
        const CONFIG: &str = "queue = [{ name = 'q', requires_session = true }]\n\
            endpoint = [{ name = 'e', source = { queue = 'q' }, store = 'sql', inbox = { store = 'docs' } }]\n\
            store.sql = { kind = 'sqlserver', url = 'file:sql' }\n\
            store.docs = { kind = 'cosmos', url = 'file:docs', allow_relaxed_consistency = true }";
        let (sql, fake) = (tds::Fake::start().await, cosmos().await);
        let options = Options { allow_relaxed_consistency: true, ..Options::new(fake.options().account) };
        let prefix = format!("AccountEndpoint={};AccountKey=", options.target());
        let inbox = CosmosInbox::open(options).await.unwrap();
        inbox.record(&"e".into(), &["first".into()]).await.unwrap();
        let place = Place::new(CONFIG, &[("test-noop", "noop")]);
        fs::write(place.path().join("sql"), sql.url()).unwrap();
        fs::write(place.path().join("docs"), format!("{prefix}{COSMOS_KEY}")).unwrap();

        assert_eq!(check(&place), (Some(0), STEPS.map(|step| format!("ok {step}")).into()));
        let records = inbox.list(&Default::default(), &Page { after: None, limit: 10 }).await.unwrap().items;
        assert_eq!(records.iter().map(|record| record.endpoint.as_str()).collect::<Vec<_>>(), ["e"]);
        let schemas = "SELECT 1 FROM pg_namespace WHERE nspname LIKE 'sprag%' OR nspname = 'nimbus'";
        assert_eq!(sql.database().client().await.query(schemas, &[]).await.unwrap().len(), 0);
    }
}
