//! What Sprag needs from a Kafka client. Every call ends by itself during an outage.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;
use sprag_macros::async_trait;

use crate::error::Error;
pub use crate::partitions::Partition;

/// A cluster. Its clients connect when they are first used, and reconnect by themselves.
pub trait Cluster: Send + Sync {
    fn topic(&self, topic: &str, group: &str) -> Arc<dyn TopicClient>;

    fn producer(&self) -> Arc<dyn Producer>;
}

/// One topic, and one consumer group's offsets in it. The client never joins the group.
#[async_trait]
pub trait TopicClient: Send + Sync {
    /// The id that Kafka gave the topic when it was created. `None` if the brokers have no topic ids.
    async fn topic_id(&self) -> Result<Option<String>, Error>;

    async fn describe(&self) -> Result<TopicState, Error>;

    /// Like [`Self::describe`], but the ranges include open transactions and the records behind them.
    async fn describe_uncommitted(&self) -> Result<TopicState, Error>;

    /// The first offset of each partition with a timestamp of `time` or later. Omits the partitions that have none.
    async fn offsets_at(&self, partitions: Vec<Partition>, time: Timestamp) -> Result<BTreeMap<Partition, i64>, Error>;

    async fn group_members(&self) -> Result<GroupMembers, Error>;

    /// Omits the partitions for which the group has no offset.
    async fn group_offsets(&self, partitions: Vec<Partition>) -> Result<BTreeMap<Partition, GroupOffset>, Error>;

    async fn commit(&self, offsets: BTreeMap<Partition, GroupOffset>) -> Result<(), Error>;

    /// The partition that Java's client chooses for a key, if the topic has `count` of them.
    fn partition_of(&self, key: &[u8], count: Partition) -> Partition;

    /// Reads committed records from these positions on. It never moves to another offset by itself.
    fn read(&self, from: BTreeMap<Partition, LogPosition>) -> Box<dyn RecordStream>;
}

#[async_trait]
pub trait RecordStream: Send + Sync {
    /// Waits for records. `None`: the stream has ended without a fault, for example to use new credentials. A stream
    /// is not used again after an error. Cancelling the call loses nothing.
    async fn next(&mut self) -> Result<Option<Fetched>, Error>;
}

#[async_trait]
pub trait Producer: Send + Sync {
    /// Returns once all in-sync replicas have the record. After `Unreachable`, it may have arrived anyway.
    async fn send(&self, topic: &str, record: OutgoingRecord) -> Result<(), Error>;

    /// Requests the topic's metadata. After `NoLeader`, sends to those partitions fail at once until the next probe.
    async fn probe(&self, topic: &str) -> Result<(), Error>;

    /// Whether a record has just been acknowledged, or a broker's quota delays the next one.
    fn is_progressing(&self, topic: &str) -> bool;

    /// From now on, records that remain queued fail. A backlog could outlast the shutdown, and the records that were
    /// on the wire at the exit would be published again.
    fn begin_shutdown(&self);

    /// Fails with `Denied` if the brokers report that the user lacks the permission. Reads and writes no record.
    async fn check_permission(&self, permission: Permission) -> Result<(), Error>;
}

/// The ACLs that Sprag needs, each with the name of its resource.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    ReadTopic(String),
    ReadGroup(String),
    WriteTopic(String),
}

impl Permission {
    pub fn resource(&self) -> &str {
        let (Self::ReadTopic(name) | Self::ReadGroup(name) | Self::WriteTopic(name)) = self;
        name
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicState {
    pub id: Option<String>,
    pub cluster_id: Option<String>,
    /// `None` for a partition without a leader.
    pub partitions: BTreeMap<Partition, Option<OffsetRange>>,
    /// The brokers that have a replica of the topic, but are not in the cluster now.
    pub down_brokers: BTreeSet<i32>,
}

impl TopicState {
    pub(crate) fn range(&self, partition: Partition) -> Option<OffsetRange> {
        self.partitions.get(&partition).copied().flatten()
    }

    /// Includes the leader's epoch, so that a truncation is noticed even before a record has been read there.
    pub(crate) fn position_at(&self, partition: Partition, offset: i64) -> LogPosition {
        LogPosition { offset, epoch: self.range(partition).and_then(|range| range.epoch) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRange {
    pub start: i64,
    /// From [`TopicClient::describe`], the last stable offset: no transaction before it is open.
    pub end: i64,
    /// The leader's epoch. `None` if the brokers have no epochs.
    pub epoch: Option<i32>,
}

/// The consumers that have joined the group. Kafka refuses Sprag's commits while there are any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupMembers {
    /// Also for a group that the client cannot describe.
    Absent,
    OtherTopics,
    /// A member has a partition of the topic, or may get one in the current rebalance.
    Reading,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffset {
    pub offset: i64,
    pub metadata: String,
}

/// Where reading a partition continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    pub offset: i64,
    /// The epoch of a leader that had the records before `offset`, by which Kafka detects their replacement.
    pub epoch: Option<i32>,
}

#[derive(Debug, Default)]
pub struct Fetched {
    /// In the order of each partition.
    pub records: Vec<Record>,
    /// The partitions that have advanced. Transaction markers and aborted records advance one without a record.
    pub positions: BTreeMap<Partition, LogPosition>,
}

/// A header's name and value.
pub type Header = (String, Option<Bytes>);

#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub partition: Partition,
    pub offset: i64,
    /// The epoch of the leader that wrote it.
    pub epoch: Option<i32>,
    pub timestamp: Option<Timestamp>,
    pub key: Option<Bytes>,
    /// `None` in a tombstone.
    pub value: Option<Bytes>,
    /// `None` if the client cannot parse them.
    pub headers: Option<Vec<Header>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct OutgoingRecord {
    pub key: Option<Bytes>,
    /// Chooses the partition in place of `key`.
    pub partition_key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<Header>,
}
