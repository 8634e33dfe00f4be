//! Cancels small programs at every point: without a fault, with each lost response, and with a crash at every point.
//!
//! A point is the moment before a commit, after a commit, or between a request and its response.

use std::{
    collections::BTreeSet,
    future::pending,
    sync::{Arc, atomic::AtomicU8},
    time::Duration,
};

use futures_util::future::{BoxFuture, try_join};
use parking_lot::Mutex;
use sprag_core::{
    outcome::Failure,
    workflow::{CANCEL_TYPE, Ending, Phase, Workflow},
};
use sprag_macros::async_trait;
use sprag_runtime::workflow::StepResult;
use sprag_testkit::faulty_store::{Call, Interceptor, Reply};
use sprag_transport::{Part, ReceivingTransport};
use sprag_worker::workflows::WorkflowRecords;
use tokio::{sync::Notify, time::sleep};

use crate::{
    fake_workflow::{
        Context, FakeHandlers, ORDER, Program, Raised, SHIPMENT, StepTry, document, effects, message, race, returned,
        undone_result,
    },
    simulation::{faulty_engine::FaultyEngine, storage::body_text},
    world::{Bench, OUT, SOURCE, Setup, World, simulated, soak_size, until},
};

simulated! {
    steps_in_a_row_are_undone_once
    parallel_steps_are_undone_once
    the_steps_of_a_failed_scope_are_undone_once
    a_dropped_step_is_undone_once
    a_call_is_undone_by_either_the_caller_or_the_callee
}

/// The step that the provider refuses.
const DECLINED: &str = "declined";
/// The step of the called workflow.
const SHIP: &str = "ship";
const LATENCY: Duration = Duration::from_millis(20);

/// The work of an order, which then waits for its cancellation.
type Work = fn(Context) -> BoxFuture<'static, Result<(), Raised>>;

async fn steps_in_a_row_are_undone_once() {
    let work: Work = |w| {
        Box::pin(async move {
            w.undoable_step("flight").await?;
            w.undoable_step("hotel").await.map(drop)
        })
    };
    assert_eq!(cancel_at_every_point(work).await, ["flight", "hotel", "undo hotel", "undo flight"]);
}

async fn parallel_steps_are_undone_once() {
    let work: Work = |w| Box::pin(async move { try_join(w.undoable_step("a"), w.undoable_step("b")).await.map(drop) });
    assert_eq!(cancel_at_every_point(work).await.len(), 4);
}

async fn the_steps_of_a_failed_scope_are_undone_once() {
    let work: Work = |w| {
        Box::pin(async move {
            match w.scope(|w| try_join(w.undoable_step("flight"), w.undoable_step(DECLINED))).await {
                Err(Raised::Failed(_)) => w.undoable_step("train").await.map(drop),
                other => other.map(drop),
            }
        })
    };
    assert_eq!(cancel_at_every_point(work).await, ["flight", "undo flight", "train", "undo train"]);
}

async fn a_dropped_step_is_undone_once() {
    let work: Work = |w| Box::pin(async move { race(w.undoable_step("pay"), w.sleep(LATENCY / 2)).await.map(drop) });
    assert_eq!(cancel_at_every_point(work).await, ["pay", "undo pay"]);
}

async fn a_call_is_undone_by_either_the_caller_or_the_callee() {
    let work: Work = |w| Box::pin(async move { w.undoable_call(SHIPMENT, "callee").await.map(drop) });
    assert_eq!(cancel_at_every_point(work).await, [SHIP, "undo call"]);
}

/// Returns the committed steps of a run without a fault that is cancelled after its work.
///
/// Only the soak combines each crash with each cancellation. The short form crashes at every point of that last run,
/// and at the point of each other cancellation.
async fn cancel_at_every_point(work: Work) -> Vec<String> {
    let last = run(work, Plan { cancel_at: usize::MAX, fault: Fault::None }).await;
    for cancel_at in (1..=last.points).chain([usize::MAX]) {
        let plain = run(work, Plan { cancel_at, fault: Fault::None }).await;
        let is_selected = |point: &usize| soak_size(cancel_at == usize::MAX || cancel_at == *point, true);
        let crashes = (1..=plain.points).filter(is_selected).map(Fault::Crash);
        for fault in crashes.chain((1..=plain.requests.len()).map(Fault::LostResponse)) {
            run(work, Plan { cancel_at, fault }).await;
        }
    }
    last.commits
}

/// Points and requests count from 1.
#[derive(Debug, Clone, Copy)]
struct Plan {
    /// If the order has done its work before this point, it is cancelled then.
    cancel_at: usize,
    fault: Fault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Crash(usize),
    LostResponse(usize),
}

#[derive(Debug, Clone, Default)]
struct Log {
    points: usize,
    /// The step and the key of each request.
    requests: Vec<(String, String)>,
    commits: Vec<String>,
    is_cancelled: bool,
    is_host_dead: bool,
}

/// The order's code, the provider, and the interceptor of the host's commits.
struct Experiment {
    work: Work,
    plan: Plan,
    log: Mutex<Log>,
    transport: Arc<dyn ReceivingTransport>,
    crashed: Notify,
}

impl Experiment {
    async fn cancel(&self) {
        if !std::mem::replace(&mut self.log.lock().is_cancelled, true) {
            let cancellation = message("order", "cancel", CANCEL_TYPE, "{}");
            self.transport.send(&SOURCE.into(), vec![cancellation]).await.expect("the queue takes it");
        }
    }

    async fn hang_if_dead(&self) {
        if self.log.lock().is_host_dead {
            pending::<()>().await;
        }
    }

