//! Runs that share state, rows or connections send each request once.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{collections::BTreeSet, fs};

use serde_json::{Value, json};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

use super::fixture::{Engine, Project, RUST, count, message, sprag, until_status};

const RUNS: usize = 20;
const TABLE: &str = "CREATE TABLE stock AS SELECT CAST(0 AS bigint) AS sold";
const SELECT: &str = "SELECT sold FROM stock";

/// Does not wait for the answer.
fn call_plain(host: &Host, endpoint: &str, session: &str, actions: &Value) {
    let path = format!("/api/call/{endpoint}?type=Plain&session={session}&timeout=1ms");
    let answer = host.api().post(&path, session, &json!({ "actions": actions })).unwrap();
    assert!([200, 202].contains(&answer.status), "{answer:?}");
}

fn run_plain(host: &Host, session: &str, actions: &Value) {
    call_plain(host, "work", session, actions);
    wait_for_message(host, session);
}

/// Half of the runs are plain messages, and half are steps.
fn send_runs(host: &Host, name: &str, actions: &Value) {
    let step = json!({ "step": name, "actions": actions });
    let workflow = |number| message(&format!("{name}-steps-{number}"), "Script", step.clone());
    host.send("work", &Vec::from_iter((0..RUNS / 2).map(workflow)));
    (0..RUNS / 2).for_each(|number| call_plain(host, "work", &format!("{name}-{number}"), actions));
}

fn wait_for_runs(host: &Host, name: &str) {
    for number in 0..RUNS / 2 {
        wait_for_message(host, &format!("{name}-{number}"));
        until_status(host, &format!("{name}-steps-{number}"), "completed");
    }
}

fn wait_for_message(host: &Host, session: &str) {
    let path = format!("/api/events?session={session}&outcome=completed");
    until(&format!("{session} has completed"), PATIENCE, || host.items(&path).pop());
}

/// Holds the responses until all runs have sent their requests, and asserts that none sends another.
fn assert_overlap(project: &Project, host: &Host, name: &str, actions: &Value) {
    project.provider.hold(name);
    send_runs(host, name, actions);
    project.provider.wait_for_requests(name, RUNS);
    project.provider.accept(name);
    wait_for_runs(host, name);
    assert_eq!(project.provider.keys(name).len(), RUNS, "{name}");
}

/// Lets the host learn that these actions do not change what they read.
fn warm_up(host: &Host, actions: &Value) {
    let workflow = message("first-step", "Script", json!({ "step": "first", "actions": actions }));
    host.send("work", &[workflow]);
    run_plain(host, "first", actions);
    until_status(host, "first-step", "completed");
}

fn assert_each_value_was_sent_once(project: &Project, path: &str) {
    assert_eq!(project.provider.keys(path), Vec::from_iter((0..RUNS).map(|number| number.to_string())));
}

fn execute(project: &Project, statements: &str) {
    let database = project.database.as_ref().unwrap();
    project.runtime.block_on(async { database.client().await.batch_execute(statements).await }).unwrap();
}

#[test]
fn shared_keys_on_two_hosts() {
    let project = Project::new(Engine::Postgres, RUST, "");
    // Neither host can take all runs.
    project.configure("name = 'work',", &format!("name = 'work', concurrency = {},", RUNS / 2));
    let second = Place::new(&fs::read_to_string(project.path().join("sprag.toml")).unwrap(), &[(RUST, "work")]);
    flow::set_url(&second, project.database.as_ref().unwrap().url());
    let host = project.run();
    let _second = second.run();
    let post = |path| json!({ "post": project.provider.url(path) });

    assert_overlap(&project, &host, "after", &json!([post("after"), { "get": "a" }, { "set": "a" }]));
    assert_eq!(count(&host, "a"), RUNS as u64);

    // Both hosts now know that the key is contended.
    send_runs(&host, "before", &json!([{ "get": "a" }, post("before"), { "set": "a" }]));
    wait_for_runs(&host, "before");
    assert_eq!(count(&host, "a"), 2 * RUNS as u64);
    assert_eq!(project.provider.keys("before").len(), RUNS);
}

#[test]
fn shared_rows_on_the_embedded_engine() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let post = |path| json!({ "post": project.provider.url(path) });
    run_plain(&host, "setup", &json!([{ "execute": TABLE }, { "execute": "CREATE TABLE log (n bigint)" }]));

    let update = json!({ "execute": "UPDATE stock SET sold = LAST + 1" });
    send_runs(&host, "sell", &json!([{ "query": SELECT }, post("sell"), update]));
    wait_for_runs(&host, "sell");
    assert_each_value_was_sent_once(&project, "sell");

    let query = json!({ "query": "SELECT max(sold) FROM stock" });
    warm_up(&host, &json!([query, post("first")]));
    assert_overlap(&project, &host, "read", &json!([query, post("read"), { "execute": "INSERT INTO log VALUES (1)" }]));

    // Another run changes the row during a request. Neither update is lost.
    project.provider.hold("slow");
    let actions = json!([{ "query": SELECT }, { "get": "none" }, post("slow"), { "query": SELECT }, update]);
    call_plain(&host, "work", "slow", &actions);
    project.provider.wait_for_requests("slow", 1);
    run_plain(&host, "fast", &json!([{ "query": SELECT }, update]));
    project.provider.accept("slow");
    wait_for_message(&host, "slow");
    run_plain(&host, "total", &json!([{ "query": SELECT }, post("total")]));
    assert_eq!(project.provider.keys("total"), [(RUNS + 2).to_string()]);
    assert_eq!(project.provider.keys("slow").len(), 1);
}

