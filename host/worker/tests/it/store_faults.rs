//! An error that one message causes fails its event. An outage fails none and uses up no deliveries.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::time::Duration;

use sprag_core::{
    action::ActionKind,
    outcome::{Failure, Outcome, kind},
    run::{End, StateWrite, UnitOfWork},
    sql::{Mode, Statement, StatementError},
};
use sprag_testkit::faulty_store::Call;
use sprag_transport::{Part, Settlement};
use tokio::sync::watch;

use crate::{
    bench::on_bench,
    world::{Bench, HANG_GUARD, SOURCE, STORE_FAILED, Setup, World, event, on_every_bench, simulated, until},
};

simulated! {
    a_store_that_only_reads_fails_no_event
    a_message_that_brings_the_store_down_each_time_fails
}

on_every_bench! {
    a_repeated_store_error_fails_the_event_which_can_be_skipped
    bad_messages_do_not_stop_an_endpoint_without_sessions
}
on_bench! { own_embedded Embedded: an_exhausted_message_blocks_its_session }
on_bench! { own_postgres PostgresEngine: an_exhausted_message_blocks_its_session }

fn unless_bad(event: &str) -> End {
    if event.starts_with("bad") { End::transient(STORE_FAILED) } else { End::Done }
}

async fn failure(world: &World, event: &str) -> Failure {
    world.until_outcome(event, Outcome::Failed).await;
    world.row(event).await.unwrap().outcome.error.unwrap()
}

async fn a_repeated_store_error_fails_the_event_which_can_be_skipped(bench: Bench) {
    let setup = Setup { deliveries: 2, ..Setup::default() };
    let world = World::start(bench, setup, |input, _| unless_bad(input.event_id.as_str())).await;
    world.send_events("s", &["bad", "next"]).await;
    let failure = failure(&world, "bad").await;
    assert_eq!(failure.kind, kind::STORE_ERROR);
    assert!(failure.text.starts_with(STORE_FAILED), "{}", failure.text);
    world.until_outcome("next", Outcome::Deferred).await;
    assert_eq!(world.script.began(), ["bad"; 5]);
    world.act_and_wait(ActionKind::Skip, "bad").await;
    world.until_outcome("next", Outcome::Completed).await;
    world.end().await;
}

async fn bad_messages_do_not_stop_an_endpoint_without_sessions(bench: Bench) {
    let setup = Setup { sessions: false, concurrency: 2, ..Setup::default() };
    let world = World::start(bench, setup, |input, _| unless_bad(input.event_id.as_str())).await;
    world.send_events("", &["bad1", "bad2", "good"]).await;
    world.until_outcome("good", Outcome::Completed).await;
    world.until_outcomes(&["bad1", "bad2"], Outcome::DeadLettered).await;
    world.end().await;
}

