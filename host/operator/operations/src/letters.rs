//! Lists, replays and drops dead letters.
//!
//! A dead-lettered event's ids are final, so its endpoint would discard the requeued message as a duplicate (P2). Its
//! replay is therefore a resubmission of the event's latest message. The dead letter is removed only after the
//! resubmission is accepted, so a crash in between loses nothing. Other messages are requeued unchanged.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::try_join_all;
use sprag_api::{
    Caller, Cancellation, DeadLetters, DropDeadLetters, Error, EventAction, LetterFilter, Page, PlaceFilter,
    ReplayDeadLetters, Result, view,
};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EntityName, EventId, SequenceNumber},
    machine,
    message::MessageType,
    outcome::Outcome,
    seal::Seal,
    session_state::SessionState,
};
use sprag_endpoints::{
    AuditWriter, EndpointDirectory, MessageMasking,
    dead_letters::{BATCH_SIZE, DeadLetterQueue, DeadLetterSelection},
};
use sprag_macros::async_trait;
use sprag_store::NewAction;
use sprag_transport::{DeadLetterAction, Peeked, SEARCH_LIMIT};
use sprag_worker::{EndpointConfig, calls, dead_letters, signal::Signals};

use crate::{
    draft::Draft,
    event_letters::{self, Dropper, LetterIndex},
    labels::Labeller,
    listings,
    outcome_rules::check_state,
    queues::{QueueService, matches_filter},
    race::{RaceGuard, Snapshots},
    reason::needs_reason,
    recovery::callees::answer_dead_letter,
};

/// The suffix of a dead-letter queue's address.
const DEAD_LETTERS: &str = "/$DeadLetterQueue";
const TRANSFER: &str = "/$Transfer";
const VERB: &str = "dead-letters-replay";
const DROP_VERB: &str = "dead-letters-drop";

/// How one dead letter is replayed.
enum ReplayPlan {
    /// It returns to its entity unchanged.
    Requeue,
    Resubmit(Box<NewAction>),
    /// It remains a dead letter, for this reason.
    Keep(String),
}

pub(crate) struct DeadLetterService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
    pub(crate) signals: Signals,
    pub(crate) queues: Arc<QueueService>,
}

