//! Recognises the messages of workflows, and reads the records that they concern.

use std::sync::Arc;

use sprag_core::{
    format,
    ids::{Digest, EventType, SessionId},
    machine::{self, Arrival, Known},
    message::{MessageType, Origin},
    outcome::Outcome,
    run::End,
    session_state::SessionState,
    time::Timestamp,
    workflow::{
        CANCEL_TYPE, Definition, Repair, StoredWorkflow, Trigger, Workflow,
        control::{Control, RejectedSignal, WakeRepair},
        keys, kind,
    },
};
use sprag_store::Error;

use super::{
    inputs,
    messages::Recipient,
    prefetch::PrefetchedRecords,
    services::WorkflowServices,
    tries::{ClaimTries, woken_record},
    turn::{PlannedTurn, Role, StartRole},
};
use crate::handlers::{self, Resolved};

/// What a delivery has to do with workflows.
pub(crate) struct WorkflowFacts {
    /// As they were read. The commit is conditional on those that it changes.
    pub(crate) records: Arc<[StoredWorkflow]>,
    /// The first record is that of the delivery's [`machine::workflow_slot`], or the one whose wake it carries.
    has_slot: bool,
    /// Runs in place of the handler that claims the message's type.
    pub(crate) turn: Option<PlannedTurn>,
}

impl WorkflowFacts {
    /// For [`machine::Known::workflow`].
    pub(crate) fn decided(&self) -> Option<&StoredWorkflow> {
        self.records.first().filter(|_| self.has_slot)
    }

    /// Whether the delivery is a signal that no running workflow receives.
    pub(crate) fn is_early_signal(&self) -> bool {
        self.turn.as_ref().is_some_and(|turn| matches!(turn.role, Role::Signal(_))) && !self.has_running()
    }

    /// Whether the delivery is a cancellation that the host, and not the function, would discard.
    pub(crate) fn is_refusable(&self, arrival: &Arrival) -> bool {
        let role = self.turn.as_ref().map(|turn| &turn.role);
        // A workflow cancels its callees whether or not they have ended.
        matches!(role, Some(Role::Cancel | Role::Ended(_))) && !arrival.message.is_for_workflow()
    }

    fn has_running(&self) -> bool {
        self.records.iter().any(|stored| stored.workflow.as_ref().is_some_and(Workflow::is_running))
    }
}

/// Whether [`route`] is needed. It does no I/O. At an endpoint without workflows, only a workflow's messages need it.
pub(crate) fn may_concern(
    services: &WorkflowServices,
    arrival: &Arrival,
    state: &SessionState,
    handler: &Resolved,
) -> bool {
    let is_cancellation = arrival.event_type.as_str() == CANCEL_TYPE;
    // Only a handler that claims its type can get a cancellation, and never one from a calling workflow.
    let may_be_ordinary = matches!(handler, Resolved::Handler(_)) && !arrival.message.is_for_workflow();
    let is_addressed = matches!(Control::of(&arrival.message), Some(Control::Operator { .. } | Control::Rejected(_)));
    if machine::workflow_slot(arrival, state).is_some() || is_addressed || (is_cancellation && !may_be_ordinary) {
        return true;
    }
    let own = own_definitions(handler);
    let stored = services.handlers.stored_workflows(&services.config.name);
    if own.is_empty() && stored.is_none() {
        return false;
    }
    if is_cancellation {
        return true;
    }
    let names = handlers::names(&services.config.formats, arrival);
    let takes = |it: &Definition| names.iter().any(|name| *name == it.event_type || it.receives.contains(name));
    own.iter().chain(stored.iter().flat_map(|stored| stored.iter())).any(takes)
}

/// Whether a message is malformed, and has the type of a signal that starts no workflow.
pub(crate) fn is_unreadable_signal(services: &WorkflowServices, arrival: &Arrival) -> bool {
    if arrival.decoded.malformed.is_none() {
        return false;
    }
    let names = handlers::names(&services.config.formats, arrival);
    let handler = services.handlers.resolve(&services.config.name, &names);
    let own = own_definitions(&handler);
    let stored = services.handlers.stored_workflows(&services.config.name);
    let receives = |it: &Definition| names.iter().any(|name| it.receives.contains(name));
    let is_start = own.iter().any(|it| names.contains(&it.event_type));
    !is_start && own.iter().chain(stored.iter().flat_map(|stored| stored.iter())).any(receives)
}

fn own_definitions(handler: &Resolved) -> &[Definition] {
    match handler {
        Resolved::Handler(handler) => handler.workflows(),
        Resolved::Nobody | Resolved::NotReady => &[],
    }
}

