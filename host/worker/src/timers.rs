//! Decides whether a timer's message still counts. See [`sprag_core::timer`].

use std::time::Duration;

use sprag_core::{
    run::{End, StateRead, StateWrite, Version},
    timer::{self, Timer},
};
use sprag_runtime::{Interruption, RunInput, RunOutput};

use crate::fence::Fence;

/// A timer's state key, as it was read before the run.
pub(crate) struct SetTimer {
    key: String,
    version: Version,
}

/// `None` for a message that is no timer. The error takes the place of the run if the timer is no longer set.
pub(crate) async fn check(fence: Fence<'_>, input: &RunInput) -> Result<Option<SetTimer>, Box<RunOutput>> {
    let Some(Timer { id, name }) = Timer::of(&input.message) else { return Ok(None) };
    let key = timer::key(input.session.as_ref(), name);
    let version = match input.state.get(&input.endpoint, &key).await {
        Ok(Some((current, version))) if current == id => version,
        Ok(Some(_)) => return Err(Box::new(not_run(End::Discard { reason: format!("timer {name:?} was replaced") }))),
        Ok(None) => {
            return Err(Box::new(not_run(End::Discard {
                reason: format!("timer {name:?} was cancelled or has already fired"),
            })));
        }
        Err(error) => {
            let end = End::transient(format!("cannot read timer {name:?}: {error}"));
            return Err(Box::new(RunOutput { interruption: Some(Interruption::Store), ..not_run(end) }));
        }
    };
    // The message may have been erased during the read.
    if let Err(error) = fence.confirm().await {
        return Err(Box::new(not_run(End::transient(format!("cannot run timer {name:?}: {error}")))));
    }
    Ok(Some(SetTimer { key, version }))
}

/// Adds the end of the timer to its run's effects.
pub(crate) fn finish(SetTimer { key, version }: SetTimer, output: &mut RunOutput) {
    // After any other result the key stays, so that a retry or resubmission still runs. A handoff can fail later.
    let is_finished = matches!(output.end, End::Done | End::Discard { .. });
    if is_finished && output.unit.writes.iter().all(|write| write.key != key) {
        output.unit.writes.push(StateWrite { key: key.clone(), value: None, ttl: None });
        // Stores lock keys in this order.
        output.unit.writes.sort_by(|a, b| a.key.cmp(&b.key));
    }
    if is_finished || matches!(output.end, End::Handoff { .. }) {
        // Without sessions, another run can cancel the timer before this one commits.
        output.unit.reads.push(StateRead::Key { key, version });
    }
}

pub(crate) fn not_run(end: End) -> RunOutput {
    RunOutput::empty(end, Duration::ZERO, false)
}