#[test]
fn a_small_pool_on_postgresql() {
    let project = Project::new(Engine::Postgres, RUST, "");
    project.configure("kind = 'postgres',", "kind = 'postgres', pool = 6,");
    project.configure("handler.work = {", "handler.work = { allow_requests_after_writes = true,");
    let other = "{ name = 'other', handlers = ['work'], inbox.mode = 'transaction' }";
    project.configure("endpoint = [{", &format!("endpoint = [{other}, {{ handlers = ['work'],"));
    execute(&project, &format!("{TABLE}; GRANT ALL ON stock TO PUBLIC"));
    let host = project.run();
    let post = |path| json!({ "post": project.provider.url(path) });

    assert_overlap(&project, &host, "read", &json!([{ "query": SELECT }, post("read"), { "query": SELECT }]));

    // A row lock lasts through the request.
    project.provider.hold("sell");
    let update = json!({ "execute": "UPDATE stock SET sold = LAST + 1" });
    send_runs(&host, "sell", &json!([{ "query": format!("{SELECT} FOR UPDATE") }, post("sell"), update]));
    project.provider.wait_for_requests("sell", 1);
    project.provider.accept("sell");
    wait_for_runs(&host, "sell");
    assert_each_value_was_sent_once(&project, "sell");

    // One endpoint's writers leave a connection to the other.
    project.provider.hold("write");
    send_runs(&host, "write", &json!([{ "execute": "INSERT INTO stock VALUES (0)" }, post("write")]));
    project.provider.wait_for_requests("write", 3);
    call_plain(&host, "other", "quick", &json!([{ "query": SELECT }]));
    wait_for_message(&host, "quick");
    assert_eq!(project.provider.keys("write").len(), 3);

    for (old, new, advice) in [("pool = 6", "pool = 3", "at least 4"), ("pool = 3", "pool = 900", "max_connections")] {
        project.configure(old, new);
        let checked = sprag(&project, "check");
        assert!(format!("{}{}", checked.stdout, checked.stderr).contains(advice), "{advice}");
    }
}

/// Reads the leading decimal digits of a new UUID, because a request's key is a number.
fn select_uuid() -> Value {
    let remove = |text, character| format!("replace({text}, '{character}', '')");
    let digits = "-abcdef".chars().fold("gen_random_uuid()::text".to_owned(), remove);
    json!({ "select": [format!("SELECT left('1' || {digits}, 18)::bigint"), []] })
}

/// Twenty orders each draw a payment's key, send it, and count themselves.
fn assert_each_order_pays_once(project: &Project, host: &Host, name: &str, draw: &Value) {
    send_runs(host, name, &json!([draw, { "post": project.provider.url(name) }, { "get": name }, { "set": name }]));
    wait_for_runs(host, name);
    let keys = project.provider.keys(name);
    assert_eq!((count(host, name), keys.len(), BTreeSet::from_iter(&keys).len()), (RUNS as u64, RUNS, RUNS), "{name}");
}

/// Runs a message or a step that conflicts after its request, and returns the keys of its requests.
fn repeat_once(
    project: &Project,
    host: &Host,
    name: &str,
    is_step: bool,
    [before, after]: [&[Value]; 2],
) -> Vec<String> {
    let (get, post) = (json!({ "get": name }), json!({ "post": project.provider.url(name) }));
    let actions = Value::Array(
        [std::slice::from_ref(&get), before, &[post], after, &[get.clone(), json!({ "set": name })]].concat(),
    );
    project.provider.hold(name);
    match is_step {
        true => host.send("work", &[message(name, "Script", json!({ "step": name, "actions": actions }))]),
        false => call_plain(host, "work", name, &actions),
    }
    project.provider.wait_for_requests(name, 1);
    sprag(project, &format!("state set {name} 10 --endpoint work")).done();
    project.provider.accept(name);
    match is_step {
        true => until_status(host, name, "completed"),
        false => wait_for_message(host, name),
    }
    assert_eq!(count(host, name), 11, "{name} has been repeated");
    project.provider.keys(name)
}