/// Whether this is a wake that would be parked behind another message, while only this claim has its steps' results.
pub(crate) fn must_pass_block(step_tries: &ClaimTries, arrival: &Arrival, state: &SessionState) -> bool {
    let blocker = state.block.as_ref().map(|it| &it.event_id).or(state.backoff.as_ref().map(|it| &it.event_id));
    blocker.is_some_and(|blocker| *blocker != arrival.event_id)
        && arrival.kind == MessageType::Event
        && arrival.origin == Origin::Main
        && woken_record(&arrival.message).is_some_and(|key| step_tries.is_pending_for(&key))
}

/// `selected` is the handler that claims the delivery's type. With `passes_block`, a turn only stores the outcomes of
/// running steps.
pub(crate) async fn route(
    services: &Arc<WorkflowServices>,
    step_tries: &Arc<ClaimTries>,
    arrival: &Arrival,
    known: &Known<'_>,
    selected: &Resolved,
    prefetched: &PrefetchedRecords,
    passes_block: bool,
) -> Result<WorkflowFacts, Error> {
    let state = known.state;
    let control = Control::of(&arrival.message);
    let may_run = match arrival.kind {
        MessageType::Event => state.block.is_none(),
        kind => matches!(kind, MessageType::Retry | MessageType::Resubmission),
    };
    let is_for_slot = !may_run || control.as_ref().is_some_and(Control::is_for_slot);
    let slot = machine::workflow_slot(arrival, state).filter(|_| is_for_slot);
    let session = arrival.session.as_ref().filter(|_| services.unsupported.is_none());
    let mut records = Vec::new();
    if let (Some(session), Some(slot)) = (session, slot) {
        records.push(prefetched.read(services, keys::record(session, slot)).await?);
    }
    if let Some(session) = session.filter(|_| records.is_empty()) {
        records.extend(find_carried(services, arrival, known, selected, session).await?);
    }
    let has_slot = !records.is_empty();
    if records.iter().filter_map(|stored| stored.workflow.as_ref()).any(|it| it.is_carried_by(&arrival.event_id)) {
        return Ok(WorkflowFacts { records: records.into(), has_slot, turn: None });
    }
    if passes_block {
        match records.first_mut().and_then(|stored| stored.workflow.as_mut()).filter(|it| it.has_running_steps()) {
            Some(workflow) => workflow.is_draining = true,
            None => return Ok(WorkflowFacts { records: records.into(), has_slot, turn: None }),
        }
    }
    if !matches!(control, Some(Control::Wake { .. })) {
        step_tries.note_input();
    }
    // A cancellation may be parked too, or may have started the drain. A wake that backs off keeps its count of tries.
    let backs_off_alone = state.parked <= 1
        && state.backoff.as_ref().is_some_and(|backoff| backoff.event_id == arrival.event_id && backoff.failures > 0);
    let must_requeue = arrival.kind == MessageType::Event && arrival.origin == Origin::Parked && !backs_off_alone;
    let is_running = records.iter().any(|stored| stored.workflow.as_ref().is_some_and(Workflow::is_running));
    let role = match (control, session) {
        _ if !may_run || arrival.decoded.malformed.is_some() => None,
        // It must stay repairable, because its workflow continues once the configuration is restored.
        (Some(control), None) if control.is_for_slot() => Some(unavailable(services)),
        (Some(Control::Wake { .. }), _) if must_requeue && is_running => Some(Role::ParkedWake),
        (Some(Control::Wake { repair, is_requested, .. }), _) => {
            Some(Role::Wake(trigger_of(arrival, repair, is_requested)))
        }
        (Some(Control::Answer { failure, .. }), _) => Some(Role::Answer(failure)),
        (Some(Control::Withdrawal), _) => Some(Role::Withdrawal),
        (Some(Control::RetryNow { wake }), _) => Some(Role::RetryNow { wake }),
        // Its resubmission, which may have a corrected body, is a signal again.
        (Some(Control::Rejected(rejection)), _) if arrival.kind == MessageType::Event => {
            Some(Role::Ended(End::DeadLetter { reason: rejection.failure.kind, text: rejection.failure.text }))
        }
        (Some(Control::Operator { .. }), None) => Some(unavailable(services)),
        (Some(Control::Operator { workflow, started_at }), Some(session)) => {
            let stored = services.records().read(keys::record(session, &keys::slot(&workflow))).await?;
            let role = role_of_operators_message(arrival, &stored, started_at);
            records = vec![stored];
            Some(role)
        }
        (_, session) if arrival.event_type.as_str() == CANCEL_TYPE => {
            if let Some(session) = session {
                records = services.records().of_session(session).await?;
            }
            Some(Role::Cancel)
        }
        (_, session) => {
            let message = Ordinary { services, arrival, known, selected, prefetched };
            message.role(session, &mut records).await?
        }
    };
    let facts = WorkflowFacts { records: records.into(), has_slot, turn: None };
    let Some(role) = role else { return Ok(facts) };
    let pinned = facts.records.iter().find_map(|stored| stored.workflow.as_ref()?.version.as_ref());
    let (name, digest) = match (selected, pinned) {
        (Resolved::Handler(handler), _) if !has_slot => (handler.name().clone(), handler.digest()),
        (_, Some(version)) => (version.handler.clone(), Digest::parse(&version.digest).unwrap_or(Digest([0; 32]))),
        (_, None) => ("workflows".into(), Digest([0; 32])),
    };
    let turn = PlannedTurn {
        services: Arc::clone(services),
        step_tries: Arc::clone(step_tries),
        records: Arc::clone(&facts.records),
        role,
        event_id: arrival.event_id.clone(),
        name,
        digest,
        is_first_delivery: machine::may_run_ahead(arrival, state) && known.host_ended == 0,
        can_carry_wake: can_carry_wake(services, arrival),
        saved: None.into(),
        is_cancelled: false.into(),
    };
    Ok(WorkflowFacts { turn: Some(turn), ..facts })
}

