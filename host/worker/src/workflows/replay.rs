//! Brings an instance of a function to the end of its journal: a new one from the start, a kept one from its position.

use std::{collections::BTreeMap, mem::take, ops::ControlFlow, sync::Arc};

use sprag_core::{
    format::FormatConfig,
    ids::Digest,
    run::End,
    workflow::{
        Command, Entry, History, JournalPosition, Mismatch, Operation, OperationId, Recipient, ReplayCheck, Resolution,
        Undos, Workflow, undo_id,
    },
};
use sprag_runtime::{
    RunInput,
    workflow::{FunctionCheckpoint, Moment, Response, Signal, WorkflowFunction},
};

use super::{
    error::{WorkflowError, describe, is_beyond_limits},
    inputs,
    records::{JournalReader, WorkflowRecords, number_entries},
};
use crate::handlers::Handler;

/// For how many of the next undos a replay saves checkpoints.
const UNDOS_PER_REPLAY: u32 = 64;

pub(super) struct Instance {
    pub(super) function: Box<dyn WorkflowFunction>,
    /// Has the start message, and the services of the current delivery.
    pub(super) input: Arc<RunInput>,
    pub(super) history: History,
    pub(super) undos: Undos,
    /// The function's response to the last entry, if the journal does not have it yet.
    pub(super) unrecorded: Option<Response>,
    /// The journal that it has seen. `None` if the instance cannot be used in another turn.
    position: Option<JournalPosition>,
    /// The steps that its last response has opened, and the undos that it has declared, until they have a checkpoint.
    new_steps: Vec<OperationId>,
    /// For each open step, the function's state after the response that opened it. An undo has its operation's.
    pub(super) checkpoints: BTreeMap<OperationId, Arc<dyn FunctionCheckpoint>>,
    /// It has got no checkpoint for some steps while it held others.
    pub(super) has_lacked_room: bool,
}

/// Whether the function's log is shown once it has passed what the journal records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose<'a> {
    Continue,
    /// Optionally with another entry at one position.
    Check(Option<&'a (u64, Entry)>),
    /// It stops after the response that opens this operation, whose try or undo has no checkpoint.
    Step(OperationId),
}

/// A break ends the replay before the end of the journal, or with the response that the journal lacks.
type Followed = Result<ControlFlow<()>, Mismatch>;

