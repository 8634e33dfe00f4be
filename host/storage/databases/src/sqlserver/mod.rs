//! A [`Store`] on SQL Server, shared by any number of hosts; the inbox also with NimBus.
//!
//! Start reading at [`SqlServerStore`]; what a write does is in [`batch`]. Every call is one transaction, and what arbitrates between hosts is a unique
//! key in the database (`schema_v1.sql`), never what a host remembers: two hosts that decide the same delivery at the same moment get one `Done` and
//! one `AlreadyDecided`.
//!
//! *Invariant:* no answer comes from anywhere but the database, and an error is never an answer.

mod actions;
mod address;
mod batch;
mod check;
mod connections;
pub(crate) mod fault;
mod leases;
mod listings;
mod login;
mod nulls;
mod options;
mod outbox;
mod purge;
mod schema;
pub(crate) mod script;
mod sql;
mod state;
mod tls;
mod wire;
mod write;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use sprag_core::{
    action::Action,
    effect::{HistoryLine, OutcomeWrite, StoreWrite},
    ids::{ActionId, EndpointName, EventId, MessageId},
    message::Message,
    sql::{Rows, Statement, StatementError, TransactionId},
    time::Timestamp,
};
use sprag_store::{
    ActionRefused, Answer, Error, EventPurge, NewAction, OutboxRow, Question, Retention, Sql, Store, Try, Versioned,
    Written,
    lease::Leases,
    query::{self, Listing, Page},
    race::ActionSnapshot,
};

pub use options::{OpenError, Options, Url};
pub use schema::{VERSION as SCHEMA_VERSION, schema_sql};
pub use schema::{drop_sql, removal_sql};

use crate::{
    SchemaSteps,
    calls::{Asked, Calls, Database, Failed},
    postgres::write::event_key,
};

use connections::Connections;
use fault::Fault;
use sql::Transactions;
use write::Prepared;

/// A store on a SQL Server database. Cheap to clone.
#[derive(Clone)]
pub struct SqlServerStore {
    connections: Connections,
    calls: Calls<Connections>,
    transactions: Option<Transactions>,
}

impl std::fmt::Debug for SqlServerStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let peer = self.connections.peer();
        f.debug_struct("SqlServerStore").field("at", &peer.at).field("database", &peer.database).finish_non_exhaustive()
    }
}

impl SqlServerStore {
    /// Connects, and makes sure of the tables.
    pub async fn open(options: Options) -> Result<Self, OpenError> {
        let connections = Connections::new(&options)?;
        let (auto_create, role, as_store) = (options.auto_create_table, options.sql_role, options.sql_as_store);
        if role.is_some() && as_store {
            return Err(OpenError::Options(
                "sql_role and sql_as_store are two ways to carry out handlers' SQL: use the first one wherever the server can".to_owned(),
            ));
        }
        let guard = connections
            .open(move |connection| {
                Box::pin(async move {
                    schema::prepare(connection, auto_create).await?;
                    sql::guard_of(connection, role, as_store).await
                })
            })
            .await?;
        let transactions = guard.map(|guard| Transactions::new(connections.clone(), guard));
        let calls = Calls::new(connections.clone(), connections.size());
        Ok(Self { connections, calls, transactions })
    }

    /// What is missing of the tables, for an administrator. Nothing is made.
    pub async fn schema_steps(options: &Options) -> Result<SchemaSteps, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(schema::steps(connection))).await
    }

    /// Describes settings of the connection and the database that are unsafe in production.
    pub async fn warnings(options: &Options) -> Result<Vec<String>, OpenError> {
        const LOCKING_READS: &str =
            "SELECT 1 FROM sys.databases WHERE name = DB_NAME() AND is_read_committed_snapshot_on = 0";
        let mut warnings = Vec::new();
        if !address::Address::read(options)?.encrypt.is_required() {
            warnings.push(
                "the connection may be unencrypted, which exposes messages and the password; set Encrypt=True"
                    .to_owned(),
            );
        }
        let connections = Connections::new(options)?;
        let query = connections.open(|connection| Box::pin(async { Ok(connection.batch_row(LOCKING_READS).await) }));
        warnings.extend(match query.await? {
            Ok(row) => row.map(|_| {
                "READ_COMMITTED_SNAPSHOT is off, so reads wait for writers and can see part of a commit; run \
                 ALTER DATABASE CURRENT SET READ_COMMITTED_SNAPSHOT ON"
                    .to_owned()
            }),
            // The store itself does not need access to sys.databases.
            Err(fault) => Some(format!("cannot check that READ_COMMITTED_SNAPSHOT is on: {}", fault.into_error())),
        });
        Ok(warnings)
    }

    /// Executes batches without opening a store.
    pub async fn prepare(options: &Options, batches: Vec<String>) -> Result<(), OpenError> {
        let connections = Connections::new(options)?;
        connections
            .open(move |connection| {
                Box::pin(async move {
                    for batch in batches {
                        connection.batch(&batch).await?;
                    }
                    Ok(())
                })
            })
            .await
    }

    fn transactions(&self) -> Result<&Transactions, StatementError> {
        let none = || StatementError::Refused("the store has no user for handlers' SQL (sql_role)".to_owned());
        self.transactions.as_ref().ok_or_else(none)
    }
}

