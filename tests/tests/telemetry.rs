//! What a scraper gets from the real process: a text that can be read, figures that add up, and series that do not grow with the messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::Duration,
};

use serde_json::{Value, json};
use sprag_tests::{
    gate::Gate,
    host::{Host, PATIENCE, Place, pass, until},
};
use yaml_rust2::{Yaml, YamlLoader};

const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

# Where the handler publishes.
[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
# Its runs all write one counter: side by side they would be in each other's way, and how often one is repeated or put back is chance.
concurrency = 1
inbox = { mode = "record" }

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// One scrape: each series with its value.
type Series = BTreeMap<String, f64>;

/// What the text format allows: `name{label="value",…} number`. Anything else fails the test.
fn series(line: &str) -> (String, f64) {
    let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
    let bare = name.split('{').next().expect("split gives one");
    assert!(
        bare.starts_with(|c: char| c.is_ascii_lowercase())
            && bare.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'),
        "a bad name: {line}"
    );
    if let Some(labels) = name.strip_prefix(bare).filter(|labels| !labels.is_empty()) {
        let inner = labels.strip_prefix('{').and_then(|it| it.strip_suffix('}'));
        for label in inner.unwrap_or_else(|| panic!("bad labels: {line}")).split(',') {
            let (key, value) = label.split_once('=').unwrap_or_else(|| panic!("a bad label: {line}"));
            assert!(!key.is_empty() && value.len() >= 2 && value.starts_with('"') && value.ends_with('"'), "{line}");
        }
    }
    let value = if value == "+Inf" { f64::INFINITY } else { value.parse().unwrap_or_else(|_| panic!("{line}")) };
    (name.to_owned(), value)
}

fn scrape(host: &Host) -> Series {
    let response = host.scrape();
    assert_eq!(response.content_type, "text/plain; version=0.0.4; charset=utf-8");
    let mut found = Series::new();
    for line in response.text.lines() {
        if let Some(comment) = line.strip_prefix('#') {
            assert!(comment.starts_with(" HELP ") || comment.starts_with(" TYPE "), "{line}");
            continue;
        }
        let (name, value) = series(line);
        assert_eq!(found.insert(name, value), None, "twice: {line}");
    }
    found
}

const COMPLETED: &str = r#"sprag_messages_processed_total{endpoint="work",event_type="Work",outcome="completed"}"#;

fn value(series: &Series, name: &str) -> f64 {
    *series.get(name).unwrap_or_else(|| panic!("no {name} in {series:#?}"))
}

fn events(from: usize, to: usize) -> Vec<Value> {
    (from..to)
        .map(|n| json!({ "id": format!("secret-id-{n}"), "session": format!("secret-session-{}", n % 40), "type": "Work", "body": "ok" }))
        .collect()
}

/// Waits until so many are completed, as the figures say, and answers with that scrape. The critical time is what is counted last of a message.
fn completed(host: &Host, count: usize) -> Series {
    until(&format!("{count} are counted as completed"), PATIENCE, || {
        let found = scrape(host);
        let counted = found.get(r#"sprag_critical_time_seconds_count{endpoint="work"}"#).copied();
        (counted.unwrap_or(0.0) >= count as f64).then_some(found)
    })
}

/// Ten messages or fifty, the same series; and what was sent is what is counted.
#[test]
fn series_do_not_grow_with_the_messages_and_add_up() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    host.wait_for_store_sizes(1);
    host.send("work", &events(0, 10));
    let few = completed(&host, 10);
    host.send("work", &events(10, 50));
    let many = completed(&host, 50);
    let names = |series: &Series| series.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&few), names(&many), "a series more for messages more");
    for name in many.keys() {
        assert!(!name.contains("secret"), "an id is a label: {name}");
    }
    let endpoint = r#"{endpoint="work"}"#;
    for (name, wanted) in [
        (COMPLETED.to_owned(), 50.0),
        (format!("messaging_client_consumed_messages_total{endpoint}"), 50.0),
        (format!("sprag_runs_total{endpoint}"), 50.0),
        (format!("sprag_critical_time_seconds_count{endpoint}"), 50.0),
        (format!("sprag_queue_time_seconds_count{endpoint}"), 50.0),
        (format!("sprag_store_errors_total{endpoint}"), 0.0),
        (r#"sprag_duplicates_total{endpoint="work",kind="inbox"}"#.to_owned(), 0.0),
        (
            r#"messaging_process_duration_seconds_count{endpoint="work",event_type="Work",outcome="completed"}"#
                .to_owned(),
            50.0,
        ),
        (format!("sprag_endpoint_running{endpoint}"), 1.0),
        (r#"sprag_handler_changes_total{change="loaded"}"#.to_owned(), 1.0),
        (r#"sprag_health_check{check="store embedded",needed="yes"}"#.to_owned(), 1.0),
    ] {
        assert_eq!(value(&many, &name), wanted, "{name}");
    }
    assert!(value(&many, "sprag_engine_commits_total") > 0.0);
    let buckets = |series: &Series, metric: &str| {
        let last =
            series.iter().find(|(name, _)| name.starts_with(&format!("{metric}_bucket")) && name.contains("+Inf"));
        *last.expect("a histogram has a last bucket").1
    };
    assert_eq!(buckets(&many, "messaging_process_duration_seconds"), 50.0, "the last bucket holds all");
    assert_eq!(host.stop(), Some(0));
}

/// Duplicates (the inbox remembers), failures and what a sender invents as types: each in its place, the types capped.
#[test]
fn duplicates_failures_and_invented_types_are_counted() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    host.send("work", &events(0, 3));
    completed(&host, 3);
    host.send("work", &events(0, 3));
    let kind = r#"sprag_duplicates_total{endpoint="work",kind="inbox"}"#;
    let duplicate = r#"sprag_messages_processed_total{endpoint="work",event_type="Work",outcome="duplicate"}"#;
    let found = until("the duplicates are counted", PATIENCE, || {
        let found = scrape(&host);
        (value(&found, kind) >= 3.0 && found.get(duplicate) >= Some(&3.0)).then_some(found)
    });
    assert_eq!(value(&found, COMPLETED), 3.0, "a duplicate completes nothing");
    assert_eq!(value(&found, duplicate), 3.0);

    let invented: Vec<Value> = (0..110)
        .map(|n| json!({ "id": format!("odd-{n}"), "session": format!("odd-{n}"), "type": format!("Odd{n}"), "body": "ok" }))
        .collect();
    host.send("work", &invented);
    let processed = |found: &Series| {
        let of = |(name, _): &(&String, &f64)| {
            name.starts_with("sprag_messages_processed_total") && !name.contains(r#""Work""#)
        };
        found.iter().filter(of).map(|(name, value)| (name.clone(), *value)).collect::<Vec<_>>()
    };
    let found = until("all are counted", PATIENCE, || {
        let found = scrape(&host);
        (processed(&found).iter().map(|(_, value)| value).sum::<f64>() >= 110.0).then_some(found)
    });
    let types = processed(&found);
    assert_eq!(types.len(), 100, "99 beside the first, and all others in one: {types:?}");
    let other: f64 =
        types.iter().filter(|(name, _)| name.contains(r#"event_type="other""#)).map(|(_, value)| value).sum();
    assert_eq!(other, 11.0);
    assert_eq!(value(&found, "sprag_telemetry_folded_total"), 11.0);
    assert_eq!(host.stop(), Some(0));
}

/// Only `slow` has a short lock, and nothing is purged by itself within a test.
const TROUBLE: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "slow"
requires_session = true
lock_duration = "1s"
max_delivery_count = 2000

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
inbox = { mode = "record", cleanup_interval = "30d" }

[[endpoint]]
name = "slow"
source = { queue = "slow" }
inbox = false
handlers = ["http"]
host_ended_limit = 100

[handler.http]
limits.time = "1h"
GRANT

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// What goes wrong at a real host shows under its own name, and as often as it happened.
#[test]
fn each_trouble_is_counted_where_it_belongs() {
    let gate = Gate::closed();
    let place =
        Place::new(&TROUBLE.replace("GRANT", &gate.grant()), &[("test-ledger", "ledger"), ("test-http", "http")]);
    let host = place.run();
    let of_work = |metric: &str| format!("{metric}{{endpoint=\"work\"}}");
    let queued = |found: &Series, place: &str| {
        value(found, &format!("sprag_queue_messages{{endpoint=\"work\",place=\"{place}\"}}"))
    };
    let message =
        |id: &str, session: &str, body: &str| json!({ "id": id, "session": session, "type": "Work", "body": body });

    // The host renews its lock during a run, and then sleeps through it. That run's commit changes nothing.
    let body = format!("charge {}", gate.held_url());
    host.send("slow", &[json!({ "id": "long", "session": "a", "type": "http", "body": body })]);
    gate.wait_for_request();
    host.wait_for_metric("sprag_locks_renewed_total", 1);
    host.signal(libc::SIGSTOP).expect("it is there");
    pass(Duration::from_millis(1_500));
    host.signal(libc::SIGCONT).expect("it is there");
    gate.open();
    host.outcome("long", "completed");
    host.wait_for_metric("sprag_locks_lost_total", 1);
    let found = scrape(&host);
    let [lost, runs] =
        ["locks_lost", "runs"].map(|name| value(&found, &format!("sprag_{name}_total{{endpoint=\"slow\"}}")));
    assert!(runs >= 2.0 && lost >= runs - 1.0, "{runs} runs, {lost} lost locks");
    assert_eq!(value(&found, &of_work("sprag_locks_lost_total")), 0.0);

    host.send("work", &[message("recorded", "a", "ok")]);
    // A message without an id gets one, so it does not bypass the inbox.
    host.send("work", &[json!({ "session": "b", "type": "Work", "body": "ok" }), message("next", "b", "ok")]);
    host.outcome("next", "completed");
    assert_eq!(value(&scrape(&host), &of_work("sprag_inbox_bypasses_total")), 0.0);

    // One that blocks its session with three behind it, two dead letters, one for tomorrow, and four that come while nobody takes any.
    host.send(
        "work",
        &[message("stuck", "c", "never"), message("dead-1", "d", "dead"), message("dead-2", "d", "dead")],
    );
    host.outcome("stuck", "failed");
    host.outcome("dead-2", "dead-lettered");
    host.send("work", &["c-1", "c-2", "c-3"].map(|id| message(id, "c", "ok")));
    host.outcome("c-3", "deferred");
    let closed = json!({ "reason": "to see what waits" });
    host.api().post("/api/endpoints/work/pause", "pause", &closed).expect("the host answers").ok();
    let mut late = message("late", "e", "ok");
    late["at"] = json!("2126-01-01T00:00:00Z");
    host.send("work", &[late]);
    host.send("work", &["e-1", "e-2", "e-3", "e-4"].map(|id| message(id, "e", "ok")));
    let found = scrape(&host);
    let waiting = ["active", "scheduled", "parked", "dead-letters"].map(|place| queued(&found, place));
    assert_eq!(waiting, [4.0, 1.0, 3.0, 2.0]);
    assert_eq!(value(&found, &of_work("sprag_sessions_blocked_total")), 1.0);
    assert_eq!(value(&found, &of_work("sprag_sessions_blocked")), 1.0);
    assert_eq!(value(&found, &of_work("sprag_endpoint_running")), 0.0);
    let age = value(&found, &of_work("sprag_parked_oldest_age_seconds"));
    let lag = value(&found, &of_work("sprag_inbox_purge_lag_seconds"));
    assert!(age < lag && lag >= 1.0, "parked for {age} s, and nothing was purged for {lag} s, since the start");

    // What the inbox holds is looked up at the start, and seldom after it.
    let recorded = host.items("/api/inbox?limit=1000").len();
    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    let rows = of_work("sprag_inbox_rows");
    let rows = until("the inbox is measured", PATIENCE, || scrape(&host).get(&rows).copied());
    assert!(recorded > 0 && rows == recorded as f64, "{recorded} records are {rows}");
    assert_eq!(host.stop(), Some(0));
}

/// Names of metrics in an expression of PromQL: what is neither a label, a function, a keyword, a duration, a text nor a variable.
fn metrics_of(expression: &str) -> BTreeSet<String> {
    const WORDS: [&str; 12] = [
        "by",
        "without",
        "and",
        "or",
        "unless",
        "on",
        "ignoring",
        "group_left",
        "group_right",
        "offset",
        "bool",
        "inf",
    ];
    let mut found = BTreeSet::new();
    let mut rest = expression;
    while let Some(first) = rest.chars().next() {
        let skipped = match first {
            '{' => rest.find('}').expect("matchers end") + 1,
            '[' => rest.find(']').expect("a range ends") + 1,
            '"' => rest[1..].find('"').expect("a text ends") + 2,
            _ if first.is_ascii_digit() || first == '$' => rest[1..]
                .find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.')
                .map_or(rest.len(), |at| at + 1),
            _ if first.is_ascii_alphabetic() || first == '_' => {
                let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
                let (word, after) = (&rest[..end], rest[end..].trim_start());
                match word {
                    // The labels that are grouped by.
                    "by" | "without" | "on" | "ignoring" if after.starts_with('(') => {
                        rest.len() - after.len() + after.find(')').expect("labels end") + 1
                    }
                    _ => {
                        // An aggregation may name its labels before what it is over.
                        let is_called =
                            ["(", "by ", "by(", "without ", "without("].iter().any(|it| after.starts_with(it));
                        if !is_called && !WORDS.contains(&word) {
                            found.insert(word.to_owned());
                        }
                        end
                    }
                }
            }
            _ => first.len_utf8(),
        };
        rest = &rest[skipped..];
    }
    found
}

#[test]
fn names_are_found_in_expressions() {
    let found = |text: &str| metrics_of(text).into_iter().collect::<Vec<_>>();
    let quantile =
        "histogram_quantile(0.95, sum by (le, endpoint) (rate(a_bucket{x=~\"$y\", z=\"w\"}[$__rate_interval]))) > 300";
    assert_eq!(found(quantile), ["a_bucket"]);
    assert_eq!(found("count(b_one == 0) or vector(0) and 2 * c_two offset 5m"), ["b_one", "c_two"]);
}

fn document(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Every `expr` of the dashboard.
fn dashboard() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&document("grafana/dashboard.json")).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("it has panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("a panel has targets"));
    targets.map(|target| target["expr"].as_str().expect("a target has an expression").to_owned()).collect()
}

/// Every `expr` of the alert rules.
fn alerts() -> Vec<String> {
    let file = YamlLoader::load_from_str(&document("grafana/alerts.yaml")).expect("the rules are YAML");
    let groups = file[0]["groups"].as_vec().expect("there are groups");
    let rules = groups.iter().flat_map(|group| group["rules"].as_vec().expect("a group has rules"));
    rules
        .map(|rule| {
            for wanted in [&rule["alert"], &rule["labels"]["severity"], &rule["annotations"]["summary"]] {
                assert!(matches!(wanted, Yaml::String(text) if !text.is_empty()), "incomplete: {rule:?}");
            }
            rule["expr"].as_str().expect("a rule has an expression").to_owned()
        })
        .collect()
}

/// The dashboard and the rules use only what a host exposes, and the reference lists exactly that, with its type.
#[test]
fn documents_name_the_metrics_that_there_are() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    host.send("work", &events(0, 1));
    completed(&host, 1);
    let text = host.scrape().text;
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let samples: BTreeSet<String> = types
        .iter()
        .flat_map(|(name, kind)| match *kind {
            "histogram" => ["_bucket", "_sum", "_count"].map(|end| format!("{name}{end}")).to_vec(),
            _ => vec![(*name).to_owned()],
        })
        .collect();
    let (panels, rules) = (dashboard(), alerts());
    assert!(panels.len() >= 20 && rules.len() >= 10, "{} and {} expressions", panels.len(), rules.len());
    for expression in panels.iter().chain(&rules) {
        let names = metrics_of(expression);
        assert!(!names.is_empty(), "no metric in {expression}");
        for name in names {
            assert!(samples.contains(&name), "no host exposes {name}, which is used in {expression}");
        }
    }
    let page = document("reference/metrics.md");
    // Name, name of OpenTelemetry, type, labels, meaning; and what is before the first bar and after the last.
    let rows = page.lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let listed: BTreeMap<&str, &str> = rows
        .filter(|row| row.len() == 7 && row[1].starts_with('`'))
        .map(|row| (row[1].trim_matches('`'), row[3]))
        .collect();
    assert_eq!(listed, types, "docs/reference/metrics.md lists what is exposed");
    assert_eq!(host.stop(), Some(0));
}
