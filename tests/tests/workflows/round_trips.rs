//! Consecutive round trips to PostgreSQL. New connections and a busy machine add some, so each count is retried.

use std::thread;

use serde_json::json;
use sprag_tests::{
    flow,
    host::{Answer, PATIENCE, until},
    proxy::{Proxy, Rounds},
};

use super::fixture::{Engine, Project, RUST, call};

/// Sends the request, and returns the result of `count`, which gets a test for whether the response has arrived.
fn measure(
    rounds: &Rounds,
    request: impl FnOnce() -> Answer + Send,
    count: impl FnOnce(&dyn Fn() -> bool) -> Option<u64>,
) -> Option<u64> {
    thread::scope(|scope| {
        let (counted, caller) = rounds.hold(|| {
            let caller = scope.spawn(request);
            (count(&|| caller.is_finished()), caller)
        });
        assert_eq!(caller.join().expect("the request is sent").status, 200);
        counted
    })
}

#[test]
fn postgres_takes_four_for_a_call_and_two_for_a_step() {
    let project = Project::new(Engine::Postgres, RUST, "");
    let (proxy, url) = Proxy::for_postgres_url(&project.runtime, project.database.as_ref().unwrap().url());
    flow::set_url(&project, &url);
    let host = project.run();
    let rounds = proxy.rounds();
    let mut ids = (0..).map(|number| format!("s{number}"));

    // Three in a row, because a poll that coincides with the send saves a round.
    until("calls with an id take four round trips", PATIENCE, || {
        ids.by_ref().take(3).try_for_each(|id| {
            let path = format!("/api/call/work?type=Plain&session={id}&id={id}&timeout=50s");
            let request = || host.api().post(&path, &id, &json!({ "value": 1 })).unwrap();
            measure(rounds, request, |is_answered| rounds.count_until(4, is_answered)).map(drop)
        })
    });

    until("three HTTP steps take six round trips", PATIENCE, || {
        let id = ids.next()?;
        let step = json!({ "step": "post", "post": project.provider.url(&id), "value": 1 });
        let script = json!({ "repeat": 5, "do": step });
        let requests = || project.provider.keys(&id).len();
        let count_steps = |_: &dyn Fn() -> bool| {
            rounds.count_until(30, || requests() == 2)?;
            rounds.count_until(6, || requests() == 5)
        };
        measure(rounds, || call(&host, &id, &script, "50s"), count_steps)
    });
}
