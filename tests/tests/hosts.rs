//! Three hosts: one with the embedded broker, and two that share its sessions as clients over AMQP and keep their records in one database.
//!
//! The two are killed and frozen in turn while messages come; afterwards the books of the handler (`guests/test/ledger`) say whether every event
//! counted once, in order, whole or not at all. `SPRAG_SEED` repeats the choices, `SPRAG_SOAK=1` runs many more rounds.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    time::{Duration, Instant, UNIX_EPOCH},
};

use parking_lot::{Mutex, RwLock};
use serde_json::{Value, json};
use sprag_core::{effect::HistoryKind, outcome::Outcome};
use sprag_postgres::{Options, PostgresStore};
use sprag_store::{prelude::*, query};
use sprag_testkit::databases::{Client, Database, fresh_database, migrated_database};
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Api, Host, PATIENCE, Place, guest, pass, until, until_none_is_left_expiring},
    ledger::{Books, Sent, is_skipped, recorded},
    proxy::{Proxy, Slowness},
    random::{self, Random},
};

/// No test waits for this lock to expire.
const LONG_LOCK: Duration = Duration::from_secs(300);
/// A third of the lock is also the time limit of a database statement.
const SHORT_LOCK: Duration = Duration::from_secs(5);
const SESSIONS: usize = 6;
/// Senders pause at this backlog. Hosts that are killed every second cannot keep up with them.
const MAX_BACKLOG: usize = 400;
const KEY: &str = "the key of all hosts";

const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
emulate = "standard"
keys = [{ name = "hosts", key = "file:key.txt" }]

[[queue]]
name = "work"
requires_session = true
lock_duration = "LOCK"
max_delivery_count = 2000

[[queue]]
name = "work.deferred"
requires_session = true
lock_duration = "LOCK"
max_delivery_count = 2000

[[queue]]
name = "tally"
requires_session = true
lock_duration = "LOCK"
max_delivery_count = 2000

[[queue]]
name = "tally.deferred"
requires_session = true
lock_duration = "LOCK"
max_delivery_count = 2000
"#;

const CLIENT: &str = r#"
[host]
console = "127.0.0.1:0"
control_key = "file:key.txt"
shutdown_grace = "20s"

[servicebus.a]
connection = "file:connection.txt"
administration_port = PORT
idle_timeout = "4m"

[store.main]
kind = "postgres"
url = "file:database.txt"

[[endpoint]]
name = "work"
source = { queue = "work", transport = "a", lock_duration = "LOCK", max_delivery_count = 2000 }
store = "main"
handlers = ["ledger"]
inbox = { mode = "record" }
retry = { strategy = "fixed", base = "20ms", attempts = 2, jitter = "none", on = ["once"] }
publish = ["tally"]
host_ended_limit = 100
# All runs write one key, so more of them would mostly conflict.
concurrency = 2

[[endpoint]]
name = "tally"
source = { queue = "tally", transport = "a", lock_duration = "LOCK", max_delivery_count = 2000 }
store = "main"
handlers = ["ledger"]
inbox = { mode = "record" }
publish = []
host_ended_limit = 100
concurrency = 8

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// The host with the broker, and the places of the other two.
struct World {
    broker: Host,
    /// Between each client and the broker.
    proxies: [Proxy; 2],
    connection: Client,
    database: Database,
    runtime: tokio::runtime::Runtime,
    _broker: Place,
    clients: [Place; 2],
    /// When the test first saw each inbox record (endpoint and message id), in Unix milliseconds.
    seen: Mutex<BTreeMap<(String, String), u128>>,
}

impl World {
    fn new(lock: Duration) -> Self {
        Self::with_database(lock, migrated_database())
    }

