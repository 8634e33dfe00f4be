//! SQL of runs in the worker: it commits with the run, once, or has no effect (mode `transaction`, P35).

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use sprag_core::{
    action::ActionKind,
    outcome::{Outcome, kind},
    run::{End, UnitOfWork},
    sql::{Mode, Rows, Statement, StatementError, Value},
};
use sprag_runtime::{RunInput, execution_gate::ExecutionGate, waiting};

use crate::{
    bench::on_bench,
    world::{Bench, ENDPOINT, HANG_GUARD, Setup, World, fails, until},
};

// The time limits of handler SQL are real.
on_bench! { threaded embedded Embedded in core:
    a_run_that_holds_the_writer_is_not_paused
    only_the_run_that_is_done_takes_effect
    a_resolver_that_is_gone_costs_the_run_nothing
}
on_bench! { postgres_engine PostgresEngine in core:
    only_the_run_that_is_done_takes_effect
    a_resolver_that_is_gone_costs_the_run_nothing
}

/// Only the embedded store lets handlers create tables.
async fn create_table(bench: Bench, world: &World) {
    if bench == Bench::PostgresEngine {
        let role = &world.database().role;
        let create = format!("CREATE TABLE counter_of_test (n integer); GRANT ALL ON counter_of_test TO {role}");
        world.database().client().await.batch_execute(&create).await.expect("the user owns the database");
    }
}

async fn statement(input: &RunInput, text: &str, time: Duration) -> Result<Rows, StatementError> {
    let sql = input.sql.as_ref().expect("the endpoint has SQL");
    let text = text.to_owned();
    let statement = Statement {
        text,
        parameters: vec![],
        mode: Mode::Untyped,
        max_rows: 10,
        max_bytes: 1_000,
        time,
        run_time: HANG_GUARD,
        in_savepoint: false,
        finds_indirect_writes: false,
    };
    sql.statement(statement).await
}

async fn count_up(input: &RunInput) {
    if input.sql.as_ref().is_some_and(|sql| sql.database() == "embedded") {
        statement(input, "CREATE TABLE IF NOT EXISTS counter_of_test (n integer)", HANG_GUARD).await.expect("it runs");
    }
    statement(input, "INSERT INTO counter_of_test VALUES (1)", HANG_GUARD).await.expect("it runs");
}

/// How often `count_up` took effect.
async fn counted(world: &World) -> i64 {
    let sql = world.store.sql().expect("the engine has SQL");
    let id = sql.begin(&ENDPOINT.into()).await.expect("a transaction begins");
    let statement = Statement {
        text: "SELECT count(*) FROM counter_of_test".to_owned(),
        parameters: vec![],
        mode: Mode::Untyped,
        max_rows: 1,
        max_bytes: 1_000,
        time: HANG_GUARD,
        run_time: HANG_GUARD,
        in_savepoint: false,
        finds_indirect_writes: false,
    };
    let rows = sql.statement(id, statement).await;
    sql.roll_back(id);
    match rows {
        Ok(rows) => match rows.rows[0][0] {
            Value::Integer(count) => count,
            ref other => panic!("{other:?}"),
        },
        Err(StatementError::Failed { .. }) => 0,
        Err(error) => panic!("{error}"),
    }
}

/// Runs that end in every other way leave nothing; the one that is done counts once, and a second copy not at all.
async fn only_the_run_that_is_done_takes_effect(bench: Bench) {
    let world = World::start_with(bench, Setup::default(), move |input, number| async move {
        assert_eq!(input.sql.as_ref().map(|sql| sql.database()), bench.sql());
        for end in ["RELEASE run", "ROLLBACK TO run"] {
            statement(&input, "SAVEPOINT run", HANG_GUARD).await.expect("it runs");
            count_up(&input).await;
            statement(&input, end, HANG_GUARD).await.expect("it runs");
        }
        let end = match (input.event_id.as_str(), number) {
            ("E1", 1) => End::transient("not now"),
            ("E1", 2) => fails("no"),
            ("E2", _) => End::Discard { reason: "not ours".into() },
            _ => End::Done,
        };
        (end, UnitOfWork::default())
    })
    .await;
    create_table(bench, &world).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.send_events("t", &["E2"]).await;
    world.until_outcome("E2", Outcome::Skipped).await;
    assert_eq!(counted(&world).await, 0);
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(counted(&world).await, 1);
    world.send_events("s", &["E1"]).await;
    until("a duplicate", async || world.count(|counters| &counters.duplicates) == 1).await;
    assert_eq!(counted(&world).await, 1);
    world.end().await;
}

