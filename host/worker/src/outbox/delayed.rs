//! Holds delayed messages for brokers that cannot schedule them.
//!
//! In the outbox, such a message would block its session and slow every claim. The relay moves it to a state key that
//! sorts by due time. When that time has come, one transaction deletes the key and adds a new outbox row.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::{
    effect::StoreWrite,
    ids::{Digest, EndpointName, EntityName, SequenceNumber, SessionId},
    message::Message,
    run::{Outgoing, StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_store::{
    Error, OutboxRow, Store,
    codec::{self, Reader, Writer},
};

pub(super) const NAMESPACE_PREFIX: &str = "\u{1}delayed/";
/// A scan returns whole messages, so this bounds its memory.
pub const PAGE: u32 = 32;
/// Has a key for each endpoint and destination that has had delayed messages, because a store cannot list namespaces.
const SENDERS: &str = "\u{1}delayed";
const SEPARATOR: char = '\u{1}';
/// A message's number is the hour when it is due, followed by a hash. It has 53 bits, so JavaScript reads it exactly.
const HASH_BITS: u32 = 33;
const LAST_HOUR: i64 = (1 << (53 - HASH_BITS)) - 1;
const HOUR_MILLIS: i64 = 3_600_000;

pub struct DelayedMessage {
    pub key: String,
    /// Identifies it to operators.
    pub number: SequenceNumber,
    pub due_at: Timestamp,
    pub created_at: Timestamp,
    pub outgoing: Outgoing,
}

/// The state namespace of an endpoint's delayed messages, and the endpoint of their outbox rows.
pub(crate) fn namespace(endpoint: &EndpointName) -> EndpointName {
    format!("{NAMESPACE_PREFIX}{endpoint}").into()
}

/// Holding a row again overwrites its key.
pub(crate) async fn hold(store: &dyn Store, row: &OutboxRow, due: Timestamp) -> Result<(), Error> {
    let senders = EndpointName::from(SENDERS);
    let key = format!("{}{SEPARATOR}{}", row.endpoint, row.entity);
    if store.state_get(&senders, &key).await?.is_none() {
        let writes = vec![StateWrite { key, value: Some("1".into()), ttl: None }];
        commit(store, &senders, UnitOfWork { writes, ..UnitOfWork::default() }).await?;
    }
    // Row ids start again after `sprag move`, so the time of the commit comes first.
    let key = format!("{}/{}/{:020}", sortable(due), sortable(row.created_at), row.id);
    let value = encode(row).map_err(|error| Error::Invalid(error.to_string()))?;
    let writes = vec![StateWrite { key, value: Some(value.into()), ttl: None }];
    commit(store, &namespace(&row.endpoint), UnitOfWork { writes, ..UnitOfWork::default() }).await
}

/// Moves a page of due messages to the outbox. Returns whether any were due.
pub(crate) async fn release(store: &dyn Store, endpoint: &EndpointName) -> Result<bool, Error> {
    let namespace = namespace(endpoint);
    let Some((first, _)) = store.state_scan(&namespace, "", None, 1).await?.pop() else { return Ok(false) };
    let end = sortable(Timestamp(store.now().await?.0 + 1));
    if first >= end {
        return Ok(false);
    }
    let mut unit = UnitOfWork::default();
    for (key, entry) in store.state_scan(&namespace, "", None, PAGE).await? {
        if key < end {
            unit.outgoing.push(decode(&entry.value).map_err(|error| unreadable(&key, &error))?);
            unit.reads.push(StateRead::Key { key: key.clone(), version: entry.version });
            unit.writes.push(StateWrite { key, value: None, ttl: None });
        }
    }
    match commit(store, &namespace, unit).await {
        // After a conflict, another host has moved them.
        Ok(()) | Err(Error::StateConflict) => Ok(true),
        Err(error) => Err(error),
    }
}

/// The endpoints that have ever delayed a message, with their destinations. Either may have been removed since.
pub async fn senders(store: &dyn Store) -> Result<BTreeMap<EndpointName, BTreeSet<EntityName>>, Error> {
    let mut senders = BTreeMap::<EndpointName, BTreeSet<EntityName>>::new();
    let mut after: Option<String> = None;
    loop {
        let mut page = store.state_scan(&SENDERS.into(), "", after.as_deref(), PAGE).await?;
        for (endpoint, entity) in page.iter().filter_map(|(key, _)| key.split_once(SEPARATOR)) {
            senders.entry(endpoint.into()).or_default().insert(entity.into());
        }
        let Some((last, _)) = page.pop() else { return Ok(senders) };
        after = Some(last);
    }
}

/// The endpoint's messages after a key or a [`sortable`] time, in the order in which they will be sent.
pub async fn scan(
    store: &dyn Store,
    endpoint: &EndpointName,
    after: Option<&str>,
    limit: u32,
) -> Result<Vec<DelayedMessage>, Error> {
    let mut messages = Vec::new();
    for (key, entry) in store.state_scan(&namespace(endpoint), "", after, limit).await? {
        let mut times = key.split('/').map(|part| part.parse().map(Timestamp));
        let (Some(Ok(due_at)), Some(Ok(created_at))) = (times.next(), times.next()) else {
            return Err(Error::Invalid(format!("{key:?} is not the key of a delayed message")));
        };
        let digest = Digest::of(format!("{endpoint}/{key}").as_bytes());
        let hash = digest.0[..5].iter().fold(0_i64, |hash, byte| (hash << 8) | i64::from(*byte)) % (1 << HASH_BITS);
        let number = SequenceNumber((hour(due_at) << HASH_BITS) | hash);
        let outgoing = decode(&entry.value).map_err(|error| unreadable(&key, &error))?;
        messages.push(DelayedMessage { key, number, due_at, created_at, outgoing });
    }
    Ok(messages)
}

/// False for the sequence numbers that a queue reaches in practice.
pub fn is_number(number: SequenceNumber) -> bool {
    (1..=LAST_HOUR).contains(&(number.0 >> HASH_BITS))
}

/// The keys of the messages with this number. There are several only if their hashes collide.
pub async fn find_number(
    store: &dyn Store,
    endpoint: &EndpointName,
    entity: &EntityName,
    number: SequenceNumber,
) -> Result<Vec<String>, Error> {
    let due_hour = number.0 >> HASH_BITS;
    let mut after = sortable(Timestamp(due_hour * HOUR_MILLIS));
    let mut keys = Vec::new();
    loop {
        let mut page = scan(store, endpoint, Some(&after), PAGE).await?;
        let matches = page.iter().filter(|it| it.number == number && it.outgoing.entity == *entity);
        keys.extend(matches.map(|it| it.key.clone()));
        let Some(last) = page.pop().filter(|last| hour(last.due_at) == due_hour) else { return Ok(keys) };
        after = last.key;
    }
}

/// Returns false if the message has already moved to the outbox.
pub async fn cancel(store: &dyn Store, endpoint: &EndpointName, key: &str) -> Result<bool, Error> {
    let namespace = namespace(endpoint);
    let Some(entry) = store.state_get(&namespace, key).await? else { return Ok(false) };
    let reads = vec![StateRead::Key { key: key.to_owned(), version: entry.version }];
    let writes = vec![StateWrite { key: key.to_owned(), value: None, ttl: None }];
    match commit(store, &namespace, UnitOfWork { reads, writes, ..UnitOfWork::default() }).await {
        Err(Error::StateConflict) => Ok(false),
        result => result.map(|()| true),
    }
}

/// The keys of the endpoint's delayed messages that `is_selected` accepts.
pub async fn find(
    store: &dyn Store,
    endpoint: &EndpointName,
    is_selected: &(dyn Fn(&Outgoing) -> bool + Sync),
) -> Result<Vec<String>, Error> {
    let mut keys = Vec::new();
    let mut after: Option<String> = None;
    loop {
        let mut page = scan(store, endpoint, after.as_deref(), PAGE).await?;
        keys.extend(page.iter().filter(|it| is_selected(&it.outgoing)).map(|it| it.key.clone()));
        let Some(last) = page.pop() else { return Ok(keys) };
        after = Some(last.key);
    }
}

/// Deletes messages by the keys that [`find`] has returned.
pub async fn erase(store: &dyn Store, endpoint: &EndpointName, keys: &[String]) -> Result<(), Error> {
    for keys in keys.chunks(PAGE as usize) {
        let writes = keys.iter().map(|key| StateWrite { key: key.clone(), value: None, ttl: None }).collect();
        commit(store, &namespace(endpoint), UnitOfWork { writes, ..UnitOfWork::default() }).await?;
    }
    Ok(())
}

async fn commit(store: &dyn Store, namespace: &EndpointName, unit: UnitOfWork) -> Result<(), Error> {
    store.write(namespace, StoreWrite { unit, ..StoreWrite::default() }).await.map(drop)
}

fn hour(time: Timestamp) -> i64 {
    (time.0 / HOUR_MILLIS).min(LAST_HOUR)
}

/// Sorts just before the keys of the messages that are due at `time`.
pub fn sortable(time: Timestamp) -> String {
    format!("{:020}", time.0.max(0))
}

fn encode(row: &OutboxRow) -> Result<Vec<u8>, codec::Error> {
    let message = Message { scheduled_for: None, ..row.message.clone() };
    let (header, body) = codec::encode(&message)?;
    let mut writer = Writer(Vec::new());
    writer.text(row.entity.as_str());
    writer.text(message.session_id.as_ref().map_or("", SessionId::as_str));
    writer.bytes(&header);
    writer.bytes(&body);
    Ok(writer.0)
}

fn decode(value: &[u8]) -> Result<Outgoing, codec::Error> {
    let mut reader = Reader(value);
    let entity = reader.text()?.into();
    let session = Some(reader.text()?).filter(|session| !session.is_empty());
    let header = reader.bytes()?;
    Ok(Outgoing { entity, message: codec::decode(header, reader.bytes()?, session)? })
}

fn unreadable(key: &str, error: &codec::Error) -> Error {
    Error::Invalid(format!("delayed message {key}: {error}"))
}
