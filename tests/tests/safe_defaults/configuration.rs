//! What a configuration means where it states nothing.

mod upgrade;
mod webhooks;

use std::{fs, net::TcpListener};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Ended, PATIENCE, Place, until},
};

const INVALID_CONFIGURATION: i32 = 78;
const HOST: &str = "host.console = '127.0.0.1:0'\n";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }\n";

/// Runs the check with a project on each engine.
fn on_each_engine(config: &str, handlers: &[(&str, &str)], check: impl Fn(&Place)) {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    for engine in ["", POSTGRES] {
        let place = Place::new(&format!("{HOST}{engine}{config}"), handlers);
        flow::set_url(&place, database.url());
        check(&place);
    }
}

fn write(place: &Place, name: &str, text: &str) {
    fs::write(place.path().join(name), text).expect("a writable directory");
}

#[track_caller]
fn assert_invalid(ended: &Ended, text: &str) {
    assert!(ended.code == Some(INVALID_CONFIGURATION) && ended.stderr.contains(text), "{ended:?}");
}

fn work(id: &str, session: Option<&str>, body: &str) -> Value {
    json!({ "id": id, "session": session, "type": "Work", "body": body })
}

#[test]
fn a_named_queue_or_subscription_has_order_and_deduplication() {
    // The handler publishes to `tally`, which no endpoint reads.
    let config = "
        queue = [{ name = 'wallet' }, { name = 'tally' }]
        topic = [{ name = 'shop', subscriptions = [{ name = 'billing' }] }]
        endpoint = [
            { name = 'wallet', handlers = ['ledger'], source = { queue = 'wallet' } },
            { name = 'billing', handlers = ['ledger'], source = { topic = 'shop', subscription = 'billing' } },
        ]
        handler.ledger = { limits.time = '1h', grant = ['state'] }";
    on_each_engine(config, &[("test-ledger", "ledger")], |place| {
        assert_eq!(place.sprag(&["check"]).done().stderr, "");
        let host = place.run();
        for (entity, endpoint) in [("wallet", "wallet"), ("shop", "billing")] {
            let [paid, failed, later] = ["paid", "failed", "later"].map(|id| format!("{entity}-{id}"));
            for (id, body) in [(&paid, "ok"), (&paid, "ok"), (&failed, "never"), (&later, "ok")] {
                host.send(entity, &[work(id, Some("ada"), body)]);
            }
            host.outcome(&later, "deferred");
            assert_eq!(host.outcome(&paid, "completed")["duplicates"], 1);
            assert_eq!(host.get(&format!("/api/state/value?endpoint={endpoint}&key=count"))["value"], "1");
        }
        let refused = host.api().send("wallet", &[work("none", None, "ok")]).expect("a response");
        assert!(refused.status >= 400 && refused.json.to_string().contains("session"), "{refused:?}");
        host.send("tally", &[work("none", None, "ok")]);
    });
}

#[test]
fn a_queue_keeps_its_sessions_and_size_without_its_endpoint_and_ingress() {
    const QUEUE: &str = "queue = [{ name = 'builds' }]\n";
    const READER: &str = "endpoint = [{ name = 'builds' }]\n\
        ingress = [{ name = 'github', entity = 'builds', verify = 'github', secret = 'file:secret' }]";
    on_each_engine(&format!("{QUEUE}{READER}"), &[("test-noop", "noop")], |place| {
        write(place, "secret", "example");
        let host = place.run();
        place.sprag(&["endpoints", "pause", "builds", "--reason", "test"]).done();
        host.send("builds", &[work("waiting", Some("ada"), "")]);
        assert_eq!(host.stop(), Some(0));

        let config = fs::read_to_string(place.path().join("sprag.toml")).expect("a configuration");
        write(place, "sprag.toml", &config.replace(READER, ""));
        let host = place.run();
        host.send("builds", &[work("large", Some("ada"), &"x".repeat(2 << 20))]);
        assert!(host.api().send("builds", &[work("none", None, "")]).expect("a response").status >= 400);
    });
}

