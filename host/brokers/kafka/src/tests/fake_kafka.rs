//! A fake topic on virtual time, whose requests are slow and can fail.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::time::Timestamp;
use sprag_macros::async_trait;
use tokio::time::{Instant, sleep};

use crate::{
    client::{
        Fetched, GroupMembers, GroupOffset, LogPosition, OffsetRange, Partition, Record, RecordStream, TopicClient,
        TopicState,
    },
    error::{Divergence, Error},
};

/// As librdkafka's `fetch.error.backoff.ms`.
const NEW_TOPIC_FOUND_AFTER: Duration = Duration::from_millis(500);

/// Uniform in `0..limit`, from the simulation's seed.
pub(super) fn below(limit: u64) -> u64 {
    (sprag_clock::random() * limit as f64) as u64
}

pub(super) async fn delay(most_millis: u64) {
    sleep(Duration::from_millis(1 + below(most_millis))).await;
}

#[derive(Clone)]
pub(super) struct Entry {
    /// `None` for a transaction marker.
    pub(super) value: Option<String>,
    pub(super) epoch: i32,
}

impl Entry {
    /// A value can end in `@MILLISECONDS`.
    fn timestamp(&self) -> Option<Timestamp> {
        self.value.as_ref()?.split_once('@')?.1.parse().ok().map(Timestamp)
    }
}

pub(super) struct FakeLog {
    /// Also the topic's id.
    pub(super) incarnation: u32,
    pub(super) cluster: u32,
    pub(super) members: GroupMembers,
    pub(super) created_at: Instant,
    /// The leader epoch of all partitions.
    pub(super) epoch: i32,
    pub(super) partitions: Vec<Vec<Entry>>,
    pub(super) committed: BTreeMap<Partition, GroupOffset>,
    /// Retention has deleted the earlier offsets of every partition.
    pub(super) start: i64,
    pub(super) has_faults: bool,
    /// A record's key is the number of its partition. With this, Sprag would publish the key 0 to partition 3.
    pub(super) misplaces_a_key: bool,
    /// The offset at which an open transaction begins in every partition.
    pub(super) open_transaction: Option<usize>,
}

impl FakeLog {
    pub(super) fn new(partitions: usize) -> Self {
        Self {
            incarnation: 0,
            cluster: 0,
            members: GroupMembers::Absent,
            created_at: Instant::now(),
            epoch: 0,
            partitions: vec![Vec::new(); partitions],
            committed: BTreeMap::new(),
            start: 0,
            has_faults: false,
            misplaces_a_key: false,
            open_transaction: None,
        }
    }

    fn describe(&self, end: Option<usize>) -> TopicState {
        let ends = self.partitions.iter().map(|entries| end.unwrap_or(entries.len()) as i64);
        let ranges = ends.map(|end| Some(OffsetRange { start: self.start, end, epoch: Some(self.epoch) }));
        let id = Some(self.incarnation.to_string());
        TopicState {
            id,
            cluster_id: Some(self.cluster.to_string()),
            partitions: (0..).zip(ranges).collect(),
            ..TopicState::default()
        }
    }
}

/// One host's connection.
#[derive(Clone)]
pub(super) struct FakeClient {
    pub(super) log: Arc<Mutex<FakeLog>>,
    pub(super) cut_until: Arc<Mutex<Instant>>,
}

impl FakeClient {
    async fn request<T>(&self, respond: impl FnOnce(&mut FakeLog) -> T) -> Result<T, Error> {
        delay(20).await;
        let fails = self.log.lock().has_faults && below(60) == 0;
        if fails || *self.cut_until.lock() > Instant::now() {
            return Err(Error::Unreachable("the fake is cut off".into()));
        }
        let response = respond(&mut self.log.lock());
        delay(20).await;
        Ok(response)
    }
}

#[async_trait]
impl TopicClient for FakeClient {
    async fn topic_id(&self) -> Result<Option<String>, Error> {
        self.request(|log| Some(log.incarnation.to_string())).await
    }

