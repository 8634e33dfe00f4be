//! The metadata of a committed offset, which says who reads the partition.
//!
//! Cells share no database, so the consumer group is where they see each other. The last commit decides who has a
//! partition.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;

use crate::{client::GroupOffset, options::SourceOptions, partitions::PartitionSet, position::Position};

/// A running installation commits far more often. The margin allows for restarts, and for clocks that differ.
const ACTIVE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    #[serde(rename = "sprag")]
    pub(crate) installation: String,
    /// Its `partitions` setting.
    pub(crate) partitions: Option<PartitionSet>,
    pub(crate) at: Timestamp,
    /// Kafka had deleted the claim, and another cell has committed it again without knowing its offset.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_restored: bool,
    /// The stored offset, if it is past the committed one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stored: Option<i64>,
}

impl Claim {
    pub(crate) fn new(position: &Position, options: &SourceOptions) -> Self {
        let installation = position.installation.clone();
        Self {
            installation,
            partitions: options.partitions.clone(),
            at: sprag_clock::now(),
            is_restored: false,
            stored: None,
        }
    }

    /// `None` for the commit of another program.
    pub(crate) fn of(committed: &GroupOffset) -> Option<Self> {
        serde_json::from_str(&committed.metadata).ok()
    }

    pub(crate) fn at_offset(&self, offset: i64) -> GroupOffset {
        GroupOffset { offset, metadata: serde_json::to_string(self).expect("a claim has only string keys") }
    }

    pub(crate) fn is_active(&self, now: Timestamp) -> bool {
        now.since(self.at) < ACTIVE_FOR
    }
}
