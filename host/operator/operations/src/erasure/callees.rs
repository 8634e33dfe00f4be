//! Finds the sessions of the workflows that a session has called.

use std::collections::BTreeSet;

use sprag_api::Result;
use sprag_core::{ids::SessionId, workflow::keys};
use sprag_endpoints::EndpointDirectory;
use sprag_worker::{
    handlers::{Handlers, Resolved},
    workflows::WorkflowRecords,
};

use crate::sent_messages::{SentMessage, SentMessages};

/// The first level is `requested`, and each further one has what the one before it has called. No session is in two.
pub(super) async fn find_levels(
    directory: &EndpointDirectory,
    handlers: &dyn Handlers,
    requested: &BTreeSet<SessionId>,
) -> Result<Vec<BTreeSet<SessionId>>> {
    let mut levels = Vec::new();
    let mut seen = requested.clone();
    let mut level = requested.clone();
    while !level.is_empty() {
        let mut next = BTreeSet::new();
        for session in &level {
            next.extend(called_by(directory, handlers, session).await?);
        }
        next.retain(|session| seen.insert(session.clone()));
        levels.push(std::mem::replace(&mut level, next));
    }
    Ok(levels)
}

async fn called_by(
    directory: &EndpointDirectory,
    handlers: &dyn Handlers,
    session: &SessionId,
) -> Result<BTreeSet<SessionId>> {
    let mut called = BTreeSet::new();
    let mut sent = SentMessages::new(session);
    for endpoint in directory.endpoints().iter().filter(|endpoint| endpoint.is_atomic()) {
        let prefix = keys::callees_of(session);
        for (key, _) in endpoint.store.state_scan(&endpoint.name, &prefix, None, u32::MAX).await? {
            called.insert(key[prefix.len()..].into());
        }
        for stored in WorkflowRecords(endpoint).of_session(session).await? {
            if let Some(workflow) = &stored.workflow {
                sent.add_calls(endpoint, workflow).await?;
            }
        }
    }
    sent.add_published(directory, None, usize::MAX).await?;
    for call in sent.messages.into_iter().filter(|message| message.is_call) {
        if !called.contains(&call.session) && is_for_workflow(directory, handlers, &call).await? {
            called.insert(call.session);
        }
    }
    Ok(called)
}

/// The session of a plain handler, such as that of a warehouse, usually has the data of many callers.
async fn is_for_workflow(directory: &EndpointDirectory, handlers: &dyn Handlers, call: &SentMessage) -> Result<bool> {
    let Some(endpoint) = directory.reader_of(&call.entity) else { return Ok(false) };
    if let Resolved::Handler(handler) = handlers.resolve(&endpoint.name, std::slice::from_ref(&call.event_type))
        && handler.workflows().iter().any(|definition| definition.event_type == call.event_type)
    {
        return Ok(true);
    }
    let key = keys::record(&call.session, &keys::slot(&call.event_type));
    Ok(endpoint.store.state_get(&endpoint.name, &key).await?.is_some())
}
