//! An endpoint that is paused, or whose circuit opens: what waits stays as it is, in its order and with its count of deliveries (spec 8, case A14,
//! `reference/nimbus-barewire.md` 1.13).

use std::time::Duration;

use sprag_api::{Page, Pause, Reason, view};
use sprag_core::{
    action::{ActionKind, ActionState},
    circuit::Settings,
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_transport::Part;

use crate::world::{
    Bench, ENDPOINT, Gate, Setup, World, event, fails, on_every_bench, operator, retries, simulated, until,
};

on_every_bench! { remote in variants:
    a_pause_keeps_order_and_counts
    a_pause_outlives_the_host
    a_pause_without_sessions
    actions_and_what_is_parked_wait_for_the_end_of_a_pause
    a_circuit_that_opens_twelve_times_burns_no_delivery
    one_probe_and_no_more
    resuming_closes_the_circuit
}

simulated! {
    a_resubmission_of_a_discarded_message_keeps_its_retries
}

async fn a_resubmission_of_a_discarded_message_keeps_its_retries() {
    let setup = Setup { retry: retries(5), ..Setup::default() };
    let world = World::start(Bench::Embedded, setup, |_, run| if run == 1 { fails("no") } else { End::Done }).await;
    world.endpoint.intake.set_discard_filter(Box::new(|_| Some("processed elsewhere".to_owned())));
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Skipped).await;
    assert_eq!(world.script.runs_of("E"), 0);
    world.act_again("E").await;
    world.until_outcome("E", Outcome::Completed).await;
    assert_eq!(world.script.runs_of("E"), 2);
    world.end().await;
}

impl World {
    pub(crate) async fn pause(&self, reason: &str) -> sprag_api::Result<view::Endpoint> {
        let turned = self
            .operations
            .endpoints
            .pause_endpoint(&ENDPOINT.into(), Pause { reason: reason.to_owned() }, &operator())
            .await?;
        assert_eq!(turned.audit_error, None);
        Ok(turned.endpoint)
    }

    pub(crate) async fn resume(&self) -> view::Endpoint {
        self.operations
            .endpoints
            .resume_endpoint(&ENDPOINT.into(), Reason::default(), &operator())
            .await
            .expect("it is resumed")
            .endpoint
    }

    /// The word for the endpoint's state, and why.
    async fn endpoint_state(&self) -> (String, String) {
        let listing = self.operations.endpoints.endpoints().await.expect("endpoints are listed");
        let endpoint = listing.items.into_iter().next().expect("there is one");
        (endpoint.state, endpoint.reasons.join("; "))
    }

    async fn audit(&self) -> Vec<view::AuditLine> {
        self.operations.audit.audit(Default::default(), Page::default()).await.expect("the audit is listed").items
    }
}

/// Opens with the first failure; one message that ends well closes it.
fn touchy(open: Duration) -> Option<Settings> {
    Some(Settings { minimum_runs: 1, failure_percentage: 1, open, probes: 1, ..Settings::default() })
}

