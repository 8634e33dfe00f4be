//! Reopens the operations whose recorded failures a function has raised later.
//!
//! An operation can fail before the function awaits it, as in a join that waits for all of its parts. The journal then
//! has the failure, and every replay would raise it again. A resubmission retracts it, if the journal fits without it.

use sprag_core::{
    outcome::Failure,
    run::End,
    workflow::{Operation, OperationId, Turn, Workflow},
};
use sprag_runtime::RunInput;

use super::{
    error::WorkflowError,
    records::{JournalReader, WorkflowRecords},
    replay::{Instance, OpenOperations, Purpose},
    services::WorkflowServices,
    versions::Loaded,
};
use crate::{config::EndpointConfig, handlers::Handler};

struct RecordedFailure {
    /// In the journal, from 1.
    position: u64,
    id: OperationId,
}

/// How a replay ends without some of the journal's failures.
enum Trial {
    /// The function has acted on one of them.
    Differs,
    Fails,
    Waits(OpenOperations),
}

/// Whether resubmitting a failed workflow could send a call again, or reopen another operation that has ended.
pub async fn may_repeat_operation(config: &EndpointConfig, workflow: &Workflow) -> Result<bool, WorkflowError> {
    if workflow.has_failed_call() {
        return Ok(true);
    }
    let Some(error) = &workflow.failure else { return Ok(false) };
    Ok(!quoted_failures(WorkflowRecords(config), workflow, error).await?.is_empty())
}

/// The journal's failures that the function's error repeats, oldest first.
async fn quoted_failures(
    records: WorkflowRecords<'_>,
    workflow: &Workflow,
    error: &Failure,
) -> Result<Vec<RecordedFailure>, WorkflowError> {
    let mut reader = JournalReader::new(records, workflow);
    let mut quoted = Vec::new();
    while let Some(entries) = reader.next().await? {
        for (position, entry) in entries {
            quoted.extend(entry.failure_quoted_by(error).map(|id| RecordedFailure { position, id }));
        }
    }
    Ok(quoted)
}

impl WorkflowServices {
    /// As [`Self::load`], for a workflow that has failed with `error`.
    pub(super) async fn load_resubmitted(
        &self,
        turn: &mut Turn,
        warm: Option<Instance>,
        error: &Failure,
        delivery: &RunInput,
    ) -> Loaded {
        if let Some(instance) = warm {
            instance.function.close().await;
        }
        match self.reopen_failed(turn, error, delivery).await {
            Ok(()) => self.load(turn, None, delivery).await,
            Err(error) => Loaded { handler: None, replayed: Err(error) },
        }
    }

    async fn reopen_failed(&self, turn: &mut Turn, error: &Failure, delivery: &RunInput) -> Result<(), WorkflowError> {
        let quoted = quoted_failures(self.records(), turn.workflow(), error).await?;
        if quoted.is_empty() {
            return Ok(());
        }
        let Loaded { handler, replayed } = self.load(turn, None, delivery).await;
        match replayed {
            Ok(replayed) => replayed.instance.function.close().await,
            Err(WorkflowError::Function(_)) if handler.is_some() => {}
            Err(error) => return Err(error),
        }
        let handler = handler.ok_or_else(|| WorkflowError::Missing("`version`".to_owned()))?;

        // A loop can repeat an error, and the function has then acted on the older ones. Bisection finds the others.
        let mut bounds = 0..quoted.len();
        let mut longest = None;
        while !bounds.is_empty() {
            let first = bounds.start.midpoint(bounds.end);
            match self.replay_without(&*handler, turn.workflow(), &quoted[first..], delivery).await? {
                Trial::Differs => bounds.start = first + 1,
                Trial::Fails => bounds.end = first,
                Trial::Waits(operations) => {
                    bounds.end = first;
                    longest = Some((&quoted[first..], operations));
                }
            }
        }
        let Some((retracted, mut operations)) = longest else { return Ok(()) };
        let session = turn.workflow().session.clone();
        for &RecordedFailure { position, id } in retracted {
            let operation = operations.remove(&id);
            let calls = match &operation {
                Some(Operation::Call(call)) => vec![(id, call)],
                _ => Vec::new(),
            };
            let routes = self.route_calls(&session, &calls).await?;
            turn.retract(position, id, operation, &routes);
        }
        Ok(())
    }

    async fn replay_without(
        &self,
        handler: &dyn Handler,
        workflow: &Workflow,
        failures: &[RecordedFailure],
        delivery: &RunInput,
    ) -> Result<Trial, WorkflowError> {
        let mut workflow = workflow.clone();
        workflow.journal.retracted.extend(failures.iter().map(|failure| failure.position));
        match self.replay_on(handler, &workflow, delivery, Purpose::Check).await {
            Ok(Ok(replayed)) => {
                let Instance { function, operations, .. } = replayed.instance;
                function.close().await;
                Ok(Trial::Waits(operations))
            }
            Ok(Err(_)) => Ok(Trial::Differs),
            Err(WorkflowError::Function(error)) if !matches!(error.end, End::Transient { .. }) => Ok(Trial::Fails),
            Err(error) => Err(error),
        }
    }
}
