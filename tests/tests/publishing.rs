//! Publishing between the engines and Service Bus. A Sprag broker stands in for Azure.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::{migrated_database, tds::Fake};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
    host_group::Broker,
};

const COMMON: &str =
    "host.console = '127.0.0.1:0'\nhandler.probe = { limits.time = '1h', grant = ['state', 'config'] }\n";
const EMBEDDED: &str = "embedded = { listen = 'off', administration = 'off' }";
const DIRECT: &str =
    "name = 'orders', handlers = ['probe'], inbox = true, source = { transport = 'bus', queue = 'orders' }";
const CONNECTOR: &str = "name = 'returns', handlers = ['probe'], inbox = true, \
     source = { transport = 'bus', queue = 'returns', mode = 'connector' }";
const WEBHOOK: &str = "name = 'hook', verify.token = 'header:x-token', secret = 'file:key.txt', id_from = 'json:/id', \
                       type_from = 'json:/type', session_from = 'json:/session'";

fn project(broker: &Broker, config: &str, kind: &str, url: &str) -> Place {
    let place = Place::new("", &[("test-probe", "probe")]);
    broker.configure(&place, &format!("{COMMON}{config}"), kind, url);
    place
}

fn command(id: &str, session: &str, body: &str) -> Value {
    json!({ "id": id, "session": session, "type": "probe", "body": body })
}

/// Waits for `count` messages of a session.
fn await_messages(host: &Host, entity: &str, session: &str, count: usize) -> Vec<Value> {
    until(&format!("{entity} has {count} messages of {session}"), PATIENCE, || {
        let mut messages = host.items(&format!("/api/peek?entity={entity}&limit=200"));
        messages.retain(|message| message["session"] == session);
        (messages.len() >= count).then_some(messages)
    })
}

fn post_webhook(place: &Place, host: &Host, id: &str) {
    let token = fs::read_to_string(place.path().join("key.txt")).expect("the secret is readable");
    let agent = ureq::Agent::from(ureq::Agent::config_builder().proxy(None).build());
    let request = agent.post(format!("{}/ingress/hook", host.address())).header("x-token", token);
    request.send(json!({ "id": id, "type": "Paid", "session": id }).to_string()).expect("it is accepted");
}

#[test]
fn every_source_reaches_every_destination_in_order() {
    let runtime = flow::runtime();
    for engine in [EMBEDDED, "host.engine = 'main'"] {
        let database = runtime.block_on(migrated_database());
        let broker = Broker::start();
        // Both brokers have `invoices`.
        let config = format!(
            "{engine}\nqueue = [{{ name = 'jobs' }}, {{ name = 'invoices' }}]\n\
             endpoint = [{{ {DIRECT}, single_host = true }}, {{ {CONNECTOR} }}, \
         {{ name = 'local', handlers = ['probe'] }}, \
             {{ name = 'listed', handlers = ['probe'], store = 'main', \
             publish = ['bus:invoices', 'bus:out', 'jobs'] }}]"
        );
        let place = project(&broker, &config, "postgres", database.url());
        let host = place.run();
        let cases = [
            (&*broker, "orders", ["invoices jobs", "bus:invoices engine:jobs"]),
            (&*broker, "returns", ["invoices jobs", "bus:invoices engine:jobs"]),
            (&host, "local", ["bus:invoices jobs", "bus:invoices engine:jobs"]),
            (&host, "listed", ["invoices jobs", "bus:invoices engine:jobs"]),
        ];
        for (sender, source, names) in cases {
            let message =
                |n: usize| command(&format!("{source}-{n}"), source, &format!("publish-done {}", names[n % 2]));
            sender.send(source, &Vec::from_iter((0..6).map(message)));
            for (receiver, entity) in [(&*broker, "invoices"), (&host, "jobs")] {
                let messages = await_messages(receiver, entity, source, 6);
                for (n, message) in messages.iter().enumerate() {
                    assert!(message.to_string().contains(&format!("{source}-{n}")), "{entity}: {messages:?}");
                }
            }
        }
        assert!(host.items("/api/peek?entity=invoices").is_empty());
        assert!(host.log().contains("\"invoices\" is in the engine and on Service Bus"), "{}", host.log());

        host.send("listed", &[command("unlisted", "a", "publish-done engine:invoices")]);
        assert!(host.outcome("unlisted", "failed").to_string().contains("is not in the endpoint's `publish`"));
        host.send("local", &[command("unknown", "a", "publish-done receipts")]);
        assert!(host.outcome("unknown", "failed").to_string().contains("bus:receipts"));
        drop_a_row_that_is_not_poison(&place, &host);

        // The broker has no `out`, so this message for the session `other` stays in the outbox.
        host.send("listed", &[command("erased", "c", "publish-full")]);
        host.outcome("erased", "completed");
        place.sprag(&["forget", "--session", "c", "--reason", "test", "--yes"]).done();
        assert_eq!(host.items("/api/outbox?session=other").len(), 1);
    }
}

