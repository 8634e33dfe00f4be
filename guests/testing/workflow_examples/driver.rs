//! Runs a workflow example to its end, and then once more for each point at which it can be cancelled.
//!
//! Each stub has its effect at its first try, and loses that response. A point is the moment before any wait ends, or
//! after the workflow has failed.

use std::cell::RefCell;
use std::time::Duration;

use sprag_handler::testing::{CallResult, TestHost};
use sprag_handler::workflow::Phase;
use sprag_handler::{Failure, Message, context};

/// In [`Route::events`]: lets the next sleep or timeout end.
pub const TIMEOUT: &str = "timeout";
const LONGEST_WAIT_SECONDS: u32 = 3_600;

thread_local! {
    /// The name and the key of each effect, in order.
    static EFFECTS: RefCell<Vec<(String, String)>> = RefCell::default();
}

/// One path through an example.
#[derive(Debug, Default)]
pub struct Route {
    /// Signals and timeouts. Each comes when no step is open, and before any call is answered.
    pub events: &'static [&'static str],
    /// The calls that fail. For a cancelled call, this means that its callee has stopped.
    pub refused: &'static [&'static str],
    /// The effects without a cancellation, in order. A call's effect is its type and its session.
    pub effects: &'static [&'static str],
    /// Whether the workflow fails without a cancellation.
    pub fails: bool,
}

pub struct Example {
    pub name: &'static str,
    pub host: fn() -> TestHost,
    pub event_type: &'static str,
    pub routes: Vec<Route>,
    /// What the example's text promises. It must hold at every ending.
    pub is_balanced: fn(&TestHost) -> bool,
}

/// A request to a provider that applies each key once.
pub fn request(effect: &str, subject: &str, key: &str) -> Result<(), Failure> {
    record(format!("{effect} {subject}"), key.to_owned());
    if context::attempt() == 1 { Err(Failure::transient("the response was lost")) } else { Ok(()) }
}

/// Whether the current run has had this effect.
pub fn has(effect: &str) -> bool {
    EFFECTS.with_borrow(|effects| effects.iter().any(|(name, _)| name == effect))
}

fn record(effect: String, key: String) {
    let entry = (effect, key);
    EFFECTS.with_borrow_mut(|effects| {
        if !effects.contains(&entry) {
            effects.push(entry);
        }
    });
}

fn answer(host: &mut TestHost, index: usize, route: &Route) {
    let call = &host.calls()[index];
    let effect = call.session_id.iter().fold(call.event_type.clone(), |name, session| format!("{name} {session}"));
    if route.refused.contains(&effect.as_str()) {
        host.answer(index, CallResult::failed("refused", "the callee has stopped"));
    } else {
        record(effect, index.to_string());
        host.answer(index, CallResult::json(&()));
    }
}

fn advance_to_next_timer(host: &mut TestHost) {
    let has_fired = (0..=LONGEST_WAIT_SECONDS).any(|_| !host.advance(Duration::from_secs(1)).is_empty());
    assert!(has_fired, "the workflow waits for an event that its route does not have");
}

impl Example {
    /// Returns the number of points at which it has cancelled the example.
    pub fn cancel_everywhere(&self) -> usize {
        let mut total = 0;
        for route in &self.routes {
            for point in 0..self.run(route, None) {
                self.run(route, Some(point));
                total += 1;
            }
        }
        total
    }

    /// Returns the number of points that the run has passed.
    fn run(&self, route: &Route, cancel_at: Option<usize>) -> usize {
        EFFECTS.take();
        let mut host = (self.host)();
        let mut events: Vec<&str> = route.events.iter().rev().copied().collect();
        let (mut points, mut answered) = (0, 0);
        host.deliver(Message::new(self.event_type, r#"{"item": "lamp"}"#));
        while matches!(host.workflow(self.event_type).phase, Phase::Running | Phase::Failed) {
            assert!(points < 50, "{} does not end", self.name);
            if cancel_at == Some(points) {
                host.cancel("too late");
                events.retain(|event| *event != TIMEOUT);
            }
            points += 1;
            let flow = host.workflow(self.event_type);
            if flow.phase != Phase::Running {
                break;
            }
            let is_in_step = flow.waiting_for.iter().any(|operation| operation.starts_with("step "));
            match if is_in_step { Some(TIMEOUT) } else { events.pop() } {
                None if answered < host.calls().len() => {
                    answer(&mut host, answered, route);
                    answered += 1;
                }
                None | Some(TIMEOUT) => advance_to_next_timer(&mut host),
                Some(signal) => drop(host.deliver(Message::new(signal, ""))),
            }
        }
        self.check(&host, route, cancel_at);
        points
    }

    fn check(&self, host: &TestHost, route: &Route, cancel_at: Option<usize>) {
        let flow = host.workflow(self.event_type);
        let effects: Vec<String> = EFFECTS.with_borrow(|all| all.iter().map(|(name, _)| name.clone()).collect());
        let summary = format!("{}, {route:?}, cancelled at {cancel_at:?}: {flow:?}, {effects:?}", self.name);
        let uncancelled = if route.fails { Phase::Failed } else { Phase::Completed };
        assert!(flow.phase == uncancelled || (cancel_at.is_some() && flow.phase == Phase::Cancelled), "{summary}");
        if cancel_at.is_none() {
            assert_eq!(effects, route.effects, "{summary}");
        }
        let has_one_key = |effect| effects.iter().filter(|other| *other == effect).count() == 1;
        assert!(effects.iter().all(has_one_key), "an effect has several keys: {summary}");
        assert!((self.is_balanced)(host), "unbalanced: {summary}");
    }
}
