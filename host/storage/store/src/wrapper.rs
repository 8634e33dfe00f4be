//! Forwarding for a store that wraps another one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use sprag_core::{
    action::Action,
    effect::HistoryLine,
    ids::{ActionId, EndpointName, EventId, SessionId},
    message::Message,
};

use crate::{
    AcceptedBatch, ActionCounts, ActionRefused, ActionTarget, ClaimFilter, Error, EventPurge, KeyedAction, NewAction,
    OpenedClaim, OutboxRow, Retention, Store, Try, Versioned,
    query::*,
    race::ActionSnapshot,
    workflows::{GroupCount, IndexedRecord, WorkflowQuery},
};

/// Provides every part of [`Store`] except [`crate::Records`] and [`crate::InboxRecords`], by forwarding.
pub trait Wrapper: Send + Sync + 'static {
    fn inner(&self) -> &dyn Store;

    /// Runs a forwarded call of the named method.
    fn around<T: Send>(
        &self,
        _method: &'static str,
        call: BoxFuture<'_, Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> + Send {
        call
    }
}

macro_rules! forward {
    ($($trait:ident { $($name:ident($($arg:ident: $type:ty),*) -> $ok:ty;)* })*) => {$(
        #[sprag_macros::async_trait]
        impl<W: Wrapper> crate::$trait for W {
            $(async fn $name(&self, $($arg: $type),*) -> Result<$ok, Error> {
                self.around(stringify!($name), self.inner().$name($($arg),*)).await
            })*
        }
    )*};
}

forward! {
    Fences {
        open_claim(endpoint: &EndpointName, session: &SessionId) -> OpenedClaim;
        close_claim(endpoint: &EndpointName, session: &SessionId) -> ();
    }
    State {
        state_get(endpoint: &EndpointName, key: &str) -> Option<Versioned>;
        state_scan(endpoint: &EndpointName, prefix: &str, after: Option<&str>, limit: u32) -> Vec<(String, Versioned)>;
    }
    Events {
        events(filter: &EventFilter, page: &Page) -> Listing<EventRow>;
        find_events(id: &str) -> Vec<EventRow>;
        history(endpoint: &EndpointName, event_id: &EventId) -> Vec<HistoryLine>;
        kept_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message>;
        original_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message>;
        recording(endpoint: &EndpointName, event_id: &EventId) -> Option<Bytes>;
        failure_groups(filter: &EventFilter) -> Vec<FailureGroup>;
        largest_groups(filter: &EventFilter, page: &GroupPage) -> Vec<FailureGroup>;
        blocked_sessions() -> Vec<(EndpointName, u64)>;
        may_have_uncompleted(session: &SessionId) -> bool;
    }
    Actions {
        create_actions(requests: Vec<NewAction>, audit: AuditEntry) -> Vec<Result<ActionId, ActionRefused>>;
        append_actions(requests: Vec<NewAction>, entry: AuditEntry, audit: Option<i64>) -> AcceptedBatch;
        action_targets(endpoint: &EndpointName, ids: &[EventId]) -> Vec<ActionTarget>;
        actions_of_keys(keys: &[String]) -> Vec<Option<KeyedAction>>;
        action_counts(audit: i64) -> ActionCounts;
        action_snapshot() -> ActionSnapshot;
        open_actions(endpoint: &EndpointName, session: &SessionId) -> Vec<Action>;
        action(id: ActionId) -> Option<Action>;
        action_of_key(key: &str) -> Option<ActionId>;
        audit(filter: &AuditFilter, page: &Page) -> Listing<AuditRow>;
        add_audit(entry: AuditEntry) -> ();
    }
    Outbox {
        outbox_claim_filtered(endpoints: &[EndpointName], which: Try, max: u32, lease: Duration, filter: &ClaimFilter)
            -> Vec<OutboxRow>;
        outbox_sent(ids: &[i64]) -> ();
        outbox_extend(ids: &[i64], lease: Duration) -> ();
        outbox_release(ids: &[i64]) -> ();
        outbox_failed(ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> ();
        outbox_resolve(id: i64, discard: bool) -> bool;
        outbox_size() -> Vec<(EndpointName, OutboxSize)>;
        outbox(page: &Page) -> Listing<OutboxListRow>;
    }
    Erase {
        erase_events(endpoint: &EndpointName, ids: &[EventId]) -> ();
        recordings(scope: RecordingScope, page: &Page) -> Listing<RecordingRow>;
        find_call_records(endpoint: &EndpointName, owners: &[String]) -> Option<Vec<String>>;
        erase_recordings(endpoint: &EndpointName, ids: &[EventId]) -> ();
        count_actions(session: &SessionId, endpoints: &[EndpointName]) -> u64;
        erase_actions(session: &SessionId, endpoints: &[EndpointName]) -> u64;
        erase_outbox(ids: &[i64]) -> u64;
    }
    WorkflowIndex {
        workflow_groups(query: &WorkflowQuery) -> Vec<GroupCount>;
        workflow_records(query: &WorkflowQuery, page: &Page) -> Listing<IndexedRecord>;
        maintain_workflow_index() -> ();
    }
    Purge {
        purge_tracking(keep: &Retention, limit: u32) -> u32;
        purge_events(request: &EventPurge, limit: u32) -> u32;
    }
}
