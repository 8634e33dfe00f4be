//! `[[schedule]]` in the real process. Tests create missed times by storing a cursor from the past.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{
    fs,
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde_json::{Value, json};
use sprag_core::{
    effect::StoreWrite,
    run::{StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_postgres::{Options, PostgresStore};
use sprag_store::Records;
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, pass, until},
    random::{self, Random},
};

const EMBEDDED: &str = "[host]\nconsole = '127.0.0.1:0'\n";
const POSTGRES: &str = "[host]\nconsole = '127.0.0.1:0'\nengine = 'db'\n\
                        [store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";
/// No entity has an inbox or duplicate detection, and nothing reads `sink`.
const ENTITIES: &str = r#"
[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "sink"

[[queue]]
name = "small"
requires_session = false
max_size = "1KiB"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["probe"]
inbox = false

[handler.probe]
limits.time = "1h"
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }
"#;
const EVERY_SECOND: &str = "* * * * * *";

/// The first of January or of July, whichever is at least three months away, so that it cannot occur during a test.
struct Yearly {
    cron: &'static str,
    month: u32,
    /// The year of its latest occurrence.
    last_year: u32,
}

static YEARLY: LazyLock<Yearly> = LazyLock::new(|| {
    let today = now().to_string();
    let (year, this_month): (u32, u32) = (today[..4].parse().unwrap(), today[5..7].parse().unwrap());
    let (cron, month) = if (4..=9).contains(&this_month) { ("0 0 1 1 *", 1) } else { ("0 0 1 7 *", 7) };
    Yearly { cron, month, last_year: if this_month < month { year - 1 } else { year } }
});

fn schedule(name: &str, cron: &str, entity: &str, rest: &str) -> String {
    format!("[[schedule]]\nname = '{name}'\ncron = '{cron}'\nentity = '{entity}'\ntype = 'probe'\n{rest}\n")
}

/// A cursor as a host of `endpoint` left it at `time`.
fn cursor(name: &str, cron: &str, time: &str, endpoint: &str) -> StateWrite {
    let timetable = format!("{cron} UTC");
    let value = json!({
        "through": time, "since": time, "next": time, "timetable": timetable,
        "timetables": [{ "timetable": timetable, "since": time, "through": time }],
        "endpoints": [endpoint], "is_removed": false,
    });
    StateWrite { key: format!("schedule/{name}"), value: Some(value.to_string().into()), ttl: None }
}

async fn store(store: &impl Records, writes: Vec<StateWrite>) {
    let write = StoreWrite { unit: UnitOfWork { writes, ..UnitOfWork::default() }, ..StoreWrite::default() };
    store.write(&"\u{1}cluster".into(), write).await.unwrap();
}

/// Waits until the listing of a schedule satisfies `condition`.
#[track_caller]
fn listed(host: &Host, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    until(&format!("the listing of {name}"), PATIENCE, || {
        host.items("/api/schedules").into_iter().find(|it| it["name"] == name && condition(it))
    })
}

/// The times of a schedule's messages in `sink`, in their order.
fn sent_times(host: &Host, name: &str) -> Vec<String> {
    let messages = host.all_items("/api/peek?entity=sink");
    let own = messages.iter().filter(|it| it["headers"]["SpragSchedule"] == name);
    own.map(|it| it["headers"]["SpragScheduledTime"].as_str().unwrap().to_owned()).collect()
}

fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap())
}

/// Hosts with two expressions ran from `time` on. The host with the other expression wrote last, and got further.
fn overtaken_cursor(time: &str) -> StateWrite {
    let later = format!("{}-{:02}-01T00:00:00Z", YEARLY.last_year, YEARLY.month + 1);
    let other = format!("0 0 1 {} * UTC", YEARLY.month + 1);
    let value = json!({
        "through": later, "since": time, "timetable": other, "endpoints": ["work"], "is_removed": false,
        "timetables": [
            { "timetable": other, "since": time, "through": later },
            { "timetable": format!("{} UTC", YEARLY.cron), "since": time, "through": time },
        ],
    });
    StateWrite { key: "schedule/overtaken".to_owned(), value: Some(value.to_string().into()), ttl: None }
}

fn past_cursors() -> Vec<StateWrite> {
    let past = "2019-12-01T00:00:00Z";
    let mut cursors =
        Vec::from(["all", "latest", "skip", "full", "removed"].map(|it| cursor(it, YEARLY.cron, past, "work")));
    cursors.push(cursor("changed", "0 0 1 2 *", past, "work"));
    cursors.push(overtaken_cursor(past));
    cursors.push(cursor("foreign", YEARLY.cron, past, "elsewhere"));
    cursors.push(cursor("ahead", EVERY_SECOND, "2999-01-01T00:00:00Z", "work"));
    cursors
}

