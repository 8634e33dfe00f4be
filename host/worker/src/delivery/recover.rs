//! What follows an attempt that took no effect: another run, another result for the same run, or a redelivery.

use std::time::Duration;

use sprag_clock::random;
use sprag_core::{machine, run::End};
use sprag_engine::CommitError;
use tracing::debug;

use super::{context::DeliveryContext, finished::Run, store_errors};
use crate::{context::Step, workflows::WorkflowRecords};

pub(super) enum Recovery {
    TryAgain,
    Stop(Step),
}

/// A run that this leaves in `last_run` has a new result, which the next attempt concludes without running again.
pub(super) async fn recover(
    context: &mut DeliveryContext<'_, '_>,
    last_run: &mut Option<Run>,
    error: CommitError,
    took: Duration,
) -> Recovery {
    if is_outdated(context, &error).await {
        last_run.take();
        // A newer holder of the session may have made the change, and then this claim's session state is outdated too.
        let lost = match context.claim.claim.renew().await {
            Ok(_) => None,
            Err(sprag_engine::Error::LockLost) => Some(CommitError::LockLost),
            Err(error) if context.claim.endpoint.config.engine.is_atomic() => {
                Some(CommitError::Unavailable(error.to_string()))
            }
            Err(error) => Some(CommitError::Broker(error.to_string())),
        };
        if let Some(error) = lost {
            return Recovery::Stop(context.observer.not_committed(&error).await);
        }
        let endpoint = &context.claim.endpoint.config.name;
        debug!(%endpoint, event = %context.facts.arrival().event_id, "another message has changed the event; deciding again");
        return Recovery::Stop(Step::Repeat);
    }
    match (&error, last_run.take()) {
        (CommitError::StateConflict, Some(run)) => {
            context.observer.conflicted();
            let has_waited = std::mem::take(&mut context.sql_history.findings.lock().has_waited);
            let is_queued = !context.claim.endpoint.is_stopping()
                && run
                    .conflicting_statement()
                    .is_some_and(|statement| context.locks.queue_for_rows(&statement, has_waited));
            context.conflicts += u32::from(!is_queued);
            context.locks.note_conflict(context.conflicts);
            match machine::after_conflict(context.conflicts, run.had_sql_conflict()) {
                Ok(delay) => {
                    drop(run);
                    tokio::time::sleep(delay.mul_f64(random())).await;
                    if !context.wait_for_locks().await {
                        return Recovery::Stop(Step::release(Duration::ZERO));
                    }
                }
                Err(end) => *last_run = Some(run.overruled(end)),
            }
        }
        // The repeat tries at most one step, so the failure is that of the step which causes it.
        (CommitError::Refused(_) | CommitError::TooLarge(_), Some(run))
            if run.summary.steps.iter().any(|step| step.is_ahead) => {}
        (CommitError::Refused(text), Some(run)) if !matches!(run.output.end, End::Failed { .. }) => {
            *last_run = Some(run.refused(text.clone()));
        }
        (_, run) => {
            drop(run);
            return Recovery::Stop(report(context, &error, took).await);
        }
    }
    Recovery::TryAgain
}

/// Whether the facts that the message was decided on no longer hold, so that another run with them would be wrong.
async fn is_outdated(context: &DeliveryContext<'_, '_>, error: &CommitError) -> bool {
    if matches!(error, CommitError::StateConflict) && has_workflow_changed(context).await {
        return true;
    }
    match (error, context.call()) {
        (CommitError::EventChanged, _) => true,
        // After an error, gathering the facts again waits for the store.
        (CommitError::StateConflict, Some(call)) if !context.has_saved => {
            let records = context.claim.endpoint.config.call_records();
            !records.reread(call).await.is_ok_and(|now| now.version == call.version)
        }
        _ => false,
    }
}

/// A deployment can move a waiting workflow to its version, and an erasure can delete it.
async fn has_workflow_changed(context: &DeliveryContext<'_, '_>) -> bool {
    let records = WorkflowRecords(&context.claim.endpoint.config);
    let Some(workflow) = context.workflow else { return false };
    if let Some(turn) = workflow.turn.as_ref().filter(|_| context.has_saved) {
        return !turn.reload_saved().await.is_ok_and(|is_carried| is_carried);
    }
    for seen in &*workflow.records {
        if !records.read(seen.key.clone()).await.is_ok_and(|now| now.version == seen.version) {
            return true;
        }
    }
    false
}

/// Reports the error, and finds out whether the message or an outage is its cause.
async fn report(context: &DeliveryContext<'_, '_>, error: &CommitError, took: Duration) -> Step {
    if matches!(error, CommitError::Unavailable(_) | CommitError::Refused(_))
        && let Some(delay) =
            store_errors::record(context.claim.endpoint, context.observer.fence, context.facts, error.to_string(), took)
                .await
    {
        return context.observer.failed_alone(error, delay);
    }
    match context.observer.not_committed(error).await {
        // The machine already knew that, so deciding again would repeat the error.
        Step::TooLarge(_) if context.known.too_large.is_some() => Step::release(context.claim.endpoint.config.back_off),
        step => step,
    }
}
