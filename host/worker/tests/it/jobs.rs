//! Group actions and erasures whose host stops before each of its store calls. Only the soak tries them all.

mod statements;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use sprag_api::{
    Caller, Error, GroupAction, Operations, Page, Result,
    erasure::{Forget, ForgetReport},
    jobs::{FORGET, Job, JobQuery},
    view::{AuditLine, GroupResult},
};
use sprag_core::{
    action::ActionKind,
    outcome::{Failure, Outcome},
    time::Timestamp,
};
use sprag_engine::{Eraser, QueueCounts, Selection};
use sprag_macros::async_trait;
use sprag_operations::{OperationsConfig, erasure::ErasureConfig};
use sprag_store::{
    Store,
    jobs::{Jobs, NewJob},
    membership::Membership,
    query::FailureGroup,
    shared::NAMESPACE,
};
use sprag_testkit::{
    faulty_store::{Call, FaultyStore, Interceptor, Reply},
    store::sample::only,
};
use sprag_worker::{EndpointConfig, Named};
use tokio::{task::JoinHandle, time::sleep};

use crate::{
    assembly,
    erasure::NoRemnants,
    world::{Bench, Gate, HOUR, Setup, World, event, fails, operator, simulated, soak_size, until},
};

simulated! {
    a_repair_acts_once_wherever_its_host_stops
    a_repair_leaves_out_later_failures_and_other_operators_events
    a_repeated_request_gets_the_first_result
    only_the_response_quotes_a_handlers_reason
    a_repair_that_cannot_finish_blocks_no_other_job_and_fails
    an_outdated_erasure_does_not_continue
    an_erasure_finishes_wherever_its_host_stops_and_keeps_no_session_id
}

const JOB: &str = "job-1";
const EVENTS: [&str; 5] = ["E1", "E2", "E3", "E4", "E5"];
const ERASED: [&str; 3] = ["customer-E1", "customer-E2", "customer-E3"];
const BATCH_SIZE: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Crash,
    /// The host continues when another has finished its job.
    Freeze,
    LostReply,
}

/// Applies a fault to the store call with the number `at`.
struct FaultPoint {
    fault: Fault,
    at: AtomicUsize,
    calls: AtomicUsize,
    reached: Gate,
    thawed: Gate,
}

#[async_trait]
impl Interceptor for FaultPoint {
    async fn before(&self, _: Call) -> std::result::Result<Reply, sprag_store::Error> {
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let at = self.at.load(Ordering::Relaxed);
        if number >= at {
            self.reached.open();
            match self.fault {
                Fault::LostReply if number == at => return Ok(Reply::Lose),
                Fault::LostReply => {}
                Fault::Crash | Fault::Freeze => self.thawed.pass().await,
            }
        }
        Ok(Reply::Deliver)
    }

    async fn after(&self) {
        tokio::task::yield_now().await;
    }
}

/// Fails every call that a repair's batch can begin with.
struct BrokenActions;

#[async_trait]
impl Interceptor for BrokenActions {
    async fn before(&self, call: Call) -> std::result::Result<Reply, sprag_store::Error> {
        match call {
            Call::Actions => Err(sprag_store::Error::Unavailable("corrupt".to_owned())),
            _ => Ok(Reply::Deliver),
        }
    }

    async fn after(&self) {}
}

struct EmptyQueues;

#[async_trait]
impl Eraser for EmptyQueues {
    async fn count_messages(&self, _: &Selection) -> std::result::Result<QueueCounts, sprag_store::Error> {
        Ok(QueueCounts::default())
    }

    async fn locate_sessions(
        &self,
        _: &Selection,
    ) -> std::result::Result<Vec<(sprag_core::ids::SessionId, sprag_core::ids::EntityName)>, sprag_store::Error> {
        Ok(Vec::new())
    }

    async fn erase_messages(&self, selection: &Selection) -> std::result::Result<QueueCounts, sprag_store::Error> {
        self.count_messages(selection).await
    }
}

fn host(world: &World, store: Arc<dyn Store>, membership: Option<Membership>) -> Operations {
    let records = Named::new("main", Arc::clone(&store));
    let endpoint = EndpointConfig { records: records.clone(), store: Arc::clone(&store), ..world.endpoint.clone() };
    sprag_operations::build(OperationsConfig {
        jobs: Jobs::new(store, membership),
        batch_size: BATCH_SIZE,
        erasure: Some(ErasureConfig { queues: Arc::new(EmptyQueues), store: records, remnants: Arc::new(NoRemnants) }),
        ..assembly::operations_config(&Setup::default(), &endpoint, &world.script, &world.counters)
    })
}