    fn with_database(lock: Duration, database: impl Future<Output = Database>) -> Self {
        let runtime = flow::runtime();
        let database = runtime.block_on(database);
        let with_lock = |config: &str| config.replace("LOCK", &format!("{}s", lock.as_secs()));
        let place = Place::new(&with_lock(BROKER), &[]);
        fs::write(place.path().join("key.txt"), KEY).expect("written");
        let broker = place.run();
        let file = fs::read_to_string(place.path().join(".sprag/host.json")).expect("the host has written it");
        let file: Value = serde_json::from_str(&file).expect("it is JSON");
        let amqp = file["amqp"].as_str().expect("it serves AMQP").parse().expect("an address");
        let proxies = [(); 2].map(|()| Proxy::start(&runtime, amqp, Slowness::default()));
        let port = file["administration"].as_str().and_then(|it| it.rsplit(':').next()).expect("it has an address");
        let clients = proxies.each_ref().map(|proxy| {
            let place = Place::new(&with_lock(CLIENT).replace("PORT", port), &[("test-ledger", "ledger")]);
            let connection = format!(
                "Endpoint=sb://{};SharedAccessKeyName=hosts;SharedAccessKey={KEY};UseDevelopmentEmulator=true",
                proxy.address()
            );
            for (name, text) in [("key.txt", KEY), ("connection.txt", &connection), ("database.txt", database.url())] {
                fs::write(place.path().join(name), text).expect("written");
            }
            place
        });
        let connection = runtime.block_on(database.client());
        Self { clients, proxies, connection, database, runtime, broker, _broker: place, seen: Mutex::default() }
    }

    fn configure(&self, client: usize, from: &str, to: &str) {
        let path = self.clients[client].path().join("sprag.toml");
        let text = fs::read_to_string(&path).expect("readable");
        assert!(text.contains(from), "the configuration lacks {from}");
        fs::write(path, text.replace(from, to)).expect("written");
    }

    /// Replaces the ledger on both hosts.
    fn install_http_handler(&self, gate: &Gate) {
        for client in 0..2 {
            fs::copy(guest("test-http"), self.clients[client].handler("ledger")).expect("copied");
            self.configure(client, "grant = [\"state\"]", &gate.grant());
        }
    }

    fn execute(&self, sql: &str) {
        flow::execute(&self.runtime, &self.connection, sql);
    }

    /// Notes the inbox records that are visible by now.
    fn observe_inbox(&self) {
        let query = self.connection.query("SELECT endpoint, message_id FROM sprag_inbox", &[]);
        let rows = self.runtime.block_on(query).expect("read");
        let now = UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
        let mut seen = self.seen.lock();
        for row in rows {
            seen.entry((row.get(0), row.get(1))).or_insert(now);
        }
    }

    /// Starts a client, whose log tells of each run when its message was looked up.
    fn run(&self, client: usize) -> Host {
        let log = [("SPRAG_LOG", "info,sprag_worker=debug")];
        let mut host = self.clients[client].spawn_with(&["run", "--log", "json"], log);
        host.ready();
        host
    }

    fn send(&self, session: usize, events: &[Sent]) {
        let messages: Vec<Value> = events.iter().map(|event| event.message(session)).collect();
        self.broker.send("work", &messages);
    }
}

/// Who can be asked now.
#[derive(Default)]
struct Shared {
    api: RwLock<Option<Api>>,
    enough: AtomicBool,
    /// Events per session that may be sent so far. Without a limit, a slower machine would get a larger backlog.
    quota: AtomicUsize,
    closed: AtomicBool,
}

impl Shared {
    /// Asks until a host has answered. None: it is over.
    fn asked(&self, ask: impl Fn(&Api) -> Result<sprag_tests::host::Answer, ureq::Error>) -> Option<Value> {
        while !self.closed.load(SeqCst) {
            let api = self.api.read().clone();
            match api.as_ref().map(&ask) {
                Some(Ok(answer)) if answer.status < 300 => return Some(answer.json),
                // Frozen, stopping, or it asked the broker at a bad moment.
                Some(Ok(answer)) => assert!(matches!(answer.status, 404 | 503), "{answer:?}"),
                Some(Err(_)) | None => {}
            }
            pass(Duration::from_millis(5));
        }
        None
    }
}

/// Resolves what blocks a session, one way or the other.
fn operate(shared: &Shared) -> Option<()> {
    loop {
        let failed = shared.asked(|api| api.get("/api/events?endpoint=work&outcome=failed&limit=1000"))?;
        for event in failed["items"].as_array().expect("a listing") {
            if event["error"]["kind"] != "never" {
                continue;
            }
            let event = event["event_id"].as_str().expect("an id").to_owned();
            let (verb, input) = match is_skipped(&event) {
                true => ("skip", json!({ "endpoint": "work", "reason": "given up" })),
                false => ("resubmit", json!({ "endpoint": "work", "body": "ok" })),
            };
            // One key per event: what was accepted before a kill is not accepted a second time.
            shared.asked(|api| {
                let answer =
                    api.post(&format!("/api/events/{event}/{verb}?wait=0s"), &format!("operator-{event}"), &input)?;
                // A conflict: it is no longer as it was when it was listed.
                Ok(if answer.status == 409 { sprag_tests::host::Answer { status: 200, ..answer } } else { answer })
            })?;
        }
        pass(Duration::from_millis(50));
    }
}