#[test]
fn a_reply_reaches_another_broker_only_if_it_is_listed() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let broker = Broker::start();
    let config = format!(
        "{COMMON}{EMBEDDED}\nqueue = [{{ name = 'jobs' }}]\n\
         endpoint = [{{ {DIRECT}, single_host = true }}, {{ {CONNECTOR} }}, \
         {{ name = 'local', handlers = ['probe'] }}, \
         {{ name = 'listed', handlers = ['probe'], publish = ['bus:invoices'] }}]"
    );
    let place = Place::new("", &[("test-replier", "probe")]);
    broker.configure(&place, &config.replace("'config'", "'http:localhost'"), "postgres", database.url());
    let host = place.run();
    let cases = [
        (&*broker, "orders", "invoices", None),
        (&*broker, "orders", "engine:jobs", Some("another broker")),
        (&*broker, "orders", "jobs", Some("another broker")),
        (&*broker, "returns", "invoices", None),
        (&*broker, "returns", "engine:jobs", Some("another broker")),
        (&host, "local", "jobs", None),
        (&host, "local", "bus:invoices", Some("another broker")),
        (&host, "local", "sb://localhost/bus:invoices", Some("another broker")),
        (&host, "local", "orders", Some("another broker")),
        (&host, "listed", "bus:invoices", None),
        (&host, "listed", "jobs", Some("not in the endpoint's `publish`")),
    ];
    for (index, (sender, source, address, refusal)) in cases.into_iter().enumerate() {
        let id = format!("request-{index}");
        sender.send(source, &[json!({ "id": id, "session": id, "type": "List", "body": "", "reply_to": address })]);
        match refusal {
            Some(text) => assert!(host.outcome(&id, "failed").to_string().contains(text), "{source}: {address}"),
            None if address == "jobs" => _ = await_messages(&host, "jobs", &id, 1),
            None => _ = await_messages(&broker, "invoices", &id, 1),
        }
    }
}

#[test]
fn an_address_in_an_envelope_needs_reply_queues_and_stays_on_the_sources_broker() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let broker = Broker::start();
    let allowed = "reply_queues = ['*invoices', '*jobs'], publish = []";
    let config = format!(
        "{COMMON}{EMBEDDED}\nqueue = [{{ name = 'jobs' }}]\n\
         endpoint = [{{ {DIRECT}, single_host = true, {allowed} }}, {{ {CONNECTOR}, {allowed} }}, \
         {{ name = 'local', handlers = ['probe'], {allowed} }}, \
         {{ name = 'listed', handlers = ['probe'], publish = ['jobs'] }}]"
    );
    let place = Place::new("", &[("test-replier", "probe")]);
    broker.configure(&place, &config.replace("'config'", "'http:localhost'"), "postgres", database.url());
    let host = place.run();
    let cases = [
        (&*broker, "orders", "invoices", None),
        (&*broker, "returns", "invoices", None),
        (&*broker, "returns", "orders", Some("`reply_queues`")),
        (&host, "local", "jobs", None),
        (&host, "local", "bus:invoices", Some("the engine has no queue")),
        (&host, "listed", "jobs", Some("`reply_queues`")),
    ];
    for (index, (sender, source, queue, refusal)) in cases.into_iter().enumerate() {
        let id = format!("request-{index}");
        let body = json!({
            "requestId": "d7750000-e90c-b3a4-9c68-08df697b8dd2",
            "responseAddress": format!("sb://localhost/{queue}?autodelete=300"),
            "messageType": ["urn:message:Shop:List"],
            "message": {},
        });
        let headers = json!({ "reply-type": "Shop.Listed" });
        sender.send(source, &[json!({ "id": id, "session": id, "headers": headers, "body": body })]);
        match refusal {
            Some(text) => assert!(host.outcome(&id, "failed").to_string().contains(text), "{source}: {queue}"),
            None => _ = await_messages(sender, queue, &id, 1),
        }
    }
}