/// The worker keeps running, as it would on other hosts. Every event fails on every run.
struct Fixture {
    world: World,
    point: Arc<FaultPoint>,
    first: Operations,
    successor: Operations,
}

impl Fixture {
    async fn start(fault: Fault, at: usize) -> Self {
        let world = World::start(Bench::Memory, Setup::default(), |_, _| fails("broken")).await;
        world.send(EVENTS.map(|id| event(&format!("customer-{id}"), id)).into()).await;
        world.until_outcomes(&EVENTS, Outcome::Failed).await;
        let point =
            Arc::new(FaultPoint { fault, at: at.into(), calls: 0.into(), reached: Gate::new(), thawed: Gate::new() });
        let faulty = FaultyStore::new(Arc::clone(&world.store)).with_interceptor(point.clone());
        let first = host(&world, Arc::new(faulty), Some(Membership::generate()));
        // Only the successor of a frozen host has to wait for the lease.
        let successor = host(&world, Arc::clone(&world.store), (fault == Fault::Freeze).then(Membership::generate));
        Self { world, point, first, successor }
    }

    /// The cut-off is in the future, so that it does not exclude an event that fails again.
    async fn resubmit(&self, caller: Caller) -> JoinHandle<Result<GroupResult>> {
        let groups = self.successor.events.groups(Default::default(), Page::default()).await.expect("groups").items;
        let until = Some(Timestamp(4_000_000_000_000).into());
        let request = GroupAction { until, ..GroupAction::default() };
        let actions = Arc::clone(&self.first.actions);
        tokio::spawn(async move { actions.act_on_group(ActionKind::Resubmit, &groups[0].key, request, &caller).await })
    }

    /// Returns false if the request has ended before the fault.
    async fn interrupt<T>(&self, request: &mut JoinHandle<T>) -> bool {
        tokio::select! {
            biased;
            () = self.point.reached.pass() => {}
            result = &mut *request => {
                result.expect("the request does not panic");
                return false;
            }
        }
        if self.point.fault == Fault::Crash {
            request.abort();
        }
        let have_run = async || self.audit().await.iter().all(|line| line.actions.open == 0);
        until("the accepted actions have run", have_run).await;
        true
    }

    async fn interrupt_after_first_batch<T>(&self, request: &mut JoinHandle<T>) {
        while self.job().await.is_none_or(|job| job.done == 0) {
            assert!(!request.is_finished());
            tokio::task::yield_now().await;
        }
        self.point.at.store(0, Ordering::Relaxed);
        assert!(self.interrupt(request).await);
    }

    async fn job(&self) -> Option<Job> {
        match self.successor.jobs.job(JOB, JobQuery { result: true }).await {
            Err(Error::NotFound(_)) => None,
            found => Some(found.expect("the store is up")),
        }
    }

    /// Runs the job on the successor, if it has been stored, and waits for its actions.
    async fn finish(&self) -> Option<Job> {
        let is_over = |job: Job| job.ended_at.is_some() && job.actions.is_none_or(|actions| actions.open == 0);
        tokio::select! {
            biased;
            () = self.successor.jobs.resume_jobs() => {}
            () = until("the job is over", async || self.job().await.is_none_or(is_over)) => {}
        }
        self.job().await
    }

    async fn audit(&self) -> Vec<AuditLine> {
        self.successor.audit.audit(Default::default(), Page::default()).await.expect("the audit log").items
    }

    fn runs(&self) -> [usize; 5] {
        EVENTS.map(|id| self.world.script.attempts(id).len())
    }
}

fn named() -> Caller {
    Caller { job: Some(JOB.to_owned()), ..operator() }
}

fn forget(host: &Operations, caller: Caller) -> JoinHandle<Result<ForgetReport>> {
    let request = Forget {
        sessions: ERASED.map(Into::into).into(),
        state_prefixes: vec!["customer-E1/".to_owned()],
        reason: Some("requested".to_owned()),
        confirm: true,
        ..Forget::default()
    };
    let erasure = Arc::clone(&host.erasure);
    tokio::spawn(async move { erasure.forget(request, &caller).await })
}

fn result_of<T: serde::de::DeserializeOwned>(job: Job) -> T {
    serde_json::from_value(job.result.expect("the job has completed")).expect("the result is the route's response")
}

