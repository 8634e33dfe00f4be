//! Transfers that read two balances and write them back, through Drizzle and SQLAlchemy (`tests/bank`). They run on two
//! hosts with the PostgreSQL engine, which are killed, while another application deposits into the same accounts.
//!
//! Every writer also records the balance that it wrote, so a failure names the write that lost an update.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sprag_testkit::databases::{Client, Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Place, until_none_is_left},
    random::{self, Random},
};
use tokio::runtime::Runtime;

use super::{ACCOUNTS, LONG_LIMITS, OPENING, Transfer, account, event};

const TRANSFERS_PER_ROUND: usize = 24;
const ORMS: [&str; 2] = ["Drizzle", "Sqlalchemy"];

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"
engine = "main"

[store.main]
kind = "postgres"
url = "file:database.txt"
sql_role = "ROLE"

[[endpoint]]
name = "transfers"
inbox = { mode = "transaction" }
concurrency = 4

[handler.drizzle]
grant = ["sql:main"]
config = {}
LIMITS

[handler.sqlalchemy]
grant = ["sql:main"]
config = {}
LIMITS
"#;

/// A writer inserts an entry after it has updated the account, so an account's positions are in commit order.
const TABLES: &str = "
    CREATE TABLE account (name text PRIMARY KEY, cents bigint NOT NULL);
    CREATE TABLE entry (position bigint GENERATED ALWAYS AS IDENTITY, id text, account text, balance bigint);
";
const DEPOSIT: &str = "
    WITH updated AS (UPDATE account SET cents = cents + $3 WHERE name = $2 RETURNING name, cents)
    INSERT INTO entry (id, account, balance) SELECT $1, name, cents FROM updated
";
const COUNT_WAITERS: &str =
    "SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";

/// The amount that each transfer or deposit must add to an account, by its id and the account's name.
type Amounts = BTreeMap<(String, String), i64>;

/// The other application. It commits each deposit only when a run waits for the row.
///
/// Without a row lock, that run has read the balance from before the deposit and waits in its `UPDATE`, so it
/// overwrites the deposit however fast the host is.
struct Depositor<'a> {
    runtime: &'a Runtime,
    client: Client,
    random: Random,
    amounts: Amounts,
    is_open: bool,
}

impl Depositor<'_> {
    fn poll(&mut self) {
        if self.is_open && flow::number(self.runtime, &self.client, COUNT_WAITERS) > 0 {
            self.commit();
        }
        if !self.is_open {
            self.begin();
        }
    }

    fn begin(&mut self) {
        let id = format!("deposit-{}", self.amounts.len());
        let name = account(self.random.below(ACCOUNTS as u64) as usize);
        let cents = 1 + self.random.below(500) as i64;
        flow::execute(self.runtime, &self.client, "BEGIN");
        match self.runtime.block_on(self.client.execute(DEPOSIT, &[&id, &name, &cents])) {
            Ok(_) => {
                self.amounts.insert((id, name), cents);
                self.is_open = true;
            }
            // While it queues for the row, PostgreSQL can choose it as the victim of a deadlock between runs.
            Err(error) if error.code().is_some_and(|state| state.code() == "40P01") => {
                flow::execute(self.runtime, &self.client, "ROLLBACK");
            }
            Err(error) => panic!("{id}: {error:?}"),
        }
    }

    fn commit(&mut self) {
        if std::mem::take(&mut self.is_open) {
            flow::execute(self.runtime, &self.client, "COMMIT");
        }
    }
}

fn open_accounts(runtime: &Runtime, database: &Database, books: &Client, role: &str) {
    flow::execute(runtime, books, &format!("{TABLES} GRANT SELECT, INSERT, UPDATE ON account, entry TO {role}"));
    for name in (0..ACCOUNTS).map(account) {
        flow::execute(runtime, books, &format!("INSERT INTO account VALUES ('{name}', {OPENING})"));
    }
    // Transfers read their accounts in either order, and PostgreSQL takes a second to find a deadlock. Only the long
    // form waits for that.
    if !random::is_soak() {
        flow::execute(runtime, books, &format!("ALTER DATABASE {} SET deadlock_timeout = '50ms'", database.name()));
    }
}

/// Returns the messages of a round, and adds their amounts. Each has its own session, so any two can run concurrently.
fn draw_transfers(round: usize, random: &mut Random, amounts: &mut Amounts) -> Vec<Value> {
    let draw = |n: usize| {
        let Transfer { from, to, cents } = Transfer::draw(random);
        let orm = ORMS[n % ORMS.len()];
        let id = format!("{orm}-{round}-{n}");
        amounts.extend([((id.clone(), account(from)), -cents), ((id.clone(), account(to)), cents)]);
        let body = json!({ "id": id, "from": account(from), "to": account(to), "cents": cents });
        event(&id, &format!("{orm}Transfer"), &id, &body)
    };
    (0..TRANSFERS_PER_ROUND).map(draw).collect()
}