    async fn pass_point(&self) {
        self.hang_if_dead().await;
        self.log.lock().points += 1;
        let point = self.log.lock().points;
        if point == self.plan.cancel_at {
            self.cancel().await;
        }
        if self.plan.fault == Fault::Crash(point) {
            self.log.lock().is_host_dead = true;
            self.crashed.notify_one();
        }
        self.hang_if_dead().await;
    }

    async fn start_host(self: &Arc<Self>, world: &World) {
        self.log.lock().is_host_dead = false;
        let handlers = FakeHandlers::new(Arc::clone(self) as _, Arc::clone(&world.script), Arc::new(AtomicU8::new(1)));
        world.try_go_with(Arc::new(handlers)).await.expect("the worker starts");
    }

    async fn restart_after_crash(self: &Arc<Self>, world: &World) {
        self.crashed.notified().await;
        world.kill().await;
        self.start_host(world).await;
        pending::<()>().await;
    }

    async fn run_order(&self, world: &World) -> Phase {
        world.send(vec![message("order", "start", ORDER, "")]).await;
        let mut phase = Phase::Running;
        until(&format!("the order ends with {:?}", self.plan), async || {
            let Some(order) = read_order(world).await else { return false };
            if order.waiting_for() == ["receive Decision"] {
                self.cancel().await;
            }
            phase = order.phase;
            phase != Phase::Running && !self.log.lock().is_host_dead && world.is_idle().await
        })
        .await;
        phase
    }
}

#[async_trait]
impl Interceptor for Experiment {
    async fn before(&self, _call: Call) -> Result<Reply, sprag_store::Error> {
        self.pass_point().await;
        Ok(Reply::Deliver)
    }

    async fn after(&self) {
        self.pass_point().await;
    }
}

#[async_trait]
impl Program for Experiment {
    async fn function(&self, context: Context) -> Result<Ending, Raised> {
        if context.event_type == SHIPMENT {
            context.undoable_step(SHIP).await?;
            return context.sleep(LATENCY).await.map(|_| returned("call"));
        }
        (self.work)(context.clone()).await?;
        context.receive(None).await.map(|_| returned("decided"))
    }

    async fn step(&self, StepTry { name, key, input, .. }: StepTry) -> StepResult {
        assert_eq!(undone_result(&input).as_deref(), name.strip_prefix("undo "), "each operation returns its name");
        self.hang_if_dead().await;
        self.log.lock().requests.push((name.clone(), key));
        let request = self.log.lock().requests.len();
        self.pass_point().await;
        sleep(LATENCY).await;
        if self.plan.fault == Fault::LostResponse(request) {
            StepResult::Error { text: "the response was lost".to_owned(), retry_after: None }
        } else if name == DECLINED {
            StepResult::Failed(Failure::new(DECLINED, "the provider has refused").into())
        } else {
            StepResult::Returned { value: Some(document(&name)), unit: effects(&input, &name) }
        }
    }

    fn is_local(&self, _context: &Context, _name: &str) -> bool {
        false
    }
}

async fn read_order(world: &World) -> Option<Workflow> {
    WorkflowRecords(&world.endpoint).of_session(&"order".into()).await.expect("the store answers").pop()?.workflow
}

async fn run(work: Work, plan: Plan) -> Log {
    let mut world = World::build(Bench::Embedded, Setup::default(), |_, _| async { panic!("no plain handler") }).await;
    let transport = Arc::clone(&world.transport);
    let experiment = Arc::new(Experiment { work, plan, log: Mutex::default(), transport, crashed: Notify::new() });
    let inner = Arc::clone(&world.endpoint.engine);
    world.endpoint.engine = Arc::new(FaultyEngine { inner, faults: Arc::clone(&experiment) as _, is_shared: false });
    experiment.start_host(&world).await;
    let phase = tokio::select! {
        biased;
        () = experiment.restart_after_crash(&world) => unreachable!("it waits without end after the restart"),
        phase = experiment.run_order(&world) => phase,
    };
    let commits = world.peek(OUT, Part::Active).await.iter().map(|peeked| body_text(&peeked.message)).collect();
    let log = Log { commits, ..experiment.log.lock().clone() };
    assert!(matches!(phase, Phase::Cancelled(_)), "the order is {phase:?} with {plan:?}: {log:?}");
    if let Err(problem) = check_effects(&log) {
        panic!("{problem} with {plan:?}: {log:?}");
    }
    world.end().await;
    log
}

/// The provider acts once for each key, except for a declined step.
fn check_effects(log: &Log) -> Result<(), String> {
    let actions = BTreeSet::from_iter(log.requests.iter().filter(|(name, _)| name != DECLINED));
    let names = Vec::from_iter(actions.iter().map(|(name, _)| name.as_str()));
    if BTreeSet::from_iter(actions.iter().map(|(_, key)| key)).len() != actions.len() {
        return Err("two steps share a key".to_owned());
    }
    let mut commits = log.commits.clone();
    commits.sort_unstable();
    if commits != names || BTreeSet::from_iter(&names).len() != names.len() {
        return Err("the steps with requests have not committed once each, under one key".to_owned());
    }
    let mut outstanding = BTreeSet::new();
    for name in &log.commits {
        match name.strip_prefix("undo ").map(|undone| if undone == "call" { SHIP } else { undone }) {
            Some(undone) if !outstanding.remove(undone) => return Err(format!("`{name}` has nothing to undo")),
            Some(_) => {}
            None => _ = outstanding.insert(name.as_str()),
        }
    }
    outstanding.first().map_or(Ok(()), |name| Err(format!("`{name}` is not undone")))
}
