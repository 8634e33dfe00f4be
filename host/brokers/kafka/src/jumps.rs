//! Locates a stored record in the current topic, although seeks may have happened since it was stored.
//!
//! The position lists each partition's *jumps*, and a record carries the number of jumps that preceded it.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};
use sprag_core::{
    message::{Message, Value, property},
    time::Timestamp,
};

use crate::client::Partition;

const JUMPS: &str = "kafka.seeks";
/// The record's own hop count. A message to which a handler has copied the record's properties has a higher one.
const HOPS: &str = "kafka.hops";

/// A seek's effect on the records that were stored before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Jump {
    /// The records from this offset on are queued again behind them.
    Rewind(i64),
    /// The topic has other offsets now, and the unfinished records are among these.
    Moved(Range<i64>),
    /// Another consumer has processed these offsets.
    Superseded(Range<i64>),
    /// The topic may lack these records, so passing their offsets does not show that a consumer has processed them.
    Unconfirmed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredOffset {
    /// How many jumps the partition had at the time.
    pub(crate) jumps: usize,
    pub(crate) offset: i64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredRecord {
    pub(crate) partition: Partition,
    pub(crate) at: StoredOffset,
    pub(crate) time: Option<Timestamp>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Jumps {
    /// The names of the topics of which this one is a copy, oldest first.
    pub(crate) former_names: Vec<String>,
    partitions: BTreeMap<Partition, Vec<Jump>>,
}

impl Jumps {
    pub(crate) fn push(&mut self, partition: Partition, jump: Jump) {
        self.partitions.entry(partition).or_default().push(jump);
    }

    pub(crate) fn has_superseded(&self) -> bool {
        self.partitions.values().flatten().any(|jump| matches!(jump, Jump::Superseded(_)))
    }

    pub(crate) fn last_move(&self, partition: Partition) -> Option<&Range<i64>> {
        let mut jumps = self.partitions.get(&partition)?.iter().rev();
        jumps.find_map(|jump| if let Jump::Moved(range) = jump { Some(range) } else { None })
    }

    pub(crate) fn current(&self, partition: Partition, offset: i64) -> StoredOffset {
        StoredOffset { jumps: self.partitions.get(&partition).map_or(0, Vec::len), offset }
    }

    /// Adds the properties that [`Self::identify`] needs.
    pub(crate) fn tag(&self, partition: Partition, message: &mut Message) {
        if let Some(jumps) = self.partitions.get(&partition) {
            message.set_property(JUMPS, Value::Long(jumps.len() as i64));
        }
        if let Some(hops) = message.property(property::HOP_COUNT).and_then(Value::as_i64) {
            message.set_property(HOPS, Value::Long(hops));
        }
    }

    /// `None` unless the message is a record of `topic`, or a retry or resubmission of one.
    pub(crate) fn identify(&self, topic: &str, message: &Message) -> Option<StoredRecord> {
        let number = |name: &str| message.property(name).and_then(Value::as_i64);
        let name = message.text_property("kafka.topic")?;
        let is_of_topic = name == topic || self.former_names.iter().any(|former| former == name);
        // A signal that a workflow rejects returns to the queue with the properties of its finished record.
        let is_copy = message.is_timer() || message.is_for_workflow() || number(property::HOP_COUNT) != number(HOPS);
        // Another endpoint on the same topic can forward its dead letters to this one.
        let is_forwarded = message.rare.as_ref().is_some_and(|rare| rare.dead_letter_source.is_some());
        if !is_of_topic || is_copy || is_forwarded {
            return None;
        }
        Some(StoredRecord {
            partition: number("kafka.partition")?.try_into().ok()?,
            at: StoredOffset { jumps: number(JUMPS).unwrap_or(0).try_into().ok()?, offset: number("kafka.offset")? },
            time: number("kafka.timestamp").map(Timestamp),
        })
    }

    fn after(&self, partition: Partition, stored: StoredOffset) -> &[Jump] {
        self.partitions.get(&partition).and_then(|jumps| jumps.get(stored.jumps..)).unwrap_or_default()
    }

    /// The offsets that the record can have now, which are none in a new topic. `None` if it is superseded.
    pub(crate) fn locate(&self, record: &StoredRecord) -> Option<Range<i64>> {
        let mut found = record.at.offset..record.at.offset.saturating_add(1);
        let mut is_in_topic = true;
        for jump in self.after(record.partition, record.at) {
            match jump {
                _ if found.is_empty() => break,
                Jump::Moved(range) => found = range.clone(),
                Jump::Unconfirmed => is_in_topic = false,
                Jump::Superseded(range) if is_in_topic && range.start <= found.start && found.end <= range.end => {
                    return None;
                }
                Jump::Superseded(_) | Jump::Rewind(_) => {}
            }
        }
        Some(found)
    }

    /// The lowest offset that this record, or one that is queued behind it, can have now.
    pub(crate) fn lowest_from(&self, record: &StoredRecord) -> i64 {
        self.after(record.partition, record.at).iter().fold(record.at.offset, |lowest, jump| match jump {
            Jump::Rewind(to) => lowest.min(*to),
            Jump::Moved(range) => range.start,
            Jump::Superseded(_) | Jump::Unconfirmed => lowest,
        })
    }

    /// The equivalent of a committed offset in the current topic.
    pub(crate) fn translate_commit(&self, partition: Partition, commit: StoredOffset) -> i64 {
        self.after(partition, commit).iter().fold(commit.offset, |offset, jump| match jump {
            Jump::Moved(range) => range.start,
            Jump::Rewind(_) | Jump::Superseded(_) | Jump::Unconfirmed => offset,
        })
    }
}
