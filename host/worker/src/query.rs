//! Queries: runs of a handler on a snapshot of committed data. They use no claim, so they are independent of sessions,
//! pauses and the circuit breaker.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use sprag_core::{
    call::{Answer, Reply},
    excerpt::excerpt,
    ids::{EndpointName, EventId, EventType},
    message::{Message, Trace},
    outcome::{Failure, Outcome, kind},
    run::{End, Version},
    sql::{Rows, Statement, StatementError},
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_runtime::{
    Environment, RunInput, RunMode, RunSql, StateReader, Unavailable,
    query::{READ_ONLY, forbidden},
};
use sprag_store::snapshot::Snapshot;
use tokio::sync::SemaphorePermit;

pub use crate::config::QueryConfig;
use crate::{
    config::{EndpointConfig, MAX_WAITING},
    handlers::{Handlers, Resolved, Subject},
    workflows::step_progress,
};

/// How long a query may wait for a slot.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Why a query has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Overloaded(String),
    /// The store failed, the handler is not loaded, or its result was transient.
    #[error("{0}")]
    Unavailable(String),
}

/// One query. Its message has the reply-to address `$caller`.
pub struct Query {
    pub message: Message,
    pub event_id: EventId,
    pub received_at: Timestamp,
    pub trace: Option<Trace>,
    /// See [`RunInput::environment`].
    pub environment: Option<Arc<dyn Environment>>,
    /// The reply will be masked. Masks know only committed values, so the query gets no progress of running steps.
    pub is_masked: bool,
}

/// Runs a query. Cancelling the call stops the handler and frees its slot.
pub async fn run(endpoint: &EndpointConfig, handlers: &dyn Handlers, query: Query) -> Result<Answer, QueryError> {
    let (name, event_type) = (&endpoint.name, query.message.event_type());
    check(endpoint, &event_type, &query.message)?;
    let resolved = handlers.resolve(name, std::slice::from_ref(&event_type));
    let key = query.message.session_id.as_ref().map_or(query.event_id.as_str(), |session| session.as_str());
    let resolved = handlers.select_version(name, resolved, Subject { key, types: &|| vec![event_type.clone()] });
    let handler = match resolved {
        Resolved::Handler(handler) => handler,
        Resolved::Nobody => {
            let failure = Failure::new(kind::NO_HANDLER, format!("no handler of endpoint {name} claims {event_type}"));
            return Ok(Answer::Failed { failure, outcome: Outcome::Unsupported });
        }
        Resolved::NotReady => {
            let text = format!("the handlers of endpoint {name} are not loaded; see `sprag handlers`");
            return Err(QueryError::Unavailable(text));
        }
    };
    let (_slot, snapshot) = admit(endpoint).await?;
    let database = endpoint.sql.clone().unwrap_or_default();
    let reader = Arc::new(SnapshotReader { snapshot, database, rejected: OnceLock::new() });
    let input = RunInput {
        endpoint: name.clone(),
        // The body is not decoded, because an envelope could name a type that is not listed.
        decoded: Arc::default(),
        session: query.message.session_id.clone(),
        running_steps: step_progress::of_session(endpoint, query.message.session_id.as_ref())
            .filter(|_| !query.is_masked),
        message: Arc::new(query.message),
        source: query.event_id.to_string(),
        event_id: query.event_id,
        event_type,
        enqueued_at: query.received_at,
        attempt: 1,
        source_entity: endpoint.source.clone(),
        state: Arc::clone(&reader) as _,
        sql: endpoint.sql.is_some().then(|| Arc::clone(&reader) as _),
        max_body: endpoint.max_body,
        trace: query.trace,
        environment: query.environment,
        mode: RunMode::Query,
        clock_skew: endpoint.transport.clock_skew(),
        ..RunInput::default()
    };
    let mut output = handler.run(input).await;
    let end = match (reader.rejected.get(), output.end) {
        (Some(text), _) => End::failed(READ_ONLY, text),
        (None, End::Handoff { .. }) => End::failed(READ_ONLY, forbidden("hand off")),
        (None, End::Transient { text, .. }) => {
            return Err(QueryError::Unavailable(format!("the query failed temporarily: {text}")));
        }
        (None, end) => end,
    };
    Ok(Answer::of_run(end, Reply::take(&mut output.unit)).expect("handoffs and transient results are handled above"))
}

fn check(endpoint: &EndpointConfig, event_type: &EventType, message: &Message) -> Result<(), QueryError> {
    let (name, listed, limit) = (&endpoint.name, &endpoint.queries.types, endpoint.max_body);
    if !listed.contains(event_type) {
        let listed: Vec<&str> = listed.iter().map(EventType::as_str).collect();
        return Err(QueryError::Invalid(format!(
            "{:?} is not a query of endpoint {name}, which has `queries = {listed:?}`; add it there in sprag.toml",
            event_type.as_str()
        )));
    }
    match message.body.len() {
        size if size > limit => {
            Err(QueryError::Invalid(format!("the body has {size} bytes; endpoint {name} accepts at most {limit}")))
        }
        _ => Ok(()),
    }
}

/// Waits for one of the endpoint's slots, and then for a snapshot, which the store limits too.
async fn admit(endpoint: &EndpointConfig) -> Result<(SemaphorePermit<'_>, Box<dyn Snapshot>), QueryError> {
    let (name, queries) = (&endpoint.name, &endpoint.queries);
    let overloaded = |cause: &str| QueryError::Overloaded(format!("endpoint {name} cannot start a query: {cause}"));
    let _waiting = queries.waiting.try_acquire().map_err(|_| overloaded(&format!("{MAX_WAITING} are waiting")))?;
    let deadline = tokio::time::Instant::now() + MAX_WAIT;
    let Ok(Ok(slot)) = tokio::time::timeout_at(deadline, queries.running.acquire()).await else {
        return Err(overloaded(&format!("all slots were in use for {MAX_WAIT:?} (query_concurrency)")));
    };
    match endpoint.records.snapshot(name, deadline.into_std()).await {
        Ok(Some(snapshot)) => Ok((slot, snapshot)),
        Ok(None) => {
            Err(overloaded(&format!("all of its store's connections for queries were in use for {MAX_WAIT:?}")))
        }
        Err(error) => Err(QueryError::Unavailable(error.to_string())),
    }
}

/// Serves a run's state reads and SQL from one snapshot.
struct SnapshotReader {
    snapshot: Box<dyn Snapshot>,
    database: Arc<str>,
    /// The failure text for the first statement that tried to write.
    rejected: OnceLock<String>,
}

#[async_trait]
impl StateReader for SnapshotReader {
    async fn get(&self, _: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        let found = self.snapshot.state_get(key).await.map_err(|error| Unavailable(error.to_string()))?;
        Ok(found.map(|found| (found.value, found.version)))
    }

    async fn scan(
        &self,
        _: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        let found = self.snapshot.state_scan(prefix, after, limit).await;
        let found = found.map_err(|error| Unavailable(error.to_string()))?;
        Ok(found.into_iter().map(|(key, found)| (key, found.value, found.version)).collect())
    }
}

#[async_trait]
impl RunSql for SnapshotReader {
    fn database(&self) -> &str {
        &self.database
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        let start = excerpt(&statement.text, 200).into_owned();
        self.snapshot.statement(statement).await?.ok_or_else(|| {
            let text = self.rejected.get_or_init(|| forbidden(&format!("execute SQL that writes ({start})")));
            StatementError::Aborted(text.clone())
        })
    }
}