#[async_trait]
impl DeadLetters for DeadLetterService {
    async fn dead_letters(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::DeadLetter>> {
        let part = sprag_api::Part::DeadLetters;
        self.queues
            .peek_places(&filter, true, part, page, usize::MAX, |entity, endpoint, label, mut peeked| {
                if let Some(text) = &mut peeked.dead_letter_description {
                    self.masking.mask_description(&peeked.message, text);
                }
                Some(view::DeadLetter {
                    entity: entity.clone(),
                    endpoint: endpoint.cloned(),
                    sequence_number: peeked.sequence,
                    event_id: label.event_id,
                    message_id: peeked.message.message_id.clone(),
                    event_type: label.event_type,
                    session: peeked.message.session_id.clone(),
                    reason: peeked.dead_letter_reason,
                    description_summary: peeked
                        .dead_letter_description
                        .as_deref()
                        .map(sprag_core::error_summary::summary),
                    description: peeked.dead_letter_description,
                    delivery_count: peeked.delivery_count,
                    enqueued_at: peeked.enqueued_at.into(),
                    dead_at: peeked.moved_at.map(Into::into),
                })
            })
            .await
    }

    async fn replay_dead_letters(&self, request: ReplayDeadLetters, caller: &Caller) -> Result<view::Replayed> {
        let entity = &request.entity;
        let sequences = &request.sequence_numbers[..];
        let caller = &caller.because(request.reason);
        let entity = &owner_of(entity);
        let transport = &**self.directory.transport_of(entity).await?;
        let queue = DeadLetterQueue { transport, entity, cancellation: &caller.cancellation };
        let endpoint = self.directory.reader_of(entity);
        let (selected, selection) = self.select(&queue, sequences, request.filter, request.dry_run).await?;
        if request.dry_run {
            return Ok(view::Replayed { count: selected.items.len() as u64, selection, ..view::Replayed::default() });
        }
        let mut progress = ReplayProgress::default();
        let result = self.replay(&queue, selected, caller, &mut progress).await;
        let ReplayProgress { requeued, actions, kept_reasons } = progress;
        let resubmitted = actions.len() as u64;
        let count = requeued + resubmitted;
        if count == 0 {
            result.clone()?;
        }
        let left = kept_reasons.len() as u64;
        let why_left = kept_reasons.into_iter().next();
        match &why_left {
            Some(why) if count == 0 => {
                let entity = entity.as_str();
                return Err(Error::Conflict(format!(
                    "nothing was replayed from the dead letters of {entity:?}: {why}"
                )));
            }
            None if count == 0 && !sequences.is_empty() => {
                return Err(Error::NotFound(format!("none of these is a dead letter of {:?}", entity.as_str())));
            }
            _ => {}
        }
        let name = endpoint.map(|endpoint| &endpoint.name);
        // Resubmissions were audited together with their actions.
        let audit_error = match resubmitted > 0 && requeued == 0 {
            true => None,
            false => self.audit.record_done(name, caller, VERB, entity.to_string(), None, requeued).await.audit_error,
        };
        match result {
            Ok(()) => Ok(view::Replayed { count, left, why_left, selection, actions, audit_error }),
            Err(error) => Err(partly_done(error, "replayed", count, audit_error)),
        }
    }

    async fn drop_dead_letters(&self, request: DropDeadLetters, caller: &Caller) -> Result<view::Dropped> {
        let entity = &request.entity;
        let sequences = &request.sequence_numbers[..];
        needs_reason("dropping dead letters", Some(&request.reason))?;
        let transport = &**self.directory.transport_of(entity).await?;
        let queue = DeadLetterQueue { transport, entity, cancellation: &caller.cancellation };
        let (selected, selection) = self.select(&queue, sequences, request.filter, request.dry_run).await?;
        if request.dry_run {
            return Ok(view::Dropped { count: selected.items.len() as u64, selection, audit_error: None });
        }
        let mut count = 0;
        let dropper = Dropper { name: &caller.name, reason: &request.reason, at: self.directory.now() };
        let result = self.remove(&queue, &selected, &dropper, &mut count).await;
        if count == 0 {
            result.clone()?;
            if !sequences.is_empty() {
                return Err(Error::NotFound(format!("none of these is a dead letter of {:?}", entity.as_str())));
            }
        }
        let endpoint = self.directory.reader_of(&owner_of(entity)).map(|endpoint| endpoint.name.clone());
        let target = match sequences {
            [one] => format!("{entity}#{one}"),
            _ => entity.to_string(),
        };
        let done =
            self.audit.record_done(endpoint.as_ref(), caller, DROP_VERB, target, Some(request.reason), count).await;
        match result {
            Ok(()) => Ok(view::Dropped { count, selection, audit_error: done.audit_error }),
            Err(error) => Err(partly_done(error, "dropped", count, done.audit_error)),
        }
    }
}

impl DeadLetterService {
    /// The requested dead letters that exist, or without such numbers, all that match the filter.
    async fn select(
        &self,
        queue: &DeadLetterQueue<'_>,
        requested: &[SequenceNumber],
        filter: LetterFilter,
        is_dry_run: bool,
    ) -> Result<(DeadLetterSelection, view::SelectedLetters)> {
        let selected = if requested.is_empty() {
            let LetterFilter { session, event_type, since, until } = filter;
            let filter = PlaceFilter { event_type, since, until, ..PlaceFilter::default() };
            let labeller = Labeller::new(&self.seal, queue.entity, self.directory.reader_of(&owner_of(queue.entity)));
            let is_wanted = |letter: &Peeked| {
                (session.is_none() || session == letter.message.session_id)
                    && matches_filter(&filter, &labeller, letter)
            };
            queue.select(&is_wanted).await?
        } else if filter == LetterFilter::default() {
            let mut wanted = BTreeSet::from_iter(requested.iter().copied());
            let mut items = BTreeSet::new();
            while let Some(letters) = queue.next(&mut wanted).await? {
                items.extend(letters.iter().map(|letter| letter.sequence));
            }
            DeadLetterSelection { items, is_complete: true }
        } else {
            return Err(Error::Invalid("a filter applies only to `all`".to_owned()));
        };
        if !selected.is_complete && selected.items.is_empty() {
            return Err(Error::Conflict(format!(
                "one request covers the first {SEARCH_LIMIT} dead letters of a remote broker, and none of them matches \
                 the filter; name the sequence numbers instead"
            )));
        }
        let missing = requested.iter().copied().filter(|number| !selected.items.contains(number)).collect();
        let sequence_numbers = if is_dry_run { selected.items.iter().copied().collect() } else { Vec::new() };
        Ok((selected, view::SelectedLetters { sequence_numbers, missing }))
    }

