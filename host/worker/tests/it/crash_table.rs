//! The crash table of `docs/internals/crash-points.md`: what happens at each point at which the process can die, measured and compared with the page.
//!
//! `SPRAG_WRITE_DOCS=1` writes the page's table anew.

use std::{fmt::Write as _, path::Path, time::Duration};

use sprag_core::{
    effect::HistoryKind,
    outcome::Outcome,
    run::{End, StateWrite, UnitOfWork},
    sql::{self, Statement, Value},
};
use sprag_runtime::RunInput;
use sprag_transport::Part;

use crate::{
    waiting::poll,
    world::{Bench, ENDPOINT, Gate, HANG_GUARD, SOURCE, Setup, World, event, fails, until},
};

const BEGIN: &str = "<!-- crash table: written by host/worker/tests/it/crash_table.rs -->\n";
const END: &str = "<!-- crash table ends -->";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Record,
    /// On each database, with SQL that counts what took effect.
    Transaction,
    /// On a source without sessions.
    Lease,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::Record => "record",
            Self::Transaction => "transaction",
            Self::Lease => "lease",
        }
    }

    fn benches(self) -> &'static [Bench] {
        if self == Self::Transaction { &[Bench::Postgres, Bench::SqlServer] } else { &[Bench::Memory] }
    }

    fn setup(self) -> Setup {
        match self {
            Self::Lease => Setup { sessions: false, lease: Some(Duration::from_secs(30)), ..Setup::default() },
            _ => Setup::default(),
        }
    }

    /// The effects of the commit of such a run, in their order, as the page calls them.
    fn effects(self, failing: bool) -> &'static [&'static str] {
        match (self, failing) {
            (_, false) => &["the store commit", "the delivery is completed"],
            (Self::Lease, true) => &["the store commit", "the message is a dead letter"],
            (_, true) => &["the store commit", "the session is blocked", "the delivery is completed"],
        }
    }
}

/// What an event came to after the process died once.
struct Seen {
    runs: usize,
    took_effect: usize,
    duplicates: usize,
    outcome: Outcome,
    /// It died in the commit.
    crashed: bool,
}

/// Makes the table that [`count_up`] writes in.
pub(crate) async fn make_table(world: &World) {
    let database = world.database();
    let table = format!("CREATE TABLE public.done (event text); GRANT INSERT ON public.done TO {}", database.role);
    database.client().await.batch_execute(&table).await.expect("a table can be made");
}

pub(crate) async fn count_up(input: &RunInput) {
    execute(input, "INSERT INTO done VALUES ($1)", vec![Value::Text(input.event_id.to_string())]).await;
}

async fn execute(input: &RunInput, text: &str, parameters: Vec<Value>) {
    let statement = Statement {
        text: text.to_owned(),
        parameters,
        mode: sql::Mode::Untyped,
        max_rows: 1,
        max_bytes: 100,
        time: HANG_GUARD,
        run_time: HANG_GUARD,
        in_savepoint: false,
        finds_indirect_writes: false,
    };
    input.sql.as_ref().expect("the endpoint has SQL").statement(statement).await.expect("it is carried out");
}

