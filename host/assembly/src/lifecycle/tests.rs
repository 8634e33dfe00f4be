use std::{cell::RefCell, future::pending, rc::Rc};

use sprag_api::view::HealthCheck;
use sprag_worker::Stop;
use tokio::sync::oneshot;

use super::{Ending, HealthProbe, Lifecycle, Part, StopPhase, StopStep};
use crate::failure::Failure;

#[derive(Clone, Default)]
struct Journal(Rc<RefCell<Vec<String>>>);

impl Journal {
    fn write(&self, entry: String) {
        self.0.borrow_mut().push(entry);
    }

    fn take(&self) -> Vec<String> {
        self.0.take()
    }

    /// A part whose stop step writes its name, the ending, and whether the stop signal is set.
    fn part(&self, name: &'static str, phase: StopPhase) -> Box<dyn Part> {
        Box::new(FakePart { name, phase, journal: self.clone() })
    }
}

struct FakePart {
    name: &'static str,
    phase: StopPhase,
    journal: Journal,
}

impl Part for FakePart {
    fn health(&self) -> Option<HealthProbe> {
        let check = HealthCheck { name: self.name.to_owned(), ok: true, needed: false, reason: None };
        Some(Box::new(move || vec![check.clone()]))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        self.journal.write(format!("start {}", self.name));
        let stop = stop.clone();
        Ok(vec![StopStep::new(self.phase, async move |ending| {
            self.journal.write(format!("stop {}: {ending:?}, {}", self.name, stop.is_set()));
            Ok(())
        })])
    }
}

/// A part whose start has this result.
struct Scripted(Result<Vec<StopStep>, Failure>);

impl Part for Scripted {
    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        self.0
    }
}

fn stopped_by(step: StopStep) -> Box<dyn Part> {
    Box::new(Scripted(Ok(vec![step])))
}

async fn no_signal() {
    pending().await
}

#[tokio::test]
async fn parts_start_and_report_in_list_order_and_stop_in_phase_order() {
    let journal = Journal::default();
    let lifecycle = Lifecycle::default();
    let health = lifecycle.health();
    let parts = vec![
        journal.part("worker", StopPhase::Worker),
        journal.part("engine", StopPhase::Engine),
        journal.part("reload", StopPhase::Reloading),
    ];
    let running = lifecycle.start(parts).unwrap();
    assert_eq!(journal.take(), ["start worker", "start engine", "start reload"]);
    let names: Vec<_> = health.checks().into_iter().map(|check| check.name).collect();
    assert_eq!(names, ["worker", "engine", "reload"]);

    assert_eq!(running.stop(Ending::Restart, no_signal).await.unwrap(), Ending::Restart);
    let stops = ["stop reload: Restart, false", "stop worker: Restart, true", "stop engine: Restart, true"];
    assert_eq!(journal.take(), stops);
}

#[tokio::test]
async fn a_failed_start_ends_the_started_tasks_and_starts_no_more_parts() {
    let journal = Journal::default();
    let lifecycle = Lifecycle::default();
    let stop = lifecycle.stop_signal();
    let parts = vec![
        journal.part("engine", StopPhase::Engine),
        Box::new(Scripted(Err(Failure::failed("cannot start")))),
        journal.part("worker", StopPhase::Worker),
    ];
    assert_eq!(lifecycle.start(parts).err().unwrap().text, "cannot start");
    assert_eq!(journal.take(), ["start engine"]);
    stop.wait().await;
}

#[tokio::test]
async fn a_failed_step_skips_the_later_phases() {
    let journal = Journal::default();
    let parts = vec![
        journal.part("engine", StopPhase::Engine),
        stopped_by(StopStep::new(StopPhase::HttpServer, async |_| Err(Failure::failed("cannot stop")))),
        journal.part("worker", StopPhase::Worker),
    ];
    let running = Lifecycle::default().start(parts).unwrap();
    assert_eq!(running.stop(Ending::Exit, no_signal).await.unwrap_err().text, "cannot stop");
    assert_eq!(journal.take(), ["start engine", "start worker", "stop worker: Exit, true"]);
}

#[tokio::test]
async fn the_steps_of_one_phase_run_concurrently() {
    let (sender, receiver) = oneshot::channel();
    let parts = vec![
        stopped_by(StopStep::infallible(StopPhase::FinalStatus, async { receiver.await.unwrap() })),
        stopped_by(StopStep::infallible(StopPhase::FinalStatus, async { sender.send(()).unwrap() })),
    ];
    let running = Lifecycle::default().start(parts).unwrap();
    assert_eq!(running.stop(Ending::Exit, no_signal).await.unwrap(), Ending::Exit);
}

#[tokio::test]
async fn a_signal_cancels_only_an_interruptible_phase_and_the_restart() {
    let journal = Journal::default();
    let parts = vec![
        journal.part("connectors", StopPhase::Connectors),
        stopped_by(StopStep::infallible(StopPhase::Telemetry, pending()).interruptible(|| Ok(()))),
        journal.part("engine", StopPhase::Engine),
    ];
    let running = Lifecycle::default().start(parts).unwrap();
    journal.take();
    assert_eq!(running.stop(Ending::Restart, async || ()).await.unwrap(), Ending::Exit);
    assert_eq!(journal.take(), ["stop connectors: Restart, true", "stop engine: Exit, true"]);
}

#[tokio::test]
async fn an_interruption_can_fail_the_shutdown() {
    let journal = Journal::default();
    let worker = StopStep::infallible(StopPhase::Worker, pending()).interruptible(|| Err(Failure::failed("unclean")));
    let parts = vec![journal.part("engine", StopPhase::Engine), stopped_by(worker)];
    let running = Lifecycle::default().start(parts).unwrap();
    assert_eq!(running.stop(Ending::Exit, async || ()).await.unwrap_err().text, "unclean");
    assert_eq!(journal.take(), ["start engine"]);
}