#[test]
fn false_turns_the_sessions_and_the_inbox_off() {
    let config = "
        queue = [{ name = 'wallet', requires_session = false }, { name = 'tally' }]
        endpoint = [{ name = 'wallet', source = { queue = 'wallet' }, inbox = false }]
        handler.ledger = { limits.time = '1h', grant = ['state'] }";
    let place = Place::new(&format!("{HOST}{config}"), &[("test-ledger", "ledger")]);
    assert_eq!(place.sprag(&["check"]).done().stderr, "");
    let host = place.run();
    for runs in 1..=2 {
        host.send("wallet", &[work("paid", None, "ok")]);
        until("the message has run", PATIENCE, || (host.items("/api/peek?entity=tally").len() == runs).then_some(()));
    }
}

#[test]
fn copies_without_a_session_send_their_request_once() {
    for engine in ["", POSTGRES] {
        let (runtime, gate) = (flow::runtime(), Gate::closed());
        let database = runtime.block_on(migrated_database());
        let config = format!(
            "{HOST}{engine}queue = [{{ name = 'mail', requires_session = false }}]\n\
             endpoint = [{{ name = 'mail' }}]\n[handler.http]\nlimits.time = '1h'\n{}",
            gate.grant()
        );
        let place = Place::new(&config, &[("test-http", "http")]);
        flow::set_url(&place, database.url());
        let host = place.run();
        let message = |id: &str, url: String| json!({ "id": id, "type": "http", "body": format!("get {url}") });
        host.send("mail", &[message("mail", gate.held_url())]);
        gate.wait_for_request();
        host.send("mail", &[message("mail", gate.held_url()), message("marker", gate.free_url())]);
        // The handler reports a response by discarding its message.
        host.outcome("marker", "skipped");
        let records = place.sprag(&["inbox", "--endpoint", "mail"]).done().stdout;
        assert!(records.contains("in-progress"), "{records}");
        assert_eq!(gate.held_requests(), 1);

        gate.open();
        until("the copy is a duplicate", PATIENCE, || {
            (host.outcome("mail", "skipped")["duplicates"] == 1).then_some(())
        });
    }
}

