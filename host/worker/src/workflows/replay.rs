//! Brings an instance of a function to the end of its journal: a new one from the start, a kept one from its position.

use std::{ops::ControlFlow, sync::Arc};

use sprag_core::{
    format::FormatConfig,
    ids::Digest,
    run::End,
    workflow::{Entry, History, JournalPosition, Mismatch, OperationId, ReplayCheck, Workflow},
};
use sprag_runtime::{
    RunInput,
    workflow::{Moment, Response, WorkflowFunction},
};

use super::{
    error::{WorkflowError, describe},
    inputs,
    records::{JournalReader, WorkflowRecords, number_entries},
};
use crate::handlers::Handler;

pub(super) struct Instance {
    pub(super) function: Box<dyn WorkflowFunction>,
    /// Has the start message, and the services of the current delivery.
    pub(super) input: Arc<RunInput>,
    pub(super) history: History,
    /// The function's response to the last entry, if the journal does not have it yet.
    pub(super) unrecorded: Option<Response>,
    /// How many entries it has seen.
    pub(super) seen: u64,
    /// A journal that is known to begin with those. `None` if the instance cannot be used in another turn.
    pub(super) position: Option<JournalPosition>,
}

/// Whether the function's log is shown once it has passed what the journal records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose<'a> {
    Continue,
    /// Optionally with another entry at one position.
    Check(Option<&'a (u64, Entry)>),
    /// It can stop early, at a point where this step is open.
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
    fn new(function: Box<dyn WorkflowFunction>) -> Self {
        Self { function, input: Arc::default(), history: History::default(), unrecorded: None, seen: 0, position: None }
    }

    /// Notes that the instance has seen all of this journal.
    pub(super) fn set_position(&mut self, workflow: &Workflow) {
        self.seen = workflow.journal.entries;
        self.position = Some(JournalPosition::of(workflow));
    }

    /// Makes a kept instance fit for the purpose. `None` if that takes a replay from the start.
    pub(super) async fn catch_up(
        mut self,
        records: WorkflowRecords<'_>,
        workflow: &Workflow,
        delivery: &RunInput,
        purpose: Purpose<'_>,
    ) -> Result<Option<Self>, WorkflowError> {
        self.input = Arc::new(inputs::for_delivery(&self.input, delivery));
        if self.follow_rest(records, workflow, delivery, purpose).await? {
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
        purpose: Purpose<'_>,
    ) -> Result<bool, WorkflowError> {
        let Some(position) = self.position.take() else { return Ok(false) };
        // Every try sees the variables as they were after the step's opening.
        let has_step = matches!(purpose, Purpose::Step(id) if self.history.has_just_opened(id));
        if !self.function.can_continue() {
            return Ok(false);
        }
        let known = if has_step { position.entries } else { self.seen };
        let Some(entries) = records.entries_after(workflow, known).await? else { return Ok(false) };
        let unverified = entries.get((position.entries - known) as usize..);
        if !unverified.is_some_and(|later| position.leads_to(later, workflow)) {
            return Ok(false);
        }
        if has_step {
            self.position = Some(JournalPosition::of(workflow));
            return Ok(true);
        }
        let mut check = ReplayCheck::default();
        let entries = (known + 1..).zip(entries).collect();
        match self.follow(entries, &mut check, &records.0.formats, workflow, delivery, purpose).await? {
            Ok(ControlFlow::Break(())) => {}
            Ok(ControlFlow::Continue(())) if check.finish().is_ok() => self.set_position(workflow),
            _ => return Ok(false),
        }
        Ok(self.function.can_continue()
            && match purpose {
                Purpose::Step(id) => self.history.has_just_opened(id),
                Purpose::Continue | Purpose::Check(_) => true,
            })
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
        self.set_position(workflow);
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
            if let (Purpose::Step(id), Entry::Finished { .. }) = (purpose, &entry)
                && self.history.operation(id).is_some()
                && (is_new || workflow.step(id).is_some())
            {
                self.seen = position - 1;
                // A catch-up does not skip retracted entries.
                let can_catch_up = workflow.journal.retracted.range(position..).next().is_none();
                self.position = can_catch_up.then(|| JournalPosition::of(workflow));
                return Ok(Ok(ControlFlow::Break(())));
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
                    self.function.start(moment, workflow.random_seed()).await
                }
                Entry::Finished { id, at, resolution, .. } => {
                    let resolution =
                        resolution.convert(|signal| inputs::restore(signal, delivery, formats).map(Box::new))?;
                    let moment = Moment { input: Arc::clone(&self.input), at, is_replay };
                    self.function.resume(moment, id, resolution).await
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
                Err(error) => return Ok(Err(check.failed(&describe(&error.end)))),
            }
        }
        Ok(Ok(ControlFlow::Continue(())))
    }
}

/// A workflow's instances that nothing is using. They all belong to one load of one version.
#[derive(Default)]
pub(super) struct IdleInstances {
    pub(super) origin: Option<Origin>,
    pub(super) instances: Vec<Instance>,
}

/// A component's digest and its [`WorkflowFunction::load_id`].
pub(super) type Origin = (Digest, usize);

impl IdleInstances {
    /// Closes the instances unless they are this handler's.
    pub(super) fn switch_to(&mut self, handler: &dyn Handler) {
        let origin = handler.workflow_function().map(|function| (handler.digest(), function.load_id()));
        if std::mem::replace(&mut self.origin, origin) != origin {
            self.truncate(0);
        }
    }

    /// The one that needs the fewest entries to continue the function.
    pub(super) fn take_latest(&mut self) -> Option<Instance> {
        let usable = self.instances.iter().enumerate().filter(|(_, it)| it.function.can_continue());
        let (index, _) = usable.max_by_key(|(_, it)| it.seen)?;
        Some(self.instances.remove(index))
    }

    /// One that has not gone past the point at which it can try this step.
    pub(super) fn take_for_step(&mut self, id: OperationId) -> Option<Instance> {
        let is_usable = |it: &Instance| it.history.operation(id).is_none() || it.history.has_just_opened(id);
        let index = self.instances.iter().rposition(is_usable)?;
        Some(self.instances.remove(index))
    }

    /// Closes all but the first `count`, without delaying the turn's commit.
    pub(super) fn truncate(&mut self, count: usize) {
        for instance in self.instances.split_off(count.min(self.instances.len())) {
            tokio::spawn(instance.function.close());
        }
    }
}
