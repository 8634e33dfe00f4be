//! Under steady sends, calls and workflows, every table, the files and the host's memory level off.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use rusqlite::Connection;
use serde_json::json;
use sprag_tests::host::{Host, pass};

use super::fixture::{Engine, Project, RUST, answer, call, call_node, go, message};

/// The shortest retention that can be configured.
const PERIOD: Duration = Duration::from_secs(60);
const PERIODS: usize = 12;
const FILE_BYTES: &str = "file bytes";
const MEMORY_BYTES: &str = "memory bytes";

/// The two sizes, and the rows of each table.
type Sizes = BTreeMap<String, i64>;

#[test]
#[ignore = "takes 12 minutes; run by `./x soak retention`"]
fn on_the_embedded_engine() {
    assert_levels_off(Engine::Embedded);
}

#[test]
#[ignore = "takes 12 minutes; run by `./x soak retention`"]
fn on_postgresql() {
    assert_levels_off(Engine::Postgres);
}

fn assert_levels_off(engine: Engine) {
    let rounds: u32 = std::env::var("SPRAG_RETENTION_ROUNDS").map_or(300, |text| text.parse().unwrap());
    let project = Project::new(engine, RUST, "retention = { history = '1m', bodies = '30s' }\n");
    project.configure("inbox.mode", "keep_bodies = true, inbox.retention = '1m', inbox.mode");
    let host = project.run();
    let mut series: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for period in 0..PERIODS {
        let started = Instant::now();
        for round in 1..=rounds {
            run_round(&host, &format!("{period}-{round}"));
            pass((PERIOD * round / rounds).saturating_sub(started.elapsed()));
        }
        assert_eq!(host.items("/api/events?outcome=failed").pop(), None, "failures never expire");
        let mut sizes = if engine == Engine::Embedded { embedded_sizes(&project) } else { postgres_sizes(&project) };
        sizes.insert(MEMORY_BYTES.to_owned(), anonymous_memory(&host));
        for (name, size) in sizes {
            series.entry(name).or_default().push(size);
        }
    }
    let mut growing = Vec::new();
    for (name, sizes) in &series {
        println!("{name}: {sizes:?}");
        // The windows are six periods apart, so a leak of one row per round would add twice the tolerance.
        let middle = sizes[2..6].iter().sum::<i64>() / 4;
        let end = sizes[8..].iter().sum::<i64>() / 4;
        let is_bytes = [FILE_BYTES, MEMORY_BYTES].contains(&name.as_str());
        let tolerance = if is_bytes { middle / 5 } else { 3 * i64::from(rounds) };
        if end > middle + tolerance {
            growing.push(name);
        }
    }
    assert!(growing.is_empty(), "these keep growing: {growing:?}");
    let events = &series[if engine == Engine::Embedded { "event" } else { "sprag_event" }];
    assert!(events[PERIODS - 1] >= i64::from(rounds), "the traffic has left too little history: {events:?}");
    assert_eq!(host.stop(), Some(0));
}

/// A completed and a skipped send, a call, and a workflow that calls another and receives a signal.
fn run_round(host: &Host, id: &str) {
    let completed = message(&format!("sent-{id}"), "Script", json!({ "step": "only" }));
    let skipped = message(&format!("skipped-{id}"), "Plain", json!({ "discard": "unwanted" }));
    let messages = [completed, skipped].map(|mut message| {
        message["id"] = message["session"].clone();
        message
    });
    host.send("work", &messages);
    let path = format!("/api/call/work?type=Plain&session=called-{id}&timeout=50s");
    host.api().post(&path, id, &json!({ "value": 1 })).unwrap().ok();
    let session = format!("workflow-{id}");
    let script = json!({ "seq": [call_node(&format!("callee-{id}"), &json!({ "step": "only" })), go()] });
    assert_eq!(call(host, &session, &script, "1ms").status, 202);
    host.send("work", &[message(&session, "Go", json!(1))]);
    answer(host, &session).ok();
}

/// The file's size includes the pages that are still in its log.
fn embedded_sizes(project: &Project) -> Sizes {
    let database = Connection::open(project.database()).unwrap();
    let number = |sql: &str| database.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
    let mut sizes = Sizes::from([(FILE_BYTES.to_owned(), number("PRAGMA page_count") * number("PRAGMA page_size"))]);
    let mut tables = database.prepare("SELECT name FROM sqlite_schema WHERE type = 'table'").unwrap();
    for table in tables.query_map([], |row| row.get::<_, String>(0)).unwrap().map(Result::unwrap) {
        let rows = number(&format!("SELECT count(*) FROM {table}"));
        sizes.insert(table, rows);
    }
    sizes
}

/// Also vacuums once per period. Autovacuum runs many times in a retention of days, but not in one of a minute.
fn postgres_sizes(project: &Project) -> Sizes {
    project.runtime.block_on(async {
        let client = project.database.as_ref().unwrap().client().await;
        let mut sizes = Sizes::new();
        let tables = "SELECT relname::text, pg_total_relation_size(relid) FROM pg_stat_user_tables";
        for row in client.query(tables, &[]).await.unwrap() {
            let table: String = row.get(0);
            *sizes.entry(FILE_BYTES.to_owned()).or_default() += row.get::<_, i64>(1);
            let rows = client.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await.unwrap().get(0);
            client.batch_execute(&format!("VACUUM {table}")).await.unwrap();
            sizes.insert(table, rows);
        }
        sizes
    })
}

fn anonymous_memory(host: &Host) -> i64 {
    let status = fs::read_to_string(format!("/proc/{}/status", host.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<i64>().unwrap() << 10
}
