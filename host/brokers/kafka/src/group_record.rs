//! The stored facts about a consumer group that outlast another consumer's commits, and Kafka's deletion of offsets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{client::Partition, jumps::StoredOffset, position::Position};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GroupRecord {
    pub(crate) topic_id: Option<String>,
    /// The partitions of that topic that had an offset in a group that another consumer is known to use.
    pub(crate) partitions: BTreeSet<Partition>,
    /// Sprag has replaced another consumer, which can come back at any time.
    pub(crate) is_taken_over: bool,
    /// Sprag's last commits, at which another consumer begins. Empty while the group is Sprag's alone.
    pub(crate) commits: BTreeMap<Partition, StoredOffset>,
    /// The position has lacked the cluster's id. A host that writes such positions commits past unfinished records, and
    /// leaves no trace of that in the store, so `commits` may be too low.
    pub(crate) has_had_old_reader: bool,
}

impl GroupRecord {
    pub(crate) fn last_commit(&self, position: &Position, partition: Partition) -> Option<i64> {
        self.commits.get(&partition).map(|commit| position.jumps.translate_commit(partition, *commit))
    }

    pub(crate) fn set_commits(&mut self, position: &Position, offsets: &BTreeMap<Partition, i64>) {
        self.commits.extend(offsets.iter().map(|(it, offset)| (*it, position.jumps.current(*it, *offset))));
    }

    /// Whether the replaced consumer would get records that Sprag has stored.
    pub(crate) fn shares_records(&self, position: &Position) -> bool {
        let mut stored = position.cursors.iter().map(|(partition, cursor)| (*partition, cursor.next.offset));
        self.is_taken_over && stored.any(|(it, end)| self.last_commit(position, it).is_some_and(|start| start < end))
    }
}
