//! Runs and counts queries.

use std::sync::Arc;

use sprag_api::{Error, Result, call::Answer};
use sprag_core::{
    ids::EndpointName,
    message::{Message, Trace},
    reserved_ids::mark_unverified,
};
use sprag_endpoints::EndpointDirectory;
use sprag_worker::{
    handlers::Handlers,
    query::{self, Query, QueryError},
    signal::{Counters, CountersByEndpoint},
};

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

    /// Runs the endpoint's handler on a snapshot of committed data. Dropping the future stops the run.
    pub(crate) async fn query(
        &self,
        name: &EndpointName,
        mut message: Message,
        trace: Option<Trace>,
    ) -> Result<Answer> {
        let endpoint = self.directory.endpoint(name)?;
        mark_unverified(&mut message);
        let id = getrandom::u64().map_err(|error| Error::Unavailable(format!("cannot create an id: {error}")))?;
        let event_id = format!("query-{id:016x}").into();
        let request =
            Query { message, event_id, received_at: self.directory.now_at(endpoint), trace, environment: None };
        let result = query::run(endpoint, &*self.handlers, request).await;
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
