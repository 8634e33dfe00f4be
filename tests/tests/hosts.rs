//! Three hosts: one with the embedded broker, and two that share its sessions as clients over AMQP and keep their records in one database.
//!
//! The two are killed and frozen in turn while messages come; afterwards the books of the handler (`guests/test/ledger`) say whether every event
//! counted once, in order, whole or not at all. `SPRAG_SEED` repeats the choices, `SPRAG_SOAK=1` runs many more rounds.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use serde_json::{Value, json};
use sprag_core::{effect::HistoryKind, outcome::Outcome};
use sprag_databases::postgres::{Options, PostgresStore};
use sprag_store::{Queries as _, Records as _, query};
use sprag_testkit::databases::{Server, Setup};
use sprag_tests::{
    host::{Api, Host, PATIENCE, Place, guest, pass, until, until_none_is_left},
    ledger::{Books, Sent, is_skipped, recorded},
    proxy::{Proxy, Slowness},
    random::{self, Random},
};

/// As the queues have it.
const LOCK: Duration = Duration::from_secs(5);
const SESSIONS: usize = 6;
/// Senders pause at this backlog. Hosts that are killed every second cannot keep up with them.
const MAX_BACKLOG: usize = 400;
const KEY: &str = "the key of all hosts";
/// Always there.
const DATABASE: &str = "postgres";
/// Milliseconds. A commit is seen by others a moment after the time that it is noted with, and later on a machine with much to do.
const SEEN_AFTER: i64 = 250;

const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
emulate = "standard"
keys = [{ name = "hosts", key = "file:key.txt" }, { name = "user", key = "file:key.txt", rights = ["send", "listen"] }]

[[queue]]
name = "work"
requires_session = true
lock_duration = "5s"
max_delivery_count = 2000

[[queue]]
name = "work.deferred"
requires_session = true
lock_duration = "5s"
max_delivery_count = 2000

[[queue]]
name = "tally"
requires_session = true
lock_duration = "5s"
max_delivery_count = 2000

[[queue]]
name = "tally.deferred"
requires_session = true
lock_duration = "5s"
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

[store.main]
kind = "postgres"
url = "file:database.txt"

[[endpoint]]
name = "work"
source = { queue = "work", transport = "a", lock_duration = "5s", max_delivery_count = 2000 }
store = "main"
handlers = ["ledger"]
inbox = { mode = "record" }
retry = { strategy = "fixed", base = "20ms", attempts = 2, jitter = "none", on = ["once"] }
publish = ["tally"]
host_ended_limit = 100
concurrency = 8

[[endpoint]]
name = "tally"
source = { queue = "tally", transport = "a", lock_duration = "5s", max_delivery_count = 2000 }
store = "main"
handlers = ["ledger"]
inbox = { mode = "record" }
publish = []
host_ended_limit = 100
concurrency = 8

[handler.ledger]
grant = ["state"]
"#;

/// The host with the broker, and the places of the other two.
struct World {
    broker: Host,
    database: Server,
    runtime: tokio::runtime::Runtime,
    _broker: Place,
    clients: [Place; 2],
}

impl World {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("threads");
        // It says when a record was committed. Nothing of it must survive the machine.
        let settings = [("track_commit_timestamp", "on"), ("fsync", "off"), ("full_page_writes", "off")];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let database = Server::start(Setup { settings, ..Setup::default() });
        let url = database.url(DATABASE);
        let place = Place::new(BROKER, &[]);
        fs::write(place.path().join("key.txt"), KEY).expect("written");
        let broker = place.run();
        let file = fs::read_to_string(place.path().join(".sprag/host.json")).expect("the host has written it");
        let file: Value = serde_json::from_str(&file).expect("it is JSON");
        let connection = format!(
            "Endpoint=sb://{};SharedAccessKeyName=hosts;SharedAccessKey={KEY};UseDevelopmentEmulator=true",
            file["amqp"].as_str().expect("it serves AMQP")
        );
        let port = file["administration"].as_str().and_then(|it| it.rsplit(':').next()).expect("it has an address");
        let client = || {
            let place = Place::new(&CLIENT.replace("PORT", port), &[("test-ledger", "ledger")]);
            for (name, text) in [("key.txt", KEY), ("connection.txt", &connection), ("database.txt", &url)] {
                fs::write(place.path().join(name), text).expect("written");
            }
            place
        };
        Self { clients: [client(), client()], database, runtime, broker, _broker: place }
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
        pass(Duration::from_millis(20));
    }
}