#[test]
fn rows_for_a_former_entity_are_reported_and_can_be_dropped() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let broker = Broker::start();
    // No endpoint uses the engine's store, which has the rows.
    let config = format!("{EMBEDDED}\nendpoint = [{{ {DIRECT}, store = 'main', single_host = true }}]");
    let with_webhook = format!("{config}\ningress = [{{ {WEBHOOK}, entity = 'bus:missing' }}]");
    let place = project(&broker, &with_webhook, "postgres", database.url());
    let host = place.run();
    post_webhook(&place, &host, "1");
    until("a send has failed", PATIENCE, || host.items("/api/outbox").pop().filter(|row| row["tries"] != 0));
    host.stop();

    broker.configure(&place, &format!("{COMMON}host.stall_after = '1s'\n{config}"), "postgres", database.url());
    let host = place.run();
    assert!(host.log().contains("unsent messages for bus:missing"), "{}", host.log());
    until("the health check reports the row", PATIENCE, || {
        host.get("/api/health").to_string().contains("still has this `entity`").then_some(())
    });
    place.sprag(&["outbox", "drop", &host.items("/api/outbox")[0]["id"].to_string()]).done();
    assert!(host.items("/api/outbox").is_empty());
}

fn drop_a_row_that_is_not_poison(place: &Place, host: &Host) {
    host.send("local", &[command("missing", "b", "publish-done bus:receipts bus:receipts")]);
    let rows = until("the first row has failed", PATIENCE, || {
        Some(host.items("/api/outbox?session=b")).filter(|rows| rows.len() == 2 && rows[0]["tries"] != 0)
    });
    let id = rows[1]["id"].to_string();
    assert!(place.sprag(&["outbox", "retry", &id]).stderr.contains("is not poison"));
    place.sprag(&["outbox", "drop", &id]).done();
    assert_eq!(host.items("/api/outbox?session=b").len(), 1);
}

#[test]
fn hosts_that_share_only_a_fake_sql_server_fire_a_schedule_once() {
    let runtime = flow::runtime();
    let server = runtime.block_on(Fake::start_migrated());
    let broker = Broker::start();
    let config = format!(
        "{EMBEDDED}\nqueue = [{{ name = 'jobs' }}]\nendpoint = [{{ {DIRECT}, store = 'main' }}]\n\
         ingress = [{{ {WEBHOOK}, entity = 'orders' }}]\n\
         schedule = [{{ name = 'tick', cron = '* * * * * *', entity = 'bus:invoices', type = 'Tick', session = 's' }}]"
    );
    let places = [(); 2].map(|()| project(&broker, &config, "sqlserver", &server.url()));
    let hosts = places.each_ref().map(Place::run);
    let before = broker.items("/api/peek?entity=invoices&limit=200").len();

    post_webhook(&places[0], &hosts[0], "1");
    hosts[1].outcome("hook:1", "unsupported");
    broker.send("orders", &[command("local", "a", "publish-done jobs")]);
    assert!(hosts[0].outcome("local", "failed").to_string().contains("single_host = true"));

    let ticks = await_messages(&broker, "invoices", "s", before + 2);
    let ids = Vec::from_iter(ticks.iter().map(|tick| tick["message_id"].as_str().unwrap()));
    assert!(ids.is_sorted_by(|earlier, later| earlier < later), "{ids:?}");
}