/// One event whose commit is cut after so many effects; `failing`: its run fails.
async fn cut(mode: Mode, bench: Bench, failing: bool, effects: usize) -> Seen {
    let gate = Gate::new();
    let held = gate.clone();
    let world = World::build(bench, mode.setup(), move |input, _| {
        let held = held.clone();
        async move {
            held.pass().await;
            // No crash may bring this row back, or lose the next one, whose savepoint is still open at the commit.
            if bench == Bench::Postgres {
                execute(&input, "SAVEPOINT run", vec![]).await;
                count_up(&input).await;
                execute(&input, "ROLLBACK TO run", vec![]).await;
            }
            if mode == Mode::Transaction {
                count_up(&input).await;
            }
            let write = StateWrite { key: input.event_id.to_string(), value: Some("done".into()), ttl: None };
            match failing {
                true => (fails("no"), UnitOfWork::default()),
                false => (End::Done, UnitOfWork { writes: vec![write], ..UnitOfWork::default() }),
            }
        }
    })
    .await;
    if mode == Mode::Transaction {
        make_table(&world).await;
    }
    world.commits.crash_after(Some(effects));
    world.go().await;
    world.send(vec![event(if mode == Mode::Lease { "" } else { "s" }, "E")]).await;
    // The first host gets one run, however late the test notices its crash.
    world.until_began("E", 1).await;
    world.script.set_ready(false);
    gate.open();
    let outcome = match (failing, mode) {
        (false, _) => Outcome::Completed,
        (true, Mode::Lease) => Outcome::DeadLettered,
        (true, _) => Outcome::Failed,
    };
    let is_over = async || {
        world.outcome("E").await == Some(outcome)
            && match outcome {
                Outcome::Failed => {
                    world.state("s").await.block.is_some() && world.peek(SOURCE, Part::Active).await.is_empty()
                }
                _ => world.is_idle().await,
            }
    };
    until("the commit ends", async || world.commits.failures() > 0 || is_over().await).await;
    let crashed = world.commits.failures() > 0;
    if crashed {
        world.kill().await;
        world.commits.crash_after(None);
        world.script.set_ready(true);
        world.go().await;
        // Longer than the dead host's lease.
        assert!(poll(HANG_GUARD, is_over).await, "crash after {effects}: {}", world.describe().await);
    }
    let history = world.history("E").await;
    let state = world.store.state_get(&ENDPOINT.into(), "E").await.expect("it answers").is_some();
    let seen = Seen {
        runs: world.script.began().len(),
        took_effect: usize::from(state),
        duplicates: history.iter().filter(|line| line.kind == HistoryKind::Duplicate).count(),
        outcome,
        crashed,
    };
    if mode == Mode::Transaction {
        let client = world.database().client().await;
        let rows = client.query("SELECT event FROM public.done", &[]).await.expect("the table can be read");
        assert_eq!(rows.len(), seen.took_effect, "crash after {effects}: the SQL commits with the state");
    }
    world.end().await;
    seen
}

fn line(table: &mut String, what: &str, point: &str, seen: &Seen) {
    let runs = if seen.runs == 1 { "once".to_owned() } else { format!("{} times", seen.runs) };
    let effect = if seen.took_effect == 1 { "once" } else { "no" };
    let again = match (seen.runs, seen.duplicates) {
        (1, 0) => "resumes settlement",
        (1, _) => "is a duplicate",
        _ => "runs again",
    };
    writeln!(table, "| {what} | {point} | {again} | {runs} | {effect} | {} |", seen.outcome.name()).expect("text");
}

async fn lines(mode: Mode, bench: Bench) -> String {
    let mut table = String::new();
    for (what, failing) in [("succeeds", false), ("fails", true)] {
        let what = format!("`{}`, {what}", mode.name());
        let effects = mode.effects(failing);
        let mut number = 0;
        loop {
            let seen = cut(mode, bench, failing, number).await;
            if !seen.crashed {
                break;
            }
            let point = match number.checked_sub(1) {
                None => "before the store commit".to_owned(),
                Some(after) => {
                    format!(
                        "after {}",
                        effects.get(after).unwrap_or_else(|| panic!("{what}: effect {after} has no name"))
                    )
                }
            };
            line(&mut table, &what, &point, &seen);
            number += 1;
            assert!(number < 20, "a commit has an end");
        }
        assert!(number >= effects.len(), "{what}: {number} points of {}", effects.len());
    }
    table
}

#[test]
fn the_page_tells_what_happens() {
    let mut table = String::from(
        "\n| Mode, result | Crash point | Redelivery | Handler ran | Writes applied | Outcome |\n|---|---|---|---|---|---|\n",
    );
    for mode in [Mode::Record, Mode::Transaction, Mode::Lease] {
        let tables: Vec<String> = mode.benches().iter().map(|bench| bench.run(lines(mode, *bench))).collect();
        assert!(tables.iter().all(|one| *one == tables[0]), "databases differ: {tables:#?}");
        table += &tables[0];
    }
    table.push('\n');
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/crash-points.md");
    let text = std::fs::read_to_string(&page).expect("the page can be read");
    let (before, rest) = text.split_once(BEGIN).expect("the page has the table's beginning");
    let (now, after) = rest.split_once(END).expect("the page has the table's end");
    if std::env::var_os("SPRAG_WRITE_DOCS").is_some() {
        std::fs::write(&page, format!("{before}{BEGIN}{table}{END}{after}")).expect("the page can be written");
    } else {
        assert_eq!(
            now, table,
            "docs/internals/crash-points.md is not what happens: SPRAG_WRITE_DOCS=1 ./x test the_page_tells_what_happens"
        );
    }
}
