//! Brings a new instance of a function to the end of its journal.

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::{
    run::End,
    workflow::{Call, Command, Entry, Mismatch, Operation, OperationId, ReplayCheck, Workflow},
};
use sprag_runtime::{
    RunInput,
    workflow::{Moment, WorkflowFunction},
};

use super::{
    error::{WorkflowError, describe},
    inputs,
    records::{JournalReader, WorkflowRecords},
};

/// A function that has seen all of its journal.
pub(super) struct Instance {
    pub(super) function: Box<dyn WorkflowFunction>,
    /// Has the start message, and the services of the current delivery.
    pub(super) input: Arc<RunInput>,
    pub(super) operations: OpenOperations,
}

/// The operations that a function waits for. The journal has only their names, and a resubmission may need the rest.
pub(super) type OpenOperations = BTreeMap<OperationId, Operation>;

pub(super) struct Replayed {
    pub(super) instance: Instance,
    /// The function's response to the last entry, if the journal does not have it yet.
    pub(super) unrecorded: Option<Vec<Command>>,
}

/// Whether the function's log is shown once it has passed what the journal records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Continue,
    Check,
}

/// The inner error means that this version does not fit the journal.
pub(super) async fn replay(
    records: WorkflowRecords<'_>,
    workflow: &Workflow,
    function: Box<dyn WorkflowFunction>,
    delivery: &RunInput,
    purpose: Purpose,
) -> Result<Result<Replayed, Mismatch>, WorkflowError> {
    let mut instance = Instance { function, input: Arc::default(), operations: BTreeMap::new() };
    match instance.follow(records, workflow, delivery, purpose).await {
        Ok(Ok(unrecorded)) => Ok(Ok(Replayed { instance, unrecorded })),
        Ok(Err(mismatch)) => {
            instance.function.close().await;
            Ok(Err(mismatch))
        }
        Err(error) => {
            instance.function.close().await;
            Err(error)
        }
    }
}

impl Instance {
    async fn follow(
        &mut self,
        records: WorkflowRecords<'_>,
        workflow: &Workflow,
        delivery: &RunInput,
        purpose: Purpose,
    ) -> Result<Result<Option<Vec<Command>>, Mismatch>, WorkflowError> {
        let formats = &records.0.formats;
        let mut reader = JournalReader::new(records, workflow);
        let mut check = ReplayCheck::default();
        while let Some(entries) = reader.next().await? {
            for (position, entry) in entries {
                if let Err(mismatch) = check.entry(&entry) {
                    return Ok(Err(mismatch));
                }
                let is_new = workflow.journal.is_behind && position == workflow.journal.entries;
                let is_replay = !is_new || purpose == Purpose::Check;
                let response = match entry {
                    Entry::Opened { .. } | Entry::Abandoned { .. } => continue,
                    Entry::Started { at, message } => {
                        self.input = Arc::new(inputs::restore(&message, delivery, formats)?);
                        let moment = Moment { input: Arc::clone(&self.input), at, is_replay };
                        self.function.start(moment, workflow.random_seed()).await
                    }
                    Entry::Finished { id, at, resolution, .. } => {
                        let resolution =
                            resolution.convert(|signal| inputs::restore(signal, delivery, formats).map(Box::new))?;
                        self.operations.remove(&id);
                        let moment = Moment { input: Arc::clone(&self.input), at, is_replay };
                        let mut response = self.function.resume(moment, id, resolution).await;
                        if let Ok(commands) = &mut response {
                            Command::take_unawaited(commands, id);
                        }
                        response
                    }
                };
                match response {
                    Ok(commands) if is_new => return Ok(Ok(Some(commands))),
                    Ok(commands) => {
                        self.remember_operations(&commands);
                        check.respond(commands);
                    }
                    Err(error) if is_new || matches!(error.end, End::Transient { .. }) => return Err(error.into()),
                    Err(error) => return Ok(Err(check.failed(&describe(&error.end)))),
                }
            }
        }
        Ok(check.finish().map(|()| None))
    }

    pub(super) fn remember_operations(&mut self, commands: &[Command]) {
        for command in commands {
            match command {
                Command::Open(id, operation) => _ = self.operations.insert(*id, operation.clone()),
                Command::Abandon(id) => _ = self.operations.remove(id),
                Command::SetStatus(_) | Command::End(_) => {}
            }
        }
    }
}

pub(super) fn calls_in(commands: &[Command]) -> Vec<(OperationId, &Call)> {
    let mut calls = Vec::new();
    for command in commands {
        if let Command::Open(id, Operation::Call(call)) = command {
            calls.push((*id, call));
        }
    }
    calls
}
