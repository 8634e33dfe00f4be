//! Step 3: turns the result of a run into a decision, or into a redelivery if the result is transient.

use sprag_clock::random;
use sprag_core::{
    machine::{self, Concluded, Ended, Known},
    run::{End, UnitOfWork},
};
use sprag_runtime::{Interruption, RunOutput};
use tracing::warn;

use super::{context::DeliveryContext, finished::Run};

/// Moves the run's unit of work into the result. Its recording stays, in case the run is concluded again.
pub(super) fn conclude(context: &DeliveryContext<'_, '_>, run: &mut Run, attempt: u32) -> Concluded {
    let (endpoint, arrival) = (context.claim.endpoint, context.facts.arrival());
    let RunOutput { end, unit, took, interruption, is_in_doubt, .. } = &mut run.output;
    let rest = UnitOfWork { recording: unit.recording.clone(), ..UnitOfWork::default() };
    let ended = Ended {
        end: end.clone(),
        unit: std::mem::replace(unit, rest),
        reply: run.reply.clone(),
        attempt,
        handler: &run.summary.handler,
        digest: run.summary.digest,
        started_at: run.started_at,
        took: *took,
        random: if matches!(end, End::Failed { .. }) { random() } else { 0.5 },
        // The skip, or the wake that commits those tries, is queued behind this message.
        must_park: run.precedes_skip
            || context.claim.step_tries.get().is_some_and(|tries| tries.is_pending_beside(&arrival.message)),
        is_outage: *interruption == Some(Interruption::Outage),
        is_in_doubt: *is_in_doubt,
    };
    let known = Known { now: endpoint.now(), call: context.call(), ..context.known.clone() };
    if context.has_saved {
        return Concluded::Commit(machine::conclude_saved(&endpoint.rules, arrival, &known, ended));
    }
    if known.call.is_none() && ended.reply.is_some() {
        warn!(endpoint = %endpoint.config.name, event = %arrival.event_id, "the reply to $caller is dropped, because the message was not sent as a call");
    }
    let mut concluded = machine::conclude(&endpoint.rules, arrival, &known, ended);
    if let Concluded::Commit(commit) = &mut concluded
        && run.output.is_repeat
    {
        machine::note_repeat(arrival, commit);
    }
    concluded
}