#[async_trait]
impl Sql for SqlServerStore {
    async fn begin(&self, _: &EndpointName) -> Result<TransactionId, StatementError> {
        self.transactions()?.begin().await
    }

    async fn statement(&self, transaction: TransactionId, statement: Statement) -> Result<Rows, StatementError> {
        self.transactions()?.statement(transaction, statement).await
    }

    fn roll_back(&self, transaction: TransactionId) {
        if let Some(transactions) = &self.transactions {
            transactions.roll_back(transaction);
        }
    }
}

impl Database for Connections {
    type Write = Prepared;

    async fn check(&self, asked: Vec<Asked>) -> Result<Vec<Result<Answer, Error>>, Error> {
        let answers = self.call(move |connection| Box::pin(check::check(connection, asked))).await?;
        Ok(answers.into_iter().map(|answer| answer.map_err(Fault::into_error)).collect())
    }

    async fn write(&self, batch: Arc<Vec<Prepared>>) -> Result<Vec<Written>, Failed> {
        self.call_as(move |connection| Box::pin(async move { batch::write(connection, &batch).await })).await
    }
}

impl From<Fault> for Failed {
    fn from(fault: Fault) -> Self {
        Self { of_one: fault.is_of_one(), error: fault.into_error() }
    }
}

#[async_trait]
impl Store for SqlServerStore {
    fn sql(&self) -> Option<&dyn Sql> {
        self.transactions.is_some().then_some(self as &dyn Sql)
    }

    async fn now(&self) -> Result<Timestamp, Error> {
        self.connections.call(|connection| Box::pin(write::time(connection))).await
    }

    async fn check(&self, question: Question<'_>) -> Result<Answer, Error> {
        self.calls.check(&question).await
    }

