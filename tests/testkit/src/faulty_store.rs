//! A store wrapper whose calls fail on demand.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    action::Action,
    effect::{HistoryLine, OutcomeWrite, StoreWrite},
    ids::{ActionId, EndpointName, EventId, LeaseOwner, MessageId, SessionId},
    message::Message,
    time::Timestamp,
};
use sprag_store::{
    ActionRefused, Answer, ClaimFilter, Error, EventPurge, NewAction, Outbox, OutboxRow, Purge, Queries, Question,
    Records, Retention, Sql, Store, Try, Versioned, Written,
    lease::{Leased, Leases},
    memory::MemoryStore,
    query,
    race::ActionSnapshot,
};

use crate::faults::Faults;

/// Kinds of calls that a test can make fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Call {
    Check,
    Fence,
    CloseClaim,
    Write,
    DecisionDone,
    State,
    Purge,
    Acquire,
    Renew,
    Release,
    Outbox,
    Actions,
    Listing,
}

/// Runs around every call of a [`FaultyStore`], so that it can delay or fail the call on either side of its effect.
#[async_trait::async_trait]
pub trait Interceptor: Send + Sync {
    /// An error fails the call without an effect.
    async fn before(&self, call: Call) -> Result<Reply, Error>;

    async fn after(&self);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    Deliver,
    /// The call takes effect, and its caller gets an error.
    Lose,
}

impl dyn Interceptor {
    pub async fn intercept<T>(&self, call: Call, work: impl Future<Output = T>) -> Result<T, Error> {
        let reply = self.before(call).await?;
        let result = work.await;
        self.after().await;
        match reply {
            Reply::Deliver => Ok(result),
            Reply::Lose => Err(Error::Unavailable("the reply was lost".to_owned())),
        }
    }
}

pub struct FaultyStore {
    inner: Arc<dyn Store>,
    faults: Faults<Call, Error>,
    interceptor: Option<Arc<dyn Interceptor>>,
}

impl FaultyStore {
    pub fn new(inner: Arc<dyn Store>) -> Self {
        Self { inner, faults: Faults::default(), interceptor: None }
    }

    pub fn with_interceptor(self, interceptor: Arc<dyn Interceptor>) -> Self {
        Self { interceptor: Some(interceptor), ..self }
    }

    pub fn in_memory() -> Self {
        Self::new(Arc::new(MemoryStore::new()))
    }

    pub fn faults(&self) -> &Faults<Call, Error> {
        &self.faults
    }

    fn inner(&self) -> &dyn Store {
        &*self.inner
    }

    fn inner_leases(&self) -> &dyn Leases {
        self.inner.leases().expect("leases are offered only if the inner store has them")
    }
}

/// Implements each listed method as a fault check followed by the same call on `$target`.
macro_rules! delegate {
    ($trait:ident to $target:ident { $($extra:tt)* } $($call:ident $name:ident($($arg:ident: $type:ty),*) -> $ok:ty;)*) => {
        #[async_trait::async_trait]
        impl $trait for FaultyStore {
            $($extra)*
            $(async fn $name(&self, $($arg: $type),*) -> Result<$ok, Error> {
                self.faults.enter(Call::$call)?;
                let work = self.$target().$name($($arg),*);
                match &self.interceptor {
                    Some(interceptor) => interceptor.intercept(Call::$call, work).await?,
                    None => work.await,
                }
            })*
        }
    };
}

delegate! {
    Records to inner {
        fn sql(&self) -> Option<&dyn Sql> { self.inner.sql() }
        fn has_separate_inbox(&self) -> bool { self.inner.has_separate_inbox() }
        fn leases(&self) -> Option<&dyn Leases> { self.inner.leases().and(Some(self as &dyn Leases)) }
    }
    Listing now() -> Timestamp;
    Check check(question: Question<'_>) -> Answer;
    Write write(endpoint: &EndpointName, write: StoreWrite) -> Written;
    Write write_all(endpoint: &EndpointName, writes: Vec<StoreWrite>) -> ();
    Fence fence(endpoint: &EndpointName, session: &SessionId) -> i64;
    Fence open_claim(endpoint: &EndpointName, session: &SessionId) -> sprag_store::OpenedClaim;
    CloseClaim close_claim(endpoint: &EndpointName, session: &SessionId) -> ();
    DecisionDone decisions_done(endpoint: &EndpointName, message_ids: &[MessageId]) -> ();
    State state_get(endpoint: &EndpointName, key: &str) -> Option<Versioned>;
    State state_scan(endpoint: &EndpointName, prefix: &str, after: Option<&str>, limit: u32) -> Vec<(String, Versioned)>;
}

delegate! {
    Purge to inner {}
    Purge purge_inbox(endpoint: &EndpointName, before: Timestamp, limit: u32) -> u32;
    Listing inbox_size(endpoint: &EndpointName) -> u64;
    Purge purge_tracking(keep: &Retention, limit: u32) -> u32;
    Purge purge_events(request: &EventPurge, limit: u32) -> u32;
}

delegate! {
    Outbox to inner {}
    Outbox outbox_claim_filtered(endpoints: &[EndpointName], which: Try, max: u32, lease: Duration, filter: &ClaimFilter)
        -> Vec<OutboxRow>;
    Outbox outbox_sent(ids: &[i64]) -> ();
    Outbox outbox_release(ids: &[i64]) -> ();
    Outbox outbox_failed(ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> ();
    Outbox outbox_resolve(id: i64, drop: bool) -> bool;
    Listing outbox_size() -> Vec<(EndpointName, query::OutboxSize)>;
}

delegate! {
    Queries to inner {}
    Actions create_actions(actions: Vec<NewAction>, audit: query::AuditEntry) -> Vec<Result<ActionId, ActionRefused>>;
    Actions action_snapshot() -> ActionSnapshot;
    Actions open_actions(endpoint: &EndpointName, session: &SessionId) -> Vec<Action>;
    Actions action(id: ActionId) -> Option<Action>;
    Actions action_of_key(key: &str) -> Option<ActionId>;
    Actions skip_record(endpoint: &EndpointName, seen: &OutcomeWrite, line: HistoryLine) -> bool;
    Listing events(filter: &query::EventFilter, page: &query::Page) -> query::Listing<query::EventRow>;
    Listing find_events(id: &str) -> Vec<query::EventRow>;
    Listing history(endpoint: &EndpointName, event_id: &EventId) -> Vec<HistoryLine>;
    Listing kept_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message>;
    Listing original_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message>;
    Listing recording(endpoint: &EndpointName, event_id: &EventId) -> Option<bytes::Bytes>;
    Listing failure_groups(filter: &query::EventFilter) -> Vec<query::FailureGroup>;
    Listing blocked_sessions() -> Vec<(EndpointName, u64)>;
    Listing inbox(filter: &query::InboxFilter, page: &query::Page) -> query::Listing<query::InboxRow>;
    Listing audit(filter: &query::AuditFilter, page: &query::Page) -> query::Listing<query::AuditRow>;
    Actions add_audit(entry: query::AuditEntry) -> ();
    Listing outbox(page: &query::Page) -> query::Listing<query::OutboxListRow>;
}

delegate! {
    Leases to inner_leases {}
    Acquire acquire(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> Leased;
    Renew renew(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> bool;
    Release release(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner) -> ();
}
