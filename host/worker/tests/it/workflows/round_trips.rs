//! The consecutive round trips to PostgreSQL of calls and steps, as `docs/run/postgresql.md` lists them.

use sprag_api::call::{Answer, CallState};
use sprag_core::{
    message::Message,
    run::{End, StateRead, StateWrite, UnitOfWork},
    sql::{Mode, Statement},
};
use sprag_runtime::RunInput;
use sprag_testkit::{
    store::sample,
    wait::{guarded, with_stopped_clock},
};
use tokio::sync::watch;

use super::fixture::{COUNTER, Fixture, final_answer};
use crate::{
    fake_workflow::returned,
    round_proxy::RoundProxy,
    world::{Bench, SOURCE, Setup, World, event},
};

/// Reads and writes a key if the message's id begins with `state`. With `sql`, it acts as an ORM's transaction.
async fn handle(input: RunInput, _: u32) -> (End, UnitOfWork) {
    let mut unit = UnitOfWork::default();
    if input.event_id.as_str().starts_with("state") {
        let (_, version) = input.state.get(&input.endpoint, "key").await.expect("the store is up").unwrap_or_default();
        unit.reads.push(StateRead::Key { key: "key".to_owned(), version });
        unit.writes.push(StateWrite { key: "key".to_owned(), value: Some("value".into()), ttl: None });
    }
    if let Some(sql) = input.sql.as_ref().filter(|_| input.event_id.as_str().starts_with("sql")) {
        for text in ["SAVEPOINT orm", "SELECT 1", "SELECT txid_current()", "RELEASE orm"] {
            let mode = Mode::Text { parameter_types: Vec::new() };
            sql.statement(Statement { mode, ..sample::statement(text, Vec::new()) }).await.expect(text);
        }
    }
    (End::Done, unit)
}

async fn call(world: &World, message: Message) {
    let mut call = world.calls.call(&SOURCE.into(), None, &|_| true, message, None).await.expect("it is accepted");
    while call.state().await.expect("the call is known") != CallState::Answered(Answer::Completed(None)) {
        call.changed().await;
    }
}

/// Returns when the worker is claiming.
async fn start(proxy: &RoundProxy, sessions: bool) -> World {
    let setup = Setup { sessions, proxy: Some(proxy.clone()), ..Setup::default() };
    let world = World::start_with(Bench::PostgresEngine, setup, handle).await;
    guarded("the first call is answered", call(&world, event("first", "first"))).await;
    world
}

#[tokio::test]
async fn a_call_takes_three_and_one_for_a_read() {
    let proxy = RoundProxy::default();
    let world = start(&proxy, true).await;
    with_stopped_clock(async {
        for (case, message, expected) in [
            ("a new session", event("s", "new"), 3),
            ("a known session", event("s", "known"), 3),
            ("no id", Message { message_id: None, ..event("s", "anonymous") }, 3),
            ("a missing key", event("s", "state-1"), 4),
            ("a stored key", event("s", "state-2"), 4),
            ("two new SQL statements, with a plan and a catalog query each", event("s", "sql-1"), 9),
            ("two known SQL statements", event("s", "sql-2"), 5),
        ] {
            proxy.drain().await;
            assert_eq!(proxy.count(call(&world, message)).await, expected, "{case}");
        }
        // Without a pause, the server can run the send before the session's release.
        let rounds = proxy.count(call(&world, event("s", "next"))).await;
        assert!(rounds <= 4, "{rounds}");
        proxy.drain().await;
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn a_call_without_a_session_takes_one_more() {
    let proxy = RoundProxy::default();
    let world = start(&proxy, false).await;
    with_stopped_clock(async {
        for (id, expected) in [("plain", 4), ("state", 5)] {
            proxy.drain().await;
            assert_eq!(proxy.count(call(&world, event("", id))).await, expected, "{id}");
        }
        proxy.drain().await;
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn a_step_takes_two_and_one_for_a_read() {
    const STEPS: [(&str, usize); 4] = [("first", 4), ("second", 2), ("third", 2), (COUNTER, 3)];
    let proxy = RoundProxy::default();
    let (sender, mut finished) = watch::channel("");
    let setup = Setup { proxy: Some(proxy.clone()), ..Setup::default() };
    let fixture = Fixture::start_with(Bench::PostgresEngine, setup, move |context| {
        let sender = sender.clone();
        async move {
            for (name, _) in STEPS {
                context.step(name).await?;
                sender.send_replace(name);
            }
            Ok(returned("done"))
        }
    })
    .await;
    assert_eq!(final_answer(fixture.call("earlier", "").await).await, Ok("done".to_owned()));
    with_stopped_clock(async {
        proxy.drain().await;
        for (name, expected) in STEPS {
            let step = async {
                // The first count includes the three of the call that starts the workflow, and no commit of a step.
                if name == "first" {
                    fixture.call("counted", "").await;
                }
                finished.wait_for(|finished| *finished == name).await.map(drop).unwrap();
            };
            assert_eq!(proxy.count(step).await, expected, "{name}");
        }
        proxy.drain().await;
    })
    .await;
    fixture.world.end().await;
}