async fn a_repair_acts_once_wherever_its_host_stops() {
    for fault in [Fault::Crash, Fault::Freeze, Fault::LostReply] {
        let mut progress = Vec::new();
        for at in (0..).step_by(if fault == Fault::Crash { 1 } else { soak_size(5, 1) }) {
            let fixture = Fixture::start(fault, at).await;
            let mut request = fixture.resubmit(named()).await;
            let is_interrupted = fixture.interrupt(&mut request).await;
            progress.extend(fixture.job().await.map(|job| job.done));
            fixture.finish().await;
            fixture.point.thawed.open();
            until("the request has ended", async || request.is_finished()).await;

            let job = fixture.finish().await;
            let audit = Vec::from_iter(fixture.audit().await.iter().map(|line| (line.count, line.actions.applied)));
            if let Some(job) = job {
                let result: GroupResult = result_of(job);
                assert_eq!((result.accepted, result.refused), (5, vec![]), "{fault:?} at {at}");
                assert!(result.actions.is_sorted_by(|a, b| a < b), "{fault:?} at {at}");
                assert_eq!((fixture.runs(), audit), ([2; 5], vec![(5, 5)]), "{fault:?} at {at}");
            } else {
                assert_eq!((fixture.runs(), audit), ([1; 5], vec![]), "{fault:?} at {at}");
            }
            fixture.world.end().await;
            if !is_interrupted {
                break;
            }
        }
        progress.dedup();
        assert_eq!(progress, [0, 2, 4, 5], "{fault:?}");
    }
}

async fn a_repair_leaves_out_later_failures_and_other_operators_events() {
    let fixture = Fixture::start(Fault::Crash, usize::MAX).await;
    let mut request = fixture.resubmit(named()).await;
    fixture.interrupt_after_first_batch(&mut request).await;
    let world = &fixture.world;
    world.act_and_wait(ActionKind::Resubmit, "E3").await;
    world.store.erase_events(&world.endpoint.name, &["E4".into()]).await.expect("the event is erased");
    let mut retried = world.row("E5").await.expect("the event has failed").outcome;
    retried.error = Some(Failure::new("other", "another cause"));
    retried.attempts += 1;
    world.store.write(&world.endpoint.name, only(retried)).await.expect("the outcome is stored");
    world.send_events("other", &["later"]).await;
    world.until_outcome("later", Outcome::Failed).await;

    let result: GroupResult = result_of(fixture.finish().await.expect("the job is stored"));
    let refused = Vec::from_iter(result.refused.iter().map(|refused| refused.event_id.as_str()));
    assert_eq!((result.count, result.accepted, refused), (5, 2, vec!["E3", "E4", "E5"]));
    let entry = fixture.audit().await.pop().expect("the repair has the oldest entry");
    assert_eq!((entry.count, entry.actions.applied), (5, 2));
    assert!(result.refused[0].text.ends_with("(resubmit) by ada was accepted first"), "{result:?}");
    assert_eq!((fixture.runs(), world.script.attempts("later").len()), ([2, 2, 2, 1, 1], 1));
    fixture.world.end().await;
}

async fn a_repeated_request_gets_the_first_result() {
    let fixture = Fixture::start(Fault::Crash, usize::MAX).await;
    let resubmit = async |caller| {
        let result = fixture.resubmit(caller).await.await.expect("the request does not panic");
        until("no action is open", async || fixture.audit().await[0].actions.open == 0).await;
        result
    };
    let keyed = || Caller { idempotency_key: Some("key".to_owned()), ..operator() };
    let first = resubmit(keyed()).await.expect("the group is accepted");
    assert_eq!(resubmit(keyed()).await, Ok(first));
    resubmit(named()).await.expect("this is another request");
    assert!(matches!(resubmit(named()).await, Err(Error::Conflict(text)) if text.contains("exists already")));
    assert_eq!((fixture.runs(), fixture.audit().await.len()), ([3; 5], 2));

    let list = async |after| fixture.successor.jobs.jobs(Default::default(), Page { limit: 1, after }).await;
    let newest = list(None).await.expect("the first page");
    let oldest = list(newest.next).await.expect("the second page");
    assert!(newest.items[0].id == JOB && oldest.items[0].id != JOB && oldest.next.is_none(), "{oldest:?}");
    fixture.world.end().await;
}

async fn only_the_response_quotes_a_handlers_reason() {
    let fixture = Fixture::start(Fault::Crash, usize::MAX).await;
    let world = &fixture.world;
    let mut dead = world.row("E3").await.expect("the event has failed").outcome;
    let key = FailureGroup::key_of_event(&world.endpoint.name, &dead).expect("a failure has a group");
    dead.outcome = Outcome::DeadLettered;
    dead.reason = Some("card expired".to_owned());
    world.store.write(&world.endpoint.name, only(dead)).await.expect("the outcome is stored");
    for (dry_run, counts) in [(true, (4, 0)), (false, (5, 4))] {
        let request = GroupAction { dry_run, reason: Some("obsolete".to_owned()), ..GroupAction::default() };
        let result = fixture.first.actions.act_on_group(ActionKind::Skip, &key, request, &named()).await;
        let result = result.expect("the group is accepted");
        assert_eq!((result.count, result.accepted), counts);
        assert!(matches!(&result.refused[..], [it] if it.text.contains(" (card expired); ")), "{result:?}");
    }
    let stored: GroupResult = result_of(fixture.finish().await.expect("the job is stored"));
    assert!(matches!(&stored.refused[..], [it] if !it.text.contains("card")), "{stored:?}");
    assert_eq!(fixture.audit().await[0].count, 4);
    fixture.world.end().await;
}

