//! The sessions that a session has published to or called, with their failures.

use std::collections::{BTreeSet, HashMap};

use sprag_api::{
    Result,
    view::{LinkedSession, SessionDetail},
};
use sprag_core::{
    effect::Published,
    ids::{MessageId, SessionId},
    outcome::Outcome,
};
use sprag_store::query::EventRow;

use super::failures::FailureReader;
use crate::sent_messages::{SentMessage, SentMessages, open_calls};

/// As many as a workflow can have open calls.
const MAX_SESSIONS: usize = 1_000;

#[derive(Default)]
struct Links {
    /// In the order in which they were found, each with the ids of its messages.
    sessions: Vec<(LinkedSession, BTreeSet<MessageId>)>,
    indexes: HashMap<SessionId, usize>,
}

impl Links {
    fn add(&mut self, message: SentMessage, via: Option<&SessionId>) {
        let index = *self.indexes.entry(message.session.clone()).or_insert(self.sessions.len());
        if index == self.sessions.len() {
            let linked = LinkedSession {
                session: message.session,
                via: via.cloned(),
                entities: Vec::new(),
                types: Vec::new(),
                messages: 0,
                calls: 0,
                workflows: Vec::new(),
                failures: Vec::new(),
            };
            self.sessions.push((linked, BTreeSet::new()));
        }
        let (linked, ids) = &mut self.sessions[index];
        linked.messages += 1;
        linked.calls += u64::from(message.is_call);
        if !linked.entities.contains(&message.entity) {
            linked.entities.push(message.entity);
        }
        if !linked.types.contains(&message.event_type) {
            linked.types.push(message.event_type);
        }
        ids.extend(message.id);
    }
}

/// Also follows the open calls of the linked sessions' workflows, because the session may be waiting for those.
pub(super) async fn add(reader: &FailureReader<'_>, sent: SentMessages, detail: &mut SessionDetail) -> Result<()> {
    if sent.unlisted > 0 {
        let most = Published::MOST;
        detail.notes.push(format!("Linked sessions cover only the first {most} messages that one run has published."));
    }
    let mut links = Links::default();
    sent.messages.into_iter().for_each(|message| links.add(message, None));
    let mut index = 0;
    while index < links.sessions.len().min(MAX_SESSIONS) {
        let (linked, ids) = &mut links.sessions[index];
        // A session that many orders share has the dead letters of all of them, but its block holds up each.
        let is_ours = |row: &EventRow| row.outcome.source_id.as_ref().is_some_and(|id| ids.contains(id));
        let found = reader.read(&linked.session, |row| row.outcome.outcome == Outcome::Failed || is_ours(row)).await?;
        detail.waiting.extend(found.failures.iter().cloned());
        detail.notes.extend(found.note);
        linked.failures = found.failures;
        linked.workflows = found.lines;
        let via = linked.session.clone();
        for call in found.stored.iter().flat_map(|(_, workflow)| open_calls(workflow)) {
            if call.session != detail.session && call.session != via {
                links.add(call, Some(&via));
            }
        }
        index += 1;
    }
    if links.sessions.len() > MAX_SESSIONS {
        detail.notes.push(format!("{MAX_SESSIONS} of {} linked sessions were read.", links.sessions.len()));
    }
    detail.linked = links.sessions.into_iter().take(MAX_SESSIONS).map(|(linked, _)| linked).collect();
    detail.linked.sort_by_key(|linked| linked.failures.is_empty());
    Ok(())
}