/// The decision counts more than who is told of it: a resolver that is not there costs the run nothing, and its SQL commits.
async fn a_resolver_that_is_gone_costs_the_run_nothing(bench: Bench) {
    let setup = Setup { resolver: Some("nowhere"), ..Setup::default() };
    let world = World::start_with(bench, setup, |input, _| async move {
        count_up(&input).await;
        (End::Done, UnitOfWork::default())
    })
    .await;
    create_table(bench, &world).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(counted(&world).await, 1);
    world.end().await;
}

/// P36: a run that holds the engine for longer than its time fails, and what others commit does not wait for it any longer.
#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_holds_the_engine_too_long_fails() {
    let world = World::start_with(Bench::Embedded, Setup::default(), |input, _| async move {
        if input.event_id.as_str() == "E1" {
            let text = "CREATE TABLE counter_of_test (n integer)";
            let created = statement(&input, text, Duration::from_millis(20)).await;
            // On a slow machine the time is over already.
            assert!(matches!(created, Ok(_) | Err(StatementError::Over(_))), "{created:?}");
            // Until the engine has taken itself back, which the next statement hears.
            while statement(&input, "SELECT count(*) FROM counter_of_test", HANG_GUARD).await.is_ok() {}
        }
        (End::Done, UnitOfWork::default())
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.send_events("t", &["E2"]).await;
    world.until_outcome("E2", Outcome::Completed).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let error = world.row("E1").await.expect("it is known").outcome.error.expect("an error");
    assert_eq!(error.kind, kind::COMPONENT_ERROR, "{}", error.text);
    assert!(error.text.contains("has ended") || error.text.contains("sql_time"), "{}", error.text);
    assert_eq!(counted(&world).await, 0);
    world.end().await;
}

/// A run whose statements were lost with the group that they were in is repeated under the same lock (P4): the first run meets a rollback by SQLite,
/// which ends the transaction, and fails by its time; a resubmission counts once.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_rolled_back_can_be_done_again() {
    let world = World::start_with(Bench::Embedded, Setup::default(), |input, number| async move {
        if input.event_id.as_str() == "E1" && number == 1 {
            let text = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) INSERT INTO counter_of_test SELECT i FROM n";
            let stopped = statement(&input, text, Duration::from_millis(100)).await;
            assert!(stopped.is_err(), "{stopped:?}");
        } else {
            count_up(&input).await;
        }
        (End::Done, UnitOfWork::default())
    })
    .await;
    world.send_events("s", &["creates-the-table", "E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    assert_eq!(counted(&world).await, 1);
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(counted(&world).await, 2);
    world.end().await;
}

async fn a_run_that_holds_the_writer_is_not_paused(bench: Bench) {
    let gate = Arc::<ExecutionGate>::default();
    let shared = Arc::clone(&gate);
    let world = World::start_with(bench, Setup::default(), move |input, _| {
        let gate = Arc::clone(&shared);
        async move {
            waiting::set_gate(&gate);
            waiting::resume().await;
            count_up(&input).await;
            waiting::leave_gate();
            tokio::select! {
                biased;
                _closed = gate.close() => (fails("paused"), UnitOfWork::default()),
                () = waiting::resume() => (End::Done, UnitOfWork::default()),
            }
        }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    until("the run has left the gate", async || gate.close().now_or_never().is_some()).await;
    assert_eq!(counted(&world).await, 1);
    world.end().await;
}
