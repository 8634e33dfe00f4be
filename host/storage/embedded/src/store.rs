//! [`sprag_store::Store`] on the engine.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rusqlite::{Connection, OptionalExtension as _};
use sprag_core::{
    action::Action,
    effect::{Decision, HistoryLine, StoreWrite},
    ids::{ActionId, EndpointName, EventId, LeaseOwner, MessageId, SessionId},
    message::Message,
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_store::{
    AcceptedBatch, ActionCounts, ActionRefused, ActionTarget, Actions, Answer, ClaimFilter, Error, EventOwner,
    EventPurge, Events, Fences, InboxRecords, KeyedAction, NewAction, OpenedClaim, Outbox, OutboxRow, Purge, Question,
    Records, Retention, Sql, State, StoredOutcome, Try, Versioned, Written,
    components::Components,
    lease::{Leased, Leases},
    query::*,
    race::ActionSnapshot,
    snapshot::Snapshot,
};

use crate::{
    Engine, actions, codes, decision,
    error::ReadFailure,
    failures,
    id_hash::{id_hash, inbox_hash},
    leases,
    listings::{self, KEPT, ORIGINAL},
    messages::Prepared,
    outbox, purge,
    shared::Shared,
    state,
    tracking::{self, FIND_FINAL, FIND_RECORD, FIND_RECORDED_EVENT, PreparedWrite},
    writer::Tx,
};

impl Shared {
    /// The endpoint's number, without asking the file twice. None: nothing was ever written for it.
    fn endpoint(&self, connection: &Connection, name: &EndpointName) -> rusqlite::Result<Option<i64>> {
        if let Some(id) = self.endpoints.read().get(name) {
            return Ok(Some(*id));
        }
        let found = tracking::endpoint_id(connection, name)?;
        if let Some(id) = found {
            self.endpoints.write().insert(name.clone(), id);
        }
        Ok(found)
    }
}

/// Nothing is written of any of the ids, so there is nothing to read.
fn is_unknown(shared: &Shared, question: &Question<'_>) -> bool {
    let excludes = |id: &str| shared.known.excludes(id_hash(question.endpoint.as_str(), id));
    let own = question.message_id.map(MessageId::as_str);
    let event = Some(question.event_id.as_str()).filter(|event| question.outcome && own != Some(*event));
    [own, question.source_id.map(MessageId::as_str), event].into_iter().flatten().all(excludes)
}

fn check(shared: &Shared, connection: &Connection, question: &Question<'_>) -> Result<Answer, ReadFailure> {
    let Some(endpoint) = shared.endpoint(connection, question.endpoint)? else { return Ok(Answer::default()) };
    let hash = |id: &MessageId| inbox_hash(question.endpoint, id);
    let own = question.message_id.map(|id| (id, hash(id)));
    let source = question.source_id.map(|id| (id, hash(id)));
    let is_in = |sql: &str, id: Option<(&MessageId, i64)>| -> rusqlite::Result<bool> {
        match id {
            Some((id, hash)) => connection.prepare_cached(sql)?.exists((hash, endpoint, id.as_str())),
            None => Ok(false),
        }
    };
    let mut answer = Answer::default();
    if question.inbox {
        let recorded = |id| Ok::<_, rusqlite::Error>(is_in(FIND_RECORDED_EVENT, id)? || is_in(FIND_RECORD, id)?);
        answer.own_recorded = recorded(own)?;
        answer.source_recorded = recorded(source)?;
    }
    answer.is_final = is_in(FIND_FINAL, own)? || is_in(FIND_FINAL, source)?;
    if let Some((id, hash)) = own {
        let found: Option<(i64, Vec<u8>)> = connection
            .prepare_cached("SELECT outcome, rest FROM decision WHERE hash = ?1 AND endpoint = ?2 AND message_id = ?3")?
            .query_row((hash, endpoint, id.as_str()), |row| Ok((row.get(0)?, row.get(1)?)))
            .optional()?;
        if let Some((outcome, rest)) = found {
            let (attempt, rest) = decision::decode(&rest)?;
            let outcome = codes::outcome_of(outcome)
                .ok_or_else(|| ReadFailure::Broken("a decision has an unknown outcome".into()))?;
            answer.decision = Some(Decision { message_id: id.clone(), outcome, attempt, rest });
        }
    }
    if question.outcome {
        let event = question.event_id.as_str();
        let mut statement = connection.prepare_cached(
            "SELECT outcome, attempts, iif(flags & ?4, event_id, source_id), session, event_type, payload_digest \
             FROM event INDEXED BY event_hash WHERE hash = ?1 AND endpoint = ?2 AND event_id = ?3",
        )?;
        let hash = id_hash(question.endpoint.as_str(), event);
        let mut rows = statement.query((hash, endpoint, event, tracking::SOURCE_ID_IS_EVENT_ID))?;
        if let Some(row) = rows.next()? {
            let (outcome, attempts): (Option<i64>, u32) = (row.get(0)?, row.get(1)?);
            answer.outcome = outcome.and_then(codes::outcome_of).map(|outcome| StoredOutcome { outcome, attempts });
            answer.owner = Some(EventOwner {
                source_id: tracking::optional_text(row, 2)?,
                session: tracking::optional_text(row, 3)?,
                event_type: row.get::<_, String>(4)?.into(),
                payload_digest: row.get(5)?,
            });
        }
    }
    Ok(answer)
}

#[async_trait]
impl Records for Engine {
    fn sql(&self) -> Option<&dyn Sql> {
        Some(self)
    }

    async fn now(&self) -> Result<Timestamp, Error> {
        Ok(sprag_clock::now())
    }

    async fn check(&self, question: Question<'_>) -> Result<Answer, Error> {
        if is_unknown(&self.shared, &question) {
            return Ok(Answer::default());
        }
        Ok(self.shared.read(|connection| check(&self.shared, connection, &question))?)
    }

    async fn check_all(&self, questions: Vec<Question<'_>>) -> Result<Vec<Answer>, Error> {
        let mut snapshot = self.shared.snapshot();
        let answers = questions.iter().map(|question| match is_unknown(&self.shared, question) {
            true => Ok(Answer::default()),
            false => check(&self.shared, snapshot.connection()?, question),
        });
        Ok(answers.collect::<Result<_, _>>()?)
    }

    async fn write(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error> {
        let endpoint = endpoint.clone();
        let prepared = PreparedWrite::new(write, true).map_err(|error| Error::Invalid(error.to_string()))?;
        let (bytes, transaction) = (prepared.bytes(), prepared.transaction());
        let apply = move |tx: &mut Tx<'_>| {
            let standing = tracking::examine(tx, &endpoint, &prepared, false)?;
            tracking::write(tx, &endpoint, &prepared, standing, false)
        };
        Ok(match transaction {
            Some(id) => self.inner.transactions.commit(id, None, bytes, apply).await?.written,
            None => self.shared.write(bytes, apply).await?.written,
        })
    }

    async fn reserve_call(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error> {
        let endpoint = endpoint.clone();
        let prepared = PreparedWrite::new(write, true).map_err(|error| Error::Invalid(error.to_string()))?;
        let written = self.shared.write_provisional(prepared.bytes(), move |tx| {
            let standing = tracking::examine(tx, &endpoint, &prepared, false)?;
            tracking::write(tx, &endpoint, &prepared, standing, false)
        });
        Ok(written.await?.written)
    }

    async fn write_all(&self, endpoint: &EndpointName, writes: Vec<StoreWrite>) -> Result<(), Error> {
        let endpoint = endpoint.clone();
        let batch: Result<Vec<_>, _> = writes.into_iter().map(|write| PreparedWrite::new(write, true)).collect();
        let batch = batch.map_err(|error| Error::Invalid(error.to_string()))?;
        let written = self.shared.write(batch.iter().map(PreparedWrite::bytes).sum(), move |tx| {
            let standings = tracking::examine_batch(tx, &endpoint, batch.iter(), false)?;
            for (write, standing) in batch.iter().zip(standings) {
                tracking::write(tx, &endpoint, write, standing, false)?;
            }
            Ok(())
        });
        Ok(written.await?)
    }

    async fn decisions_done(&self, endpoint: &EndpointName, message_ids: &[MessageId]) -> Result<(), Error> {
        let (endpoint, ids) = (endpoint.clone(), message_ids.to_vec());
        let done = self
            .shared
            .write(64 * ids.len(), move |tx| ids.iter().try_for_each(|id| tracking::decision_done(tx, &endpoint, id)));
        Ok(done.await?)
    }

    async fn snapshot(&self, endpoint: &EndpointName, deadline: Instant) -> Result<Option<Box<dyn Snapshot>>, Error> {
        crate::sql::snapshot::ReadSnapshot::open(&self.inner.transactions.readers, endpoint, deadline).await
    }

    fn leases(&self) -> Option<&dyn Leases> {
        Some(self)
    }
}

#[async_trait]
impl State for Engine {
    fn components(&self) -> Option<&dyn Components> {
        Some(self)
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error> {
        let found = self.shared.read(|connection| match self.shared.endpoint(connection, endpoint)? {
            Some(endpoint) => Ok(self.shared.read_state(connection, endpoint, key, sprag_clock::now())?),
            None => Ok(None),
        });
        Ok(found?)
    }

    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        let found = self.shared.read(|connection| match self.shared.endpoint(connection, endpoint)? {
            Some(endpoint) => Ok(state::scan(connection, endpoint, prefix, after, limit, sprag_clock::now())?),
            None => Ok(Vec::new()),
        });
        Ok(found?)
    }
}

/// Implements a trait. Each body has `$shared` and owned arguments, which it can move to another thread.
macro_rules! implement {
    ($trait:ident($shared:ident) $($name:ident($($arg:ident: $type:ty),*) -> $ok:ty = $body:expr;)*) => {
        #[async_trait]
        impl $trait for Engine {
            $(async fn $name(&self, $($arg: $type),*) -> Result<$ok, Error> {
                let ($shared, $($arg,)*) = (&self.shared, $($arg.to_owned(),)*);
                $body.map_err(Error::from)
            })*
        }
    };
}

// Open claims are not counted, because the flight recorder in the same directory reveals crashes.
#[async_trait]
impl Fences for Engine {
    async fn open_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<OpenedClaim, Error> {
        let (endpoint, session) = (endpoint.clone(), session.clone());
        let token = self.shared.write(128, move |tx| tracking::fence(tx, &endpoint, &session)).await?;
        Ok(OpenedClaim { token, unclosed: 0 })
    }

    async fn close_claim(&self, _: &EndpointName, _: &SessionId) -> Result<(), Error> {
        Ok(())
    }
}

implement! { Leases(shared)
    acquire(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> Leased =
        shared.write(256, move |tx| leases::acquire(tx, &endpoint, &id, &owner, time)).await;
    renew(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner, time: Duration) -> bool =
        shared.write(64, move |tx| leases::renew(tx, &endpoint, &id, &owner, time)).await;
    release(endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner) -> () =
        shared.write(64, move |tx| leases::release(tx, &endpoint, &id, &owner)).await;
}

implement! { InboxRecords(shared)
    inbox(filter: &InboxFilter, page: &Page) -> Listing<InboxRow> =
        shared.read_long(move |db| listings::inbox(db, &filter, &page)).await;
    inbox_size(endpoint: &EndpointName) -> u64 = shared.read_long(move |db| listings::inbox_size(db, &endpoint)).await;
    purge_inbox(endpoint: &EndpointName, before: Timestamp, limit: u32) -> u32 =
        shared.write(64 * limit as usize, move |tx| purge::inbox(tx, &endpoint, before, limit)).await;
}

implement! { Purge(shared)
    purge_tracking(keep: &Retention, limit: u32) -> u32 =
        shared.write(256 * limit as usize, move |tx| purge::tracking(tx, &keep, limit)).await;
    purge_events(request: &EventPurge, limit: u32) -> u32 =
        shared.write(256 * limit as usize, move |tx| purge::selected(tx, &request, limit)).await;
}

implement! { Outbox(shared)
    outbox_claim_filtered(endpoints: &[EndpointName], which: Try, max: u32, lease: Duration, filter: &ClaimFilter)
        -> Vec<OutboxRow> = {
        // The relay polls often, so an empty outbox must not cost a transaction.
        if !shared.read(|db| Ok(db.prepare_cached("SELECT 1 FROM outbox LIMIT 1")?.exists([])?))? {
            return Ok(Vec::new());
        }
        shared.write(1_024 * max as usize, move |tx| outbox::claim(tx, &endpoints, which, max, lease, &filter)).await
    };
    outbox_sent(ids: &[i64]) -> () = shared.write(64 * ids.len(), move |tx| outbox::sent(tx, &ids)).await;
    outbox_extend(ids: &[i64], lease: Duration) -> () =
        shared.write(64 * ids.len(), move |tx| outbox::extend(tx, &ids, lease)).await;
    outbox_release(ids: &[i64]) -> () = shared.write(64 * ids.len(), move |tx| outbox::release(tx, &ids)).await;
    outbox_failed(ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> () =
        shared.write(256 * ids.len(), move |tx| outbox::failed(tx, &ids, &error, tries, again)).await;
    outbox_resolve(id: i64, discard: bool) -> bool = shared.write(64, move |tx| outbox::resolve(tx, id, discard)).await;
    outbox_size() -> Vec<(EndpointName, OutboxSize)> = shared.read_long(listings::outbox_size).await;
    outbox(page: &Page) -> Listing<OutboxListRow> = shared.read_long(move |db| listings::outbox(db, &page)).await;
}

/// Refuses control messages that their source would reject. Inside the transaction, one would take all others with it.
fn check_controls(shared: &Shared, requests: &[NewAction]) -> Result<(), Error> {
    let topology = shared.topology();
    for request in requests.iter().filter(|request| shared.served.read().contains(&request.endpoint)) {
        let Some(source) = topology.position(&request.source) else { continue };
        Prepared::new(request.control.clone())
            .and_then(|control| topology.entities[source].spec.accepts(&control.message, 0))
            .map_err(|error| Error::Invalid(error.to_string()))?;
    }
    Ok(())
}

fn action_targets(db: &Connection, endpoint: &EndpointName, ids: &[EventId]) -> rusqlite::Result<Vec<ActionTarget>> {
    let mut targets = Vec::new();
    for id in ids {
        let values = (id_hash(endpoint.as_str(), id.as_str()), endpoint.as_str(), id.as_str());
        // The plus signs leave the planner only the index on the hash.
        let query = ("e.hash = ?1 AND +p.name = ?2 AND +e.event_id = ?3", values);
        let add = |row| targets.push(ActionTarget { row, message: None });
        listings::each_event(db, query, &EventFilter::default(), 1, add)?;
    }
    Ok(targets)
}

implement! { Actions(shared)
    create_actions(requests: Vec<NewAction>, audit: AuditEntry) -> Vec<Result<ActionId, ActionRefused>> = {
        check_controls(shared, &requests)?;
        let bytes = requests.iter().map(|request| 512 + request.control.body.len()).sum();
        shared.write(bytes, move |tx| actions::create(tx, &requests, &audit)).await
    };
    append_actions(requests: Vec<NewAction>, entry: AuditEntry, audit: Option<i64>) -> AcceptedBatch = {
        check_controls(shared, &requests)?;
        let bytes = requests.iter().map(|request| 512 + request.control.body.len()).sum();
        shared.write(bytes, move |tx| actions::append(tx, &requests, &entry, audit)).await
    };
    action_targets(endpoint: &EndpointName, ids: &[EventId]) -> Vec<ActionTarget> =
        shared.read_long(move |db| Ok(action_targets(db, &endpoint, &ids)?)).await;
    actions_of_keys(keys: &[String]) -> Vec<Option<KeyedAction>> =
        shared.read_long(move |db| keys.iter().map(|key| Ok(actions::of_key(db, key)?)).collect()).await;
    action_counts(audit: i64) -> ActionCounts = shared.read_long(move |db| Ok(actions::counts(db, audit)?)).await;
    action_snapshot() -> ActionSnapshot = shared.read(|db| Ok(actions::snapshot(db)?));
    open_actions(endpoint: &EndpointName, session: &SessionId) -> Vec<Action> =
        shared.read(|db| Ok(actions::open_in_session(db, &endpoint, &session)?));
    action(id: ActionId) -> Option<Action> = shared.read(|db| Ok(actions::find(db, id)?));
    action_of_key(key: &str) -> Option<ActionId> = shared.read(|db| Ok(actions::of_key(db, &key)?.map(|it| it.id)));
    audit(filter: &AuditFilter, page: &Page) -> Listing<AuditRow> =
        shared.read_long(move |db| listings::audit(db, &filter, &page)).await;
    add_audit(entry: AuditEntry) -> () = shared.write(512, move |tx| actions::add_audit(tx, &entry).map(drop)).await;
}

implement! { Events(shared)
    events(filter: &EventFilter, page: &Page) -> Listing<EventRow> = {
        if page.after.is_none() && page.size().is_ok() && shared.known.excludes_events(&filter) {
            return Ok(Listing { items: Vec::new(), next: None });
        }
        let list = if filter.uses_group_index() { failures::group_events } else { listings::events };
        shared.read_long(move |db| list(db, &filter, &page)).await
    };
    find_events(id: &str) -> Vec<EventRow> = {
        // Nearly every id has one event per endpoint, but a sender can use it in any number of sessions.
        const FEW: usize = 16;
        match shared.read(|db| listings::find_events(db, &id, FEW))? {
            found if found.len() < FEW => return Ok(found),
            _ => shared.read_long(move |db| listings::find_events(db, &id, usize::MAX)).await,
        }
    };
    history(endpoint: &EndpointName, event_id: &EventId) -> Vec<HistoryLine> =
        shared.read(|db| listings::history(db, &endpoint, &event_id));
    kept_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message> =
        shared.read(|db| listings::message(db, KEPT, &endpoint, &event_id));
    original_message(endpoint: &EndpointName, event_id: &EventId) -> Option<Message> =
        shared.read(|db| listings::message(db, ORIGINAL, &endpoint, &event_id));
    recording(endpoint: &EndpointName, event_id: &EventId) -> Option<Bytes> =
        shared.read(|db| Ok(listings::recording(db, &endpoint, &event_id)?.map(Bytes::from)));
    failure_groups(filter: &EventFilter) -> Vec<FailureGroup> =
        shared.read_long(move |db| failures::failure_groups(db, &filter, &GroupPage::ALL)).await;
    largest_groups(filter: &EventFilter, page: &GroupPage) -> Vec<FailureGroup> =
        shared.read_long(move |db| Ok(page.cut(failures::failure_groups(db, &filter, &page)?))).await;
    blocked_sessions() -> Vec<(EndpointName, u64)> = shared.read_long(failures::blocked_sessions).await;
}
