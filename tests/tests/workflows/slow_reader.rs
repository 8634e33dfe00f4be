//! A step that reads state or rows before a slow request holds up no timer, signal or other step.

use serde_json::{Value, json};
use sprag_tests::host::Host;

use super::fixture::{Engine, Project, RUST, answer, call, count, go, signal};

const SELECT: &str = "SELECT count(*) FROM sales";
const INSERT: &str = "INSERT INTO sales VALUES (1)";

#[test]
fn on_postgresql() {
    let project = Project::new(Engine::Postgres, RUST, "");
    let client = project.runtime.block_on(project.database.as_ref().unwrap().client());
    let setup = client.batch_execute("CREATE TABLE sales (n bigint); GRANT ALL ON sales TO PUBLIC");
    project.runtime.block_on(setup).unwrap();
    let host = project.run();
    it_lets_signals_timers_and_steps_pass(&project, &host);
    it_commits_once_after_other_work(&project, &host);
    it_commits_nothing_from_an_outdated_row(&project, &host);
}

/// Its request is held. It then increments the state key `name`, and inserts a row.
fn slow_step(project: &Project, name: &str) -> Value {
    project.provider.hold(name);
    let url = project.provider.url(name);
    let actions =
        json!([{ "query": SELECT }, { "get": name }, { "post": url }, { "set": name }, { "execute": INSERT }]);
    json!({ "step": name, "actions": actions })
}

/// These slow steps write nothing. Otherwise the host would learn to lock what they read, and nothing passes a lock.
fn it_lets_signals_timers_and_steps_pass(project: &Project, host: &Host) {
    project.provider.hold("step/rival");
    let timer = json!({ "seq": [go(), { "sleep": 1 }] });
    let step = json!({ "step": "rival", "post": project.provider.url("step/rival") });
    for (name, read, rival) in
        [("timer", json!({ "query": SELECT }), timer), ("step", json!({ "get": "setting" }), step)]
    {
        project.provider.hold(name);
        let actions = json!([read, { "get": name }, { "post": project.provider.url(name) }]);
        let slow = json!({ "step": name, "actions": actions, "value": name });
        call(host, name, &json!({ "all": [slow, { "seq": [rival, project.step(name, "next")] }] }), "1ms");
        project.provider.wait_for_requests(name, 1);
        match name {
            "timer" => signal(host, name, "Go", "1"),
            _ => project.provider.accept("step/rival"),
        }
        let next = format!("{name}/next");
        project.provider.wait_for_requests(&next, 1);
        project.provider.accept(name);
        assert_eq!(answer(host, name).ok()[0], name);
        assert_eq!((project.provider.keys(name).len(), count(host, &next)), (1, 1), "{name}");
    }
}

fn it_commits_once_after_other_work(project: &Project, host: &Host) {
    let post = |path| json!({ "post": project.provider.url(path) });
    let other = json!({ "step": "other", "actions": [post("other"), { "get": "join" }, { "set": "join" }] });
    let total = json!({ "step": "total", "actions": [{ "query": SELECT }, post("total")] });
    let script = json!({ "seq": [{ "all": [slow_step(project, "join"), { "seq": [go(), other] }] }, total] });
    call(host, "join", &script, "1ms");
    project.provider.wait_for_requests("join", 1);
    signal(host, "join", "Go", "1");
    project.provider.wait_for_requests("other", 1);
    // This outdates the slow step's query, but not its request.
    call(host, "writer", &json!({ "step": "write", "actions": [{ "execute": INSERT }] }), "50s").ok();
    project.provider.accept("join");
    answer(host, "join").ok();
    assert_eq!(count(host, "join"), 2);
    assert_eq!(project.provider.keys("join"), ["0"]);
    assert_eq!(project.provider.keys("total"), ["2"]);
}

fn it_commits_nothing_from_an_outdated_row(project: &Project, host: &Host) {
    project.provider.hold("copy");
    let post = json!({ "post": project.provider.url("copy") });
    let copy = json!({ "step": "copy", "actions": [{ "query": SELECT }, post, { "set": "copy" }] });
    call(host, "copy", &json!({ "all": [copy, go()] }), "1ms");
    project.provider.wait_for_requests("copy", 1);
    let insert = json!({ "actions": [{ "execute": INSERT }] });
    let queued = host.api().post("/api/call/work?type=Plain&session=copy&timeout=1ms", "insert", &insert);
    assert_eq!(queued.expect("the host responds").status, 202);
    signal(host, "copy", "Go", "1");
    project.provider.accept("copy");
    answer(host, "copy").ok();
    assert_eq!(count(host, "copy"), 4, "one more than the three rows");
}

mod variants {
    use super::*;

    #[test]
    fn on_the_embedded_engine() {
        let project = Project::new(Engine::Embedded, RUST, "");
        let host = project.run();
        let setup = json!({ "step": "setup", "actions": [{ "execute": "CREATE TABLE sales (n bigint)" }] });
        call(&host, "setup", &setup, "50s").ok();
        it_lets_signals_timers_and_steps_pass(&project, &host);
        it_commits_once_after_other_work(&project, &host);
        it_commits_nothing_from_an_outdated_row(&project, &host);
    }
}
