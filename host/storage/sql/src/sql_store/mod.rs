//! The store on a SQL server, shared by any number of hosts. A [`dialect`] supplies the connections
//! and the SQL, and `permits` divides the pool between endpoints.
//!
//! *Invariant:* every answer comes from the database, and an error is never an answer.

mod actions;
pub mod calls;
mod commit;
pub mod dialect;
mod erase;
mod failures;
pub mod link;
mod listings;
mod outbox;
pub mod permits;
pub mod transactions;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use sprag_core::{
    action::Action,
    effect::{HistoryLine, StoreWrite},
    ids::{ActionId, EndpointName, EventId, LeaseOwner, MessageId, SessionId},
    message::Message,
    sql::TransactionId,
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_store::{
    AcceptedBatch, ActionCounts, ActionRefused, ActionTarget, Actions, Answer, ClaimFilter, Erase, Error, EventPurge,
    Events, Fences, InboxRecords, KeyedAction, NewAction, OpenedClaim, Outbox, OutboxRow, Purge, Question, Records,
    Retention, Sql, State, Try, Versioned, Written,
    components::Components,
    lease::{Leased, Leases},
    query::{self, Listing, Page},
    race::ActionSnapshot,
    rules::{self, Standing},
    snapshot::{self, Snapshot},
    workflows::{GroupCount, IndexedRecord, WorkflowIndex, WorkflowQuery, unindexed},
};

use crate::{
    common::{
        check::Asked,
        fence,
        row::{Parameter, bytes, scalar, state_key, state_value},
        write::{Prepared, digest_key, event_key, message_key, millis, session_key},
    },
    pool::Lender as _,
    together::Together,
};
use actions::{FindAction, FindOpenActions};
use calls::{Call, CloseClaim, ForgetDecisions, GetState, MayHaveUncompleted, TakeFence};
use link::{Link, Pool, sql};
use transactions::{HandlerRole, SnapshotSource, Transactions};

/// Cheap to clone.
#[derive(Clone)]
pub struct SqlStore {
    pool: Pool,
    checks: Together<Vec<Asked>>,
    writes: Together<Vec<Prepared>>,
    fences: Together<TakeFence>,
    closed_claims: Together<CloseClaim>,
    state_reads: Together<GetState>,
    session_checks: Together<MayHaveUncompleted>,
    action_reads: Together<FindAction>,
    open_action_reads: Together<FindOpenActions>,
    decision_deletes: Together<ForgetDecisions>,
    transactions: Option<Arc<Transactions>>,
    /// SQL Server is never a host's engine.
    components: Option<Arc<dyn Components>>,
    /// SQL Server has no read-only transactions.
    snapshots: Option<Arc<dyn SnapshotSource>>,
    /// SQL Server runs no workflows.
    workflows: Option<Arc<dyn WorkflowIndex>>,
}

impl fmt::Debug for SqlStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pool.fmt(f)
    }
}

impl SqlStore {
    pub fn new(pool: Pool, pool_size: usize, sql_endpoints: usize, role: Option<Arc<dyn HandlerRole>>) -> Self {
        let in_flight = pool_size.div_ceil(2).min(2);
        Self {
            pool,
            checks: Together::new(in_flight),
            writes: Together::new(in_flight),
            fences: Together::new(in_flight),
            closed_claims: Together::new(in_flight),
            state_reads: Together::new(in_flight),
            session_checks: Together::new(in_flight),
            action_reads: Together::new(in_flight),
            open_action_reads: Together::new(in_flight),
            decision_deletes: Together::new(in_flight),
            transactions: role.map(|role| Arc::new(Transactions::new(role, pool_size, sql_endpoints))),
            components: None,
            snapshots: None,
            workflows: None,
        }
    }

    pub fn with_components(self, components: impl Components + 'static) -> Self {
        Self { components: Some(Arc::new(components)), ..self }
    }

    pub fn with_workflows(self, workflows: impl WorkflowIndex) -> Self {
        Self { workflows: Some(Arc::new(workflows)), ..self }
    }

    pub fn with_snapshots(self, snapshots: impl SnapshotSource + 'static) -> Self {
        Self { snapshots: Some(Arc::new(snapshots)), ..self }
    }

