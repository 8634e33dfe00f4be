//! A source's topic, consumer group and stored position at one moment.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::run::Version;

use crate::{
    assessment::{Assessment, Facts},
    claim::Claim,
    client::{GroupMembers, GroupOffset, Partition, TopicState},
    group_record::GroupRecord,
    options::SourceOptions,
    position::Position,
};

#[derive(Debug, Clone)]
pub(crate) struct Survey {
    pub(crate) topic: TopicState,
    /// The topic including its open transactions.
    pub(crate) uncommitted: TopicState,
    pub(crate) members: GroupMembers,
    /// The claims that other cells had when they were last seen.
    pub(crate) known_cells: BTreeMap<Partition, Claim>,
    pub(crate) committed: BTreeMap<Partition, GroupOffset>,
    /// The partitions in which it is no longer known how far another consumer has read.
    pub(crate) expired_commits: BTreeSet<Partition>,
    pub(crate) group: GroupRecord,
    pub(crate) position: Position,
    /// The version of the stored position.
    pub(crate) version: Version,
}

impl Survey {
    pub(crate) fn facts<'a>(&'a self, options: &'a SourceOptions) -> Facts<'a> {
        let Self { topic, uncommitted, members, known_cells, committed, position, .. } = self;
        Facts {
            options,
            position,
            topic,
            uncommitted,
            members: *members,
            known_cells,
            committed,
            expired_commits: &self.expired_commits,
            group: &self.group,
            now: sprag_clock::now(),
        }
    }

    pub(crate) fn assess(&self, options: &SourceOptions) -> Assessment {
        self.facts(options).assess()
    }
}