#[test]
fn a_schedule_keeps_its_position_when_its_cursor_moves_to_the_group() {
    let runtime = flow::runtime();
    let server = runtime.block_on(Fake::start_migrated());
    let broker = Broker::start();
    let config = |entity: &str| {
        format!(
            "{EMBEDDED}\nqueue = [{{ name = 'jobs' }}]\nendpoint = [{{ {DIRECT}, store = 'main' }}]\n\
             schedule = [{{ name = 'tick', cron = '* * * * * *', entity = '{entity}', type = 'Tick', session = 's', \
             missed = 'all' }}]"
        )
    };
    let place = project(&broker, &config("jobs"), "sqlserver", &server.url());
    let restart = |host: Host, entity: &str| {
        host.stop();
        broker.configure(&place, &format!("{COMMON}{}", config(entity)), "sqlserver", &server.url());
        place.run()
    };
    let host = restart(place.run(), "bus:invoices");
    let remote = await_messages(&broker, "invoices", "s", 1).remove(0)["message_id"].clone();
    let host = restart(host, "jobs");
    let local = until("a later time is sent", PATIENCE, || {
        let ticks = await_messages(&host, "jobs", "s", 0);
        (ticks.last()?["message_id"].as_str() > remote.as_str()).then_some(ticks)
    });
    assert!(local.iter().all(|tick| tick["message_id"] != remote), "{remote} was sent twice");
}

#[test]
fn a_webhook_waits_in_the_outbox_through_an_outage_and_a_kill() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let config = format!(
        "host.engine = 'main'\nendpoint = [{{ name = 'local' }}]\ningress = [{{ {WEBHOOK}, entity = 'bus:invoices' }}]"
    );
    let broker = Broker::start();
    let place = project(&broker, &config, "postgres", database.url());
    let host = place.run();
    drop(broker);
    post_webhook(&place, &host, "1");
    let row = until("a send has failed", PATIENCE, || host.items("/api/outbox").pop().filter(|row| row["tries"] != 0));
    assert_eq!([&row["endpoint"], &row["entity"]], ["$host", "bus:invoices"]);
    host.kill();

    let broker = Broker::start();
    broker.configure(&place, &format!("{COMMON}{config}"), "postgres", database.url());
    let _host = place.run();
    assert_eq!(await_messages(&broker, "invoices", "1", 1)[0]["message_id"], "hook:1");
}

#[test]
fn connector_mode_serves_queries_schedules_and_webhooks() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    for entity in ["returns", "returns.inbound"] {
        let broker = Broker::start();
        let config = format!(
            "{COMMON}{EMBEDDED}\nendpoint = [{{ {CONNECTOR}, queries = ['Read'] }}]\n\
             ingress = [{{ {WEBHOOK}, entity = '{entity}' }}]\n\
             schedule = [{{ name = 'tick', cron = '* * * * * *', entity = '{entity}', type = 'Write', session = 's', \
             body = 'set tick fired' }}]"
        );
        let config = config.replace("'config'", "'sql:embedded', 'http:localhost'");
        let config = config.replace("inbox = true", "inbox.mode = 'transaction'");
        let place = Place::new("", &[("test-query", "probe")]);
        broker.configure(&place, &config, "postgres", database.url());
        let host = place.run();
        let query = |script: &str| {
            let args = ["query", "returns", "--type", "Read", "--session", "s", "--body", script];
            place.sprag(&args).done().stdout
        };

        broker.send("returns", &[json!({ "id": "sent", "session": "s", "type": "Write", "body": "set total 7" })]);
        host.outcome("sent", "completed");
        assert_eq!(query("get total"), "7");
        until("the schedule has fired", PATIENCE, || (query("get tick") == "fired").then_some(()));
        post_webhook(&place, &host, "1");
        host.outcome("hook:1", "unsupported");
    }
}

