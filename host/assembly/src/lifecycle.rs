//! Starts the parts of a host, collects their health checks, and stops them.
//!
//! Parts start and report their health in the order of one list. Stopping is not the reverse: for example, the
//! connectors start before the HTTP server, and also stop before it. Each part therefore declares the [`StopPhase`] of
//! its stop steps.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use futures_util::future::{LocalBoxFuture, try_join_all};
use sprag_api::view::HealthCheck;
use sprag_worker::Stop;
use tokio::sync::watch;

use crate::failure::Failure;

#[cfg(test)]
mod tests;

/// Returns a part's current health checks.
pub(crate) type HealthProbe = Box<dyn Fn() -> Vec<HealthCheck> + Send + Sync>;

/// A part of a host that has been built, but not started.
pub(crate) trait Part {
    /// Called once, before any part starts.
    fn health(&self) -> Option<HealthProbe> {
        None
    }

    /// Spawns the part's tasks, and returns the steps that stop them. A task that only has to end with `stop` needs
    /// no step. Slow work belongs in the part's construction, which a signal can cancel.
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure>;
}

/// The phases of a shutdown, in order. The steps of one phase run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StopPhase {
    Reloading,
    AnnounceStopping,
    /// Sets [`Stop`]: listeners, sources and the worker accept no new work.
    Signal,
    /// Running handlers get the grace period.
    Worker,
    /// Follows the worker, whose last commits finish services' jobs.
    Hubs,
    /// Publishers outlast the worker's outbox relay.
    Connectors,
    /// Publishes this host's final counts for the other hosts.
    FinalStatus,
    Telemetry,
    /// Ends the shutdown with an error if handlers have outlasted the grace period.
    UnfinishedRuns,
    HandlerFolder,
    HttpServer,
    Hooks,
    Gateway,
    Engine,
    MessageLog,
    AnnounceStopped,
}

/// What follows a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Exit,
    Restart,
}

type StopResult = Result<(), Failure>;
type StepWork = Box<dyn FnOnce(Ending) -> LocalBoxFuture<'static, StopResult>>;
type Interruption = Box<dyn FnOnce() -> StopResult>;

/// An error ends the shutdown. The remaining steps are then dropped, with everything that they own.
pub(crate) struct StopStep {
    phase: StopPhase,
    work: StepWork,
    on_signal: Option<Interruption>,
}

impl StopStep {
    pub(crate) fn new(phase: StopPhase, work: impl AsyncFnOnce(Ending) -> StopResult + 'static) -> Self {
        let work: StepWork = Box::new(move |ending| Box::pin(async move { work(ending).await }));
        Self { phase, work, on_signal: None }
    }

    /// A step that cannot fail. `work` is first polled in its phase.
    pub(crate) fn infallible(phase: StopPhase, work: impl Future<Output = ()> + 'static) -> Self {
        Self::new(phase, async move |_| {
            work.await;
            Ok(())
        })
    }

    /// Lets a further signal cancel this step's phase, and any restart. The result of `on_signal` replaces the step's.
    pub(crate) fn interruptible(self, on_signal: impl FnOnce() -> StopResult + 'static) -> Self {
        Self { on_signal: Some(Box::new(on_signal)), ..self }
    }
}

/// The health checks of all parts. Some parts serve these checks, so the handle exists before the list does.
#[derive(Clone, Default)]
pub(crate) struct PartHealth(Arc<OnceLock<Vec<HealthProbe>>>);

impl PartHealth {
    pub(crate) fn checks(&self) -> Vec<HealthCheck> {
        self.0.get().into_iter().flatten().flat_map(|probe| probe()).collect()
    }
}

/// The lifecycle of a host whose parts are being built. Dropping it ends every task that waits for its [`Stop`].
pub(crate) struct Lifecycle {
    stop_sender: watch::Sender<bool>,
    stop: Stop,
    health: PartHealth,
}

impl Default for Lifecycle {
    fn default() -> Self {
        let (stop_sender, stop) = Stop::new();
        Self { stop_sender, stop, health: PartHealth::default() }
    }
}

impl Lifecycle {
    pub(crate) fn stop_signal(&self) -> Stop {
        self.stop.clone()
    }

    pub(crate) fn health(&self) -> PartHealth {
        self.health.clone()
    }

    /// Starts the parts in order. If one fails, all are dropped, and no stop step runs.
    pub(crate) fn start(self, parts: Vec<Box<dyn Part>>) -> Result<RunningParts, Failure> {
        self.health.0.get_or_init(|| parts.iter().filter_map(|part| part.health()).collect());
        let stop_sender = self.stop_sender;
        let mut running = RunningParts { stop_sender, steps: Vec::new() };
        for part in parts {
            running.steps.extend(part.start(&self.stop)?);
        }
        Ok(running)
    }
}

pub(crate) struct RunningParts {
    /// Dropped before the steps, because dropping one of those can block.
    stop_sender: watch::Sender<bool>,
    steps: Vec<StopStep>,
}

impl RunningParts {
    /// Runs the stop steps. `next_signal` is awaited only during a phase that can be interrupted.
    pub(crate) async fn stop(self, mut ending: Ending, mut next_signal: impl AsyncFnMut()) -> Result<Ending, Failure> {
        let stop_sender = self.stop_sender.clone();
        let signal = StopStep::infallible(StopPhase::Signal, async move {
            stop_sender.send_replace(true);
        });
        let mut phases: BTreeMap<StopPhase, Vec<StopStep>> = BTreeMap::new();
        for step in self.steps.into_iter().chain([signal]) {
            phases.entry(step.phase).or_default().push(step);
        }
        for steps in phases.into_values() {
            let mut work = Vec::new();
            let mut interruptions = Vec::new();
            for step in steps {
                work.push((step.work)(ending));
                interruptions.extend(step.on_signal);
            }
            tokio::select! {
                finished = try_join_all(work) => {
                    finished?;
                }
                () = next_signal(), if !interruptions.is_empty() => {
                    ending = Ending::Exit;
                    for on_signal in interruptions {
                        on_signal()?;
                    }
                }
            }
        }
        Ok(ending)
    }
}
