//! A schedule does not overlap or pile up, and can be paused.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const EMBEDDED: &str = "[host]\nconsole = '127.0.0.1:0'\n";
const POSTGRES: &str = "[host]\nconsole = '127.0.0.1:0'\nengine = 'db'\n\
                        [store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";
/// Nothing reads the queue `clock`, so its schedule shows that time has passed.
const ENTITIES: &str = "[[endpoint]]\nname = 'work'\n[[queue]]\nname = 'clock'\n";
const PROBE: &str = "[handler.probe]\nlimits.time = '1h'\ngrant = ['state', 'http:127.0.0.1']\nconfig = {}\n";

fn schedule(name: &str, entity: &str, rest: &str) -> String {
    format!("[[schedule]]\nname = '{name}'\ncron = '* * * * * *'\nentity = '{entity}'\ntype = 'probe'\n{rest}\n")
}

fn project(engine: &str, schedules: &[String]) -> Place {
    let config = [engine, ENTITIES, PROBE, &schedule("clock", "clock", ""), &schedules.concat()].concat();
    Place::new(&config, &[("test-probe", "probe")])
}

#[track_caller]
fn listed(host: &Host, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    until(&format!("the listing of {name}"), PATIENCE, || {
        host.items("/api/schedules").into_iter().find(|it| it["name"] == name && condition(it))
    })
}

fn await_three_times(host: &Host) {
    let count = || host.all_items("/api/peek?entity=clock").len();
    let before = count();
    until("three more times have come", PATIENCE, || (count() >= before + 3).then_some(()));
}

/// The ids of a schedule's events, oldest first.
fn events(host: &Host, name: &str, outcome: &str) -> Vec<String> {
    let events = host.all_items(&format!("/api/events?outcome={outcome}"));
    let ids = events.iter().map(|it| it["event_id"].as_str().unwrap().to_owned());
    let mut ids = Vec::from_iter(ids.filter(|id| id.starts_with(&format!("{name}@"))));
    ids.sort();
    ids
}

/// The second of the day in a message's id.
fn second(id: &str) -> u32 {
    let time = &id[id.len() - 9..id.len() - 1];
    time.split(':').fold(0, |seconds, part| seconds * 60 + part.parse::<u32>().unwrap())
}

fn check_outage(place: &Place, host: &Host) {
    let names = ["latest", "all", "skip"];
    place.sprag(&["endpoints", "pause", "work", "--reason", "outage"]).done();
    let queued = || {
        let messages = host.all_items("/api/peek?entity=work");
        names.map(|name| Vec::from_iter(messages.iter().filter(|it| it["headers"]["SpragSchedule"] == name).cloned()))
    };
    // A run that was in progress at the pause may still finish, and make room for one more message.
    let waiting = until("each schedule waits for its last message", PATIENCE, || {
        let ids = names.map(|name| listed(host, name, |it| it["waits_for"] == it["last"]["message_id"]));
        await_three_times(host);
        let queued = queued();
        assert!(queued.iter().all(|messages| messages.len() <= 1), "{queued:?}");
        let is_same = |(it, messages): (&Value, &Vec<Value>)| {
            messages.first().is_some_and(|message| message["message_id"] == it["waits_for"])
        };
        ids.iter().zip(&queued).all(is_same).then(|| ids.map(|it| it["waits_for"].as_str().unwrap().to_owned()))
    });
    await_three_times(host);
    assert!(place.sprag(&["schedules"]).done().stdout.contains("latest: the next time waits for latest@"));

    place.sprag(&["endpoints", "resume", "work"]).done();
    let gaps = Vec::from_iter(names.iter().zip(&waiting).map(|(name, held)| {
        let next = until("a later time has run", PATIENCE, || {
            events(host, name, "completed").into_iter().find(|id| id > held)
        });
        (second(&next) + 86_400 - second(held)) % 86_400
    }));
    assert!(gaps[0] > 2 && gaps[1] == 1 && gaps[2] > 2, "{gaps:?}");
    assert!(!listed(host, "latest", |_| true)["skipped"].is_null());
    assert!(listed(host, "all", |_| true)["skipped"].is_null());
}

fn outage_schedules() -> [String; 3] {
    [("latest", ""), ("all", "missed = 'all'"), ("skip", "missed = 'skip'")]
        .map(|(name, rule)| schedule(name, "work", &format!("body = 'ok'\n{rule}")))
}

#[test]
fn an_outage_leaves_one_message_of_each_schedule() {
    let place = project(EMBEDDED, &outage_schedules());
    check_outage(&place, &place.run());
}

#[test]
fn two_hosts_keep_one_run_open_and_share_a_pause() {
    let database = flow::runtime().block_on(migrated_database());
    let schedules = [
        schedule("job", "work", "body = 'handoff import'"),
        schedule("failing", "work", "body = 'failed'"),
        schedule("ordered", "work", "body = 'failed'\nsession = 'totals'"),
        schedule("report", "work", "body = 'ok'"),
    ];
    let places = [(); 2].map(|()| project(POSTGRES, &schedules));
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    let [first, second] = places.each_ref().map(Place::run);

    until("runs follow failed ones", PATIENCE, || (events(&first, "failing", "failed").len() > 2).then_some(()));
    for host in [&first, &second] {
        listed(host, "job", |it| !it["waits_for"].is_null() && it["last"]["events"][0]["outcome"] == "handoff");
        listed(host, "ordered", |it| !it["waits_for"].is_null() && it["last"]["events"][0]["outcome"] == "deferred");
    }
    places[0].sprag(&["schedules", "pause", "report"]).done();
    let paused = listed(&second, "report", |_| true);
    await_three_times(&second);
    assert_eq!(events(&second, "job", "handoff").len(), 1);
    assert_eq!(events(&second, "ordered", "deferred").len(), 1);
    assert_eq!(listed(&second, "report", |_| true)["last"]["message_id"], paused["last"]["message_id"]);
}

