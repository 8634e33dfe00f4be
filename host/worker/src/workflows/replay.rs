//! Brings a new instance of a function to the end of its journal.

use std::sync::Arc;

use sprag_core::{
    run::End,
    workflow::{Command, Entry, History, Mismatch, ReplayCheck, Workflow},
};
use sprag_runtime::{
    RunInput,
    workflow::{Moment, Response, WorkflowFunction},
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
    pub(super) history: History,
    /// The function's response to the last entry, if the journal does not have it yet.
    pub(super) unrecorded: Option<Response>,
}

/// Whether the function's log is shown once it has passed what the journal records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose<'a> {
    Continue,
    /// Optionally with another entry at one position.
    Check(Option<&'a (u64, Entry)>),
}

/// The inner error means that this version does not fit the journal.
pub(super) async fn replay(
    records: WorkflowRecords<'_>,
    workflow: &Workflow,
    function: Box<dyn WorkflowFunction>,
    delivery: &RunInput,
    purpose: Purpose<'_>,
) -> Result<Result<Instance, Mismatch>, WorkflowError> {
    let mut instance = Instance { function, input: Arc::default(), history: History::default(), unrecorded: None };
    match instance.follow(records, workflow, delivery, purpose).await {
        Ok(Ok(unrecorded)) => Ok(Ok(Instance { unrecorded, ..instance })),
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
        purpose: Purpose<'_>,
    ) -> Result<Result<Option<Response>, Mismatch>, WorkflowError> {
        let formats = &records.0.formats;
        let mut reader = JournalReader::new(records, workflow);
        let mut check = ReplayCheck::default();
        while let Some(entries) = reader.next().await? {
            for (position, entry) in entries {
                let entry = match purpose {
                    Purpose::Check(Some((replaced, other))) if *replaced == position => other.clone(),
                    _ => entry,
                };
                self.history.note_entry(position, &entry);
                if let Err(mismatch) = check.entry(&entry) {
                    return Ok(Err(mismatch));
                }
                let is_new = workflow.journal.is_behind && position == workflow.journal.entries;
                let is_replay = !is_new || purpose != Purpose::Continue;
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
                        let moment = Moment { input: Arc::clone(&self.input), at, is_replay };
                        let mut response = self.function.resume(moment, id, resolution).await;
                        if let Ok(commands) = &mut response {
                            Command::take_unawaited(commands, id);
                        }
                        response
                    }
                };
                match response {
                    Err(error) if matches!(error.end, End::Transient { .. }) => return Err(error.into()),
                    response if is_new => return Ok(Ok(Some(response))),
                    Ok(commands) => {
                        self.history.note_commands(&commands);
                        check.respond(commands);
                    }
                    Err(error) => return Ok(Err(check.failed(&describe(&error.end)))),
                }
            }
        }
        Ok(check.finish().map(|()| None))
    }
}
