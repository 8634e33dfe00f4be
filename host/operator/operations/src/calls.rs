//! Sends calls and reads their answers. The worker writes the answers: see [`sprag_worker::calls`].

use std::{slice::from_mut, time::Duration};

use async_trait::async_trait;
use sprag_api::{
    Error, Result,
    call::{Answer, CallState, CallStatus, Calls, EndpointFilter, OpenCall, Reply},
    mask::HIDDEN,
};
use sprag_clock::{Backoff, Instant};
use sprag_core::{
    call::{self, Progress, Record, Ticket},
    effect::HistoryKind,
    format,
    ids::{EndpointName, EntityName, EventId, MessageId},
    message::{Message, Trace},
    outcome::Outcome,
};
use sprag_store::Question;
use sprag_transport::{CallSupport, Destination, Subscription};
use sprag_worker::{EndpointConfig, calls::read_record};

use crate::{Host, actions, race, state};

/// Commits wake the caller. These reads only cover a notification that is lost: its host crashed after the commit, or
/// a pooler does not pass it on.
const RECHECK: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

#[async_trait]
impl Calls for Host {
    async fn call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        mut message: Message,
        trace: Option<&Trace>,
    ) -> Result<Box<dyn OpenCall>> {
        actions::refuse_reserved(&message)?;
        let (nonce, given_id) = (actions::fresh_id()?, message.message_id.clone());
        let id = given_id.clone().unwrap_or_else(|| nonce.clone());
        Ticket::attach(&mut message, &id, nonce.as_str());
        let mut call = self.subscribe(entity, endpoint, is_allowed, id, Some(&message)).await?;
        call.check_id(&message)?;
        let recorded = if given_id.is_some() { call.read().await? } else { None };
        if recorded.is_none() {
            let span = actions::trace_sends(self, &call.endpoint.transport, entity, from_mut(&mut message), trace);
            let began = Instant::now();
            let sent = call.support()?.send_call(entity, &call.endpoint.name, message).await;
            sprag_worker::trace::tell(span, began.elapsed(), sent.as_ref().err());
            sent?;
        }
        call.initial = Some(recorded.unwrap_or(CallState::Waiting(CallStatus::Pending)));
        Ok(Box::new(call))
    }

    fn mask_reply(&self, reply: Reply) -> Reply {
        let view = state::masked(reply.body.clone(), &self.config.masks);
        match view.body {
            _ if view.masked.is_empty() => reply,
            Some(body) => Reply { body: body.into(), ..reply },
            None => Reply { body: HIDDEN.into(), content_type: Some("text/plain".to_owned()), ..reply },
        }
    }

    async fn open_call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        id: MessageId,
    ) -> Result<Box<dyn OpenCall>> {
        let mut call = self.subscribe(entity, endpoint, is_allowed, id, None).await?;
        call.initial = Some(call.state().await?);
        Ok(Box::new(call))
    }
}

impl Host {
    async fn subscribe(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        id: MessageId,
        message: Option<&Message>,
    ) -> Result<Subscriber> {
        let named = endpoint.map(|name| self.endpoint(name)).transpose()?;
        let support = self.transport_of(entity).await?.call_support().ok_or_else(|| {
            Error::Invalid(format!(
                "{entity} is on a remote broker, and calls need the embedded or the PostgreSQL engine; send a message \
                 with a reply-to queue instead"
            ))
        })?;
        let endpoint = self.select_endpoint(support, entity, named, is_allowed, message).await?;
        let key = call::key(id.as_str());
        Ok(Subscriber {
            subscription: support.callers().subscribe(call::notification_key(&endpoint.name, &key)),
            endpoint: endpoint.clone(),
            id,
            key,
            fingerprint: message.map(call::fingerprint),
            initial: None,
            recheck: RECHECK,
        })
    }

    /// The endpoint whose answer counts. Refuses a message that would never reach it.
    async fn select_endpoint<'h>(
        &'h self,
        support: &dyn CallSupport,
        entity: &EntityName,
        named: Option<&'h EndpointConfig>,
        is_allowed: &EndpointFilter<'_>,
        message: Option<&Message>,
    ) -> Result<&'h EndpointConfig> {
        let candidates = named.map_or(&self.config.endpoints[..], std::slice::from_ref);
        let readers = |destinations: &[Destination]| -> Vec<&'h EndpointConfig> {
            let queued = || destinations.iter().filter(|destination| destination.rejection.is_none());
            let reads = |endpoint: &&EndpointConfig| {
                endpoint.transport.call_support().is_some()
                    && is_allowed(&endpoint.name)
                    && queued().any(|it| it.entity.as_str().eq_ignore_ascii_case(endpoint.source.as_str()))
            };
            candidates.iter().filter(reads).collect()
        };
        let names = |endpoints: &[&EndpointConfig]| {
            endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect::<Vec<_>>().join(", ")
        };
        let destinations = support.destinations(entity, message).await?;
        let reached = readers(&destinations);
        match reached[..] {
            [endpoint] => return Ok(endpoint),
            [] => {}
            _ => {
                let text =
                    format!("several endpoints receive from {entity}; set `endpoint` to one of: {}", names(&reached));
                return Err(Error::Invalid(text));
            }
        }
        let reachable = readers(&support.destinations(entity, None).await?);
        let rejection = destinations.iter().find_map(|it| Some((&it.entity, it.rejection.as_ref()?)));
        Err(Error::Invalid(match (named, rejection) {
            (Some(endpoint), _) if reachable.is_empty() => {
                format!("endpoint {} reads {}, which receives nothing from {entity}", endpoint.name, endpoint.source)
            }
            (None, _) if reachable.is_empty() => {
                format!(
                    "no endpoint of this host receives from {entity}, or the token may use none, so a call would get no answer"
                )
            }
            (_, Some((entity, cause))) => format!("the message would be dead-lettered in {entity}: {cause}"),
            (_, None) => format!("the subscription filters do not route this message to {}", names(&reachable)),
        }))
    }
}