#[test]
fn calls_and_sends_take_the_name_of_a_connectors_endpoint_or_queue() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let broker = Broker::start();
    let endpoint = CONNECTOR.replace("name = 'returns'", "name = 'shop'");
    let place = project(&broker, &format!("{EMBEDDED}\nendpoint = [{{ {endpoint} }}]"), "postgres", database.url());
    let host = place.run();
    for name in ["shop", "returns", "shop.inbound"] {
        let message = [name, "--type", "probe", "--session", "s", "--body", "ok"];
        place.sprag(&[&["call"], &message[..]].concat()).done();
        let sent = place.sprag(&[&["send", "--json", "--id", name], &message[..]].concat()).done().stdout;
        // Only the engine numbers a message at once, so this shows that Service Bus's queue keeps its name.
        assert_eq!(sent.replace(' ', "").contains("\"sequence_number\":null"), name == "returns", "{sent}");
        host.outcome(name, "completed");
    }

    let agent = ureq::Agent::from(ureq::Agent::config_builder().proxy(None).http_status_as_error(false).build());
    for (entity, status, names_queue) in
        [("shop.inbound", 204, false), ("returns", 403, true), ("invoices", 403, false)]
    {
        let token = place.sprag(&["token", "create", entity, "--role", "app", "--entity", entity]).done().stdout;
        let request = agent.post(format!("{}/api/call/returns?type=probe&session=s", host.address()));
        let mut response = request.header("authorization", format!("Bearer {}", token.trim())).send("ok").unwrap();
        let body = response.body_mut().read_to_string().unwrap();
        assert_eq!((response.status().as_u16(), body.contains("shop.inbound")), (status, names_queue), "{body}");
    }
}

#[test]
fn scenarios_replace_all_brokers_with_one() {
    let config = format!(
        "{COMMON}servicebus.bus = {{}}\nendpoint = [{{ {CONNECTOR} }}]\n\
         schedule = [{{ name = 'tick', cron = '0 2 * * *', entity = 'bus:returns', type = 'probe', \
         body = 'publish-done invoices bus:receipts' }}, \
         {{ name = 'other', cron = '0 2 * * *', entity = 'bus:totals', type = 'Due' }}]"
    );
    let place = Place::new(&config, &[("test-probe", "probe")]);
    let scenario = "[[step]]\nadvance = '1d'\nexpect.published = [{ to = 'invoices' }, { to = 'receipts' }]";
    fs::write(place.path().join("daily.toml"), scenario).unwrap();
    place.sprag(&["test", "daily.toml"]).done();
}

mod stress {
    use super::*;

    #[test]
    fn joining_or_leaving_a_group_strands_no_webhook() {
        let runtime = flow::runtime();
        let server = runtime.block_on(Fake::start_migrated());
        let broker = Broker::start();
        let config = |settings: &str| {
            format!(
                "{EMBEDDED}\nendpoint = [{{ {DIRECT}, {settings} }}]\ningress = [{{ {WEBHOOK}, entity = 'bus:missing' }}]"
            )
        };
        let fresh = |settings: &str| project(&broker, &config(settings), "sqlserver", &server.url());
        let assert_is_refused = |place: &Place| {
            let mut host = place.spawn(&["run"]);
            assert!(!host.wait(PATIENCE).success());
            assert!(host.log().contains("schedules or webhooks are unsent"), "{}", host.log());
        };
        for (before, after) in [("single_host = true", "store = 'main'"), ("store = 'main'", "single_host = true")] {
            let place = fresh(before);
            let host = place.run();
            post_webhook(&place, &host, "1");
            host.stop();
            broker.configure(&place, &format!("{COMMON}{}", config(after)), "sqlserver", &server.url());
            assert_is_refused(&place);
        }
        assert_is_refused(&fresh("single_host = true"));
        assert_eq!(fresh("store = 'main', single_host = true").run().items("/api/outbox").len(), 1);
    }
}
