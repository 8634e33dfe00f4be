//! How far an endpoint has stored its topic.
//!
//! The position is one value in the engine's store, and every write is a compare-and-set. A batch of records commits
//! together with it, so a batch that was read from an outdated position is never stored.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use sprag_core::run::Version;
use sprag_engine::{POSITIONS, PositionWrite};
use sprag_store::{Store, shared::SharedState};

use crate::{
    client::{LogPosition, Partition, Record, TopicState},
    error::{Divergence, Error},
    fingerprint::{Fingerprint, RecordPlace},
    jumps::Jumps,
    naming::Naming,
    options::SourceOptions,
    placement::Misplaced,
};

/// Stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// Random. Tells this installation's commits to the consumer group from those of other cells.
    pub(crate) installation: String,
    pub(crate) topic_id: Option<String>,
    pub(crate) cluster_id: Option<String>,
    /// How often a seek has moved the position to another topic or cluster.
    #[serde(default)]
    pub(crate) moves: u32,
    /// An operator has left the topic to another consumer. Only a seek clears this.
    #[serde(default)]
    pub(crate) is_handed_over: bool,
    /// Keeps producers' ids apart from those in the endpoint's other topics. `None` if it was first read alone.
    pub(crate) id_scope: Option<String>,
    #[serde(default = "Naming::legacy")]
    pub(crate) naming: Naming,
    /// The URL of the Schema Registry that has decoded records of the topic.
    pub(crate) verified_registry: Option<String>,
    /// How many partitions the topic had at first. `start` applies only to those.
    pub(crate) initial_partitions: Partition,
    /// Counts the changes other than storing records. A reader starts again after one.
    pub(crate) revision: u64,
    /// Kafka has replaced records that were read. Only a seek clears this.
    pub(crate) divergence: Option<Divergence>,
    /// Stored here so that every host reports it.
    pub(crate) misplaced: Option<Misplaced>,
    #[serde(default)]
    pub(crate) jumps: Jumps,
    pub(crate) cursors: BTreeMap<Partition, Cursor>,
}

/// Where a partition is read, and what its records are called.
///
/// Kafka can use an offset for a second record. That record's id then has a higher *generation*, so that the inbox does
/// not take it for a duplicate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    #[serde(flatten)]
    pub(crate) next: LogPosition,
    /// The generation of the current topic's first records.
    first_generation: u32,
    /// The last leader epoch that was seen before each truncation. The replacing records have a later epoch.
    truncated_after: Vec<Option<i32>>,
    /// The last record before `next`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last: Option<Fingerprint>,
    /// The cursor is still that of the previous topic, and waits for a seek.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stale: bool,
}

impl Cursor {
    pub(crate) fn at(offset: i64) -> Self {
        Self {
            next: LogPosition { offset, epoch: None },
            first_generation: 0,
            truncated_after: Vec::new(),
            last: None,
            is_stale: false,
        }
    }

    /// The epoch never decreases, so it also covers the records that were read before a rewind.
    pub(crate) fn move_to(&mut self, next: LogPosition) {
        self.next = LogPosition { offset: next.offset, epoch: next.epoch.max(self.next.epoch) };
    }

    pub(crate) fn generation_of(&self, record_epoch: Option<i32>) -> u32 {
        self.first_generation + self.truncated_after.iter().map(|epoch| u32::from(record_epoch > *epoch)).sum::<u32>()
    }

    /// Records that were read and still exist keep their ids.
    pub(crate) fn note_truncation(&mut self) {
        self.truncated_after.push(self.next.epoch);
    }

    /// The copy has the same records at the same offsets, so they keep their ids. Its leader epochs are unrelated.
    pub(crate) fn begin_identical_copy(&mut self) {
        *self = Self { first_generation: self.generation_of(Some(i32::MAX)), ..Self::at(0) };
    }

    pub(crate) fn begin_new_topic(&mut self) {
        *self = Self { first_generation: self.generation_of(Some(i32::MAX)) + 1, ..Self::at(0) };
    }
}