#[test]
fn a_run_holds_times_back_with_another_store_and_without_sessions() {
    let endpoints = "[store.scratch]\nkind = 'memory'\n[[queue]]\nname = 'clock'\n\
                     [[queue]]\nname = 'unordered'\nrequires_session = false\n\
                     [[endpoint]]\nname = 'unordered'\nhandlers = ['probe']\n\
                     [[endpoint]]\nname = 'split'\nstore = 'scratch'\nallow_volatile = true\nhandlers = ['probe']\n";
    let names = ["unordered", "split"];
    let schedules = names.map(|name| schedule(name, name, "body = 'handoff import'")).concat();
    let config = [EMBEDDED, endpoints, PROBE, &schedule("clock", "clock", ""), &schedules].concat();
    let place = Place::new(&config, &[("test-probe", "probe")]);
    let host = place.run();
    for name in names {
        listed(&host, name, |it| !it["waits_for"].is_null() && it["last"]["events"][0]["outcome"] == "handoff");
    }
    await_three_times(&host);
    assert_eq!(names.map(|name| events(&host, name, "handoff").len()), [1, 1]);
}

#[test]
fn a_pause_survives_a_restart_and_its_times_are_skipped() {
    let place = project(EMBEDDED, &[schedule("report", "work", "body = 'ok'")]);
    let host = place.run();
    listed(&host, "report", |it| !it["last"].is_null());
    assert_eq!(place.sprag(&["schedules", "pause", "report", "--reason", "audit"]).done().stdout, "paused report\n");
    let paused = listed(&host, "report", |_| true);
    assert_eq!([&paused["paused"]["reason"], &paused["next"]], [&json!("audit"), &Value::Null]);
    assert_eq!(host.stop(), Some(0));

    let host = place.run();
    await_three_times(&host);
    let last = paused["last"]["message_id"].as_str().unwrap();
    assert_eq!(listed(&host, "report", |_| true)["last"]["message_id"], last);
    assert!(place.sprag(&["schedules"]).done().stdout.contains("report: paused by "));

    place.sprag(&["schedules", "resume", "report"]).done();
    let next = until("the schedule has run again", PATIENCE, || {
        events(&host, "report", "completed").into_iter().find(|id| id.as_str() > last)
    });
    assert!((second(&next) + 86_400 - second(last)) % 86_400 > 2, "{last} {next}");
    assert!(!listed(&host, "report", |it| it["paused"].is_null())["skipped"].is_null());
    let audit = Vec::from_iter(host.items("/api/audit").into_iter().map(|it| it["verb"].clone()));
    assert_eq!(audit, ["resume-schedule", "pause-schedule"]);
    assert_ne!(place.sprag(&["schedules", "pause", "unknown"]).code, Some(0));
}

#[test]
fn a_scenario_holds_times_back_as_a_host_does() {
    let place = project(EMBEDDED, &[schedule("job", "work", "body = 'handoff import'")]);
    let scenario = r#"
        schedules = ["job"]
        given.time = 2027-03-27T12:00:00Z

        [[step]]
        advance = "5s"
        expect.events = [{ id = "job@2027-03-27T12:00:01Z", outcome = "handoff" }]
    "#;
    fs::create_dir(place.path().join("scenarios")).unwrap();
    fs::write(place.path().join("scenarios/held.toml"), scenario).unwrap();
    fs::write(place.path().join("scenarios/overlap.toml"), scenario.replace(":01Z", ":02Z")).unwrap();
    let output = place.sprag(&["test"]).stdout;
    assert!(output.contains("1 passed") && output.contains("overlap.toml:"), "{output}");
}

#[test]
fn a_fixed_session_waits_for_the_end_of_its_workflow() {
    let workflow = |name, rest| schedule(name, "work", &format!("body = {{ sleep = 3600000 }}\n{rest}"));
    let schedules = [workflow("own", ""), workflow("fixed", "session = 'sync'")].concat().replace("probe", "Script");
    let grant = "[handler.scripts]\ngrant = ['state', 'http:api.invalid']\nconfig = {}\nlimits.time = '1m'\n";
    let config = [EMBEDDED, ENTITIES, grant, &schedule("clock", "clock", ""), &schedules].concat();
    let place = Place::new(&config, &[("workflows-javascript", "scripts")]);
    let host = place.run();
    until("workflows run concurrently", PATIENCE, || (events(&host, "own", "completed").len() > 2).then_some(()));
    listed(&host, "fixed", |it| !it["waits_for"].is_null() && it["last"]["events"][0]["outcome"] == "completed");
    await_three_times(&host);
    assert_eq!(events(&host, "fixed", "completed,dead-lettered").len(), 1);
}

mod variants {
    use super::*;

    #[test]
    fn an_outage_on_the_postgres_engine() {
        let database = flow::runtime().block_on(migrated_database());
        let place = project(POSTGRES, &outage_schedules());
        flow::set_url(&place, database.url());
        check_outage(&place, &place.run());
    }
}
