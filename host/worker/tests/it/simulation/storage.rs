//! Reads the broker and the store without faults, for the checks and for the operator's decisions.

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::{
    effect::HistoryLine,
    ids::SequenceNumber,
    message::{Body, Message},
    outcome::Outcome,
    session_state::SessionState,
};
use sprag_embedded::Engine;
use sprag_store::{
    Store,
    query::{EventFilter, EventRow, Page},
};
use sprag_transport::{EntityMonitor as _, MessageBrowser as _, Part, Peeked};

use super::trace::Trace;
use crate::world::{ENDPOINT, SOURCE};

/// More than a plan can produce of anything.
const ALL: u32 = 10_000;
pub(super) const READABLE: &str = "the storage has no faults here";

#[derive(Clone)]
pub(super) struct Storage {
    pub(super) broker: Engine,
    pub(super) store: Arc<dyn Store>,
    /// The broker from which a connector fills `broker`.
    pub(super) upstream: Option<Engine>,
}

impl Storage {
    /// The broker that producers send to.
    pub(super) fn entry(&self) -> &Engine {
        self.upstream.as_ref().unwrap_or(&self.broker)
    }

    pub(super) async fn upstream_backlog(&self) -> Option<String> {
        let queue = self.upstream.as_ref()?.describe(&SOURCE.into()).await.expect(READABLE);
        (queue.active + queue.dead_letters > 0).then(|| format!("the connector has left messages: {queue:?}"))
    }

    pub(super) async fn events(&self) -> Vec<EventRow> {
        self.store.events(&EventFilter::default(), &Page::default()).await.expect(READABLE).items
    }

    pub(super) async fn history(&self, event: &str) -> Vec<HistoryLine> {
        self.store.history(&ENDPOINT.into(), &event.into()).await.expect(READABLE)
    }

    pub(super) async fn state(&self) -> BTreeMap<String, String> {
        let rows = self.store.state_scan(&ENDPOINT.into(), "", None, ALL).await.expect(READABLE);
        rows.into_iter().map(|(key, row)| (key, String::from_utf8_lossy(&row.value).into_owned())).collect()
    }

    pub(super) async fn peek(&self, entity: &str, part: Part) -> Vec<Peeked> {
        self.broker.peek(&entity.into(), part, None, SequenceNumber(0), ALL as usize).await.expect(READABLE)
    }

    /// Describes the first waiting message or blocked session that it finds.
    pub(super) async fn backlog(&self) -> Option<String> {
        let source = self.broker.describe(&SOURCE.into()).await.expect(READABLE);
        if source.active + source.scheduled + source.parked > 0 {
            let counts = format!("{} active, {} scheduled, {} parked", source.active, source.scheduled, source.parked);
            return Some(format!("the source has messages: {counts}"));
        }
        if let Ok(parking) = self.broker.describe(&format!("{SOURCE}.deferred").into()).await
            && parking.active > 0
        {
            return Some(format!("{} messages are parked", parking.active));
        }
        if source.requires_session {
            for session in self.broker.sessions(&SOURCE.into(), None, 100).await.expect(READABLE) {
                let state = SessionState::from_bytes(session.state.as_deref()).expect("the state is valid");
                if state.block.is_some() {
                    return Some(format!("session {} is blocked: {state:?}", session.session));
                }
            }
        }
        let outbox = self.store.outbox_size().await.expect(READABLE);
        let unsent: u64 = outbox.iter().map(|(_, size)| size.waiting + size.poison).sum();
        (unsent > 0).then(|| format!("{unsent} messages are in the outbox"))
    }

    /// Adds the product's view to the trace of a failure.
    pub(super) async fn log_histories(&self, trace: &Trace) {
        for row in self.events().await {
            let event = row.outcome.event_id.as_str();
            let describe = |line: &HistoryLine| {
                format!("{:.3} {:?} {}", trace.seconds_at(line.at), line.kind, line.outcome.map_or("", Outcome::name))
            };
            let lines: Vec<_> = self.history(event).await.iter().map(describe).collect();
            trace.log("history", format_args!("{event} is {}: {}", row.outcome.outcome.name(), lines.join(", ")));
        }
    }
}

pub(crate) fn body_text(message: &Message) -> String {
    let Body::Data(body) = &message.body else { panic!("the simulation sends only data") };
    String::from_utf8_lossy(body).into_owned()
}