    async fn remove(
        &self,
        queue: &DeadLetterQueue<'_>,
        selected: &DeadLetterSelection,
        dropper: &Dropper<'_>,
        count: &mut u64,
    ) -> Result<()> {
        // The events come first, so that an interrupted request can be repeated.
        if let Some(endpoint) = self.directory.reader_of(&owner_of(queue.entity)) {
            self.resolve_events(endpoint, queue, &selected.items, dropper).await?;
        }
        for numbers in Vec::from_iter(selected.items.iter().copied()).chunks(BATCH_SIZE) {
            queue.take(numbers, DeadLetterAction::Remove, count).await?;
        }
        check_complete(selected)
    }

    /// Skips the events that lose their last dead letter, and gives workflows the final answers to their calls.
    async fn resolve_events(
        &self,
        endpoint: &EndpointConfig,
        queue: &DeadLetterQueue<'_>,
        numbers: &BTreeSet<SequenceNumber>,
        dropper: &Dropper<'_>,
    ) -> Result<()> {
        let mut events = BTreeMap::new();
        let mut remaining = numbers.clone();
        while let Some(letters) = queue.next(&mut remaining).await? {
            for letter in letters {
                if let Some(arrival) = event_letters::identify(endpoint, &self.seal, &letter).await? {
                    // The watcher may not have recorded the broker's dead letter yet.
                    dead_letters::note(endpoint, &self.seal, &self.signals, dropper.at, letter.clone(), false).await?;
                    events.insert(arrival.event_id.clone(), arrival.source_id().cloned());
                }
                if endpoint.transport.call_support().is_some() {
                    answer_dead_letter(endpoint, &letter.message, dropper.at).await?;
                }
            }
        }
        if events.is_empty() {
            return Ok(());
        }
        let mut events = Vec::from_iter(events);
        let index = LetterIndex::read(endpoint, &self.seal).await?;
        let others = index.letters_of(endpoint, &self.seal, &events, numbers).await?;
        let with_other_letters = others.events();
        events.retain(|(event, _)| !with_other_letters.contains(event));
        for batch in events.chunks(BATCH_SIZE) {
            // Concurrent writes share a commit.
            let skips =
                Vec::from_iter(batch.iter().map(|(event, _)| event_letters::skip_dropped(endpoint, event, dropper)));
            try_join_all(skips).await?;
        }
        Ok(())
    }