struct Closing<'a>(&'a Shared);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.enough.store(true, SeqCst);
        self.0.closed.store(true, SeqCst);
    }
}

/// Spec 8, A27, P5, P33: whoever is killed or frozen, the order of each session is kept, nothing is lost, and what is recorded does not run again.
#[test]
fn two_hosts_share_sessions_and_are_killed_in_turn() {
    let turns = if std::env::var_os("SPRAG_SOAK").is_some() { 300 } else { 8 };
    let seed = random::seed();
    eprintln!("SPRAG_SEED={seed}, {turns} turns");
    let mut random = Random::new(seed);
    let world = World::new();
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
        let mut hosts = [Some(world.run(0)), Some(world.run(1))];
        for turn in 0..turns {
            if waiting(&world.broker) < MAX_BACKLOG {
                shared.quota.fetch_add(8, SeqCst);
            }
            let (victim, other) = (turn % 2, 1 - turn % 2);
            *shared.api.write() = hosts[other].as_ref().map(Host::api);
            pass(Duration::from_millis(100 + random.below(900)));
            let host = hosts[victim].take().expect("it runs");
            if turn % 5 == 2 {
                // Frozen past its locks: what it does when it goes on must not count (P5).
                host.signal(libc::SIGSTOP).expect("it is there");
                pass(LOCK + Duration::from_millis(500 + random.below(1_500)));
                host.signal(libc::SIGCONT).expect("it is there");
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
        // A parked message is in all three counts, so their sum would grow while the hosts make progress.
        let left = || waiting(&world.broker).max(open(host)).max(parked(host));
        until_none_is_left("events to be settled", left, || {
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

/// Sends the events of one session, and some of them once more.
fn send(shared: &Shared, world: &World, session: usize, mut random: Random) -> Vec<Sent> {
    let mut sent: Vec<Sent> = Vec::new();
    while !shared.enough.load(SeqCst) {
        let first = sent.len();
        if first >= shared.quota.load(SeqCst) {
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
        pass(Duration::from_millis(50 + random.below(300)));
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
            PostgresStore::open(Options::new(world.database.url(DATABASE))).await.expect("the database answers");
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
        books.reruns = reruns(world).await;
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
async fn reruns(world: &World) -> Vec<String> {
    const RECORDED: &str = "SELECT endpoint, message_id, \
        (extract(epoch FROM pg_xact_commit_timestamp(xmin)) * 1000)::bigint FROM sprag_inbox";
    let rows = world.database.client(DATABASE).await.query(RECORDED, &[]).await.expect("read");
    let recorded: BTreeMap<(String, String), i64> =
        rows.iter().map(|row| ((row.get(0), row.get(1)), row.get(2))).collect();
    let mut found = Vec::new();
    for place in &world.clients {
        let log = fs::read_to_string(place.path().join("host.log")).expect("the host has a log");
        // A line that a kill has cut off is none.
        for line in log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
            let Some(asked_at) = line["asked_at"].as_i64() else { continue };
            let text = |name: &str| line[name].as_str().expect("a run has it").to_owned();
            let at = recorded.get(&(text("endpoint"), text("id")));
            if at.is_some_and(|at| asked_at > at + SEEN_AFTER) {
                found.push(format!("recorded at {at:?}: {line}"));
            }
        }
    }
    found
}

/// The run of an event has begun in the host of this folder: its flight recorder has noted it.
fn has_begun(place: &Path, event: &str) -> bool {
    let noted = fs::read(place.join(".sprag/flight")).unwrap_or_default();
    noted.windows(event.len()).any(|bytes| bytes == event.as_bytes())
}

/// `sprag check` looks at namespace and database, and changes nothing there.
#[test]
fn a_check_changes_nothing() {
    let world = World::new();
    let checked = world.clients[0].sprag(&["check", "--json"]);
    let found = checked.json();
    let of = |code: &str| found["items"].as_array().expect("findings").iter().filter(|it| it["code"] == code).count();
    assert_eq!(of("SPR0504"), 1, "that its tables are made at the start is said: {found}");
    let tables = world.runtime.block_on(async {
        let client = world.database.client(DATABASE).await;
        let rows = client.query("SELECT tablename FROM pg_tables WHERE tablename LIKE 'sprag%'", &[]).await;
        rows.expect("the database answers").len()
    });
    assert_eq!(tables, 0, "no table was made");
    assert_eq!(world.clients[0].run().stop(), Some(0), "a start makes them");
    assert!(!world.clients[0].sprag(&["check"]).done().stderr.contains("SPR0504"));
}

/// A12: a way to the broker on which nothing comes through any more, and nothing is closed. The host notices and says so, and goes on by itself when the way does.
#[test]
fn a_broker_that_is_silent_for_a_while() {
    let world = World::new();
    let place = world.clients[0].path();
    let connection = fs::read_to_string(place.join("connection.txt")).expect("it is there");
    let broker = connection.split("sb://").nth(1).and_then(|rest| rest.split(';').next()).expect("it names the broker");
    let proxy = Proxy::start(&world.runtime, broker.parse().expect("an address"), Slowness::default());
    let through = connection.replace(broker, &proxy.address().to_string());
    fs::write(place.join("connection.txt"), through).expect("written");
    let impatient = "connection = \"file:connection.txt\"\nidle_timeout = \"2s\"\noperation_timeout = \"2s\"";
    let config = fs::read_to_string(place.join("sprag.toml")).expect("it is there");
    let config = config.replace("connection = \"file:connection.txt\"", impatient);
    fs::write(place.join("sprag.toml"), config).expect("written");
    let mut host = world.run(0);
    let send = |id: &str| world.send(0, &[Sent { id: id.into(), body: "ok".into() }]);
    send("before");
    host.outcome("before", "completed");
    for round in 0..2 {
        proxy.silence(true);
        let sick = until("it is noticed", PATIENCE, || {
            host.api().get("/readyz").ok().filter(|answer| answer.status == 503).map(|answer| answer.json)
        });
        assert!(sick.to_string().contains("source work"), "{sick}");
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

/// A27: the session of a host that is killed is another's within the lock's time and 2 s, and so is that of a host that is frozen: although by all that the
/// broker can know it still waits for a session, it is handed none.
#[test]
fn a_session_moves_to_the_other_host() {
    for (signal, name) in [(libc::SIGKILL, "killed"), (libc::SIGSTOP, "frozen")] {
        let world = World::new();
        let first = world.run(0);
        world.send(
            0,
            &[Sent { id: "long".into(), body: "ok+1500".into() }, Sent { id: "next".into(), body: "ok".into() }],
        );
        until("the run has begun", PATIENCE, || has_begun(world.clients[0].path(), "long").then_some(()));
        let second = world.run(1);
        first.signal(signal).expect("it is there");
        let at = Instant::now();
        second.outcome("next", "completed");
        let took = at.elapsed();
        let bound = LOCK + Duration::from_secs(2) + Duration::from_millis(1_500);
        eprintln!("{name}: both events were done by the other host after {took:.1?} (lock {LOCK:?}, the run 1.5 s)");
        assert!(took < bound, "{name}: {took:?}");
        if signal == libc::SIGSTOP {
            first.signal(libc::SIGCONT).expect("it is there");
            assert_eq!(first.stop(), Some(0), "it lets go of what it has lost");
        }
        let long = second.get("/api/events/long");
        assert_eq!(long["outcome"], "completed", "{long}");
        assert_eq!(second.stop(), Some(0));
        let books = books(&world, BTreeSet::new());
        let counted = |key: &str| books.state.get(&("work".to_owned(), key.to_owned())).cloned();
        assert_eq!(counted("event/long").as_deref(), Some("1"), "{name}: it counted once");
        assert_eq!(counted("log/s0").as_deref(), Some("long\nnext\n"), "{name}: in order");
        assert_eq!(books.reruns, Vec::<String>::new(), "{name}");
        let outcomes: BTreeMap<_, _> = books.outcomes;
        assert_eq!(outcomes.keys().filter(|(endpoint, _)| endpoint == "work").count(), 2);
    }
}

/// Only the fencing token can stop this commit: the endpoint has no inbox, the failed run has no state to conflict, and
/// the frozen host believes that it holds the lock, as after a VM pause that stopped its clock.
#[test]
fn the_database_refuses_the_late_commit_of_a_frozen_host() {
    let world = World::new();
    let edit = |client: usize, file: &str, from: &str, to: &str| {
        let path = world.clients[client].path().join(file);
        let text = fs::read_to_string(&path).expect("readable");
        assert!(text.contains(from), "{file} lacks {from}");
        fs::write(path, text.replace(from, to)).expect("written");
    };
    // This handler spins until its time limit. One that is frozen inside a state read would not reach its commit.
    for (client, time) in [(0, "4s"), (1, "100ms")] {
        fs::copy(guest("test-probe"), world.clients[client].handler("ledger")).expect("copied");
        edit(client, "sprag.toml", "\"state\"]", &format!("\"state\", \"config\"]\nlimits = {{ time = \"{time}\" }}"));
        edit(client, "sprag.toml", "inbox = { mode = \"record\" }", "");
    }
    edit(0, "sprag.toml", "lock_duration = \"5s\"", "lock_duration = \"5m\"");
    // Without the Manage permission the host cannot compare that setting with the queue's.
    edit(0, "connection.txt", "=hosts", "=user");
    // A pending accept would win the session back for the frozen host.
    edit(0, "sprag.toml", "concurrency = 8", "concurrency = 1");
    let frozen = world.run(0);
    world.broker.send("work", &[json!({ "id": "late", "session": "s", "type": "probe", "body": "spin" })]);
    until("the run has begun", PATIENCE, || has_begun(world.clients[0].path(), "late").then_some(()));
    frozen.signal(libc::SIGSTOP).expect("it is running");
    let successor = world.run(1);
    successor.outcome("late", "failed");
    frozen.signal(libc::SIGCONT).expect("it is running");
    until("the commit is refused", PATIENCE, || frozen.log().contains("outdated fencing token").then_some(()));
    assert_eq!((frozen.stop(), successor.stop()), (Some(0), Some(0)));
    assert_eq!(books(&world, BTreeSet::new()).runs, 1, "only the successor's run is stored");
}

/// `docs/operate.md`: a pause that one host is told of is one at the other within 5 s, and so is its end.
#[test]
fn a_pause_at_one_host_is_one_at_both() {
    const FOLLOWS: Duration = Duration::from_secs(5);
    let world = World::new();
    let hosts = [world.run(0), world.run(1)];
    let work = |host: &Host| {
        let mut all = host.items("/api/endpoints").into_iter();
        all.find(|endpoint| endpoint["endpoint"] == "work").expect("both serve it")
    };
    let follows = |host: usize, state: &str| {
        let began = Instant::now();
        let shown = until("the other host follows", PATIENCE, || {
            Some(work(&hosts[host])).filter(|endpoint| endpoint["state"] == state)
        });
        let took = began.elapsed();
        // Its look at the store takes a moment, and so does ours at it.
        assert!(took < FOLLOWS + Duration::from_secs(2), "{state} after {took:?}");
        shown
    };
    world.clients[0].sprag(&["endpoints", "pause", "work", "--reason", "the bank is closed"]).done();
    let shown = follows(1, "paused");
    assert!(shown["reasons"][0].as_str().is_some_and(|why| why.ends_with(": the bank is closed")), "{shown}");
    let events: Vec<String> = (0..SESSIONS).map(|session| format!("e{session}")).collect();
    for (session, id) in events.iter().enumerate() {
        world.send(session, &[Sent { id: id.clone(), body: "ok".into() }]);
    }
    // Both go on at their other endpoint: whoever took work would have by the end of this.
    for n in 0..20 {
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
