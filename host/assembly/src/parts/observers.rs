//! The parts that report on messages. They subscribe when they are built, so they miss none.

use std::{sync::Arc, time::Duration};

use sprag_api::Operations;
use sprag_hooks::Hooks;
use sprag_operations::Rates;
use sprag_worker::Stop;

use crate::{
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopPhase, StopStep},
    say::Following,
    telemetry::HostTelemetry,
};

/// How long webhooks have to deliver their queued notifications at a shutdown.
const HOOKS_TIMEOUT: Duration = Duration::from_secs(5);
/// The most by which a minute's mark is late.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// The line or log entry per message. None with `dev --quiet`.
pub(crate) struct MessageLogPart(pub Option<Following>);

impl Part for MessageLogPart {
    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        let following = self.0;
        Ok(vec![StopStep::infallible(StopPhase::MessageLog, async move { drop(following) })])
    }
}

/// Marks each minute, for the chart of the last hour.
pub(crate) struct RatesPart(pub Arc<Rates>);

impl Part for RatesPart {
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let rates = self.0;
        let stop = stop.clone();
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(MARK_INTERVAL);
            loop {
                tokio::select! {
                    _ = ticks.tick() => rates.mark(sprag_clock::now()),
                    () = stop.wait() => return,
                }
            }
        });
        Ok(Vec::new())
    }
}

impl Part for Hooks {
    fn health(&self) -> Option<HealthProbe> {
        let view = self.view();
        Some(Box::new(move || view.checks()))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        Ok(vec![StopStep::infallible(StopPhase::Hooks, self.close(HOOKS_TIMEOUT))])
    }
}

/// Pushes metrics and traces to a collector, if one is configured.
pub(crate) struct TelemetryPart {
    pub telemetry: HostTelemetry,
    pub operations: Operations,
}

impl Part for TelemetryPart {
    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        let Some(pushing) = self.telemetry.push(self.operations) else { return Ok(Vec::new()) };
        Ok(vec![StopStep::infallible(StopPhase::Telemetry, pushing.end()).interruptible(|| Ok(()))])
    }
}