    /// Commits a group of writes, or one write with its handler's open transaction.
    pub async fn commit_with(
        &self,
        group: Vec<Prepared>,
        transaction: Option<TransactionId>,
    ) -> Result<Written, Error> {
        let Some(id) = transaction else { return self.commit(group).await };
        let transaction = self.transactions.as_ref().and_then(|open| open.take(id));
        let transaction = transaction.ok_or_else(|| Error::Refused("the run's transaction has ended".to_owned()))?;
        let store = self.clone();
        crate::pool::detach(Box::pin(async move {
            match transactions::commit(transaction, &group[0]).await? {
                Some(written) => Ok(written),
                None => store.commit(group).await,
            }
        }))
        .await
    }

    async fn commit(&self, group: Vec<Prepared>) -> Result<Written, Error> {
        if group.iter().all(Prepared::may_be_shared) {
            return group.submit(&self.writes, &self.pool).await;
        }
        self.pool.call(|link| Box::pin(async move { commit::groups(link, &[group]).await })).await?.remove(0)
    }
}

/// Implements a trait. Each method is one [`Lender::call`](crate::pool::Lender::call): its body has `$link` and owned arguments.
/// Methods in braces are copied as they are.
macro_rules! implement {
    ($trait:ident($link:ident) $({ $($other:tt)* })? $($name:ident($($arg:ident: $type:ty),*) -> $ok:ty = $body:expr;)*) => {
        #[async_trait]
        impl $trait for SqlStore {
            $($($other)*)?
            $(async fn $name(&self, $($arg: $type),*) -> Result<$ok, Error> {
                $(let $arg = $arg.to_owned();)*
                self.pool.call(move |$link| Box::pin(async move { $body })).await
            })*
        }
    };
}

#[async_trait]
impl Records for SqlStore {
    fn sql(&self) -> Option<&dyn Sql> {
        self.transactions.as_deref().map(|transactions| transactions as &dyn Sql)
    }

    fn leases(&self) -> Option<&dyn Leases> {
        Some(self)
    }

    async fn now(&self) -> Result<Timestamp, Error> {
        self.pool.call(|link| Box::pin(async { scalar(&sql!(link.rows(now))?).map(Timestamp) })).await
    }

    async fn check(&self, question: Question<'_>) -> Result<Answer, Error> {
        Ok(self.check_all(vec![question]).await?.remove(0))
    }

    async fn check_all(&self, questions: Vec<Question<'_>>) -> Result<Vec<Answer>, Error> {
        let asked: Vec<_> = questions.iter().map(Asked::new).collect();
        if asked.is_empty() { Ok(Vec::new()) } else { asked.submit(&self.checks, &self.pool).await }
    }

    async fn write(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error> {
        let transaction = write.unit.transaction;
        self.commit_with(vec![Prepared::new(endpoint, write)?], transaction).await
    }

    async fn write_all(&self, endpoint: &EndpointName, writes: Vec<StoreWrite>) -> Result<(), Error> {
        let prepare =
            |write| Ok(Prepared { must_be_new: true, is_optimistic: true, ..Prepared::new(endpoint, write)? });
        let group = writes.into_iter().map(prepare).collect::<Result<_, Error>>()?;
        rules::admit_to_batch(self.commit(group).await.map(|_| Standing::New))
    }

    async fn decisions_done(&self, endpoint: &EndpointName, message_ids: &[MessageId]) -> Result<(), Error> {
        let keys = message_ids.iter().map(|id| message_key(endpoint, id)).collect();
        ForgetDecisions(keys).submit(&self.decision_deletes, &self.pool).await
    }

    async fn snapshot(&self, endpoint: &EndpointName, deadline: Instant) -> Result<Option<Box<dyn Snapshot>>, Error> {
        let run_permits = self.transactions.as_ref().map(|transactions| &transactions.permits.with_queries);
        self.snapshots.as_ref().ok_or_else(snapshot::unsupported)?.open(endpoint, deadline, run_permits).await
    }
}

#[async_trait]
impl Fences for SqlStore {
    async fn open_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<OpenedClaim, Error> {
        TakeFence(session_key(endpoint, session)).submit(&self.fences, &self.pool).await.map(fence::opened)
    }

