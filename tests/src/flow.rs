//! Messages through two endpoints whose store is PostgreSQL, and the books that tell afterwards whether each counted once.
//!
//! The handler is `guests/test/ledger`: at `work` it notes each run in `state` and sends a message to `tally`, where it notes what came. Its
//! books are in the database, so they are read from there, not from the host.

use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::host::{Api, Host, PATIENCE, Place, pass, until, until_none_is_left_expiring};

pub const SESSIONS: usize = 6;
/// So many are enough for every session to have some, and few enough to be done soon.
const MOST_WAITING: usize = 24;

/// Ends every relay's claim on outbox rows, which otherwise outlasts a failed host by up to 30 seconds.
pub const EXPIRE_CLAIMS: &str = "UPDATE sprag_outbox SET claimed_until = 1 \
    WHERE id IN (SELECT id FROM sprag_outbox WHERE claimed_until > 1 FOR UPDATE SKIP LOCKED)";
/// Ends every lease of the PostgreSQL engine.
pub const EXPIRE_LEASES: &str = "UPDATE sprag_lane SET ready_at = 0 \
    WHERE lane IN (SELECT lane FROM sprag_lane WHERE token IS NOT NULL FOR UPDATE SKIP LOCKED)";

/// With `[store.main]` on `file:database.txt`. Few deliveries are enough: what a store does must use none up (P22).
pub const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"
shutdown_grace = "20s"

[[queue]]
name = "work"
requires_session = true
max_delivery_count = 3

[[queue]]
name = "tally"
requires_session = true
max_delivery_count = 3

[store.main]
kind = "postgres"
url = "file:database.txt"
pool = 6

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
store = "main"
inbox = { mode = "record" }
publish = ["tally"]
# All runs write one key, and ten conflicts in a row use up a delivery.
concurrency = 2

[[endpoint]]
name = "tally"
source = { queue = "tally" }
handlers = ["ledger"]
store = "main"
inbox = { mode = "record" }
publish = []
concurrency = 8

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// A folder for a host with this store.
pub fn place(config: &str, url: &str) -> Place {
    let place = Place::new(config, &[("test-ledger", "ledger")]);
    set_url(&place, url);
    place
}

pub fn set_url(place: &Place, url: &str) {
    fs::write(place.path().join("database.txt"), url).expect("the folder can be written");
}

pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// The id of a session's n-th message.
pub fn id(session: usize, n: usize) -> String {
    format!("s{session}-{n}")
}

/// One message for each session, the n-th of each.
pub fn round(n: usize) -> Vec<Value> {
    (0..SESSIONS)
        .map(|session| json!({ "id": id(session, n), "session": format!("s{session}"), "type": "Work", "body": "ok" }))
        .collect()
}

/// Sends these rounds.
pub fn send(host: &Host, rounds: Range<usize>) {
    let messages: Vec<Value> = rounds.flat_map(round).collect();
    host.send("work", &messages);
}

/// Messages that go on coming from a thread until they are told to end.
#[derive(Default)]
pub struct Load {
    enough: AtomicBool,
    rounds: AtomicUsize,
}

impl Load {
    /// Sends a round every few milliseconds, as long as not too many wait. A host that must not be restarted answers each.
    pub fn run(&self, api: &Api) {
        while !self.enough.load(SeqCst) {
            if waiting(api).is_some_and(|waiting| waiting < MOST_WAITING) {
                let sent = api.send("work", &round(self.rounds.load(SeqCst)));
                sent.expect("the host answers, whatever its store does").ok();
                self.rounds.fetch_add(1, SeqCst);
                pass(Duration::from_millis(25));
            } else {
                pass(Duration::from_millis(200));
            }
        }
    }

    pub fn end(&self) {
        self.enough.store(true, SeqCst);
    }

    pub fn rounds(&self) -> usize {
        self.rounds.load(SeqCst)
    }
}

/// The load ends with this, also in a panic: the thread that sends is waited for.
pub struct Ending<'a>(pub &'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// What an endpoint's handler has written down: key and value.
pub type Books = BTreeMap<String, String>;

/// A client of the database: the driver's, which the test support lends.
pub type Client = sprag_testkit::databases::Client;

