//! Removes the keys of erased sessions from the reports that hosts share.
//!
//! A host remembers a deferred message until its delay ends, and does not notice that the message is gone. So an
//! erasure lists its sessions in the store, and a host reads that list before it reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use sprag_core::{
    effect::StoreWrite,
    ids::{Digest, SessionId},
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_store::{Error, Store};

use super::ledger::NAMESPACE;

const KEY: &str = "erased";
const REPORTS: &str = "held/";
/// Longer than any message stays deferred.
const RETENTION: Duration = Duration::from_secs(3_600);
const PAGE: u32 = 100;

/// The recently erased sessions.
pub(super) struct Erasures {
    /// By the session's hash. Each erasure has a later time than all before it.
    times: BTreeMap<String, Timestamp>,
    /// Makes a write fail if there has been another erasure since.
    pub(super) unchanged: StateRead,
}

impl Erasures {
    pub(super) async fn read(store: &dyn Store) -> Result<Self, Error> {
        let row = store.state_get(&NAMESPACE.into(), KEY).await?;
        let times = row.as_ref().map(|row| serde_json::from_slice(&row.value)).transpose();
        let times =
            times.map_err(|error| Error::Invalid(format!("the list of erased sessions is invalid: {error}")))?;
        let version = row.map(|row| row.version).unwrap_or_default();
        Ok(Self { times: times.unwrap_or_default(), unchanged: StateRead::Key { key: KEY.to_owned(), version } })
    }

    pub(super) fn latest(&self) -> Timestamp {
        self.times.values().copied().max().unwrap_or_default()
    }

    pub(super) fn is_erased_after(&self, session: &SessionId, time: Timestamp) -> bool {
        self.times.get(&hash(session)).is_some_and(|at| *at > time)
    }
}

/// Lists the sessions, and deletes the reports of all hosts. Each host then reports again, without those sessions.
pub async fn announce_erasure(store: &dyn Store, sessions: &BTreeSet<SessionId>) -> Result<(), Error> {
    loop {
        let mut erasures = Erasures::read(store).await?;
        let now = store.now().await?.max(Timestamp(erasures.latest().0 + 1));
        erasures.times.retain(|_, at| now.since(*at) < RETENTION);
        erasures.times.extend(sessions.iter().map(|session| (hash(session), now)));
        let value = serde_json::to_vec(&erasures.times).map_err(|error| Error::Invalid(error.to_string()))?;
        let change = StateWrite { key: KEY.to_owned(), value: Some(value.into()), ttl: Some(RETENTION) };
        match write(store, vec![erasures.unchanged], vec![change]).await {
            Ok(()) => break,
            Err(Error::StateConflict) => {}
            Err(error) => return Err(error),
        }
    }
    let mut after = None;
    loop {
        let rows = store.state_scan(&NAMESPACE.into(), REPORTS, after.as_deref(), PAGE).await?;
        let Some((last, _)) = rows.last() else { return Ok(()) };
        after = Some(last.clone());
        let deletions = rows.into_iter().map(|(key, _)| StateWrite { key, value: None, ttl: None });
        write(store, Vec::new(), deletions.collect()).await?;
    }
}

async fn write(store: &dyn Store, reads: Vec<StateRead>, writes: Vec<StateWrite>) -> Result<(), Error> {
    let unit = UnitOfWork { reads, writes, ..UnitOfWork::default() };
    store.write(&NAMESPACE.into(), StoreWrite { unit, ..StoreWrite::default() }).await.map(drop)
}

fn hash(session: &SessionId) -> String {
    Digest::of(session.as_str().as_bytes()).to_string()[..16].to_owned()
}