    async fn replay(
        &self,
        queue: &DeadLetterQueue<'_>,
        mut selected: DeadLetterSelection,
        caller: &Caller,
        progress: &mut ReplayProgress,
    ) -> Result<()> {
        let ReplayProgress { requeued, actions: resubmissions, kept_reasons } = progress;
        let entity = queue.entity;
        let endpoint = self.directory.reader_of(entity);
        // The address of a transfer dead-letter queue has no settings.
        let needs_session = queue.transport.settings(entity).await.is_ok_and(|it| it.requires_session);
        while let Some(letters) = queue.next(&mut selected.items).await? {
            let mut numbers = Vec::new();
            let mut actions = Vec::new();
            let guard = match endpoint {
                Some(endpoint) => {
                    Some(Snapshots::take(&self.directory, Some(&endpoint.name)).await?.at(&self.directory, endpoint)?)
                }
                None => None,
            };
            for letter in letters {
                let number = letter.sequence;
                let has_session =
                    letter.message.session_id.as_ref().is_some_and(|id| sprag_entities::check_session(id).is_ok());
                match &guard {
                    _ if needs_session && !has_session => {
                        kept_reasons.push(format!("message {number} has no valid session id; send it again with one"))
                    }
                    None => numbers.push(number),
                    Some(guard) => match self.plan_replay(guard, letter, caller).await? {
                        ReplayPlan::Requeue => numbers.push(number),
                        ReplayPlan::Resubmit(action) => actions.push((number, *action)),
                        ReplayPlan::Keep(why) => kept_reasons.push(why),
                    },
                }
            }
            if let Some(guard) = guard.as_ref().filter(|_| !actions.is_empty()) {
                let (replayed, actions): (Vec<_>, Vec<_>) = actions.into_iter().unzip();
                let count = actions.len() as u64;
                let entry = self.audit.entry(Some(&guard.endpoint.name), caller, VERB, entity.to_string(), None, count);
                let mut accepted = Vec::new();
                for (number, result) in replayed.into_iter().zip(guard.accept(actions, entry).await?) {
                    match result {
                        Ok(action) => {
                            accepted.push(number);
                            resubmissions.push(action);
                        }
                        Err(refusal) => kept_reasons.push(refusal.to_string()),
                    }
                }
                // Their events will run, so a cancellation must not leave the dead letters behind. If the removal
                // fails, a second replay finds the events resolved.
                let uncancelled = DeadLetterQueue { cancellation: &Cancellation::default(), ..*queue };
                uncancelled.take(&accepted, DeadLetterAction::Remove, &mut 0).await?;
            }
            if !numbers.is_empty() {
                queue.take(&numbers, DeadLetterAction::Replay, requeued).await?;
            }
        }
        check_complete(&selected)
    }