/// What runs ends and settles; what waits was never delivered; afterwards it runs in order, once.
async fn a_pause_keeps_order_and_counts(bench: Bench) {
    let gate = Gate::new();
    let at = gate.clone();
    let world = World::start_with(bench, Setup::default(), move |input, _| {
        let at = at.clone();
        async move {
            if input.event_id.as_str() == "E1" {
                at.pass().await;
            }
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_began("E1", 1).await;
    assert!(world.pause(" ").await.is_err(), "a pause needs a reason");
    let paused = world.pause("the bank is closed").await.expect("it is paused");
    assert_eq!(paused.state, "paused");
    assert!(paused.reasons[0].starts_with("paused by ada at ") && paused.reasons[0].ends_with(": the bank is closed"));
    gate.open();
    world.until_outcome("E1", Outcome::Completed).await;
    world.until_released("s").await;
    assert_eq!(world.script.began(), ["E1"]);
    let waiting: Vec<u32> = world.peek("orders", Part::Active).await.iter().map(|it| it.delivery_count).collect();
    assert_eq!(waiting, [0, 0], "a pause costs no delivery (A14)");

    assert_eq!(world.resume().await.state, "running");
    world.until_outcomes(&["E2", "E3"], Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!(world.script.began(), ["E1", "E2", "E3"]);
    assert_eq!(world.count(|counters| &counters.received), 3, "each was delivered once");
    let verbs: Vec<_> = world.audit().await.into_iter().map(|line| (line.verb, line.by, line.reason)).collect();
    let pause = ("endpoint-pause".to_owned(), "ada".to_owned(), Some("the bank is closed".to_owned()));
    assert!(verbs.contains(&pause) && verbs.iter().any(|(verb, ..)| verb == "endpoint-resume"), "{verbs:?}");
    world.end().await;
}

/// A new host finds the pause in its store, before it takes anything.
async fn a_pause_outlives_the_host(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| End::Done).await;
    world.pause("deployment").await.expect("it is paused");
    world.send_events("s", &["E1", "E2"]).await;
    for _ in 0..2 {
        assert!(world.stop().await.is_empty());
        world.go().await;
        until("the new host knows of the pause", async || world.endpoint_state().await.0 == "paused").await;
    }
    assert!(world.endpoint_state().await.1.ends_with(": deployment"));
    assert_eq!(world.count(|counters| &counters.received), 0);
    world.resume().await;
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2"]);
    world.end().await;
}

async fn a_pause_without_sessions(bench: Bench) {
    let world = World::start(bench, Setup { sessions: false, ..Setup::default() }, |_, _| End::Done).await;
    for round in 0..3 {
        world.pause("a break").await.expect("it is paused");
        let ids: Vec<String> = (0..5).map(|n| format!("E{round}-{n}")).collect();
        world.send(ids.iter().map(|id| event("", id)).collect()).await;
        assert_eq!(world.endpoint_state().await.0, "paused");
        assert_eq!(world.count(|counters| &counters.received), round * 5);
        world.resume().await;
        for id in &ids {
            world.until_outcome(id, Outcome::Completed).await;
        }
    }
    world.until_idle().await;
    assert_eq!(world.count(|counters| &counters.received), 15, "each was delivered once");
    world.end().await;
}

/// P15, P16: an action that is accepted during a pause is applied after it, and what is parked runs before anything newer.
async fn actions_and_what_is_parked_wait_for_the_end_of_a_pause(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, number| match input.event_id.as_str() {
        "E1" if number == 1 => fails("no"),
        _ => End::Done,
    })
    .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.until_outcomes(&["E2", "E3"], Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    world.pause("a break").await.expect("it is paused");
    let action = world.act(ActionKind::Resubmit, "E1").await.expect("it is accepted");
    world.send_events("s", &["E4"]).await;
    assert_eq!(world.endpoint_state().await.0, "paused");
    assert_eq!(
        world.store.action(action.id).await.expect("the store answers").expect("it is there").state,
        ActionState::Open
    );
    world.resume().await;
    assert!(matches!(world.answered(action.id).await, ActionState::Applied { .. }));
    world.until_outcomes(&["E1", "E2", "E3", "E4"], Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E1", "E2", "E3", "E4"]);
    world.until_idle().await;
    world.end().await;
}

/// A14 as it stands: opens and closes 12 times, delivery limit 10, 50 messages waiting.
async fn a_circuit_that_opens_twelve_times_burns_no_delivery(bench: Bench) {
    let setup = Setup { concurrency: 1, circuit: touchy(Duration::from_millis(20)), ..Setup::default() };
    let world = World::build(bench, setup, |input, _| {
        let end = if input.event_id.as_str().starts_with("bad") { fails("down") } else { End::Done };
        async move { (end, UnitOfWork::default()) }
    })
    .await;
    let good: Vec<String> = (0..50).map(|n| format!("E{n:02}")).collect();
    let mut messages = vec![];
    for (n, id) in good.iter().enumerate() {
        if n % 4 == 0 && n < 48 {
            messages.push(event(&format!("bad{n}"), &format!("bad{n}")));
        }
        messages.push(event(&format!("s{}", n % 5), id));
    }
    world.send(messages).await;
    world.go().await;
    for id in &good {
        world.until_outcome(id, Outcome::Completed).await;
        assert_eq!(world.script.runs_of(id), 1);
    }
    until("every failure is there", async || world.count(|counters| &counters.failed) == 12).await;
    until("it has opened for each", async || world.count(|counters| &counters.circuit_opened) >= 12).await;
    assert_eq!(world.count(|counters| &counters.circuit_opened), 12);
    assert_eq!(world.count(|counters| &counters.received), 62, "each was delivered once");
    assert!(world.peek("orders", Part::DeadLetters).await.is_empty());
    for session in 0..5 {
        let began = world.script.began();
        let of_session: Vec<_> = good.iter().enumerate().filter(|(n, _)| n % 5 == session).map(|(_, id)| id).collect();
        let ran: Vec<_> = began.iter().filter(|id| of_session.contains(id)).collect();
        assert_eq!(ran, of_session, "the order of a session is kept");
    }
    world.end().await;
}

/// 1.13: half-open one message is tried, however many sessions wait and however long it takes.
async fn one_probe_and_no_more(bench: Bench) {
    let gate = Gate::new();
    let at = gate.clone();
    let setup = Setup { circuit: touchy(Duration::from_millis(50)), ..Setup::default() };
    let world = World::start_with(bench, setup, move |input, _| {
        let at = at.clone();
        async move {
            if input.event_id.as_str() == "bad" {
                return (fails("down"), UnitOfWork::default());
            }
            at.pass().await;
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    world.send_events("bad", &["bad"]).await;
    until("it opens", async || world.count(|counters| &counters.circuit_opened) == 1).await;
    let ids: Vec<String> = (0..10).map(|n| format!("E{n}")).collect();
    world.send(ids.iter().flat_map(|id| [event(id, id), event(id, &format!("{id}-b"))]).collect()).await;
    until("one is tried", async || world.count(|counters| &counters.runs) == 2).await;
    assert_eq!(world.endpoint_state().await.0, "circuit-open");
    until("the worker stops claiming", async || world.observed.is_suspended()).await;
    assert_eq!(world.count(|counters| &counters.received), 2, "one probe and no more");
    gate.open();
    for id in &ids {
        world.until_outcome(&format!("{id}-b"), Outcome::Completed).await;
    }
    let log = world.script.log.lock().clone();
    assert!(log[3].ended, "nothing began before the probe had ended: {log:?}");
    assert_eq!(world.endpoint_state().await.0, "running");
    assert_eq!(world.count(|counters| &counters.circuit_half_opened), 1);
    assert_eq!(world.count(|counters| &counters.received), 21, "each was delivered once");
    world.end().await;
}

/// An operator who knows that the trouble is over does not wait for the break.
async fn resuming_closes_the_circuit(bench: Bench) {
    let setup = Setup { circuit: touchy(Duration::from_secs(3_600)), ..Setup::default() };
    let world = World::start(bench, setup, |input, _| match input.event_id.as_str() {
        "bad" => fails("down"),
        _ => End::Done,
    })
    .await;
    world.send_events("bad", &["bad"]).await;
    until("it opens", async || world.count(|counters| &counters.circuit_opened) == 1).await;
    let (state, why) = world.endpoint_state().await;
    assert_eq!(state, "circuit-open");
    assert!(why.starts_with("the circuit is open: 1 of 1 runs within 120s failed; next probe in "), "{why}");
    world.send_events("s", &["E1", "E2"]).await;
    assert_eq!(world.resume().await.state, "running");
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    assert_eq!(world.count(|counters| &counters.circuit_closed), 1);
    assert_eq!(world.script.began(), ["bad", "E1", "E2"]);
    world.end().await;
}