#[test]
fn several_endpoints_must_list_their_handlers() {
    let config = |billing: &str, shipping: &str| {
        format!(
            "{HOST}topic = [{{ name = 'shop', subscriptions = [{{ name = 'billing' }}, {{ name = 'shipping' }}] }}]\n\
             handler.shipping.grant = ['state', 'config']\n\
             [[endpoint]]\nname = 'billing'\nsource = {{ topic = 'shop', subscription = 'billing' }}\n{billing}\n\
             [[endpoint]]\nname = 'shipping'\nsource = {{ topic = 'shop', subscription = 'shipping' }}\n{shipping}"
        )
    };
    let place = Place::new(&config("", ""), &[("test-noop", "billing"), ("test-probe", "shipping")]);
    for command in ["check", "run", "dev", "upgrade"] {
        let refused = place.sprag(&[command]);
        assert_invalid(&refused, r#"[[endpoint]] "billing" needs `handlers`"#);
        assert_invalid(&refused, r#"[[endpoint]] "shipping" needs `handlers`"#);
        assert_invalid(&refused, r#"handlers = ["billing", "shipping"]"#);
    }
    write(&place, "sprag.toml", &config("handlers = ['billing']", ""));
    assert_invalid(&place.sprag(&["check"]), r#"[[endpoint]] "shipping" needs `handlers`"#);

    write(&place, "sprag.toml", &config("handlers = ['billing']", "handlers = ['shipping']"));
    let _host = place.run();
    let sent = place.sprag(&["send", "shop", "--type", "Paid", "--session", "ada", "--id", "p", "--wait"]).stdout;
    assert!(sent.contains("completed p at billing") && sent.contains("unsupported p at shipping"), "{sent}");
}

#[test]
fn a_source_on_rabbitmq_must_state_its_sessions() {
    let config = "rabbitmq.main.url = 'file:url.txt'\n\
                  endpoint = [{ name = 'mail', source = { transport = 'main', queue = 'mail' } }]";
    let place = Place::new(&format!("{HOST}{config}"), &[("test-noop", "noop")]);
    let silent_broker = TcpListener::bind("127.0.0.1:0").expect("a free port");
    write(&place, "url.txt", &format!("amqp://{}", silent_broker.local_addr().expect("an address")));
    assert_invalid(&place.sprag(&["run"]), "needs `session_from`");
    for (value, has_sessions) in [("false", false), ("session-id", true)] {
        let mut host = place.spawn_with(&["run"], [("SPRAG_ENDPOINT__MAIL__SOURCE__SESSION_FROM", value)]);
        until("the host listens", PATIENCE, || host.found().then_some(()));
        let sent = host.api().send("mail.inbound", &[work(value, None, "")]).expect("a response");
        assert_eq!(sent.status >= 400, has_sessions, "{sent:?}");
        if !has_sessions {
            host.outcome(value, "completed");
        }
        assert_eq!(host.stop(), Some(0));
    }
}

#[test]
fn a_remote_postgresql_url_must_name_its_sslmode() {
    let engine = format!("{HOST}{POSTGRES}endpoint = [{{ name = 'work' }}]");
    let store = engine.replace("host.engine = 'db'\n", "").replace("'work'", "'work', store = 'db'");
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = server.local_addr().expect("an address").port();
    // This is not a loopback address, but it reaches only this machine.
    let urls = [
        format!("postgres://app:hunter2@0.0.0.0:{port}/shop"),
        format!("host=localhost,0.0.0.0 port={port} user=app password=hunter2"),
        format!("Host=0.0.0.0:{port};Username=app;Password=hunter2"),
    ];
    for (config, url) in [&engine, &store].into_iter().flat_map(|config| urls.iter().map(move |url| (config, url))) {
        let place = Place::new(config, &[("test-noop", "noop")]);
        flow::set_url(&place, url);
        for command in [&["run"][..], &["check"], &["upgrade"], &["schema", "db"]] {
            let ended = place.sprag(command);
            let is_explained = ended.stderr.contains("sslmode=verify-full") && !ended.stderr.contains("hunter2");
            assert!(ended.code != Some(0) && is_explained, "{command:?}: {ended:?}");
        }
    }

    let place = Place::new(&engine, &[("test-noop", "noop")]);
    for url in [database.url().replace("sslmode=prefer", ""), database.url().replace("127.0.0.1", "0.0.0.0")] {
        flow::set_url(&place, &url);
        place.sprag(&["check"]).done();
    }
}

#[test]
fn a_reference_in_an_env_file_needs_single_quotes() {
    let place = Place::new("endpoint = [{ name = 'work' }]\nhandler.noop.env_file = '.env'", &[("test-noop", "noop")]);
    for value in ["pg://${HOST}/hunter2", "\"pg://${HOST}/hunter2\""] {
        write(&place, ".env", &format!("HOST=db\nURL={value}\n"));
        for command in ["check", "run"] {
            let refused = place.sprag(&[command]);
            assert_invalid(&refused, "single quotes");
            assert!(refused.stderr.contains("URL in ") && !refused.stderr.contains("hunter2"), "{refused:?}");
        }
    }
    write(&place, ".env", "HOST=db\nURL='pg://${HOST}/hunter2'\n");
    assert_eq!(place.sprag(&["check"]).done().stderr, "");
}

#[test]
fn a_huge_configuration_file_is_refused_unread() {
    let cases: [(&str, &str, &[&str]); 4] = [
        ("sprag.toml", "", &["check", "run", "dev", "build", "upgrade"]),
        (".env", "handler.noop.env_file = '.env'", &["check"]),
        ("key", "host.control_key = 'file:key'", &["check"]),
        ("value", "handler.noop.config.value = 'file:value'", &["check"]),
    ];
    for (name, config, commands) in cases {
        let place = Place::new(config, &[]);
        // A sparse file, which is larger than any machine's memory.
        fs::File::create(place.path().join(name)).and_then(|file| file.set_len(1 << 40)).expect("a writable directory");
        for command in commands {
            let ended = place.sprag(&[command]);
            assert!(ended.code != Some(0) && ended.stderr.contains("limit of 64 MiB"), "{name}, {command}: {ended:?}");
        }
    }
}