    async fn close_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<(), Error> {
        CloseClaim(session_key(endpoint, session)).submit(&self.closed_claims, &self.pool).await
    }
}

#[async_trait]
impl State for SqlStore {
    fn components(&self) -> Option<&dyn Components> {
        self.components.as_deref()
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error> {
        GetState(endpoint.clone(), key.to_owned()).submit(&self.state_reads, &self.pool).await
    }

    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        let (endpoint, prefix, after) = (endpoint.clone(), prefix.to_owned(), after.map(str::to_owned));
        let rows = self.pool.call(move |link| {
            Box::pin(async move { link.scan_state(&endpoint, &prefix, after.as_deref(), limit).await })
        });
        rows.await?.iter().map(|row| Ok((state_key(row)?.to_owned(), state_value(row)?))).collect()
    }
}

#[async_trait]
impl WorkflowIndex for SqlStore {
    async fn workflow_groups(&self, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error> {
        match &self.workflows {
            Some(index) => index.workflow_groups(query).await,
            None => unindexed::groups(self, query).await,
        }
    }

    async fn workflow_records(&self, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error> {
        match &self.workflows {
            Some(index) => index.workflow_records(query, page).await,
            None => unindexed::records(self, query, page).await,
        }
    }

    async fn maintain_workflow_index(&self) -> Result<(), Error> {
        match &self.workflows {
            Some(index) => index.maintain_workflow_index().await,
            None => Ok(()),
        }
    }
}

fn owner_parameter(link: &Link, owner: &LeaseOwner) -> Parameter {
    if link.dialect().hashes_lease_owners { digest_key(owner.as_str()).into() } else { owner.to_string().into() }
}

implement! { Leases(link)
    acquire(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> Leased =
        link.acquire_lease(endpoint, id, owner, time).await;
    renew(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> bool = {
        let owner = owner_parameter(link, &owner);
        Ok(sql!(link.execute(renew_lease, millis(time), message_key(&endpoint, &id), owner))? > 0)
    };
    release(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner) -> () = {
        let owner = owner_parameter(link, &owner);
        sql!(link.execute(release_lease, message_key(&endpoint, &id), owner)).map(drop)
    };
}

implement! { InboxRecords(link)
    inbox(filter: &query::InboxFilter, page: &Page) -> Listing<query::InboxRow> = listings::inbox(link, filter, page).await;
    purge_inbox(endpoint: &EndpointName, before: Timestamp, limit: u32) -> u32 =
        link.purge_inbox(endpoint, before, limit).await;
    inbox_size(endpoint: &EndpointName) -> u64 = link.inbox_size(endpoint).await;
}

implement! { Purge(link)
    purge_tracking(keep: &Retention, limit: u32) -> u32 = link.purge_tracking(keep, limit).await;
    purge_events(request: &EventPurge, limit: u32) -> u32 = link.purge_events(request, limit).await;
}

implement! { Erase(link)
    erase_events(endpoint: &EndpointName, ids: &[EventId]) -> () = {
        let keys = Vec::from_iter(ids.iter().map(|id| event_key(&endpoint, id)));
        sql!(link.execute(erase_events, keys)).map(drop)
    };
    recordings(scope: query::RecordingScope, page: &Page) -> Listing<query::RecordingRow> =
        erase::recordings(link, scope, page).await;
    find_call_records(endpoint: &EndpointName, owners: &[String]) -> Option<Vec<String>> =
        link.find_call_records(endpoint, &owners).await;
    erase_recordings(endpoint: &EndpointName, ids: &[EventId]) -> () = {
        let keys = Vec::from_iter(ids.iter().map(|id| event_key(&endpoint, id)));
        sql!(link.execute(erase_recordings, keys)).map(drop)
    };
    count_actions(session: &SessionId, endpoints: &[EndpointName]) -> u64 = Ok(erase::actions(link, &session, &endpoints).await?.len() as u64);
    erase_actions(session: &SessionId, endpoints: &[EndpointName]) -> u64 = {
        let ids = erase::actions(link, &session, &endpoints).await?;
        let count = ids.len() as u64;
        sql!(link.execute(erase_actions, ids)).map(|_| count)
    };
    erase_outbox(ids: &[i64]) -> u64 = sql!(link.execute(erase_outbox, ids));
}

implement! { Outbox(link)
    outbox_claim_filtered(endpoints: &[EndpointName], which: Try, max: u32, lease: Duration, filter: &ClaimFilter)
        -> Vec<OutboxRow> = {
        let rows = link.claim_outbox(&endpoints, which, max, lease, &filter).await?;
        outbox::decode_claimed(link, rows).await
    };
    outbox_sent(ids: &[i64]) -> () = sql!(link.execute(outbox_sent, ids)).map(drop);
    outbox_extend(ids: &[i64], lease: Duration) -> () = outbox::extend(link, ids, lease).await;
    outbox_release(ids: &[i64]) -> () = sql!(link.execute(outbox_release, ids)).map(drop);
    outbox_failed(ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> () =
        outbox::failed(link, ids, &error, tries, again).await;
    outbox_resolve(id: i64, discard: bool) -> bool =
        Ok(if discard { sql!(link.execute(outbox_discard, id)) } else { sql!(link.execute(outbox_retry, id)) }? > 0);
    outbox_size() -> Vec<(EndpointName, query::OutboxSize)> = outbox::size(link).await;
    outbox(page: &Page) -> Listing<query::OutboxListRow> = outbox::list(link, page).await;
}

implement! { Actions(link)
    {
        async fn action(&self, id: ActionId) -> Result<Option<Action>, Error> {
            FindAction(id).submit(&self.action_reads, &self.pool).await
        }

        async fn open_actions(&self, endpoint: &EndpointName, session: &SessionId) -> Result<Vec<Action>, Error> {
            FindOpenActions(endpoint.clone(), session.clone()).submit(&self.open_action_reads, &self.pool).await
        }
    }
    create_actions(requests: Vec<NewAction>, audit: query::AuditEntry) -> Vec<Result<ActionId, ActionRefused>> = {
        let result = actions::create(link, &requests, audit).await;
        link.end(result).await
    };
    action_snapshot() -> ActionSnapshot = actions::snapshot(link).await;
    append_actions(requests: Vec<NewAction>, entry: query::AuditEntry, audit: Option<i64>) -> AcceptedBatch = {
        let result = actions::append(link, &requests, entry, audit).await;
        link.end(result).await
    };
    action_targets(endpoint: &EndpointName, ids: &[EventId]) -> Vec<ActionTarget> =
        actions::targets(link, &endpoint, &ids).await;
    actions_of_keys(keys: &[String]) -> Vec<Option<KeyedAction>> = actions::of_keys(link, &keys).await;
    action_of_key(key: &str) -> Option<ActionId> = Ok(actions::of_keys(link, &[key]).await?[0].map(|it| it.id));
    action_counts(audit: i64) -> ActionCounts = actions::counts(link, audit).await;
    audit(filter: &query::AuditFilter, page: &Page) -> Listing<query::AuditRow> = actions::audit(link, filter, page).await;
    add_audit(entry: query::AuditEntry) -> () = actions::add_audit(link, entry).await.map(drop);
}

implement! { Events(link)
    {
        async fn may_have_uncompleted(&self, session: &SessionId) -> Result<bool, Error> {
            MayHaveUncompleted(session.clone()).submit(&self.session_checks, &self.pool).await
        }
    }
    events(filter: &query::EventFilter, page: &Page) -> Listing<query::EventRow> = match filter.uses_group_index() {
        true => failures::group_events(link, filter, page).await,
        false => listings::events(link, filter, page).await,
    };
    find_events(id: &str) -> Vec<query::EventRow> = listings::find_events(link, &id).await;
    history(endpoint: &EndpointName, event_id: &EventId) -> Vec<HistoryLine> =
        listings::history(link, &endpoint, &event_id).await;
    kept_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message> =
        listings::message(&sql!(link.rows(kept_message, event_key(&endpoint, &event_id)))?);
    original_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message> =
        listings::message(&sql!(link.rows(original_message, event_key(&endpoint, &event_id)))?);
    recording(endpoint: &EndpointName, event_id: &EventId) -> Option<Bytes> = {
        let rows = sql!(link.rows(recording, event_key(&endpoint, &event_id)))?;
        rows.first().map(|row| bytes(row, 0).map(Bytes::copy_from_slice)).transpose()
    };
    failure_groups(filter: &query::EventFilter) -> Vec<query::FailureGroup> =
        failures::failure_groups(link, filter, &query::GroupPage::ALL).await;
    largest_groups(filter: &query::EventFilter, page: &query::GroupPage) -> Vec<query::FailureGroup> =
        Ok(page.cut(failures::failure_groups(link, filter, &page).await?));
    blocked_sessions() -> Vec<(EndpointName, u64)> = failures::blocked_sessions(link).await;
}