/// After a crash, the message must still be there, and must still count: a timer ends with its first commit.
fn can_carry_wake(services: &WorkflowServices, arrival: &Arrival) -> bool {
    let (config, message) = (&services.config, &arrival.message);
    let has_no_default_ttl =
        || config.transport.step_support().is_some_and(|it| matches!(it.has_default_ttl(&config.source), Ok(false)));
    message.time_to_live.is_none() && !message.is_timer() && (message.is_for_workflow() || has_no_default_ttl())
}

/// The workflow that this message has started, if that turn was interrupted after a save.
async fn find_carried(
    services: &WorkflowServices,
    arrival: &Arrival,
    known: &Known<'_>,
    selected: &Resolved,
    session: &SessionId,
) -> Result<Option<StoredWorkflow>, Error> {
    if known.answer.outcome.as_ref().is_none_or(|stored| stored.outcome != Outcome::Completed) {
        return Ok(None);
    }
    let stored = services.handlers.stored_workflows(&services.config.name);
    let definitions = || own_definitions(selected).iter().chain(stored.iter().flat_map(|stored| stored.iter()));
    for name in handlers::names(&services.config.formats, arrival) {
        if definitions().any(|definition| definition.event_type == name) {
            let record = services.records().read(keys::record(session, &keys::slot(&name))).await?;
            if record.workflow.as_ref().is_some_and(|workflow| workflow.is_carried_by(&arrival.event_id)) {
                return Ok(Some(record));
            }
        }
    }
    Ok(None)
}

fn trigger_of(wake: &Arrival, repair: Option<WakeRepair>, is_requested: bool) -> Trigger {
    match wake.kind {
        MessageType::Resubmission => {
            let repair = match repair {
                Some(WakeRepair::Steps { steps }) => return Trigger::Resubmission(Some(Repair::Steps(steps))),
                Some(WakeRepair::Signal(repair)) => Some(repair),
                None => None,
            };
            let is_dropped = repair.as_ref().is_some_and(|repair| repair.is_dropped);
            let payload =
                inputs::data_of(&wake.message).filter(|it| !is_dropped && (repair.is_some() || !it.body.0.is_empty()));
            let event_id = repair.map(|repair| repair.event_id);
            Trigger::Resubmission((is_dropped || payload.is_some()).then_some(Repair::Signal { event_id, payload }))
        }
        MessageType::Retry if is_requested => Trigger::Resubmission(None),
        _ => Trigger::Wake,
    }
}

fn not_received(text: impl Into<String>) -> Role {
    Role::Ended(End::DeadLetter { reason: kind::NOT_RECEIVED.to_owned(), text: text.into() })
}

fn role_of_operators_message(arrival: &Arrival, stored: &StoredWorkflow, started_at: Timestamp) -> Role {
    const ENDED: &str = "the workflow that the operator selected has ended meanwhile";
    // The resubmission of its dead letter is for the workflow that runs now.
    let is_selected =
        |it: &&Workflow| it.is_running() && (it.started_at == started_at || arrival.kind == MessageType::Resubmission);
    let workflow = stored.workflow.as_ref().filter(is_selected);
    if arrival.event_type.as_str() == CANCEL_TYPE {
        return if workflow.is_some() { Role::Cancel } else { Role::Ended(End::Discard { reason: ENDED.to_owned() }) };
    }
    let Some(workflow) = workflow else { return not_received(ENDED) };
    match workflow.signal_in(std::slice::from_ref(&arrival.event_type)) {
        Some(signal) => Role::Signal(vec![Recipient { workflow: workflow.event_type.clone(), signal: signal.clone() }]),
        None => not_received("the workflow has moved to a version that does not receive this signal"),
    }
}

