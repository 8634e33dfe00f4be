//! The bank of `samples/bank`, in the real process: handlers in three languages whose SQL commits with the record of their message.
//!
//! Every event is sent twice, and the host is killed at random points (seed 002's transfer, seed 004's counter). Afterwards the books must be those of
//! every transfer booked once. On the embedded engine, on PostgreSQL, and on SQL Server's protocol (a fake: `sprag_testkit::databases::tds`). `SPRAG_SEED` repeats the choices, `SPRAG_SOAK=1` runs 30 rounds.

mod orms;

use std::{fs, path::Path, time::Duration};

use serde_json::{Value, json};
use sprag_testkit::databases::{Database, migrated_database, tds::Fake};
use sprag_tests::{
    flow::{self, runtime},
    host::{Host, PATIENCE, Place, pass, until, until_none_is_left_expiring},
    proxy::{Proxy, Slowness},
    random::{self, Random},
};
use tokio::runtime::Runtime;

const ACCOUNTS: usize = 6;
const OPENING: i64 = 1_000_000;
const MIGRATIONS: [&str; 2] = ["migrations/001_accounts.sql", "migrations/002_reports.sql"];
const LONG_LIMITS: &str = r#"limits = { time = "1h", sql_time = "10m" }"#;

fn sample(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../samples/bank").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The sample's folder, with its handlers as `./x setup` has built them.
fn place(toml: &str) -> Place {
    let place = Place::new(toml, &[]);
    let is_configured = |handler: &&str| toml.contains(&format!("[handler.{handler}]"));
    for handler in ["bank", "report", "statement"].into_iter().filter(is_configured) {
        let built = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../samples/bank/handlers/{handler}.wasm"));
        assert!(built.exists(), "{} is missing: ./x setup builds it", built.display());
        fs::copy(built, place.handler(handler)).expect("a component can be copied");
    }
    fs::create_dir(place.path().join("migrations")).expect("the folder can be written");
    for file in MIGRATIONS {
        fs::write(place.path().join(file), sample(file)).expect("the folder can be written");
    }
    place
}

/// The sample's own configuration, on a port that is free. An event may be in hand at more kills than an operator would want to see.
fn embedded() -> String {
    let sample = sample("sprag.toml").replace("inbox = {", "host_ended_limit = 100\ninbox = {");
    let sample = sample.replace("grant = [", &format!("{LONG_LIMITS}\ngrant = ["));
    sample.replace("[host]", "[host]\nconsole = \"127.0.0.1:0\"")
}

/// The same on a database of this kind, as the sample's README says.
fn on_database(kind: &str, role: &str) -> String {
    let store = format!("kind = \"{kind}\"\nurl = \"file:database.txt\"\nsql_role = \"{role}\"");
    embedded().replace("kind = \"embedded\"", &store).replace("inbox = {", "concurrency = 4\ninbox = {")
}

/// Removes the endpoints in JavaScript and Python, whose handlers are slow to load.
fn transfers_only(toml: &str) -> String {
    let is_other = |table: &str| {
        table.contains("handler") && ["report\"", "report]", "statement"].iter().any(|it| table.contains(it))
    };
    let reports = "[[queue]]\nname = \"reports\"\nrequires_session = true\n";
    toml.split("\n\n").filter(|table| !is_other(table)).chain([reports]).collect::<Vec<_>>().join("\n\n")
}

fn event(id: &str, kind: &str, session: &str, body: &Value) -> Value {
    match session {
        "" => json!({ "id": id, "type": kind, "body": body }),
        session => json!({ "id": id, "type": kind, "session": session, "body": body }),
    }
}

struct Transfer {
    from: usize,
    to: usize,
    cents: i64,
}

impl Transfer {
    fn draw(random: &mut Random) -> Self {
        let from = random.below(ACCOUNTS as u64) as usize;
        let to = (from + 1 + random.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
        Self { from, to, cents: 1 + random.below(500) as i64 }
    }
}

fn account(n: usize) -> String {
    format!("account-{n}")
}

/// What every book must say in the end.
fn expected(transfers: &[Transfer]) -> (Vec<i64>, Vec<(i64, i64)>) {
    let (mut cents, mut reports) = (vec![OPENING; ACCOUNTS], vec![(0, 0); ACCOUNTS]);
    for transfer in transfers {
        cents[transfer.from] -= transfer.cents;
        cents[transfer.to] += transfer.cents;
        reports[transfer.from].0 += 1;
        reports[transfer.from].1 += transfer.cents;
    }
    (cents, reports)
}

fn completed(host: &Host, endpoint: &str, kind: &str) -> usize {
    host.all_items(&format!("/api/events?endpoint={endpoint}&type={kind}&outcome=completed&limit=1000")).len()
}

fn booked(host: &Host) -> usize {
    completed(host, "transfers", "TransferRequested")
}

/// Sends everything twice while the host is killed and started again, and waits until all is done.
fn run(place: &Place, seed: u64, expire_claims: &dyn Fn()) -> Vec<Transfer> {
    let mut random = Random::new(seed);
    let rounds = sprag_testkit::soak_rounds(2, 30);
    let mut host = place.run();
    for n in 0..ACCOUNTS {
        let id = format!("open-{n}");
        let body = json!({ "account": account(n), "cents": OPENING });
        host.send("transfers", &[event(&id, "AccountOpened", &account(n), &body)]);
        host.outcome(&id, "completed");
    }
    let mut transfers = Vec::new();
    for round in 0..rounds {
        let first = transfers.len();
        transfers.extend((0..20).map(|_| Transfer::draw(&mut random)));
        let batch: Vec<Value> = (first..transfers.len())
            .map(|n| {
                let Transfer { from, to, cents } = &transfers[n];
                let body = json!({ "from": account(*from), "to": account(*to), "cents": cents });
                event(&format!("transfer-{n}"), "TransferRequested", &account(*from), &body)
            })
            .collect();
        host.send("transfers", &batch);
        // Once more, under the same ids.
        host.send("transfers", &batch);
        pass(Duration::from_millis(random.below(300)));
        host.kill();
        host = place.run();
        assert!(!host.log().contains("panicked"), "round {round}\n{}", host.log());
    }
    let left = || 2 * transfers.len() - booked(&host) - completed(&host, "reports", "TransferBooked");
    until_none_is_left_expiring("transfers to be booked and counted", left, expire_claims, || host.log());
    // More than there is. The half of it that would go well comes first.
    let body = json!({ "from": account(2), "to": account(1), "cents": OPENING * ACCOUNTS as i64 });
    host.send("transfers", &[event("overdraft", "TransferRequested", &account(2), &body)]);
    let failed = host.outcome("overdraft", "failed");
    assert_eq!(failed["error"]["kind"], "no-funds", "{failed}");
    host.send(
        "statements",
        &[event("statement", "StatementRequested", "", &json!({ "id": "s-1", "account": account(0) }))],
    );
    host.outcome("statement", "completed");
    assert_eq!(host.stop(), Some(0));
    transfers
}

#[test]
fn on_the_embedded_engine_every_transfer_is_booked_once() {
    let seed = random::seed();
    let place = place(&embedded());
    place.sprag(&["migrate"]).done();
    let (cents, reports) = expected(&run(&place, seed, &|| {}));
    let books = rusqlite::Connection::open(place.database()).expect("the engine's file can be read");
    let number = |sql: String| -> i64 { books.query_row(&sql, [], |row| row.get(0)).unwrap_or(0) };
    for n in 0..ACCOUNTS {
        let name = account(n);
        assert_eq!(number(format!("SELECT cents FROM account WHERE name = '{name}'")), cents[n], "{name}, seed {seed}");
        let counted = number(format!("SELECT transfers FROM report WHERE name = '{name}'"));
        let sum = number(format!("SELECT cents FROM report WHERE name = '{name}'"));
        assert_eq!((counted, sum), reports[n], "{name}, seed {seed}");
    }
    assert_eq!(number("SELECT cents FROM statement WHERE id = 's-1'".into()), cents[0], "seed {seed}");
}

/// The fake SQL Server does not translate the sample's DDL, so the tables are created in the database behind it.
async fn create_tables(database: &Database, role: &str) {
    let tables = MIGRATIONS.map(sample).concat();
    let sql = format!("{tables} GRANT SELECT, INSERT, UPDATE, DELETE ON account, report, statement TO {role};");
    database.client().await.batch_execute(&sql).await.expect("tables can be made");
}

/// Runs all of it with a store of this kind, whose tables are in `database`, and looks at the books.
fn on_a_server(runtime: &Runtime, kind: &str, url: &str, database: &Database) {
    let seed = random::seed();
    let role = runtime.block_on(database.role());
    let place = place(&on_database(kind, &role));
    fs::write(place.path().join("database.txt"), url).expect("the folder can be written");
    if kind == "postgres" {
        place.sprag(&["migrate"]).done();
    } else {
        runtime.block_on(create_tables(database, &role));
    }
    let books = runtime.block_on(database.client());
    // A killed relay's claims last 30 seconds. Only the long form waits for that.
    let expire_claims = || {
        let outbox = if kind == "postgres" { "sprag_outbox" } else { "sprag.outbox" };
        if !random::is_soak() {
            flow::execute(runtime, &books, &flow::EXPIRE_CLAIMS.replace("sprag_outbox", outbox));
        }
    };
    let (cents, reports) = expected(&run(&place, seed, &expire_claims));
    let number = |sql: &str, name: &str| -> i64 {
        let row = runtime.block_on(books.query_opt(sql, &[&name])).expect("the books can be read");
        row.map_or(0, |row| row.get(0))
    };
    for n in 0..ACCOUNTS {
        let name = account(n);
        assert_eq!(number("SELECT cents FROM account WHERE name = $1", &name), cents[n], "{name}, seed {seed}");
        let counted = number("SELECT transfers FROM report WHERE name = $1", &name);
        let sum = number("SELECT cents FROM report WHERE name = $1", &name);
        assert_eq!((counted, sum), reports[n], "{name}, seed {seed}");
    }
    assert_eq!(number("SELECT cents FROM statement WHERE id = $1", "s-1"), cents[0], "seed {seed}");
}

/// A transfer of which only the first half could be booked fails, and no half of it took effect.
#[test]
fn half_a_transfer_is_none() {
    let place = place(&transfers_only(&embedded()));
    place.sprag(&["migrate"]).done();
    let host = place.run();
    for line in sample("events.jsonl").lines() {
        let event: Value = serde_json::from_str(line).expect("the sample's events are JSON");
        let (id, kind) = (event["id"].as_str().expect("an id"), event["type"].as_str().expect("a type"));
        host.send("transfers", &[self::event(id, kind, "bank", &event["data"])]);
    }
    let failed = host.outcome("transfer-4", "failed");
    assert_eq!(failed["error"]["kind"], "no-account", "{failed}");
    assert_eq!(host.stop(), Some(0));
    let books = rusqlite::Connection::open(place.database()).expect("the engine's file can be read");
    let sum: i64 = books.query_row("SELECT sum(cents) FROM account", [], |row| row.get(0)).expect("accounts");
    let bob: i64 = books.query_row("SELECT cents FROM account WHERE name = 'bob'", [], |row| row.get(0)).expect("bob");
    assert_eq!((sum, bob), (1_000_000, 10_000 + 418_200 - 1_200));
}

mod variants {
    use super::*;

    #[test]
    fn on_postgresql_every_transfer_is_booked_once() {
        let runtime = runtime();
        let database = runtime.block_on(migrated_database());
        on_a_server(&runtime, "postgres", database.url(), &database);
    }

    #[test]
    fn on_sql_server_every_transfer_is_booked_once() {
        let runtime = runtime();
        let fake = runtime.block_on(Fake::start());
        on_a_server(&runtime, "sqlserver", &fake.url(), fake.database());
    }
}

mod stress {
    use super::*;

    /// P22, P37: a database that falls silent in the middle of runs' SQL, for longer than a run may take, fails no transfer and blocks no account.
    #[test]
    fn a_database_that_stands_still_fails_no_transfer() {
        let runtime = runtime();
        let database = runtime.block_on(migrated_database());
        let (books, role) = runtime.block_on(async { (database.client().await, database.role().await) });
        let (proxy, url) = Proxy::for_database(&runtime, database.url(), Slowness::default());
        let place = place(&transfers_only(&on_database("postgres", &role)).replace(LONG_LIMITS, ""));
        flow::set_url(&place, &url);
        place.sprag(&["migrate"]).done();
        flow::execute(&runtime, &books, "INSERT INTO account (name, cents) VALUES ('from', 10), ('to', 0)");
        let host = place.run();
        proxy.silence_at("UPDATE account");
        let body = json!({ "from": "from", "to": "to", "cents": 1 });
        host.send("transfers", &["first", "second"].map(|id| event(id, "TransferRequested", "from", &body)));
        until("the run is released", PATIENCE, || host.log().contains("released for redelivery").then_some(()));
        proxy.silence(false);
        for id in ["first", "second"] {
            assert_eq!(host.outcome(id, "completed")["attempts"], 1, "{id}");
        }
        let cents = |name| flow::number(&runtime, &books, &format!("SELECT cents FROM account WHERE name = '{name}'"));
        assert_eq!([cents("from"), cents("to")], [8, 2]);
        assert_eq!(host.stop(), Some(0));
    }
}