struct Closing<'a>(&'a Shared);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.closed.store(true, SeqCst);
    }
}

#[test]
fn a_host_cut_off_from_service_bus_leaves_its_outbox_rows_to_the_other() {
    /// The advisory lock under which relays claim rows.
    const CLAIM_LOCK: i64 = 0x73_70_72_61_67_00_00_02;
    let world = World::new(LONG_LOCK);
    let await_rows = |condition: &str, count: usize| {
        let sql = format!("SELECT count(*) FROM sprag_outbox WHERE {condition}");
        let found = || usize::try_from(flow::number(&world.runtime, &world.connection, &sql));
        until(&format!("{count} rows have {condition}"), PATIENCE, || (found() == Ok(count)).then_some(()));
    };
    world.execute(&format!("SELECT pg_advisory_lock({CLAIM_LOCK})"));
    // Until the connection counts as lost, the broker may only be slow, so the host keeps its rows.
    world.configure(0, "idle_timeout = \"4m\"", "idle_timeout = \"4s\"");
    let _cut_off = world.run(0);
    flow::send(&world.broker, 0..1);
    await_rows("true", flow::SESSIONS);
    world.proxies[0].silence(true);
    world.execute("SELECT pg_advisory_unlock_all()");
    await_rows("error LIKE '%did not respond%' AND tries = 0 AND claimed_until = 0", flow::SESSIONS);
    let _healthy = world.run(1);
    await_rows("true", 0);
}

/// Sends the events of one session, and some of them once more.
fn send(shared: &Shared, world: &World, session: usize, mut random: Random) -> Vec<Sent> {
    let mut sent: Vec<Sent> = Vec::new();
    while !shared.closed.load(SeqCst) {
        let (first, is_last_quota) = (sent.len(), shared.enough.load(SeqCst));
        if first >= shared.quota.load(SeqCst) {
            if is_last_quota {
                break;
            }
            pass(Duration::from_millis(20));
            continue;
        }
        for _ in 0..1 + random.below(3) {
            sent.push(Sent::random(session, sent.len(), &mut random));
        }
        world.send(session, &sent[first..]);
        if random.one_in(4) {
            let again = random.below(sent.len() as u64) as usize;
            world.send(session, &sent[again..=again]);
        }
        pass(Duration::from_millis(50 + random.below(200)));
    }
    sent
}

/// Messages that wait behind their sessions' blocks.
fn parked(host: &Host) -> usize {
    let lines = host.items("/api/sessions?limit=1000");
    lines.iter().map(|line| line["parked"].as_u64().expect("a count") as usize).sum()
}

/// Messages at the broker that somebody still has to do something about.
fn waiting(broker: &Host) -> usize {
    let of =
        |entity: &str, part: &str| broker.all_items(&format!("/api/peek?entity={entity}&part={part}&limit=1000")).len();
    ["work", "work.deferred", "tally", "tally.deferred"]
        .iter()
        .map(|entity| of(entity, "active") + of(entity, "scheduled"))
        .sum()
}

/// Events that are not at their end, and messages that have not left.
fn open(host: &Host) -> usize {
    let open = ["failed", "pending", "deferred"]
        .iter()
        .map(|outcome| host.all_items(&format!("/api/events?outcome={outcome}&limit=1000")).len());
    open.sum::<usize>() + host.all_items("/api/outbox?limit=1000").len()
}