/// A message from an application or a handler.
struct Ordinary<'a> {
    services: &'a WorkflowServices,
    arrival: &'a Arrival,
    known: &'a Known<'a>,
    selected: &'a Resolved,
    prefetched: &'a PrefetchedRecords,
}

impl Ordinary<'_> {
    /// A message starts a workflow unless a running one receives it. A signal that no running workflow receives is kept
    /// for those that may still start. `None` leaves the message to its plain handler.
    async fn role(
        &self,
        session: Option<&SessionId>,
        records: &mut Vec<StoredWorkflow>,
    ) -> Result<Option<Role>, Error> {
        let config = &self.services.config;
        let names = handlers::names(&config.formats, self.arrival);
        let own = own_definitions(self.selected);
        let only = RejectedSignal::of(&self.arrival.message).map(|signal| signal.workflow);
        let is_allowed = |workflow: &EventType| only.as_ref().is_none_or(|only| only == workflow);
        let started =
            names.iter().filter(|name| is_allowed(name)).find_map(|name| own.iter().find(|it| it.event_type == *name));
        let signal_of = |definition: &Definition| names.iter().find(|name| definition.receives.contains(name));
        let Some(session) = session else {
            let is_workflows = started.is_some() || own.iter().any(|definition| signal_of(definition).is_some());
            return Ok(is_workflows.then(|| unavailable(self.services)));
        };
        let stored = self.services.handlers.stored_workflows(&config.name);
        let known = own.iter().chain(stored.iter().flat_map(|stored| stored.iter()));
        let mut types: Vec<&EventType> = known.filter(|it| signal_of(it).is_some()).map(|it| &it.event_type).collect();
        types.retain(|workflow| is_allowed(workflow));
        types.sort();
        types.dedup();

        let mut running = Vec::new();
        let mut others = Vec::new();
        for event_type in types {
            let record = self.read(session, event_type).await?;
            let own_signal = own.iter().find(|definition| definition.event_type == *event_type).and_then(signal_of);
            let recipient = |signal: &EventType| Recipient { workflow: event_type.clone(), signal: signal.clone() };
            match (record.workflow.as_ref().and_then(|workflow| workflow.signal_in(&names)), own_signal) {
                (Some(signal), _) => running.push((record, recipient(signal))),
                (None, Some(signal)) => others.push((record, recipient(signal))),
                (None, None) => {}
            }
        }
        if running.is_empty() {
            if let (Some(definition), Resolved::Handler(handler)) = (started, self.selected) {
                records.push(self.read(session, &definition.event_type).await?);
                return Ok(Some(Role::Start(Box::new(StartRole {
                    handler: Arc::clone(handler),
                    event_type: definition.event_type.clone(),
                    payload_digest: self.payload_digest(),
                    is_repeated: self.known.answer.outcome.as_ref().is_some_and(|it| it.outcome == Outcome::Completed),
                    caller: self.known.call.and_then(|call| machine::workflow_caller(self.arrival, call)),
                    limit_key: config.limiter.as_ref().and_then(|it| it.key_of(&self.arrival.message, &config.formats)),
                }))));
            }
            if others.is_empty() {
                return Ok(
                    only.map(|workflow| not_received(format!("workflow {workflow} no longer receives this type")))
                );
            }
        }
        let first_other = others.first().map(|(_, recipient)| recipient.workflow.clone());
        // A signal for an ended workflow must not reach the next one, nor may a start become its own workflow's signal.
        others.retain(|(record, recipient)| {
            !record.workflow.as_ref().is_some_and(Workflow::has_ended) && recipient.signal != recipient.workflow
        });
        let recipients = if running.is_empty() { others } else { running };
        if recipients.is_empty() {
            return Ok(
                first_other.map(|workflow| not_received(format!("workflow {workflow} has ended in this session")))
            );
        }
        let (concerned, recipients): (Vec<_>, Vec<_>) = recipients.into_iter().unzip();
        *records = concerned;
        Ok(Some(Role::Signal(recipients)))
    }

    /// A retry or a resubmission has the digest that is stored with its event.
    fn payload_digest(&self) -> Option<i64> {
        if !format::has_stable_payload(&self.arrival.message, &self.services.config.formats) {
            return None;
        }
        self.arrival.payload_digest().or_else(|| self.known.answer.owner.as_ref()?.payload_digest)
    }

    async fn read(&self, session: &SessionId, event_type: &EventType) -> Result<StoredWorkflow, Error> {
        self.prefetched.read(self.services, keys::record(session, &keys::slot(event_type))).await
    }
}

fn unavailable(services: &WorkflowServices) -> Role {
    let text = services.unsupported.unwrap_or("a workflow's messages need a session");
    Role::Ended(End::failed(kind::UNAVAILABLE, text))
}
