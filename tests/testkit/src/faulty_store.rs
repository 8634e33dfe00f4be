//! A store wrapper whose calls fail on demand.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use sprag_core::{
    effect::StoreWrite,
    ids::{EndpointName, LeaseOwner, MessageId},
    time::Timestamp,
};
use sprag_store::{
    Answer, Error, InboxRecords, Question, Records, Sql, Store, Written,
    lease::{Leased, Leases},
    memory::MemoryStore,
    query,
    wrapper::Wrapper,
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
#[sprag_macros::async_trait]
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

    async fn run<T: Send>(&self, call: Call, work: BoxFuture<'_, Result<T, Error>>) -> Result<T, Error> {
        self.faults.enter(call)?;
        match &self.interceptor {
            Some(interceptor) => interceptor.intercept(call, work).await?,
            None => work.await,
        }
    }

    fn inner_leases(&self) -> &dyn Leases {
        self.inner.leases().expect("leases are offered only if the inner store has them")
    }
}

impl Wrapper for FaultyStore {
    fn inner(&self) -> &dyn Store {
        &*self.inner
    }

    async fn around<T: Send>(&self, method: &'static str, work: BoxFuture<'_, Result<T, Error>>) -> Result<T, Error> {
        let call = match method {
            "open_claim" => Call::Fence,
            "close_claim" => Call::CloseClaim,
            "state_get" | "state_scan" => Call::State,
            "purge_tracking" | "purge_events" => Call::Purge,
            "outbox_claim_filtered"
            | "outbox_sent"
            | "outbox_extend"
            | "outbox_release"
            | "outbox_failed"
            | "outbox_resolve" => Call::Outbox,
            "create_actions" | "action_snapshot" | "open_actions" | "action" | "action_of_key" => Call::Actions,
            "append_actions" | "action_targets" | "actions_of_keys" | "action_counts" => Call::Actions,
            "add_audit" => Call::Actions,
            _ => Call::Listing,
        };
        self.run(call, work).await
    }
}

/// Implements each listed method as a fault check followed by the same call on `$target`.
macro_rules! delegate {
    ($trait:ident to $target:ident { $($extra:tt)* } $($call:ident $name:ident($($arg:ident: $type:ty),*) -> $ok:ty;)*) => {
        #[sprag_macros::async_trait]
        impl $trait for FaultyStore {
            $($extra)*
            $(async fn $name(&self, $($arg: $type),*) -> Result<$ok, Error> {
                self.run(Call::$call, self.$target().$name($($arg),*)).await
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
    DecisionDone decisions_done(endpoint: &EndpointName, message_ids: &[MessageId]) -> ();
}

delegate! {
    InboxRecords to inner {}
    Listing inbox(filter: &query::InboxFilter, page: &query::Page) -> query::Listing<query::InboxRow>;
    Listing inbox_size(endpoint: &EndpointName) -> u64;
    Purge purge_inbox(endpoint: &EndpointName, before: Timestamp, limit: u32) -> u32;
}

delegate! {
    Leases to inner_leases {}
    Acquire acquire(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> Leased;
    Renew renew(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> bool;
    Release release(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner) -> ();
}