/// What the database holds, read by a store of the test's own.
fn books(world: &World, inbox: BTreeSet<String>) -> Books {
    let mut books = world.runtime.block_on(async {
        let store =
            PostgresStore::open(Options::new(world.database.url().to_owned())).await.expect("the database answers");
        let mut books = Books { inbox, ..Books::default() };
        for endpoint in ["work", "tally"] {
            let mut after: Option<String> = None;
            loop {
                let found = store.state_scan(&endpoint.into(), "", after.as_deref(), 1_000).await.expect("read");
                let Some((last, _)) = found.last() else { break };
                after = Some(last.clone());
                for (key, versioned) in found {
                    let value = String::from_utf8(versioned.value.to_vec()).expect("text");
                    books.state.insert((endpoint.to_owned(), key), value);
                }
            }
        }
        books.reruns = reruns(world);
        let mut page = query::Page { after: None, limit: 1_000 };
        loop {
            let found = store.events(&query::EventFilter::default(), &page).await.expect("read");
            for row in found.items {
                let event = row.outcome.event_id.clone();
                let history = store.history(&row.endpoint, &event).await.expect("read");
                books.runs += history.iter().filter(|line| line.kind == HistoryKind::Run).count();
                let key = (row.endpoint.to_string(), event.to_string());
                books.outcomes.entry(key).or_default().push(row.outcome.outcome);
            }
            let Some(next) = found.next else { break };
            page.after = Some(next);
        }
        books.outbox = store.outbox(&query::Page::default()).await.expect("read").items.len();
        books
    });
    books.left = waiting(&world.broker);
    // Copies count once. If a host dies between dead-lettering a message and deleting its decision, the next host cannot
    // tell a duplicate from a redelivery, and dead-letters it too (P1).
    let letters = world.broker.all_items("/api/dead-letters?limit=1000");
    for letter in &letters {
        let event = ("work".to_owned(), letter["message_id"].as_str().expect("an id").to_owned());
        assert_eq!(books.outcomes.get(&event), Some(&vec![Outcome::DeadLettered]), "{letter}");
    }
    books.dead = BTreeSet::from_iter(letters.iter().map(|letter| letter["message_id"].as_str())).len();
    books
}

/// Runs of messages that were recorded when they were looked up. One that was looked up before may run all the same, on a host that was frozen then or
/// beside a commit that a killed one had left on its way; only one of both counts.
fn reruns(world: &World) -> Vec<String> {
    let recorded = world.seen.lock();
    let mut found = Vec::new();
    for place in &world.clients {
        let log = fs::read_to_string(place.path().join("host.log")).expect("the host has a log");
        // A line that a kill has cut off is none.
        for line in log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
            let Some(asked_at) = line["asked_at"].as_u64() else { continue };
            let text = |name: &str| line[name].as_str().expect("a run has it").to_owned();
            let at = recorded.get(&(text("endpoint"), text("id")));
            if at.is_some_and(|at| u128::from(asked_at) > *at) {
                found.push(format!("recorded at {at:?}: {line}"));
            }
        }
    }
    found
}

/// `sprag check` looks at namespace and database, and changes nothing there.
#[test]
fn a_check_changes_nothing() {
    let world = World::with_database(LONG_LOCK, fresh_database());
    let checked = world.clients[0].sprag(&["check", "--json"]);
    let found = checked.json();
    let of = |code: &str| found["items"].as_array().expect("findings").iter().filter(|it| it["code"] == code).count();
    assert_eq!(of("SPR0504"), 1, "that its tables are made at the start is said: {found}");
    let tables = "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'sprag%'";
    let tables = flow::number(&world.runtime, &world.connection, tables);
    assert_eq!(tables, 0, "no table was made");
    assert_eq!(world.clients[0].run().stop(), Some(0), "a start makes them");
    assert!(!world.clients[0].sprag(&["check"]).done().stderr.contains("SPR0504"));
}

/// A27: the session of a killed host moves without waiting for its lock, and that of a frozen host when its lock expires.
#[test]
fn a_session_moves_to_the_other_host() {
    for (signal, name, lock) in [(libc::SIGKILL, "killed", LONG_LOCK), (libc::SIGSTOP, "frozen", SHORT_LOCK)] {
        let (world, gate) = (World::new(lock), Gate::closed());
        world.install_http_handler(&gate);
        let first = world.run(0);
        let get = |id, url| json!({ "id": id, "session": "s", "type": "http", "body": format!("get {url}") });
        world.broker.send("work", &[get("long", gate.held_url()), get("next", gate.free_url())]);
        gate.wait_for_request();
        first.signal(signal).expect("it is there");
        let second = world.run(1);
        gate.open();
        // The handler discards a message after its request.
        second.outcome("next", "skipped");
        assert_eq!(second.get("/api/events/long")["outcome"], "skipped", "{name}: in order");
        if signal == libc::SIGSTOP {
            first.signal(libc::SIGCONT).expect("it is there");
            assert_eq!(first.stop(), Some(0), "it lets go of what it has lost");
        }
        assert_eq!(second.stop(), Some(0));
        assert_eq!(books(&world, BTreeSet::new()).runs, 2, "{name}: one stored run per message");
    }
}