    async fn write(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error> {
        let prepared = Prepared::new(endpoint, write)?;
        if let Some(id) = prepared.transaction {
            let transactions = self.transactions().map_err(|error| Error::Refused(error.to_string()))?;
            return transactions.write(id, prepared).await;
        }
        self.calls.write(prepared).await
    }

    async fn decision_done(&self, endpoint: &EndpointName, message_id: &MessageId) -> Result<(), Error> {
        let key = crate::postgres::write::message_key(endpoint, message_id);
        self.connections.call(move |connection| Box::pin(write::decision_done(connection, key))).await
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error> {
        let (endpoint, key) = (endpoint.clone(), key.to_owned());
        self.connections.call(move |connection| Box::pin(state::get(connection, endpoint, key))).await
    }

    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        let (endpoint, range) = (endpoint.clone(), state::Range::new(prefix, after));
        self.connections.call(move |connection| Box::pin(state::scan(connection, endpoint, range, limit))).await
    }

    fn leases(&self) -> Option<&dyn Leases> {
        Some(self)
    }

    async fn purge_inbox(&self, endpoint: &EndpointName, before: Timestamp, limit: u32) -> Result<u32, Error> {
        let endpoint = endpoint.clone();
        self.connections.call(move |connection| Box::pin(purge::inbox(connection, endpoint, before, limit))).await
    }

    async fn inbox_size(&self, endpoint: &EndpointName) -> Result<u64, Error> {
        let endpoint = endpoint.clone();
        self.connections.call(move |connection| Box::pin(listings::inbox_size(connection, endpoint))).await
    }

    async fn purge_tracking(&self, keep: &Retention, limit: u32) -> Result<u32, Error> {
        let keep = keep.clone();
        self.connections.call(move |connection| Box::pin(purge::tracking(connection, keep, limit))).await
    }

    async fn purge_events(&self, request: &EventPurge, limit: u32) -> Result<u32, Error> {
        let request = request.clone();
        self.connections.call(move |connection| Box::pin(purge::selected(connection, request, limit))).await
    }

    async fn outbox_claim(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
    ) -> Result<Vec<OutboxRow>, Error> {
        let endpoints = endpoints.to_vec();
        self.connections
            .call(move |connection| {
                Box::pin(async move { outbox::claim(connection, &endpoints, which, max, lease).await })
            })
            .await
    }

    async fn outbox_sent(&self, ids: &[i64]) -> Result<(), Error> {
        let ids = ids.to_vec();
        self.connections.call(move |connection| Box::pin(async move { outbox::sent(connection, &ids).await })).await
    }

    async fn outbox_release(&self, ids: &[i64]) -> Result<(), Error> {
        let ids = ids.to_vec();
        self.connections.call(move |connection| Box::pin(async move { outbox::release(connection, &ids).await })).await
    }

    async fn outbox_failed(&self, ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> Result<(), Error> {
        let (ids, error) = (ids.to_vec(), error.to_owned());
        self.connections
            .call(move |connection| {
                Box::pin(async move { outbox::failed(connection, &ids, &error, tries, again).await })
            })
            .await
    }

    async fn outbox_resolve(&self, id: i64, drop: bool) -> Result<bool, Error> {
        self.connections.call(move |connection| Box::pin(outbox::resolve(connection, id, drop))).await
    }

    async fn create_actions(
        &self,
        actions: Vec<NewAction>,
        audit: query::AuditEntry,
    ) -> Result<Vec<Result<ActionId, ActionRefused>>, Error> {
        self.connections
            .call(move |connection| Box::pin(async move { actions::create(connection, &actions, &audit).await }))
            .await
    }

    async fn action_snapshot(&self) -> Result<ActionSnapshot, Error> {
        self.connections.call(|connection| Box::pin(actions::snapshot(connection))).await
    }

    async fn action(&self, id: ActionId) -> Result<Option<Action>, Error> {
        self.connections.call(move |connection| Box::pin(actions::find(connection, id))).await
    }

    async fn action_of_key(&self, key: &str) -> Result<Option<ActionId>, Error> {
        let key = key.to_owned();
        self.connections.call(move |connection| Box::pin(async move { actions::of_key(connection, &key).await })).await
    }

    async fn skip_record(
        &self,
        endpoint: &EndpointName,
        seen: &OutcomeWrite,
        line: HistoryLine,
    ) -> Result<bool, Error> {
        let (at, attempts) = (seen.at, i64::from(seen.attempts));
        let line = crate::postgres::write::Line::new(endpoint, line);
        self.connections
            .call(move |connection| Box::pin(async move { batch::skip_record(connection, at, attempts, &line).await }))
            .await
    }

    async fn events(&self, filter: &query::EventFilter, page: &Page) -> Result<Listing<query::EventRow>, Error> {
        let (filter, page) = (filter.clone(), page.clone());
        self.connections.call(move |connection| Box::pin(listings::events(connection, filter, page))).await
    }

    async fn find_events(&self, id: &str) -> Result<Vec<query::EventRow>, Error> {
        let id = id.to_owned();
        self.connections
            .call(move |connection| Box::pin(async move { listings::find_events(connection, &id).await }))
            .await
    }

    async fn history(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Vec<HistoryLine>, Error> {
        let (endpoint, event_id) = (endpoint.clone(), event_id.clone());
        self.connections
            .call(move |connection| Box::pin(async move { listings::history(connection, &endpoint, &event_id).await }))
            .await
    }

    async fn kept_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error> {
        let key = event_key(endpoint, event_id);
        self.connections.call(move |connection| Box::pin(listings::message(connection, listings::KEPT, key))).await
    }

    async fn original_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error> {
        let key = event_key(endpoint, event_id);
        self.connections.call(move |connection| Box::pin(listings::message(connection, listings::ORIGINAL, key))).await
    }

    async fn failure_groups(&self, filter: &query::EventFilter) -> Result<Vec<query::FailureGroup>, Error> {
        let filter = filter.clone();
        self.connections.call(move |connection| Box::pin(listings::failure_groups(connection, filter))).await
    }

    async fn blocked_sessions(&self) -> Result<Vec<(EndpointName, u64)>, Error> {
        self.connections.call(move |connection| Box::pin(listings::blocked_sessions(connection))).await
    }

    async fn inbox(&self, filter: &query::InboxFilter, page: &Page) -> Result<Listing<query::InboxRow>, Error> {
        let (filter, page) = (filter.clone(), page.clone());
        self.connections.call(move |connection| Box::pin(listings::inbox(connection, filter, page))).await
    }

    async fn audit(&self, filter: &query::AuditFilter, page: &Page) -> Result<Listing<query::AuditRow>, Error> {
        let (filter, page) = (filter.clone(), page.clone());
        self.connections.call(move |connection| Box::pin(listings::audit(connection, filter, page))).await
    }

    async fn add_audit(&self, entry: query::AuditEntry) -> Result<(), Error> {
        self.connections
            .call(move |connection| Box::pin(async move { actions::add_audit(connection, &entry).await.map(drop) }))
            .await
    }

    async fn outbox(&self, page: &Page) -> Result<Listing<query::OutboxListRow>, Error> {
        let page = page.clone();
        self.connections.call(move |connection| Box::pin(listings::outbox(connection, page))).await
    }

    async fn outbox_size(&self) -> Result<Vec<(EndpointName, query::OutboxSize)>, Error> {
        self.connections.call(|connection| Box::pin(listings::outbox_size(connection))).await
    }
}