struct Subscriber {
    endpoint: EndpointConfig,
    id: MessageId,
    key: String,
    /// Of the request's type and session. `None` if it only waits.
    fingerprint: Option<String>,
    /// The state at the time of opening, until it has been returned.
    initial: Option<CallState>,
    subscription: Subscription,
    recheck: Backoff,
}

impl Subscriber {
    fn support(&self) -> Result<&dyn CallSupport> {
        let EndpointConfig { name, transport, .. } = &self.endpoint;
        transport.call_support().ok_or_else(|| Error::Invalid(format!("endpoint {name} cannot answer calls")))
    }

    /// The inbox records a call under the call's id. Under another id, a send of the same message would also run.
    fn check_id(&self, message: &Message) -> Result<()> {
        let EndpointConfig { name, inbox, formats, .. } = &self.endpoint;
        match inbox.as_ref().and_then(|_| format::decode(message, formats).deduplication_id) {
            Some(id) => Err(Error::Invalid(format!(
                "by its envelope or `id_from`, endpoint {name} knows this message as {:?}; use that as the call's `id`",
                id.as_str()
            ))),
            None => Ok(()),
        }
    }

    /// `None`: the endpoint has not seen the id.
    async fn read(&self) -> Result<Option<CallState>> {
        let record = self.read_record().await?;
        let event_id = match &record {
            None => self.id.as_str().into(),
            Some(Record { progress: Progress::Waiting(_), event_id, .. }) => event_id.clone(),
            Some(_) => return Ok(record.map(Record::into_state)),
        };
        let EndpointConfig { name, store, inbox, .. } = &self.endpoint;
        let question = Question {
            endpoint: name,
            message_id: Some(&self.id),
            source_id: None,
            event_id: &event_id,
            inbox: inbox.is_some(),
            outcome: true,
        };
        let known = store.check(question).await?;
        let is_own_event = known.owner.as_ref().is_some_and(|owner| owner.source_id.as_ref() == Some(&self.id));
        let outcome = known.outcome.as_ref().filter(|_| is_own_event).map(|stored| stored.outcome);
        let ended = match (&record, outcome) {
            (None, None) if !known.is_done() => return Ok(None),
            (None, _) | (_, Some(Outcome::Completed)) => None,
            (Some(_), Some(Outcome::Failed | Outcome::Skipped | Outcome::DeadLettered)) => {
                let Some(answer) = self.read_failure(&event_id).await? else {
                    return Ok(record.map(Record::into_state));
                };
                Some(answer)
            }
            (Some(_), _) => return Ok(record.map(Record::into_state)),
        };
        // The call's own commit may have come between the reads.
        let latest = self.read_record().await?;
        if latest.is_some() && latest != record {
            return Ok(latest.map(Record::into_state));
        }
        let answer = ended.ok_or_else(|| {
            self.conflict("a message that was not a call, or by a call whose answer is past the inbox's retention")
        })?;
        Ok(Some(CallState::Answered(answer)))
    }

    async fn read_record(&self) -> Result<Option<Record>> {
        let Some((record, _)) = read_record(&self.endpoint, &self.key).await? else { return Ok(None) };
        if self.fingerprint.as_ref().is_some_and(|own| *own != record.fingerprint) {
            return Err(self.conflict("a call with another type or session"));
        }
        Ok(Some(record))
    }

    /// The failure of an event whose retry an operator has cancelled, or whose lost message an operator has skipped.
    /// Both bypass the worker, so they do not update the record.
    async fn read_failure(&self, event_id: &EventId) -> Result<Option<Answer>> {
        let EndpointConfig { name, store, .. } = &self.endpoint;
        let row = race::find_row(&self.endpoint, event_id).await?;
        let history = store.history(name, event_id).await?;
        let line = history.iter().rfind(|line| line.kind != HistoryKind::Duplicate);
        let (Some(row), Some(line)) = (row, line) else { return Ok(None) };
        let is_by_operator = line.kind == HistoryKind::Action && line.outcome == Some(row.outcome.outcome);
        Ok(match Progress::of(&row.outcome, Some(line)) {
            Progress::Failed { failure, outcome } if is_by_operator => Some(Answer::Failed { failure, outcome }),
            _ => None,
        })
    }

    fn conflict(&self, user: &str) -> Error {
        let (id, endpoint) = (self.id.as_str(), &self.endpoint.name);
        Error::Conflict(format!("at endpoint {endpoint}, the id {id:?} was already used by {user}; use a new id"))
    }
}

#[async_trait]
impl OpenCall for Subscriber {
    fn message_id(&self) -> &MessageId {
        &self.id
    }

    fn endpoint(&self) -> &EndpointName {
        &self.endpoint.name
    }

    async fn state(&mut self) -> Result<CallState> {
        if let Some(state) = self.initial.take() {
            return Ok(state);
        }
        Ok(self.read().await?.unwrap_or(CallState::Waiting(CallStatus::Pending)))
    }

    async fn sync(&self) -> Result<()> {
        Ok(self.support()?.sync_calls().await?)
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.subscription.changed() => {}
            () = tokio::time::sleep(self.recheck.next_delay()) => {}
        }
    }
}