/// Lists the violations of this rule: each amount is applied once, to the balance that the previous writer left.
fn check_history(runtime: &Runtime, books: &Client, amounts: &Amounts) -> Vec<String> {
    let query = |sql: &str| runtime.block_on(books.query(sql, &[])).expect("the books can be read");
    let mut latest: BTreeMap<_, _> = (0..ACCOUNTS).map(|n| (account(n), ("the opening".to_owned(), OPENING))).collect();
    let mut missing: BTreeSet<_> = amounts.keys().collect();
    let mut violations = Vec::new();
    for row in query("SELECT id, account, balance FROM entry ORDER BY position") {
        let (key, balance): ((String, String), i64) = ((row.get(0), row.get(1)), row.get(2));
        let ((id, name), amount) = (&key, amounts[&key]);
        if !missing.remove(&key) {
            violations.push(format!("{name}: {id} was applied again"));
        }
        let (previous, before) = latest.insert(name.clone(), (id.clone(), balance)).expect("the account exists");
        if balance != before + amount {
            violations.push(format!("{name}: {previous} left {before}, and {id} ({amount:+}) wrote {balance}"));
        }
    }
    violations.extend(missing.iter().map(|(id, name)| format!("{name}: {id} was not applied")));
    for row in query("SELECT name, cents FROM account") {
        let (name, cents): (String, i64) = (row.get(0), row.get(1));
        let added: i64 = amounts.iter().filter(|((_, it), _)| *it == name).map(|(_, amount)| amount).sum();
        if cents != OPENING + added {
            violations.push(format!("{name}: the balance is {cents} instead of {}", OPENING + added));
        }
    }
    violations
}

#[test]
fn no_update_is_lost_beside_another_application() {
    let seed = random::seed();
    let mut random = Random::new(seed);
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let (books, role) = runtime.block_on(async { (database.client().await, database.role().await) });
    open_accounts(&runtime, &database, &books, &role);
    let mut depositor = Depositor {
        runtime: &runtime,
        client: runtime.block_on(database.client()),
        random: Random::new(random.word()),
        amounts: Amounts::new(),
        is_open: false,
    };
    let config = CONFIG.replace("ROLE", &role).replace("LIMITS", LONG_LIMITS);
    let places =
        [(); 2].map(|()| Place::new(&config, &[("bank-drizzle", "drizzle"), ("bank-sqlalchemy", "sqlalchemy")]));
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    let [mut victim, mut survivor] = places.each_ref().map(Place::run);

    let rounds = sprag_testkit::soak_rounds(2, 30);
    let mut amounts = Amounts::new();
    for round in 0..rounds {
        let transfers = draw_transfers(round, &mut random, &mut amounts);
        depositor.poll();
        victim.send("transfers", &transfers);
        survivor.send("transfers", &transfers);

        let kill_at = round * TRANSFERS_PER_ROUND + 1 + random.below(TRANSFERS_PER_ROUND as u64 / 2) as usize;
        let left = || {
            depositor.poll();
            kill_at.saturating_sub(flow::number(&runtime, &books, "SELECT count(*) FROM sprag_inbox") as usize)
        };
        until_none_is_left("transfers before the kill", left, || victim.log() + &survivor.log());
        victim.kill();
        let mut restarted = places[round % 2].spawn(&["run"]);

        let left = || {
            depositor.poll();
            flow::waiting(&survivor.api()).unwrap_or(usize::MAX)
        };
        until_none_is_left("transfers after the kill", left, || restarted.log() + &survivor.log());
        depositor.commit();
        restarted.ready();
        (victim, survivor) = (survivor, restarted);

        amounts.extend(depositor.amounts.clone());
        let (violations, logs) = (check_history(&runtime, &books, &amounts), victim.log() + &survivor.log());
        assert!(violations.is_empty(), "round {round}, seed {seed}\n{}\n{logs}", violations.join("\n"));
        assert!(!logs.contains("panicked"), "{logs}");
    }
    assert_eq!([victim.stop(), survivor.stop()], [Some(0); 2]);

    let deposits = depositor.amounts.len();
    let deadlocks = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
    let deadlocks = flow::number(&runtime, &books, deadlocks);
    eprintln!("{} transfers, {deposits} deposits, {deadlocks} deadlocks", rounds * TRANSFERS_PER_ROUND);
    // Only the last deposit of a round commits without a waiting run.
    assert!(deposits > rounds, "no run has waited for a deposit, seed {seed}");
}