    async fn describe(&self) -> Result<TopicState, Error> {
        self.request(|log| log.describe(log.open_transaction)).await
    }

    async fn describe_uncommitted(&self) -> Result<TopicState, Error> {
        self.request(|log| log.describe(None)).await
    }

    async fn offsets_at(&self, partitions: Vec<Partition>, time: Timestamp) -> Result<BTreeMap<Partition, i64>, Error> {
        let find = |log: &FakeLog, partition: Partition| {
            let offset = log.partitions[partition as usize].iter().position(|entry| entry.timestamp() >= Some(time))?;
            Some((partition, offset as i64))
        };
        self.request(|log| partitions.iter().filter_map(|partition| find(log, *partition)).collect()).await
    }

    async fn group_members(&self) -> Result<GroupMembers, Error> {
        self.request(|log| log.members).await
    }

    async fn group_offsets(&self, _: Vec<Partition>) -> Result<BTreeMap<Partition, GroupOffset>, Error> {
        self.request(|log| log.committed.clone()).await
    }

    async fn commit(&self, offsets: BTreeMap<Partition, GroupOffset>) -> Result<(), Error> {
        delay(1_000).await;
        let accepted = self.request(|log| (log.members == GroupMembers::Absent).then(|| log.committed.extend(offsets)));
        accepted.await?.ok_or_else(|| Error::GroupInUse("billing".into()))
    }

    fn partition_of(&self, key: &[u8], _: Partition) -> Partition {
        let produced_to = str::from_utf8(key).unwrap().parse().unwrap();
        if self.log.lock().misplaces_a_key && produced_to == 0 { 3 } else { produced_to }
    }

    fn read(&self, from: BTreeMap<Partition, LogPosition>) -> Box<dyn RecordStream> {
        Box::new(FakeStream { client: self.clone(), next: from })
    }
}

/// Like librdkafka, it continues at its offsets in a topic that was created again.
struct FakeStream {
    client: FakeClient,
    next: BTreeMap<Partition, LogPosition>,
}

impl FakeStream {
    fn fetch(&self, log: &FakeLog) -> Result<Fetched, Error> {
        let mut fetched = Fetched::default();
        if log.created_at.elapsed() < NEW_TOPIC_FOUND_AFTER {
            return Ok(fetched);
        }
        for (&partition, position) in &self.next {
            let entries = &log.partitions[partition as usize];
            // As Kafka's OffsetForLeaderEpoch.
            if let Some(epoch) = position.epoch.filter(|epoch| *epoch < log.epoch) {
                let end = entries.partition_point(|entry| entry.epoch <= epoch) as i64;
                if end < position.offset {
                    return Err(Error::Diverged(Divergence { at: Some((partition, end)) }));
                }
            }
            let unread =
                (0..).zip(entries).take(log.open_transaction.unwrap_or(usize::MAX)).skip(position.offset as usize);
            for (offset, entry @ Entry { value, epoch }) in unread.take(below(5) as usize) {
                let epoch = Some(*epoch);
                fetched.positions.insert(partition, LogPosition { offset: offset + 1, epoch });
                fetched.records.extend(value.clone().map(|value| Record {
                    partition,
                    offset,
                    epoch,
                    timestamp: entry.timestamp(),
                    key: Some(partition.to_string().into()),
                    value: Some(value.into()),
                    headers: Some(Vec::new()),
                }));
            }
        }
        Ok(fetched)
    }
}

#[async_trait]
impl RecordStream for FakeStream {
    async fn next(&mut self) -> Result<Option<Fetched>, Error> {
        loop {
            delay(200).await;
            let fetched = self.client.request(|log| self.fetch(log)).await??;
            if !fetched.positions.is_empty() {
                self.next.extend(fetched.positions.clone());
                return Ok(Some(fetched));
            }
        }
    }
}