fn assert_draw_is_repeated(project: &Project, host: &Host, name: &str, draw: &Value) {
    assert_each_order_pays_once(project, host, name, draw);
    for (kind, is_step) in [("message", false), ("step", true)] {
        let keys = repeat_once(project, host, &format!("{name}_{kind}"), is_step, [std::slice::from_ref(draw), &[]]);
        assert_eq!(keys.len(), 1, "{name} in a {kind}");
    }
}

#[test]
fn drawn_keys_on_the_embedded_engine() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    assert_draw_is_repeated(&project, &host, "uuid", &select_uuid());
    assert_draw_is_repeated(&project, &host, "random", &json!({ "query": "SELECT random() >> 1" }));
}

#[test]
fn drawn_keys_on_postgresql() {
    let project = Project::new(Engine::Postgres, RUST, "");
    execute(&project, "CREATE SEQUENCE ids; GRANT ALL ON ids TO PUBLIC");
    let host = project.run();
    assert_draw_is_repeated(&project, &host, "uuid", &select_uuid());
    assert_draw_is_repeated(&project, &host, "number", &json!({ "query": "SELECT nextval('ids')" }));
}

#[test]
fn a_repeat_that_reads_a_sequences_current_value_draws_its_own_number() {
    let project = Project::new(Engine::Postgres, RUST, "");
    execute(
        &project,
        "CREATE SEQUENCE ids; GRANT ALL ON ids TO PUBLIC; \
         CREATE TABLE paid (sent bigint, stored bigint DEFAULT currval('ids')); GRANT ALL ON paid TO PUBLIC",
    );
    let host = project.run();
    let next = json!({ "query": "SELECT nextval('ids')" });
    let insert = |columns: &str| json!({ "execute": format!("INSERT INTO paid {columns}") });
    let value = |query: &str| -> String {
        let database = project.database.as_ref().unwrap();
        project.runtime.block_on(async { database.client().await.query_one(query, &[]).await }).unwrap().get(0)
    };
    let take_row = || value("DELETE FROM paid RETURNING sent || ' ' || stored");

    for (name, is_step, row) in [("default", false, "(sent) VALUES (LAST)"), ("last", true, "VALUES (LAST, lastval())")]
    {
        // The number after the insert leaves another current value on the connection.
        let after = [insert(row), next.clone()];
        let keys = repeat_once(&project, &host, name, is_step, [std::slice::from_ref(&next), &after]);
        assert_eq!((keys.len(), take_row()), (2, format!("{0} {0}", keys.last().unwrap())), "{name}");
    }

    // A request without the number keeps its drawn key and its random body, and is not sent again.
    let after = [insert("(sent) VALUES (0)")];
    assert_eq!(repeat_once(&project, &host, "other", false, [&[next, select_uuid()], &after]).len(), 1);
    assert_eq!(take_row(), value("SELECT '0 ' || last_value FROM ids"));
}

#[test]
fn a_step_whose_record_is_rewritten() {
    let project = Project::new(Engine::Postgres, RUST, "");
    let host = project.run();
    let step = json!({ "step": "long", "actions": [{ "post": project.provider.url("long") }] });
    project.provider.hold("long");
    host.send("work", &[message("s", "Script", json!({ "seq": [{ "sleep": 1 }, step] }))]);
    project.provider.wait_for_requests("long", 1);
    // A deployment that moves the workflow changes its record's version too.
    execute(&project, "UPDATE sprag_state SET version = version + 1000000 WHERE key LIKE '$sprag/call/workflow/%'");
    project.provider.accept("long");
    until_status(&host, "s", "completed");
    assert_eq!(project.provider.keys("long").len(), 1);
}

mod variants {
    use super::*;

    #[test]
    fn shared_keys_on_the_embedded_engine() {
        let project = Project::new(Engine::Embedded, RUST, "");
        let host = project.run();
        let post = |path| json!({ "post": project.provider.url(path) });

        assert_overlap(&project, &host, "after", &json!([post("after"), { "get": "a" }, { "set": "a" }]));
        assert_eq!(count(&host, "a"), RUNS as u64);

        send_runs(&host, "between", &json!([post("before"), { "get": "b" }, post("between"), { "set": "b" }]));
        wait_for_runs(&host, "between");
        assert_eq!(project.provider.keys("before").len(), RUNS);
        assert_each_value_was_sent_once(&project, "between");

        let step = json!({ "step": "joined", "actions": [post("joined"), { "get": "c" }, { "set": "c" }] });
        let join = |number| message(&format!("join-{number}"), "Script", json!({ "all": [step, step, step] }));
        host.send("work", &Vec::from_iter((0..5).map(join)));
        (0..5).for_each(|number| until_status(&host, &format!("join-{number}"), "completed"));
        assert_eq!((count(&host, "c"), project.provider.keys("joined").len()), (15, 15));

        warm_up(&host, &json!([{ "get": "setting" }, post("first")]));
        assert_overlap(&project, &host, "read", &json!([{ "get": "setting" }, post("read")]));
    }
}