impl Position {
    pub(crate) fn new(installation: String, topic: &TopicState) -> Self {
        Self {
            installation,
            topic_id: topic.id.clone(),
            cluster_id: topic.cluster_id.clone(),
            moves: 0,
            is_handed_over: false,
            id_scope: None,
            naming: Naming::NEW,
            verified_registry: None,
            initial_partitions: partition_count(topic),
            revision: 0,
            divergence: None,
            misplaced: None,
            jumps: Jumps::default(),
            cursors: BTreeMap::new(),
        }
    }

    /// A cluster that is upgraded to topic ids keeps its topics.
    pub(crate) fn is_of_other_topic(&self, topic_id: Option<&String>) -> bool {
        self.topic_id.as_ref().zip(topic_id).is_some_and(|(stored, current)| stored != current)
    }

    pub(crate) fn is_of_other_cluster(&self, topic: &TopicState) -> bool {
        self.cluster_id.as_ref().zip(topic.cluster_id.as_ref()).is_some_and(|(stored, current)| stored != current)
    }

    pub(crate) fn belongs_to(&self, topic: &TopicState) -> bool {
        !self.is_of_other_topic(topic.id.as_ref()) && !self.is_of_other_cluster(topic)
    }

    /// Makes this the position of `topic`. If that is another topic, each partition then needs a new offset.
    pub(crate) fn switch_to(&mut self, topic: &TopicState) {
        if self.belongs_to(topic) {
            return;
        }
        self.topic_id.clone_from(&topic.id);
        self.cluster_id.clone_from(&topic.cluster_id);
        self.moves += 1;
        self.divergence = None;
        for (partition, cursor) in &mut self.cursors {
            if topic.partitions.contains_key(partition) {
                cursor.is_stale = true;
            } else {
                // The new topic may get this partition later.
                cursor.begin_new_topic();
            }
        }
    }

    /// Fingerprints each partition's last record. The others are not hashed.
    pub(crate) fn note_records(&mut self, records: &[Record]) {
        let mut last: BTreeMap<Partition, (&Record, RecordPlace)> = BTreeMap::new();
        for record in records {
            let stored = || self.cursors[&record.partition].last.as_ref().map(|last| last.place);
            let previous = last.get(&record.partition).map(|(_, place)| *place).or_else(stored);
            last.insert(record.partition, (record, RecordPlace::of(record, previous)));
        }
        for (partition, (record, place)) in last {
            self.cursors.entry(partition).and_modify(|cursor| cursor.last = Some(Fingerprint::new(record, place)));
        }
    }

    /// `None` for a stale cursor too.
    pub(crate) fn offset(&self, partition: Partition) -> Option<i64> {
        self.cursors.get(&partition).filter(|cursor| !cursor.is_stale).map(|cursor| cursor.next.offset)
    }
}

pub(crate) fn partition_count(topic: &TopicState) -> Partition {
    topic.partitions.last_key_value().map_or(0, |(last, _)| last + 1)
}

pub(crate) struct PositionStore {
    state: SharedState,
    key: String,
}

impl PositionStore {
    pub(crate) fn new(store: Arc<dyn Store>, options: &SourceOptions) -> Self {
        let key = format!("kafka/{}/{}", options.endpoint, options.topic);
        Self { state: SharedState::in_namespace(store, POSITIONS), key }
    }

    pub(crate) async fn load(&self) -> Result<(Option<Position>, Version), Error> {
        Ok(self.state.get(&self.key).await?)
    }

    /// The positions of all topics that the endpoint has ever read.
    pub(crate) async fn load_all(&self, options: &SourceOptions) -> Result<Vec<(String, Position)>, Error> {
        Ok(self.state.list(&format!("kafka/{}/", options.endpoint), None).await?)
    }

    /// Stores a change other than reading. Returns false if the stored position no longer has `version`.
    pub(crate) async fn revise(&self, mut position: Position, version: Version) -> Result<bool, Error> {
        position.revision += 1;
        Ok(self.state.compare_and_set(&self.key, version, &position, None).await?)
    }

    /// The write that commits with a batch.
    pub(crate) fn write(&self, position: &Position, version: Version) -> PositionWrite {
        let value = serde_json::to_vec(position).expect("a position has only integer and string keys");
        PositionWrite { key: self.key.clone(), version, value: value.into() }
    }
}
