//! The parts that process messages: the handlers' folder, the scheduler and the worker.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use sprag_applications::Scheduler;
use sprag_releases::FileStates;
use sprag_runtime::watch::Watcher;
use sprag_worker::{Left, Stop, Worker};

use crate::{
    failure::Failure,
    lifecycle::{Ending, HealthProbe, Part, StopPhase, StopStep},
    terminal,
};

/// The watcher runs from its construction, because the handlers can determine the endpoints.
pub(crate) struct HandlerFolderPart {
    pub watcher: Watcher,
    pub files: Arc<FileStates>,
}

impl Part for HandlerFolderPart {
    fn health(&self) -> Option<HealthProbe> {
        let files = Arc::clone(&self.files);
        Some(Box::new(move || files.checks()))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        let watcher = self.watcher;
        Ok(vec![StopStep::infallible(StopPhase::HandlerFolder, async move { drop(watcher) })])
    }
}

pub(crate) struct SchedulerPart(pub Arc<Scheduler>);

impl Part for SchedulerPart {
    fn health(&self) -> Option<HealthProbe> {
        let scheduler = Arc::clone(&self.0);
        Some(Box::new(move || scheduler.checks()))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        self.0.start(stop);
        Ok(Vec::new())
    }
}

pub(crate) struct WorkerPart {
    pub worker: Worker,
    pub grace: Duration,
}

impl Part for WorkerPart {
    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        let running = self.worker.running();
        let task = tokio::spawn(self.worker.run(self.grace));
        let unfinished = Rc::new(Cell::new(Vec::new()));
        let result = Rc::clone(&unfinished);
        let drain = StopStep::new(StopPhase::Worker, async move |_| {
            let failure = |error| Failure::failed(format!("the worker stopped unexpectedly: {error}"));
            result.set(task.await.map_err(failure)?);
            Ok(())
        });
        Ok(vec![
            drain.interruptible(move || Err(unclean_stop("a second signal interrupted the shutdown", &running.list()))),
            StopStep::new(StopPhase::UnfinishedRuns, async move |ending| report_unfinished(&unfinished.take(), ending)),
        ])
    }
}

/// A restart continues after the report.
fn report_unfinished(runs: &[Left], ending: Ending) -> Result<(), Failure> {
    if runs.is_empty() {
        return Ok(());
    }
    let failure = unclean_stop("the grace period is over", runs);
    if ending == Ending::Exit {
        return Err(failure);
    }
    failure.report();
    Ok(())
}

fn unclean_stop(reason: &str, runs: &[Left]) -> Failure {
    let mut text = format!("not a clean stop: {reason}");
    for run in runs {
        let session = run
            .session
            .as_ref()
            .map(|session| format!(" of session {}", terminal::id(session.as_str())))
            .unwrap_or_default();
        text.push_str(&format!(
            "\n  left: event {}{session} at endpoint {}, running for {:.1} s",
            terminal::id(run.event_id.as_str()),
            run.endpoint,
            run.running_for.as_secs_f64()
        ));
    }
    Failure::failed(text)
        .code("SPR0404")
        .help("no messages are lost: unfinished ones are redelivered at the next start")
}