/// Only the fencing token can stop this commit: the endpoint has no inbox, the run has no state to conflict, and the
/// frozen host believes that it holds the lock, as after a VM pause that stopped its clock.
#[test]
fn the_database_refuses_the_late_commit_of_a_frozen_host() {
    let (world, gate) = (World::new(LONG_LOCK), Gate::closed());
    world.install_http_handler(&gate);
    for client in 0..2 {
        world.configure(client, "inbox = { mode = \"record\" }", "inbox = false");
    }
    let frozen = world.run(0);
    let body = format!("get {}", gate.held_url());
    world.broker.send("work", &[json!({ "id": "late", "session": "s", "type": "http", "body": body })]);
    gate.wait_for_request();
    frozen.signal(libc::SIGSTOP).expect("it is running");
    world.proxies[0].sever();
    let successor = world.run(1);
    gate.open();
    successor.outcome("late", "skipped");
    frozen.signal(libc::SIGCONT).expect("it is running");
    until("the commit is refused", PATIENCE, || frozen.log().contains("outdated fencing token").then_some(()));
    world.proxies[0].silence(false);
    assert_eq!((frozen.stop(), successor.stop()), (Some(0), Some(0)));
    assert_eq!(books(&world, BTreeSet::new()).runs, 1, "only the successor's run is stored");
}

/// `docs/repair/failures.md`: a pause that one host is told of becomes one at the other, and so is its end.
#[test]
fn a_pause_at_one_host_is_one_at_both() {
    let world = World::new(LONG_LOCK);
    let hosts = [world.run(0), world.run(1)];
    let work = |host: &Host| {
        let mut all = host.items("/api/endpoints").into_iter();
        all.find(|endpoint| endpoint["endpoint"] == "work").expect("both serve it")
    };
    let follows = |host: usize, state: &str| {
        until("the other host follows", PATIENCE, || Some(work(&hosts[host])).filter(|it| it["state"] == state))
    };
    world.clients[0].sprag(&["endpoints", "pause", "work", "--reason", "the bank is closed"]).done();
    let shown = follows(1, "paused");
    assert!(shown["reasons"][0].as_str().is_some_and(|why| why.ends_with(": the bank is closed")), "{shown}");
    let events: Vec<String> = (0..SESSIONS).map(|session| format!("e{session}")).collect();
    for (session, id) in events.iter().enumerate() {
        world.send(session, &[Sent { id: id.clone(), body: "ok".into() }]);
    }
    // Both go on at their other endpoint: whoever took work would have by the end of this.
    for n in 0..SESSIONS {
        let id = format!("t{n}");
        world.broker.send("tally", &[Sent { id: id.clone(), body: "ok".into() }.message(n)]);
        hosts[0].outcome(&id, "completed");
    }
    let waiting = world.broker.items("/api/peek?entity=work");
    assert_eq!(waiting.len(), SESSIONS, "{waiting:?}");
    assert!(waiting.iter().all(|message| message["delivery_count"] == 0), "none was taken: {waiting:?}");

    world.clients[1].sprag(&["endpoints", "resume", "work"]).done();
    follows(0, "running");
    for id in &events {
        hosts[0].outcome(id, "completed");
    }
    for host in hosts {
        assert_eq!(host.stop(), Some(0));
    }
}

mod variants {
    use super::*;

