//! Runs and counts queries, and repeats those that wait for a change.

use std::{
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use sprag_api::{Error, Result, call::Answer};
use sprag_core::{
    ids::EndpointName,
    message::{Message, Trace},
    reserved_ids::mark_unverified,
};
use sprag_endpoints::EndpointDirectory;
use sprag_transport::Subscription;
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    query::{self, Query, QueryError},
    signal::{Counters, CountersByEndpoint},
};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How long a live query may still wait for its turn after its deadline.
const LAST_TURN: Duration = Duration::from_secs(2);
/// A busy session's commits share one run of a live query.
const RUN_SPACING: Duration = Duration::from_millis(50);

pub struct QueryService {
    pub(crate) directory: EndpointDirectory,
    handlers: Arc<dyn Handlers>,
    counters: Arc<CountersByEndpoint>,
}

impl QueryService {
    /// `handlers` and `counters` are the worker's.
    pub fn new(directory: EndpointDirectory, handlers: Arc<dyn Handlers>, counters: Arc<CountersByEndpoint>) -> Self {
        Self { directory, handlers, counters }
    }

    /// The largest body of a query, in bytes.
    pub(crate) fn max_body(&self, endpoint: &EndpointName) -> Result<usize> {
        Ok(self.directory.endpoint(endpoint)?.max_body)
    }

    /// Subscribes to the commits of the message's session.
    pub(crate) fn watch(
        &self,
        name: &EndpointName,
        message: Message,
        trace: Option<Trace>,
        is_masked: bool,
    ) -> Result<LiveQuery<'_>> {
        let endpoint = self.directory.endpoint(name)?;
        let changes = endpoint.queries.changes.as_ref().zip(message.session_id.as_ref());
        let subscription = changes.and_then(|(changes, session)| changes.subscribe(session));
        let counters = self.counters.of(name);
        counters.queries_waiting.fetch_add(1, Relaxed);
        Ok(LiveQuery {
            service: self,
            endpoint,
            message,
            trace,
            is_masked,
            subscription,
            counters,
            next_run: Instant::now(),
        })
    }

    /// Runs the endpoint's handler on a snapshot of committed data. Dropping the future stops the run.
    pub(crate) async fn query(
        &self,
        name: &EndpointName,
        mut message: Message,
        trace: Option<Trace>,
        is_masked: bool,
    ) -> Result<Answer> {
        let endpoint = self.directory.endpoint(name)?;
        mark_unverified(&mut message);
        let id = getrandom::u64().map_err(|error| Error::Unavailable(format!("cannot create an id: {error}")))?;
        let event_id = format!("query-{id:016x}").into();
        let request = Query {
            message,
            event_id,
            received_at: self.directory.now_at(endpoint),
            trace,
            environment: None,
            is_masked,
        };
        // Boxed, so that a waiting query does not keep the memory of a run.
        let result = Box::pin(query::run(endpoint, &*self.handlers, request)).await;
        let counters = self.counters.of(name);
        match &result {
            Ok(Answer::Completed(_)) => Counters::add(&counters.queries_completed),
            Ok(Answer::Failed { .. }) | Err(QueryError::Unavailable(_)) => Counters::add(&counters.queries_failed),
            Err(QueryError::Overloaded(_)) => Counters::add(&counters.queries_rejected),
            Err(QueryError::Invalid(_)) => {}
        }
        result.map_err(|error| match error {
            QueryError::Invalid(text) => Error::Invalid(text),
            QueryError::Overloaded(text) | QueryError::Unavailable(text) => Error::Unavailable(text),
        })
    }
}

/// A query that runs again after each commit in its session. Between runs it holds no instance and no connection.
pub(crate) struct LiveQuery<'a> {
    service: &'a QueryService,
    endpoint: &'a EndpointConfig,
    message: Message,
    trace: Option<Trace>,
    is_masked: bool,
    /// `None` on a host without queries, where the first run is refused.
    subscription: Option<Subscription>,
    counters: Arc<Counters>,
    next_run: Instant,
}

impl LiveQuery<'_> {
    pub(crate) async fn run(&self, deadline: Instant) -> Result<Answer> {
        let name = &self.endpoint.name;
        let Ok(Ok(_turn)) = timeout_at(deadline + LAST_TURN, self.endpoint.queries.live_turns.acquire()).await else {
            Counters::add(&self.counters.queries_rejected);
            return Err(Error::Unavailable(format!(
                "endpoint {name} cannot start a query: other waiting queries had all turns (query_concurrency)"
            )));
        };
        self.service.query(name, self.message.clone(), self.trace.clone(), self.is_masked).await
    }

    /// Returns once the answer may have changed since the last return.
    pub(crate) async fn changed(&mut self) {
        let (Some(subscription), Some(changes)) = (&mut self.subscription, &self.endpoint.queries.changes) else {
            return pending().await;
        };
        sleep_until(self.next_run).await;
        tokio::select! {
            () = subscription.changed() => {}
            () = sleep(changes.poll_interval) => {}
        }
        self.next_run = Instant::now() + RUN_SPACING;
    }
}

impl Drop for LiveQuery<'_> {
    fn drop(&mut self) {
        self.counters.queries_waiting.fetch_sub(1, Relaxed);
    }
}