async fn an_exhausted_message_blocks_its_session(bench: Bench) {
    let world = World::start(bench, Setup { deliveries: 2, ..Setup::default() }, |_, _| End::Done).await;
    world.stop().await;
    world.send_events("s", &["E1", "E2"]).await;
    let session = world.transport.accept(&SOURCE.into(), &"s".into(), HANG_GUARD).await.unwrap();
    for _ in 0..3 {
        let delivery = session.receive_many(1).await.unwrap().remove(0);
        session.settle(delivery.lock, Settlement::Abandon).await.unwrap();
    }
    session.release(Duration::ZERO).await.unwrap();
    world.go().await;
    // On PostgreSQL, deliveries that no history explains are taken for crashes.
    let expected = if bench == Bench::Embedded { kind::DELIVERIES_EXHAUSTED } else { kind::HOST_ENDED };
    assert_eq!(failure(&world, "E1").await.kind, expected);
    world.until_outcome("E2", Outcome::Deferred).await;
    assert!(world.peek(SOURCE, Part::DeadLetters).await.is_empty());
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    world.until_outcome("E2", Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2"]);
    world.end().await;
}

async fn a_store_that_only_reads_fails_no_event() {
    let setup = Setup { deliveries: 2, ..Setup::default() };
    let world = World::start(Bench::Memory, setup, |_, _| End::Done).await;
    let full = sprag_store::Error::Unavailable("the disk is full".into());
    (1..=200).for_each(|nth| world.memory().store.faults().fail(Call::Write, nth, full.clone()));
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert!(world.script.runs_of("E1") > 30);
    world.end().await;
}

async fn a_message_that_brings_the_store_down_each_time_fails() {
    let store = std::sync::Arc::new(std::sync::OnceLock::new());
    let crashed = std::sync::Arc::clone(&store);
    let world = World::start(Bench::Memory, Setup::default(), move |_, _| {
        let crate::bench::Memory { store, .. } = crashed.get().unwrap();
        store.faults().fail(Call::Check, 1, sprag_store::Error::Unavailable("restarting".into()));
        End::transient(STORE_FAILED)
    })
    .await;
    store.get_or_init(|| world.memory().clone());
    world.send_events("s", &["E1"]).await;
    assert_eq!(failure(&world, "E1").await.kind, kind::STORE_ERROR);
    assert_eq!(world.script.runs_of("E1"), 15);
    world.end().await;
}

/// `fail` raises the error that a message's id names, or ends its own connection.
const TRIGGERS: &str = "
    CREATE FUNCTION fail(how text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
      IF how = 'kill' THEN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); END IF;
      RAISE 'bad value' USING ERRCODE = how;
    END $$;
    CREATE FUNCTION check_key() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      IF TG_NAME = 'late' AND EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid()
        AND relation = 'sprag_lane'::regclass) THEN RAISE 'a slow trigger would keep the session locked';
      END IF;
      PERFORM fail(split_part(encode(NEW.key, 'escape'), '-', 2)); RETURN NEW;
    END $$;
    CREATE TABLE note (key bytea);
    GRANT ALL ON note TO PUBLIC;
    CREATE CONSTRAINT TRIGGER late AFTER INSERT ON note INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION check_key();
    CREATE TRIGGER early BEFORE INSERT ON sprag_state FOR EACH ROW WHEN (NEW.key LIKE 'state-%')
      EXECUTE FUNCTION check_key();";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_error_code_at_any_step_fails_only_its_event() {
    let setup = Setup { deliveries: 2, ..Setup::default() };
    let world = World::start_with(Bench::PostgresEngine, setup, |input, _| async move {
        let (key, mut unit) = (input.event_id.to_string(), UnitOfWork::default());
        let text = match key.split_once('-') {
            Some(("statement", how)) => format!("SELECT 1 FROM fail('{how}')"),
            Some(("commit", _)) => format!("INSERT INTO note VALUES ('{key}')"),
            _ => {
                unit.writes.push(StateWrite { key, value: Some("1".into()), ttl: None });
                return (End::Done, unit);
            }
        };
        let (time, run_time) = (HANG_GUARD, HANG_GUARD);
        let statement = Statement {
            text,
            parameters: vec![],
            mode: Mode::Untyped,
            max_rows: 1,
            max_bytes: 100,
            time,
            run_time,
            in_savepoint: false,
            finds_indirect_writes: false,
        };
        match input.sql.unwrap().statement(statement).await {
            Err(StatementError::Failed { text, .. }) => (End::failed("caught", text), unit),
            // The commit reports any other error.
            _ => (End::Done, unit),
        }
    })
    .await;
    world.database().client().await.batch_execute(TRIGGERS).await.unwrap();
    let mut bad = vec![];
    for step in ["statement", "commit", "state"] {
        bad.extend(["XX000", "53400", "53200", "08006", "P0001", "kill"].map(|how| format!("{step}-{how}")));
    }
    let good = ["good1", "good2", "good3"];
    world.send(bad.iter().map(|id| event(id, id)).collect()).await;
    world.send_events("good", &good).await;
    for id in &bad {
        let Failure { kind, text } = failure(&world, id).await;
        let expected = match id.as_str() {
            "statement-XX000" | "statement-53400" | "statement-P0001" => "caught",
            "commit-P0001" => kind::COMPONENT_ERROR,
            _ => kind::STORE_ERROR,
        };
        assert_eq!(kind, expected, "{id}: {text}");
        assert!(id.ends_with("kill") || text.contains("bad value"), "{id}: {text}");
    }
    world.until_outcomes(&good, Outcome::Completed).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_refuses_every_row_fails_no_event() {
    let world = World::start(Bench::PostgresEngine, Setup::default(), |_, _| End::Done).await;
    let client = world.database().client().await;
    let refuse = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full; END $$";
    client.batch_execute(refuse).await.unwrap();
    for table in ["sprag_inbox", "sprag_history"] {
        let create = format!("CREATE TRIGGER refuse BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION refuse()");
        client.batch_execute(&create).await.unwrap();
        world.send_events("s", &[table]).await;
        world.until_began(table, 20).await;
        client.batch_execute(&format!("DROP TRIGGER refuse ON {table}")).await.unwrap();
        world.until_outcome(table, Outcome::Completed).await;
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_message_in_a_batch_does_not_fail_its_predecessors() {
    let setup = Setup { runs_ahead: true, ..Setup::default() };
    let world = World::start_with(Bench::PostgresEngine, setup, |input, _| async move {
        let writes = vec![StateWrite { key: input.event_id.to_string(), value: Some("1".into()), ttl: None }];
        (End::Done, UnitOfWork { writes, ..UnitOfWork::default() })
    })
    .await;
    world.database().client().await.batch_execute(TRIGGERS).await.unwrap();
    let events = ["E1", "E2", "E3", "state-XX000", "E5"];
    world.send_events("s", &events).await;
    assert_eq!(failure(&world, "state-XX000").await.kind, kind::STORE_ERROR);
    world.until_outcomes(&events[..3], Outcome::Completed).await;
    world.until_outcome("E5", Outcome::Deferred).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_its_holder_outlives_uses_up_no_delivery() {
    let (finish, finished) = watch::channel(0);
    let setup = Setup { deliveries: 2, ..Setup::default() };
    let world = World::start_with(Bench::PostgresEngine, setup, move |_, number| {
        let mut finished = finished.clone();
        async move {
            finished.wait_for(|last| *last >= number).await.unwrap();
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    let client = world.database().client().await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_began("E1", 1).await;
    for run in 1..=5 {
        client.batch_execute("UPDATE sprag_lane SET ready_at = 0 WHERE token IS NOT NULL").await.unwrap();
        let counted = "SELECT FROM sprag_message WHERE deliveries > 0";
        until("the expiry is counted", async || !client.query(counted, &[]).await.unwrap().is_empty()).await;
        // The redelivery looks like a crash, and such runs take turns (P23), so it may wait for this one.
        finish.send_replace(run);
        world.until_began("E1", run as usize + 1).await;
        until("the delivery is refunded", async || client.query(counted, &[]).await.unwrap().is_empty()).await;
    }
    finish.send_replace(u32::MAX);
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    assert_eq!(world.script.began().last().unwrap(), "E2");
    world.end().await;
}