    async fn plan_replay(&self, guard: &RaceGuard<'_>, letter: Peeked, caller: &Caller) -> Result<ReplayPlan> {
        let endpoint = guard.endpoint;
        let arrival = dead_letters::identify(endpoint, &self.seal, &letter).await?;
        // Without sessions, an expired handoff's deadline is dead-lettered, and it carries the event's message.
        let is_deadline = arrival.kind == MessageType::HandoffExpired;
        if !dead_letters::is_of_event(&arrival) && !is_deadline {
            return Ok(ReplayPlan::Requeue);
        }
        // Record the dead letter now, or the watcher could record it after the message has been replayed.
        dead_letters::note(endpoint, &self.seal, &self.signals, self.directory.now(), letter.clone(), false).await?;
        // It may be a true duplicate whose payload differs, so only an action that names it may run it.
        if arrival.reuse.is_some() {
            let event = arrival.event_id.as_str();
            return Ok(ReplayPlan::Keep(format!(
                "another message has used the id of event {event:?}; resubmit it to run it as well, or drop its dead \
                 letter"
            )));
        }
        // The event with the call's id is another caller's. On its queue, the message is seen as a repeat.
        let call = calls::read_for(endpoint, &arrival, &SessionState::default()).await?;
        if arrival.kind == MessageType::Event && call.is_some_and(|call| machine::is_other_request(&arrival, &call)) {
            return Ok(ReplayPlan::Requeue);
        }
        let answer = dead_letters::check(endpoint, &arrival).await?;
        // The event is kept for longer than its final ids.
        let outcome = answer.outcome.map(|stored| stored.outcome);
        let event = arrival.event_id.as_str();
        if let Some(outcome) = outcome.filter(|outcome| *outcome != Outcome::DeadLettered)
            && !answer.is_final
            && arrival.kind == MessageType::Event
            && was_dead_lettered(endpoint, &arrival.event_id).await?
        {
            // On its queue, the message would no longer be recognised.
            let outcome = outcome.name();
            return Ok(ReplayPlan::Keep(format!(
                "event {event:?} has been resubmitted and is {outcome}; drop its dead letter"
            )));
        }
        if outcome != Some(Outcome::DeadLettered) && (is_deadline || !answer.is_final) {
            return Ok(ReplayPlan::Requeue);
        }
        let (_, row) = match listings::find(&self.directory, event, Some(&endpoint.name)).await {
            Err(Error::NotFound(_)) => {
                return Ok(ReplayPlan::Keep(format!("event {event:?} is resolved and is being purged")));
            }
            found => found?,
        };
        let carries_action = arrival.kind == MessageType::Resubmission && arrival.action.is_some();
        if carries_action && row.open_action == arrival.action {
            return Ok(ReplayPlan::Requeue);
        }
        if row.open_action.is_none() && matches!(row.outcome.outcome, Outcome::Completed | Outcome::Skipped) {
            // The event has been resolved since, so the worker recognises the message as a duplicate.
            return Ok(ReplayPlan::Requeue);
        }
        let request = EventAction::new(ActionKind::Resubmit, event, &endpoint.name);
        match guard.check_event(&row).await.and_then(|()| check_state(&self.masking, request.kind, &row, false)) {
            Ok(()) => {
                // The dead letter can be a copy from another sender, or older than an operator's edit.
                let kept = endpoint.store.kept_message(&endpoint.name, &arrival.event_id).await?;
                let draft = Draft { guard, seal: &self.seal, row: &row, request: &request, caller };
                let action = draft.resubmit(kept.or(Some(letter.message)))?;
                Ok(ReplayPlan::Resubmit(Box::new(action)))
            }
            Err(Error::Conflict(why)) => Ok(ReplayPlan::Keep(why)),
            Err(error) => Err(error),
        }
    }
}

/// The entity whose own dead-letter queue has this address, or else the address itself.
fn owner_of(address: &EntityName) -> EntityName {
    let owner = address.as_str().strip_suffix(DEAD_LETTERS).filter(|owner| !owner.ends_with(TRANSFER));
    owner.map_or_else(|| address.clone(), EntityName::from)
}

fn check_complete(selected: &DeadLetterSelection) -> Result<()> {
    if selected.is_complete {
        return Ok(());
    }
    Err(Error::Conflict(format!(
        "one request covers the first {SEARCH_LIMIT} dead letters of a remote broker; repeat it to continue"
    )))
}

/// Adds the partial progress to an error.
fn partly_done(error: Error, verb: &str, count: u64, audit_error: Option<String>) -> Error {
    let unaudited = audit_error.map(|cause| format!("; the audit log could not be written: {cause}"));
    let text = format!("{verb} {count} of the dead letters, then stopped: {error}{}", unaudited.unwrap_or_default());
    match error {
        Error::Conflict(_) => Error::Conflict(text),
        Error::Invalid(_) => Error::Invalid(text),
        Error::Full(_) => Error::Full(text),
        _ => Error::Unavailable(text),
    }
}

#[derive(Default)]
struct ReplayProgress {
    /// Messages that were put back onto their entity.
    requeued: u64,
    /// The resubmissions of the others.
    actions: Vec<ActionId>,
    /// Why each of the others remains a dead letter.
    kept_reasons: Vec<String>,
}

async fn was_dead_lettered(endpoint: &EndpointConfig, event: &EventId) -> Result<bool> {
    let history = endpoint.store.history(&endpoint.name, event).await?;
    Ok(history.iter().any(|line| line.outcome == Some(Outcome::DeadLettered)))
}