/// The inner error means that this version does not fit the journal.
pub(super) async fn replay(
    records: WorkflowRecords<'_>,
    workflow: &Workflow,
    function: Box<dyn WorkflowFunction>,
    delivery: &RunInput,
    purpose: Purpose<'_>,
) -> Result<Result<Instance, Mismatch>, WorkflowError> {
    let mut instance = Instance::new(function);
    let followed = instance.follow_all(records, workflow, delivery, purpose).await;
    // The turn decides about other arguments itself, before it tries any step, because an operator can accept them.
    let is_trial = matches!(purpose, Purpose::Check(_));
    let arguments = instance.history.argument_mismatch(workflow).filter(|_| is_trial);
    match followed.map(|fit| arguments.map_or(fit, Err)) {
        Ok(Ok(())) => Ok(Ok(instance)),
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

/// Replays a workflow whose record has its whole journal, and closes the instance. The caller compares the arguments.
pub(super) async fn replay_tail(
    formats: &FormatConfig,
    workflow: &Workflow,
    function: Box<dyn WorkflowFunction>,
    delivery: &RunInput,
) -> Result<Result<(History, Option<Response>), Mismatch>, WorkflowError> {
    let mut instance = Instance::new(function);
    let mut check = ReplayCheck::default();
    let entries = number_entries(workflow, 1, workflow.journal.tail.clone());
    let followed = instance.follow(entries, &mut check, formats, workflow, delivery, Purpose::Check(None)).await;
    instance.function.close().await;
    Ok(followed?.and_then(|_| check.finish()).map(|()| (instance.history, instance.unrecorded)))
}

impl Instance {
    pub(super) fn new(function: Box<dyn WorkflowFunction>) -> Self {
        Self {
            function,
            input: Arc::default(),
            history: History::default(),
            undos: Undos::default(),
            unrecorded: None,
            position: None,
            new_steps: Vec::new(),
            checkpoints: BTreeMap::new(),
            has_lacked_room: false,
        }
    }

    /// Whether it would respond to further outcomes exactly as a replay would.
    pub(super) fn can_continue(&self) -> bool {
        self.undos.has_function_ended() || self.function.can_continue()
    }

    /// Notes that the instance has seen all of this journal.
    pub(super) fn set_position(&mut self, workflow: &Workflow) {
        self.position = Some(JournalPosition::of(workflow));
        self.checkpoints.retain(|id, _| needs_checkpoint(*id, workflow));
    }

    /// Gives a checkpoint to the steps of the last response that can still be tried.
    pub(super) async fn save_checkpoint(&mut self, workflow: &Workflow) -> Result<(), WorkflowError> {
        let mut steps = take(&mut self.new_steps);
        steps.retain(|id| needs_checkpoint(*id, workflow));
        if steps.is_empty() {
            return Ok(());
        }
        match self.function.checkpoint().await? {
            Some(checkpoint) => self.checkpoints.extend(steps.into_iter().map(|id| (id, Arc::clone(&checkpoint)))),
            None => self.has_lacked_room |= !self.checkpoints.is_empty(),
        }
        Ok(())
    }

    /// Precedes the outcome of operation `id`, after which the function's memory no longer serves the other steps.
    pub(super) async fn prepare_outcome(&mut self, id: OperationId, workflow: &Workflow) -> Result<(), WorkflowError> {
        self.new_steps.retain(|other| *other != id);
        self.checkpoints.remove(&id);
        self.save_checkpoint(workflow).await
    }

    /// Responds to the outcome that has this position in the journal.
    pub(super) async fn resume(
        &mut self,
        moment: Moment,
        id: OperationId,
        resolution: Resolution<Signal>,
        position: u64,
        workflow: &Workflow,
    ) -> Response {
        self.new_steps.clear();
        match self.undos.route(id, resolution, workflow.has_function_ended_by(position)) {
            Recipient::Host(response) => Ok(response?),
            Recipient::Function(id, resolution) => {
                let commands = self.function.resume(moment, id, resolution).await?;
                self.take_response(commands, workflow)
            }
        }
    }

    fn take_response(&mut self, commands: Vec<Command>, workflow: &Workflow) -> Response {
        self.new_steps.extend(commands.iter().filter_map(|command| match command {
            Command::Open(id, Operation::Step { .. }) => Some(*id),
            Command::DeclareUndo(id) => Some(undo_id(*id)),
            _ => None,
        }));
        Ok(self.undos.follow(commands, workflow)?)
    }

    /// Brings a kept instance to the end of the journal. `None` if that takes a replay from the start.
    pub(super) async fn catch_up(
        mut self,
        records: WorkflowRecords<'_>,
        workflow: &Workflow,
        delivery: &RunInput,
    ) -> Result<Option<Self>, WorkflowError> {
        self.input = Arc::new(inputs::for_delivery(&self.input, delivery));
        if self.follow_rest(records, workflow, delivery).await? {
            return Ok(Some(self));
        }
        self.function.close().await;
        Ok(None)
    }

    async fn follow_rest(
        &mut self,
        records: WorkflowRecords<'_>,
        workflow: &Workflow,
        delivery: &RunInput,
    ) -> Result<bool, WorkflowError> {
        let Some(position) = self.position.take().filter(|_| self.can_continue()) else { return Ok(false) };
        let Some(entries) = records.entries_after(workflow, position.entries).await? else { return Ok(false) };
        if !position.leads_to(&entries, workflow) {
            return Ok(false);
        }
        let mut check = ReplayCheck::default();
        let entries = (position.entries + 1..).zip(entries).collect();
        match self.follow(entries, &mut check, &records.0.formats, workflow, delivery, Purpose::Continue).await? {
            Ok(ControlFlow::Break(())) => {}
            Ok(ControlFlow::Continue(())) if check.finish().is_ok() => {}
            _ => return Ok(false),
        }
        Ok(self.can_continue())
    }

    async fn follow_all(
        &mut self,
        records: WorkflowRecords<'_>,
        workflow: &Workflow,
        delivery: &RunInput,
        purpose: Purpose<'_>,
    ) -> Result<Result<(), Mismatch>, WorkflowError> {
        let mut reader = JournalReader::new(records, workflow);
        let mut check = ReplayCheck::default();
        while let Some(entries) = reader.next().await? {
            match self.follow(entries, &mut check, &records.0.formats, workflow, delivery, purpose).await? {
                Ok(ControlFlow::Continue(())) => {}
                ended => return Ok(ended.map(drop)),
            }
        }
        Ok(check.finish())
    }

    async fn follow(
        &mut self,
        entries: Vec<(u64, Entry)>,
        check: &mut ReplayCheck,
        formats: &FormatConfig,
        workflow: &Workflow,
        delivery: &RunInput,
        purpose: Purpose<'_>,
    ) -> Result<Followed, WorkflowError> {
        for (position, entry) in entries {
            let entry = match purpose {
                Purpose::Check(Some((replaced, other))) if *replaced == position => other.clone(),
                _ => entry,
            };
            if let Err(mismatch) = check.entry(&entry) {
                return Ok(Err(mismatch));
            }
            let is_new = workflow.journal.is_behind && position == workflow.journal.entries;
            match (purpose, &entry) {
                (Purpose::Step(id), Entry::Finished { .. }) if self.history.operation(id).is_some() => {
                    return Ok(Ok(ControlFlow::Break(())));
                }
                (Purpose::Continue, Entry::Finished { id, .. }) => self.prepare_outcome(*id, workflow).await?,
                _ => {}
            }
            self.history.note_entry(position, &entry);
            let is_replay = !is_new || purpose != Purpose::Continue || workflow.is_draining;
            let response = match entry {
                Entry::Opened { .. } | Entry::Abandoned { .. } | Entry::Cancelled { .. } => continue,
                Entry::Started { at, message } => {
                    self.input = Arc::new(inputs::restore(&message, delivery, formats)?);
                    let moment = Moment { input: Arc::clone(&self.input), at, is_replay };
                    if !workflow.restricts_random_bytes {
                        self.function.allow_random_bytes();
                    }
                    let response = self.function.start(moment, workflow.random_seed()).await;
                    response.and_then(|commands| self.take_response(commands, workflow))
                }
                Entry::Finished { id, at, resolution, .. } => {
                    let resolution =
                        resolution.convert(|signal| inputs::restore(signal, delivery, formats).map(Box::new))?;
                    let moment = Moment { input: Arc::clone(&self.input), at, is_replay };
                    self.resume(moment, id, resolution, position, workflow).await
                }
            };
            match response {
                Err(error) if matches!(error.end, End::Transient { .. }) => return Err(error.into()),
                response if is_new => {
                    self.unrecorded = Some(response);
                    return Ok(Ok(ControlFlow::Break(())));
                }
                Ok(commands) => {
                    self.history.note_commands(&commands);
                    check.respond(commands);
                }
                Err(error) if is_beyond_limits(&error) => return Err(WorkflowError::ReplayLimit(describe(&error.end))),
                Err(error) => return Ok(Err(check.failed(&describe(&error.end)))),
            }
        }
        Ok(Ok(ControlFlow::Continue(())))
    }
}

fn needs_checkpoint(id: OperationId, workflow: &Workflow) -> bool {
    workflow.step(id).is_some() || workflow.is_about_to_undo(id, UNDOS_PER_REPLAY)
}

/// The instance that a workflow keeps between its turns.
#[derive(Default)]
pub(super) struct IdleInstance {
    /// The component's digest, and the [`WorkflowFunction::load_id`].
    origin: Option<(Digest, usize)>,
    pub(super) instance: Option<Instance>,
}

fn origin_of(handler: &dyn Handler) -> Option<(Digest, usize)> {
    handler.workflow_function().map(|function| (handler.digest(), function.load_id()))
}

impl IdleInstance {
    /// Closes the instance unless it is this handler's.
    pub(super) fn switch_to(&mut self, handler: &dyn Handler) {
        let origin = origin_of(handler);
        if std::mem::replace(&mut self.origin, origin) != origin {
            self.close();
        }
    }

    /// Whether this is the load that the workflow has last run on.
    pub(super) fn is_of(&self, handler: &dyn Handler) -> bool {
        self.origin == origin_of(handler)
    }

    /// Does not delay the turn's commit.
    pub(super) fn close(&mut self) {
        if let Some(instance) = self.instance.take() {
            tokio::spawn(instance.function.close());
        }
    }
}