async fn a_repair_that_cannot_finish_blocks_no_other_job_and_fails() {
    let fixture = Fixture::start(Fault::Crash, usize::MAX).await;
    fixture.interrupt_after_first_batch(&mut fixture.resubmit(named()).await).await;
    let world = &fixture.world;
    world.stop().await;
    let store = FaultyStore::new(Arc::clone(&world.store)).with_interceptor(Arc::new(BrokenActions));
    let broken = host(world, Arc::new(store), None);
    let serving = tokio::spawn(async move { broken.jobs.resume_jobs().await });

    // An erasure that has no rows left needs no actions.
    let jobs = Jobs::new(Arc::clone(&world.store), None);
    let request = serde_json::json!({ "endpoints": [], "at": sprag_clock::now() });
    let later = NewJob { id: "job-2".to_owned(), kind: FORGET.to_owned(), request, ..NewJob::default() };
    jobs.submit(later).await.expect("the store is up");
    sleep(HOUR / 4).await;
    let later = fixture.successor.jobs.job("job-2", JobQuery::default()).await.expect("the job is stored");
    assert_eq!(later.state, "completed");
    assert!(fixture.job().await.is_some_and(|job| job.ended_at.is_none() && job.error.is_some()));
    sleep(HOUR).await;
    let job = fixture.job().await.expect("the job is stored");
    assert!(job.state == "failed" && job.error.as_ref().is_some_and(|it| it.contains("corrupt")), "{job:?}");
    serving.abort();
    fixture.world.end().await;
}

async fn an_erasure_finishes_wherever_its_host_stops_and_keeps_no_session_id() {
    let mut progress = Vec::new();
    for at in (0..).step_by(soak_size(5, 1)) {
        let fixture = Fixture::start(Fault::Crash, at).await;
        let mut request = forget(&fixture.first, named());
        let is_interrupted = fixture.interrupt(&mut request).await;
        let done = fixture.job().await.map(|job| job.done);
        progress.extend(done);

        let report = fixture.finish().await.map(result_of::<ForgetReport>);
        let erased = if report.is_some() { ERASED.len() } else { 0 };
        assert!(report.map(|report| report.counts.events) >= done, "at {at}");
        for (index, id) in EVENTS.into_iter().enumerate() {
            assert_eq!(fixture.world.row(id).await.is_none(), index < erased, "{id} at {at}");
        }
        let audited = Vec::from_iter(fixture.audit().await.into_iter().rev().map(|line| line.target));
        assert_eq!(audited, ERASED[..erased], "at {at}");
        let stored = fixture.world.store.state_scan(&NAMESPACE.into(), "", None, 100).await.expect("shared values");
        assert!(!format!("{stored:?}").contains("customer"), "at {at}: {stored:?}");
        fixture.world.end().await;
        if !is_interrupted {
            break;
        }
    }
    progress.dedup();
    assert_eq!(progress, [0, 2, 3]);
}

async fn an_outdated_erasure_does_not_continue() {
    for (is_repeated, expected) in [(true, "a later erasure"), (false, "over a day old")] {
        let fixture = Fixture::start(Fault::Crash, usize::MAX).await;
        fixture.interrupt_after_first_batch(&mut forget(&fixture.first, named())).await;
        let world = &fixture.world;
        if is_repeated {
            // The audit log orders erasures by their time.
            tokio::time::advance(Duration::from_secs(1)).await;
            forget(&fixture.successor, operator()).await.expect("no panic").expect("the sessions are erased");
        } else {
            world.stop().await;
            tokio::time::advance(Duration::from_secs(86_400)).await;
            world.go().await;
        }
        world.send_events(ERASED[2], &["new"]).await;
        until("the session has a new event", async || world.row("new").await.is_some()).await;

        let job = fixture.finish().await.expect("the job is stored");
        assert!(job.state == "failed" && job.error.as_ref().is_some_and(|it| it.contains(expected)), "{job:?}");
        assert!(world.row("new").await.is_some());
        fixture.world.end().await;
    }
}