pub fn books(runtime: &Runtime, client: &Client, endpoint: &str) -> Books {
    let sql = "SELECT convert_from(key, 'UTF8'), convert_from(value, 'UTF8') FROM sprag_state WHERE endpoint = $1";
    let rows = runtime.block_on(client.query(sql, &[&endpoint])).expect("the books can be read");
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

#[track_caller]
pub fn execute(runtime: &Runtime, client: &Client, sql: &str) {
    runtime.block_on(client.batch_execute(sql)).unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

pub fn number(runtime: &Runtime, client: &Client, sql: &str) -> i64 {
    runtime.block_on(client.query_one(sql, &[])).unwrap_or_else(|error| panic!("{sql}: {error}")).get(0)
}

/// Messages in the queues of all endpoints. None: the host could not say.
pub fn waiting(api: &Api) -> Option<usize> {
    let waits = |it: &Value| -> Option<usize> {
        ["active", "scheduled", "parked"].into_iter().map(|name| usize::try_from(it[name].as_u64()?).ok()).sum()
    };
    let answer = api.get("/api/endpoints").ok()?;
    answer.json["items"].as_array()?.iter().map(waits).sum()
}

/// Waits until nothing waits anywhere.
#[track_caller]
pub fn settle(host: &Host) {
    settle_expiring(host, || {});
}

/// Like [`settle`], when an outage may have interrupted the relay while it held a claim.
#[track_caller]
pub fn settle_after_outage(runtime: &Runtime, client: &Client, host: &Host) {
    settle_expiring(host, || execute(runtime, client, EXPIRE_CLAIMS));
}

#[track_caller]
fn settle_expiring(host: &Host, expire: impl FnMut()) {
    let api = host.api();
    // What the host cannot say now is not none.
    let unsent = || api.get("/api/outbox?limit=1000").ok()?.json["items"].as_array().map(Vec::len);
    let left = || {
        // A message is in the outbox before it is in the queue, and in the queue before it leaves the outbox.
        let all = [waiting(&api), unsent(), waiting(&api)].into_iter().sum::<Option<usize>>();
        all.unwrap_or(usize::MAX)
    };
    until_none_is_left_expiring("messages in queues and outbox", left, expire, || {
        let look = |path: &str| api.get(path).map(|it| it.json.to_string()).unwrap_or_else(|error| error.to_string());
        let all = [
            "/api/endpoints",
            "/api/outbox?limit=5",
            "/api/sessions",
            "/api/scheduled?limit=5",
            "/api/peek?entity=work&limit=3",
        ];
        let all = all.map(|path| format!("{path}: {}", look(path))).join("\n");
        format!("{all}\n{}", host.log())
    });
}

/// Every message of these rounds counted once at both endpoints, in order, and is known as completed; nothing is dead, nothing is blocked.
///
/// A run without a check would be a second one of its event; a message that was skipped for an outage's sake would be missing.
#[track_caller]
pub fn check(runtime: &Runtime, client: &Client, host: &Host, rounds: usize) {
    check_but(runtime, client, host, rounds, &[]);
}

/// As [`check`], but that the messages of these were dropped on their way from `work` to `tally`.
#[track_caller]
pub fn check_but(runtime: &Runtime, client: &Client, host: &Host, rounds: usize, dropped: &[String]) {
    let log = || host.log();
    let none: &[String] = &[];
    let (work, tally) = (books(runtime, client, "work"), books(runtime, client, "tally"));
    for session in 0..SESSIONS {
        for (name, books, missing) in [("work", &work, none), ("tally", &tally, dropped)] {
            let ids = (0..rounds).map(|n| id(session, n)).filter(|id| !missing.contains(id));
            let expected: String = ids.map(|id| id + "\n").collect();
            let found = books.get(&format!("log/s{session}")).map_or("", String::as_str);
            assert_eq!(found, expected, "session {session} at {name}\n{}", log());
        }
        for id in (0..rounds).map(|n| id(session, n)) {
            assert_eq!(work.get(&format!("event/{id}")).map(String::as_str), Some("1"), "{id} at work");
            let at_tally = (!dropped.contains(&id)).then_some("1");
            assert_eq!(tally.get(&format!("got/{id}")).map(String::as_str), at_tally, "{id} at tally");
        }
    }
    let sent = rounds * SESSIONS;
    for (endpoint, total) in [("work", sent), ("tally", sent - dropped.len())] {
        let total = i64::try_from(total).expect("a count");
        let count = |sql: &str| number(runtime, client, &sql.replace("ENDPOINT", &format!("'{endpoint}'")));
        assert_eq!(count("SELECT count(*) FROM sprag_inbox WHERE endpoint = ENDPOINT"), total, "{endpoint}: records");
        let completed = "SELECT count(*) FROM sprag_event WHERE endpoint = ENDPOINT AND outcome = 'completed'";
        assert_eq!(count(completed), total, "{endpoint}: completed\n{}", log());
        assert_eq!(count("SELECT count(*) FROM sprag_event WHERE endpoint = ENDPOINT"), total, "{endpoint}: events");
        let twice = "SELECT count(*) FROM (SELECT 1 FROM sprag_history h JOIN sprag_event e ON e.hash = h.event \
                     WHERE e.endpoint = ENDPOINT AND h.outcome = 'completed' GROUP BY h.event HAVING count(*) > 1) AS twice";
        assert_eq!(count(twice), 0, "{endpoint}: completed more than once");
    }
    assert_eq!(number(runtime, client, "SELECT count(*) FROM sprag_outbox"), 0, "messages that did not leave");
    for endpoint in host.items("/api/endpoints") {
        assert_eq!(endpoint["dead_letters"], 0, "{endpoint}\n{}", log());
    }
    assert_eq!(host.items("/api/sessions?blocked=true"), Vec::<Value>::new(), "{}", log());
    assert!(!log().contains("panicked"), "{}", log());
}

/// Waits until so many messages more than now are recorded.
#[track_caller]
pub fn progress(runtime: &Runtime, client: &Client, more: i64) {
    let recorded = || number(runtime, client, "SELECT count(*) FROM sprag_inbox");
    let before = recorded();
    until("messages are handled", PATIENCE, || (recorded() >= before + more).then_some(()));
}
