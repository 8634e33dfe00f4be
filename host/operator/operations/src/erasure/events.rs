//! A session's events, and the records that only an event leads to.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use sprag_api::Result;
use sprag_core::{
    call,
    effect::{Effect, HistoryLine},
    ids::{EndpointName, EventId, MessageId, SessionId},
    workflow::keys,
};
use sprag_engine::{Caused, Selection};
use sprag_store::{
    Question, Store,
    query::{EventFilter, EventRow, Page},
};

use super::{Job, state::delete_keys};

impl Job<'_> {
    /// `visited` has the endpoints whose state is done. Events can also lead to one that this host does not serve.
    pub(super) async fn visit_events(
        &mut self,
        store: &dyn Store,
        session: &SessionId,
        visited: &mut BTreeSet<EndpointName>,
    ) -> Result<()> {
        let filter = EventFilter { session: Some(session.clone()), ..EventFilter::default() };
        let mut page = Page { after: None, limit: 1_000 };
        loop {
            let listing = store.events(&filter, &page).await?;
            let mut by_endpoint = BTreeMap::<_, Vec<_>>::new();
            for row in listing.items.into_iter().filter(|row| self.selection.covers_endpoint(&row.endpoint)) {
                by_endpoint.entry(row.endpoint.clone()).or_default().push(row);
            }
            for (endpoint, rows) in by_endpoint {
                if visited.insert(endpoint.clone()) {
                    self.visit_state(store, &endpoint).await?;
                }
                self.visit_batch(store, &endpoint, &rows).await?;
            }
            page.after = listing.next;
            if page.after.is_none() {
                return Ok(());
            }
        }
    }

    async fn visit_batch(&mut self, store: &dyn Store, endpoint: &EndpointName, rows: &[EventRow]) -> Result<()> {
        let mut replies = Selection { sources: self.selection.sources.clone(), ..Selection::default() };
        let mut calls = BTreeSet::new();
        let mut decisions = Vec::new();
        for EventRow { outcome, has_message, .. } in rows {
            let event = &outcome.event_id;
            let history = store.history(endpoint, event).await?;
            for line in &history {
                self.add_published(endpoint, line, &mut replies).await?;
            }

            let on_nimbus_topology = Some(sprag_core::identity::decision_id(event));
            let own = [&outcome.message_id, &outcome.source_id, &on_nimbus_topology];
            let ids = history.iter().map(|line| &line.message_id).chain(own);
            for id in BTreeSet::from_iter(ids.flatten()) {
                calls.extend(find_call(store, endpoint, event, id).await?);
                decisions.extend(has_decision_with_data(store, endpoint, event, id).await?.then(|| id.clone()));
            }

            let has_recording = *has_message && store.recording(endpoint, event).await?.is_some();
            let counts = &mut self.report.counts;
            counts.history_entries += history.len() as u64;
            counts.logs += history.iter().filter_map(|line| line.published.as_ref()?.log.as_ref()).count() as u64;
            counts.stored_messages += u64::from(*has_message);
            counts.recordings += u64::from(has_recording);
        }

        let events = Vec::from_iter(rows.iter().map(|row| row.outcome.event_id.clone()));
        let counts = &mut self.report.counts;
        counts.events += events.len() as u64;
        self.call_answers.extend(calls.iter().map(|key| (endpoint.clone(), key.clone())));
        counts.decisions += decisions.len() as u64;
        if !self.erases {
            return if replies.caused.is_empty() { Ok(()) } else { self.count_queues(&replies, &events).await };
        }
        if !replies.caused.is_empty() {
            self.empty_queues(&replies, &events).await?;
        }
        if !calls.is_empty() {
            let keys = calls.into_iter().flat_map(|record| [call::acceptance::key(&record), record]);
            delete_keys(store, endpoint, keys.collect()).await?;
        }
        if !decisions.is_empty() {
            store.decisions_done(endpoint, &decisions).await?;
        }
        Ok(store.erase_events(endpoint, &events).await?)
    }

    /// Selects what a run published beyond the erased sessions, and notes the sessions that keep such messages.
    async fn add_published(
        &mut self,
        endpoint: &EndpointName,
        line: &HistoryLine,
        replies: &mut Selection,
    ) -> Result<()> {
        let Some(published) = &line.published else { return Ok(()) };
        self.unlisted += u64::from(published.count).saturating_sub(published.first.len() as u64);
        let engine = self.directory.transports().first();
        let is_remote = self
            .directory
            .endpoint(endpoint)
            .is_ok_and(|it| engine.is_none_or(|engine| !Arc::ptr_eq(engine, &it.transport)));
        for message in &published.first {
            if self.selection.has_session(message.session.as_ref()) && self.selection.covers(&message.entity) {
                continue;
            }
            // The calling workflow needs its answer, also at an endpoint that only other hosts serve.
            let is_answer = message.message_id.as_ref().is_some_and(|id| keys::slot_in(id.as_str()).is_some());
            // An endpoint may read it there, so it also stays in the outbox.
            let is_for_other_broker = self.directory.endpoint(endpoint).is_ok_and(|it| {
                it.destinations
                    .resolve(&message.entity)
                    .is_ok_and(|found| found.prefix.is_some() && found.stored_name() == message.entity)
            });
            let is_needed = is_answer || is_for_other_broker;
            let mut is_kept = is_remote || is_needed || self.selection.reaches_endpoint(&message.entity);
            if !is_kept && let Some(id) = &message.message_id {
                // It may have been forwarded to an endpoint, or read by one that only other hosts serve.
                let events = self.directory.stores().find_events(id.as_str()).await?;
                is_kept = events.iter().any(|(_, row)| row.outcome.session == message.session);
            }
            if is_kept {
                *self.related.entry((message.entity.clone(), message.session.clone())).or_default() += 1;
            }
            let caused = Caused { session: message.session.clone(), parent: line.message_id.clone() };
            replies.caused.extend(message.message_id.clone().filter(|_| !is_needed).map(|id| (id, caused)));
        }
        Ok(())
    }
}

/// The key of the call record that this event has under the message id, if there is one.
async fn find_call(
    store: &dyn Store,
    endpoint: &EndpointName,
    event: &EventId,
    id: &MessageId,
) -> Result<Option<String>> {
    let key = call::key(id.as_str());
    let Some(stored) = store.state_get(endpoint, &key).await? else { return Ok(None) };
    // A message of another session can have used the same id.
    let is_of_another = call::Record::decode(&stored.value).is_ok_and(|record| record.event_id != *event);
    Ok((!is_of_another).then_some(key))
}

/// A decision that only records ids and completes its message stays: with a separate inbox, it is what keeps the
/// redelivery from running.
async fn has_decision_with_data(
    store: &dyn Store,
    endpoint: &EndpointName,
    event_id: &EventId,
    id: &MessageId,
) -> Result<bool> {
    let query = Question { endpoint, message_id: Some(id), source_id: None, event_id, inbox: false, outcome: false };
    let has_data = |effect: &Effect| match effect {
        Effect::Enqueue(_) | Effect::Park { .. } | Effect::DeadLetter { .. } => true,
        Effect::SetState(state) => !state.is_idle(),
        Effect::Store(_) | Effect::CancelScheduled(_) | Effect::Complete => false,
    };
    Ok(store.check(query).await?.decision.is_some_and(|decision| decision.rest.iter().any(has_data)))
}
