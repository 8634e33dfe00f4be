//! A host's id, what it knows about the deaths of other hosts, and the values that hosts announce to each other.

use std::{collections::BTreeSet, fmt, marker::PhantomData, time::Duration};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use sprag_clock::{Instant, random};
use sprag_core::{run::StateRead, time::Timestamp};
use tokio::sync::watch;

use crate::{
    error::Error,
    shared::{SharedState, encode},
};

/// How long an announcement is kept, unless its topic sets another time.
pub const TTL: Duration = Duration::from_secs(15);
/// How often an unchanged announcement is renewed.
pub const HEARTBEAT: Duration = Duration::from_secs(5);

/// Names one start of one host. As text it sorts by start time, which hosts of all releases use to find the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId {
    pub started_at: Timestamp,
    /// Random, and enough to identify the host where only a number fits.
    pub number: i64,
}

impl HostId {
    /// The end of the text form, and a part of the owner of each inbox lease.
    pub fn tag(self) -> String {
        format!("{:016x}", self.number)
    }
}

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{}", self.started_at.0, self.tag())
    }
}

/// This host among those that share its stores. Clones share their knowledge.
#[derive(Debug, Clone)]
pub struct Membership {
    id: HostId,
    /// Ids as text, because that is how stored keys and records name hosts, including those of older releases.
    dead: watch::Sender<BTreeSet<String>>,
}

impl Membership {
    pub fn new(id: HostId) -> Self {
        Self { id, dead: watch::Sender::default() }
    }

    /// A membership with a new id, for a host whose engine does not assign one.
    pub fn generate() -> Self {
        let half = || (random() * (f64::from(u32::MAX) + 1.0)) as u64;
        let number = (half() << 32 | half()).cast_signed();
        Self::new(HostId { started_at: sprag_clock::now(), number })
    }

    pub fn id(&self) -> HostId {
        self.id
    }

    /// Whether the engine has found that this host's process has ended. A frozen host is not dead.
    pub fn is_dead(&self, host: &str) -> bool {
        self.dead.borrow().contains(host)
    }

    /// Replaces the recently dead hosts, whose locks the engine has released. A host that reconnects leaves the list.
    pub fn set_dead(&self, hosts: impl IntoIterator<Item = HostId>) {
        let hosts: BTreeSet<String> = hosts.into_iter().map(|host| host.to_string()).collect();
        self.dead.send_if_modified(|dead| {
            let has_new = !hosts.is_subset(dead);
            *dead = hosts;
            has_new
        });
    }

    /// Changes when another host has died.
    pub fn deaths(&self) -> watch::Receiver<BTreeSet<String>> {
        self.dead.subscribe()
    }

    /// The topic whose keys are `prefix` and a host's id.
    pub fn topic<T>(&self, state: SharedState, prefix: impl Into<String>) -> Topic<T> {
        let prefix = prefix.into();
        Topic { membership: self.clone(), state, prefix, ttl: TTL, written: Mutex::default(), value: PhantomData }
    }
}

/// One value per host, which expires unless its host renews it. Only one task of a host may write it.
pub struct Topic<T> {
    membership: Membership,
    state: SharedState,
    prefix: String,
    ttl: Duration,
    /// The value that is known to be stored, and when its write began.
    written: Mutex<Option<(Vec<u8>, Instant)>>,
    value: PhantomData<fn(T) -> T>,
}

impl<T> Topic<T> {
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Writes this host's value if it has changed, or if a third of its time to live has passed.
    pub async fn announce(&self, value: &T) -> Result<(), Error>
    where
        T: Serialize,
    {
        let bytes = encode(value)?;
        let is_current = |(stored, at): &(Vec<u8>, Instant)| *stored == bytes && at.elapsed() < self.ttl / 3;
        if self.written.lock().as_ref().is_some_and(is_current) {
            return Ok(());
        }
        self.renew(value).await
    }

    /// Writes this host's value now.
    pub async fn renew(&self, value: &T) -> Result<(), Error>
    where
        T: Serialize,
    {
        let bytes = encode(value)?;
        let began = Instant::now();
        // A write that fails may still have replaced the value.
        *self.written.lock() = None;
        self.state.write(&self.key(), Some(bytes.clone()), Some(self.ttl), None).await?;
        *self.written.lock() = Some((bytes, began));
        Ok(())
    }

    /// Writes this host's value now, unless the read of another key in the topic's namespace no longer holds.
    pub async fn renew_if(&self, value: &T, condition: StateRead) -> Result<bool, Error>
    where
        T: Serialize,
    {
        *self.written.lock() = None;
        self.state.write_if(&self.key(), Some(encode(value)?), Some(self.ttl), Some(condition)).await
    }

    pub async fn withdraw(&self) -> Result<(), Error> {
        *self.written.lock() = None;
        self.state.delete(&self.key()).await
    }

    /// The values of the other hosts by id, without those of dead hosts.
    pub async fn peers(&self) -> Result<Vec<(String, T)>, Error>
    where
        T: DeserializeOwned,
    {
        let mut peers = self.peers_including_dead().await?;
        peers.retain(|(host, _)| !self.membership.is_dead(host));
        Ok(peers)
    }

    /// The values of the other hosts by id, until they expire.
    pub async fn peers_including_dead(&self) -> Result<Vec<(String, T)>, Error>
    where
        T: DeserializeOwned,
    {
        let own = self.membership.id.to_string();
        let mut peers = self.state.list(&self.prefix, None).await?;
        peers.retain(|(host, _)| *host != own);
        Ok(peers)
    }

    fn key(&self) -> String {
        format!("{}{}", self.prefix, self.membership.id)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::memory::MemoryStore;

    #[test]
    fn ids_sort_by_start_time_among_those_of_release_0_3() {
        let id = |started_at, number| HostId { started_at: Timestamp(started_at), number }.to_string();
        let released = "00000000000000001000-0f8fad5bd9cb469fa16570867728950e";
        assert!(id(999, -1).as_str() < released && released < id(1_001, 0).as_str());
    }

    #[tokio::test(start_paused = true)]
    async fn a_value_is_written_when_it_changes_or_ages_and_is_hidden_while_its_host_is_dead() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let writer = Membership::generate();
        let reader = Membership::generate();
        let written = writer.topic::<u8>(state.clone(), "host/");
        let read = reader.topic::<u8>(state.clone(), "host/");
        let announce = async |value| {
            written.announce(&value).await.unwrap();
            state.get::<u8>(&format!("host/{}", writer.id())).await.unwrap().1
        };
        let first = announce(1).await;
        assert_eq!(announce(1).await, first);
        let changed = announce(2).await;
        assert_ne!(changed, first);
        tokio::time::advance(HEARTBEAT).await;
        assert_ne!(announce(2).await, changed);

        let expected = [(writer.id().to_string(), 2)];
        assert_eq!(written.peers().await.unwrap(), []);
        assert_eq!(read.peers().await.unwrap(), expected);
        reader.set_dead([writer.id()]);
        assert_eq!(read.peers().await.unwrap(), []);
        assert_eq!(read.peers_including_dead().await.unwrap(), expected);
        reader.set_dead([]);
        assert_eq!(read.peers().await.unwrap(), expected);
    }
}