/// Runs a host twice on an engine that holds [`past_cursors`].
fn run_with_past_cursors(place: &Place, engine: &str) {
    let all = "missed = 'all'";
    let common = [
        engine.to_owned(),
        ENTITIES.to_owned(),
        schedule("all", YEARLY.cron, "sink", "missed = 'all'\nbody = { price = 19.90 }"),
        schedule("latest", YEARLY.cron, "sink", ""),
        schedule("skip", YEARLY.cron, "sink", "missed = 'skip'"),
        schedule("new", YEARLY.cron, "sink", all),
        schedule("changed", YEARLY.cron, "sink", all),
        schedule("overtaken", YEARLY.cron, "sink", all),
        schedule("full", YEARLY.cron, "small", &format!("{all}\nbody = 'ok {}'", "x".repeat(300))),
        schedule("manual", YEARLY.cron, "work", "timezone = 'Asia/Tokyo'\nbody = 'ok'"),
    ]
    .concat();
    let configure =
        |rest: &[String]| fs::write(place.path().join("sprag.toml"), common.clone() + &rest.concat()).unwrap();
    configure(&[
        schedule("ahead", EVERY_SECOND, "sink", ""),
        schedule("own", EVERY_SECOND, "work", "body = 'failed'"),
        schedule("fixed", EVERY_SECOND, "work", "body = 'failed'\nsession = 'totals'"),
    ]);
    let host = place.run();
    let midnight = |year: u32| format!("{year}-{:02}-01T00:00:00", YEARLY.month);
    let years = Vec::from_iter((2020..=YEARLY.last_year).map(|year| midnight(year) + "+00:00"));
    let next_year = midnight(YEARLY.last_year + 1) + "+00:00";
    let caught_up = |host: &Host, name| listed(host, name, |it| it["next"]["local"] == next_year);
    let expect_times = |host: &Host, name, expected: &[String]| {
        caught_up(host, name);
        assert_eq!(sent_times(host, name), expected, "{name}");
    };
    let (earlier, latest) = years.split_at(years.len() - 1);
    for (name, expected) in [("all", &years[..]), ("latest", latest), ("skip", &[]), ("new", &[]), ("changed", &[])] {
        expect_times(&host, name, expected);
    }
    expect_times(&host, "overtaken", &years);
    listed(&host, "changed", |it| it["skipped"]["first"]["local"] == "2020-02-01T00:00:00+00:00");
    let skipped = &caught_up(&host, "latest")["skipped"];
    assert_eq!([&skipped["first"]["local"], &skipped["last"]["local"]], [&earlier[0], earlier.last().unwrap()]);
    let first_id = format!("all@{}Z", midnight(2020));
    let first = host.items("/api/peek?entity=sink").into_iter().find(|it| it["message_id"] == first_id).unwrap();
    assert_eq!([&first["body"], &first["content_type"]], [r#"{"price":19.90}"#, "application/json"]);

    let has_error = |text| move |it: &Value| it["error"].as_str().is_some_and(|error| error.contains(text));
    listed(&host, "ahead", has_error("clock has gone back"));
    listed(&host, "full", |it| has_error("small is full")(it) && !it["last"].is_null());
    let is_reported = |check: &Value| check["name"] == "schedule full" && check["ok"] == false;
    // Each message that still fits clears the error until the next one is refused.
    let health = until("the health check names the schedule", PATIENCE, || {
        Some(host.get("/api/health")).filter(|it| it["checks"].as_array().unwrap().iter().any(is_reported))
    });
    assert_eq!(health["ready"], true, "{health}");
    assert_eq!(sent_times(&host, "ahead"), [""; 0]);

    until("a run follows a failed one", PATIENCE, || {
        let failed = host.all_items("/api/events?outcome=failed");
        (failed.iter().filter(|it| it["event_id"].as_str().unwrap().starts_with("own@")).count() > 1).then_some(())
    });
    listed(&host, "fixed", |it| it["blocked"][0]["parked"].as_u64() > Some(0));
    let table = place.sprag(&["schedules"]).done().stdout;
    assert!(table.contains("fixed: its session at work is blocked by") && table.contains(&next_year), "{table}");

    check_triggers(place, &host);
    until("the removal is noticed", PATIENCE, || host.log().contains("the schedule was removed").then_some(()));
    assert_eq!(host.stop(), Some(0));

    configure(&[
        schedule("removed", YEARLY.cron, "sink", all),
        schedule("foreign", YEARLY.cron, "sink", all),
        "[[endpoint]]\nname = 'small'\nsource = { queue = 'small' }\nhandlers = ['probe']\ninbox = false\n".to_owned(),
    ]);
    let host = place.run();
    for (name, expected) in [("all", &years[..]), ("latest", latest), ("removed", &[]), ("foreign", &years)] {
        expect_times(&host, name, expected);
    }
    for year in 2020..=YEARLY.last_year {
        assert_eq!(host.outcome(&format!("full@{}Z", midnight(year)), "completed")["duplicates"], 0);
    }
    listed(&host, "full", |it| it["error"].is_null() && it["last"]["events"][0]["outcome"] == "completed");
}

fn check_triggers(place: &Place, host: &Host) {
    let before = listed(host, "manual", |it| !it["next"].is_null());
    let arguments = ["schedules", "trigger", "manual", "--time", "2020-03-01T20:00:00Z", "--reason", "redo", "--json"];
    let sent = place.sprag(&arguments).done().json();
    assert_eq!(sent["time"]["local"], "2020-03-02T05:00:00+09:00");
    let after = listed(host, "manual", |it| it["last_trigger"]["events"][0]["outcome"] == "completed");
    assert_eq!([&after["next"], &after["last"]], [&before["next"], &Value::Null]);
    let audit = host.items("/api/audit").into_iter().find(|it| it["verb"] == "trigger-schedule").unwrap();
    assert_eq!([&audit["target"], &audit["reason"]], [&sent["message_id"], &json!("redo")]);

    let token = |role| {
        let created = place.sprag(&["token", "create", role, "--role", role, "--endpoint", "work", "--json"]);
        host.api().with_token(created.done().json()["token"].as_str().unwrap())
    };
    let (operator, reader) = (token("operator"), token("reader"));
    let visible = reader.get("/api/schedules").unwrap().ok();
    assert_eq!(
        Vec::from_iter(visible["items"].as_array().unwrap().iter().map(|it| &it["name"])),
        ["manual", "own", "fixed"]
    );
    let trigger = |api: &sprag_tests::host::Api, name: &str| {
        api.post(&format!("/api/schedules/{name}/trigger"), name, &json!({})).unwrap()
    };
    let statuses =
        [(&reader, "manual"), (&operator, "all"), (&operator, "unknown")].map(|(api, name)| trigger(api, name).status);
    assert_eq!(statuses, [403, 403, 404]);
    assert_eq!(trigger(&operator, "manual").ok(), trigger(&operator, "manual").ok(), "the idempotency key is the same");
}

#[test]
fn on_the_embedded_engine() {
    let place = Place::new("", &[("test-probe", "probe")]);
    flow::runtime().block_on(async {
        let engine = sprag_embedded::Engine::open(sprag_embedded::Options::new(place.path().join(".sprag"))).unwrap();
        store(&engine, past_cursors()).await;
        engine.close().await;
    });
    run_with_past_cursors(&place, EMBEDDED);
}

#[test]
fn two_hosts_send_each_time_once_under_kills() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    // The hosts first race through a backlog.
    let start = now().0 / 1000 * 1000 - 500_000;
    let cursors = vec![cursor("tick", EVERY_SECOND, &Timestamp(start).to_string(), "work")];
    runtime.block_on(async { store(&PostgresStore::open(Options::new(database.url())).await.unwrap(), cursors).await });
    let config = [POSTGRES, ENTITIES, &schedule("tick", EVERY_SECOND, "sink", "missed = 'all'")].concat();
    // The hosts disagree about a second schedule, as during a rollout.
    let places = ["*/2 * * * * *", "*/3 * * * * *"].map(|cron| {
        Place::new(&(config.clone() + &schedule("rollout", cron, "sink", "missed = 'all'")), &[("test-probe", "probe")])
    });
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    let mut hosts = Vec::from_iter(places.iter().map(|place| place.spawn(&["run"])));
    hosts.iter_mut().for_each(Host::ready);
    let await_tick = |host: &Host| {
        let now = now().to_string();
        listed(host, "tick", |it| it["last"]["time"]["at"].as_str() > Some(&now));
    };
    let mut random = Random::new(random::seed());
    for round in 0..sprag_testkit::soak_rounds(4, 60) {
        // The kill comes within a few milliseconds of a time, while the hosts are likely to be sending it.
        pass(Duration::from_millis(1000 - now().0.unsigned_abs() % 1000 + random.below(10)));
        hosts.remove(0).kill();
        hosts.push(places[round % 2].run());
    }
    hosts.iter().for_each(await_tick);
    let times = sent_times(&hosts[0], "tick");
    let local_time = |second: i64| format!("{}+00:00", &Timestamp(start + second * 1000).to_string()[..19]);
    let expected = (1..).map(local_time);
    assert!(times.len() > 500);
    assert_eq!(times, Vec::from_iter(expected.take(times.len())));

    // From the later start on, no host may move past a time of the other's expression.
    let is_multiple = |time: &String, of: u8| time[17..19].parse::<u8>().unwrap().is_multiple_of(of);
    let from = until("both expressions have fired", PATIENCE, || {
        let times = sent_times(&hosts[0], "rollout");
        let first_without = |of| times.iter().filter(|time| !is_multiple(time, of)).min().cloned();
        Some(first_without(2)?.max(first_without(3)?))
    });
    let seconds = (1..=(now().0 - start) / 1000).map(local_time);
    let expected = Vec::from_iter(seconds.filter(|it| *it >= from && (is_multiple(it, 2) || is_multiple(it, 3))));
    let mut times = until("every time of both expressions is sent", PATIENCE, || {
        Some(sent_times(&hosts[0], "rollout")).filter(|sent| expected.iter().all(|it| sent.contains(it)))
    });
    times.sort();
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
}

#[test]
fn scenarios_fire_schedules_on_virtual_time() {
    // The handler publishes the headers that it received.
    let nightly = schedule("nightly", "30 2 * * *", "work", "timezone = 'Europe/Berlin'\nbody = 'publish-full'");
    let config =
        [ENTITIES, "[[queue]]\nname = 'out'\n", &nightly, &schedule("other", EVERY_SECOND, "work", "")].concat();
    let place = Place::new(&config, &[("test-probe", "probe")]);
    let scenario = r#"
        schedules = ["nightly"]
        given.time = 2027-03-27T12:00:00Z

        [[step]]
        advance = "12h 59m 59s 999ms"
        expect.published = []

        [[step]]
        advance = "1ms"
        expect.events = [{ id = "nightly@2027-03-28T01:00:00Z", outcome = "completed" }]
        expect.published = [{ headers = { SpragSchedule = "nightly", SpragScheduledTime = "2027-03-28T03:00:00+02:00" } }]

        [[step]]
        advance = "1d"
        expect.published = [{ headers = { SpragScheduledTime = "2027-03-29T02:30:00+02:00" } }]
    "#;
    fs::create_dir(place.path().join("scenarios")).unwrap();
    fs::write(place.path().join("scenarios/gap.toml"), scenario).unwrap();
    fs::write(place.path().join("scenarios/typo.toml"), scenario.replacen("nightly", "nightl", 1)).unwrap();
    let output = place.sprag(&["test"]).stdout;
    assert!(output.contains("typo.toml:2: unknown schedule `nightl`") && output.contains("1 passed"), "{output}");
}

#[test]
fn check_describes_each_schedule_with_its_next_times() {
    let config = |cron| format!("[[queue]]\nname = 'q'\n{}", schedule("report", cron, "q", "timezone = 'Asia/Tokyo'"));
    let place = Place::new(&config("0 9 1-7 * */7"), &[]);
    let words = "at 09:00, on days 1 to 7 of the month, but only on Sunday";
    let printed = place.sprag(&["check"]).done().stdout;
    assert!(printed.contains(&format!("schedule report: {words} (Asia/Tokyo)\n  next: ")), "{printed}");
    assert_eq!(printed.matches("T09:00:00+09:00").count(), 3, "{printed}");

    let report = place.sprag(&["check", "--json"]).done().json();
    assert_eq!(report["schedules"][0]["description"], words);
    let next = report["schedules"][0]["next"].as_array().unwrap();
    let months = std::collections::BTreeSet::from_iter(next.iter().map(|time| &time["local"].as_str().unwrap()[..7]));
    assert_eq!(months.len(), 3, "{report}");

    let refused = Place::new(&config("0 0 10 ? * 2"), &[]).sprag(&["check"]);
    assert!(refused.code == Some(78) && refused.stderr.contains("weekday 1 is Sunday in Quartz"), "{refused:?}");
}

mod variants {
    use super::*;

    #[test]
    fn on_the_postgres_engine() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        runtime.block_on(async {
            store(&PostgresStore::open(Options::new(database.url())).await.unwrap(), past_cursors()).await
        });
        let place = Place::new("", &[("test-probe", "probe")]);
        flow::set_url(&place, database.url());
        run_with_past_cursors(&place, POSTGRES);
    }
}