    /// Spec 8, A27, P5, P33: whoever is killed or frozen, the order of each session is kept, nothing is lost, and what is recorded does not run again.
    #[test]
    fn two_hosts_share_sessions_and_are_killed_in_turn() {
        let turns = sprag_testkit::soak_rounds(3, 100);
        let lock = if random::is_soak() { SHORT_LOCK } else { LONG_LOCK };
        let mut random = Random::new(random::seed());
        let world = World::new(lock);
        let shared = Shared::default();
        let began = Instant::now();
        let (sent, inbox) = std::thread::scope(|scope| {
            let seeds: Vec<Random> = (0..SESSIONS).map(|_| Random::new(random.word())).collect();
            let (shared, world) = (&shared, &world);
            let closing = Closing(shared);
            let senders: Vec<_> = seeds
                .into_iter()
                .enumerate()
                .map(|(session, random)| scope.spawn(move || send(shared, world, session, random)))
                .collect();
            let operator = scope.spawn(move || operate(shared));
            scope.spawn(move || {
                while !shared.closed.load(SeqCst) {
                    world.observe_inbox();
                    pass(Duration::from_millis(100));
                }
            });
            let mut hosts = [Some(world.run(0)), Some(world.run(1))];
            for turn in 0..turns {
                if waiting(&world.broker) < MAX_BACKLOG {
                    shared.quota.fetch_add(if random::is_soak() { 8 } else { 3 }, SeqCst);
                }
                let (victim, other) = (turn % 2, 1 - turn % 2);
                *shared.api.write() = hosts[other].as_ref().map(Host::api);
                pass(Duration::from_millis(100 + random.below(500)));
                let host = hosts[victim].take().expect("it runs");
                if turn % 5 == 2 {
                    // Frozen until its locks are gone: what it does when it goes on must not count (P5).
                    host.signal(libc::SIGSTOP).expect("it is there");
                    if lock == SHORT_LOCK {
                        pass(lock);
                    } else {
                        world.proxies[victim].sever();
                    }
                    pass(Duration::from_millis(500 + random.below(500)));
                    host.signal(libc::SIGCONT).expect("it is there");
                    world.proxies[victim].silence(false);
                    hosts[victim] = Some(host);
                } else {
                    host.kill();
                    hosts[victim] = Some(world.run(victim));
                }
            }
            eprintln!("{turns} turns in {:.0?}", began.elapsed());
            shared.enough.store(true, SeqCst);
            let sent: Vec<Vec<Sent>> =
                senders.into_iter().map(|sender| sender.join().expect("the sender did not panic")).collect();
            let host = hosts[0].as_ref().expect("it runs");
            *shared.api.write() = Some(host.api());
            // The hosts are asked only when the broker is empty. The outbox may then refill it between two counts.
            let left = || match waiting(&world.broker) {
                0 => open(host) + parked(host) + waiting(&world.broker),
                count => count,
            };
            let expire = || world.execute(flow::EXPIRE_CLAIMS);
            until_none_is_left_expiring("events to be settled", left, expire, || {
                format!(
                    "{:?} {:?} {:?}\n{}",
                    world.broker.get("/api/peek?entity=work&limit=10"),
                    host.items("/api/sessions"),
                    host.items("/api/events?outcome=failed"),
                    host.log(),
                )
            });
            drop(closing);
            operator.join().expect("the operator did not panic");
            let inbox = recorded(host);
            for host in hosts.into_iter().flatten() {
                assert_eq!(host.stop(), Some(0), "with nothing to do, a host stops at once");
            }
            (sent, inbox)
        });
        let books = books(&world, inbox);
        for (session, events) in sent.iter().enumerate() {
            books.check_session(session, events);
        }
        let count = sent.iter().map(Vec::len).sum();
        books.check_whole(count);
        eprintln!("{count} events, {} runs, {:.0?} in all", books.runs, began.elapsed());
    }
}

mod stress {
    use super::*;

    /// A12: a way to the broker on which nothing comes through any more, and nothing is closed. The host notices and says so, and goes on by itself when the way does.
    #[test]
    fn a_broker_that_is_silent_for_a_while() {
        let world = World::new(LONG_LOCK);
        let proxy = &world.proxies[0];
        world.configure(0, "idle_timeout = \"4m\"", "idle_timeout = \"2s\"");
        let mut host = world.run(0);
        let send = |id: &str| world.send(0, &[Sent { id: id.into(), body: "ok".into() }]);
        send("before");
        host.outcome("before", "completed");
        for round in 0..if random::is_soak() { 5 } else { 1 } {
            proxy.silence(true);
            until("it is noticed", PATIENCE, || {
                let answer = host.api().get("/readyz").ok()?;
                let check = answer.json["checks"].as_array()?.iter().find(|check| check["name"] == "source work")?;
                (answer.status == 503 && check["ok"] == false).then_some(())
            });
            send(&format!("during-{round}"));
            proxy.silence(false);
            until("it is well again", PATIENCE, || (host.api().get("/readyz").ok()?.status == 200).then_some(()));
            send(&format!("after-{round}"));
            for when in ["during", "after"] {
                host.outcome(&format!("{when}-{round}"), "completed");
            }
        }
        assert!(host.ended().is_none(), "it is the same process");
        assert_eq!(host.stop(), Some(0));
    }
}
