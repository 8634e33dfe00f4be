//! Decides which partitions an installation may read. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::time::Timestamp;

use crate::{
    claim::Claim,
    client::{GroupOffset, Partition, TopicState},
    options::{SourceOptions, StartPosition},
    partitions::PartitionSet,
    position::{Position, partition_count},
    problem::Problem,
};

pub(crate) struct Facts<'a> {
    pub(crate) options: &'a SourceOptions,
    pub(crate) position: &'a Position,
    pub(crate) topic: &'a TopicState,
    pub(crate) committed: &'a BTreeMap<Partition, GroupOffset>,
    pub(crate) now: Timestamp,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Assessment {
    /// The partitions that have a cursor and are this installation's. Their offsets are committed to the group.
    pub(crate) owned: BTreeSet<Partition>,
    /// Those of `owned` that can be read without skipping a record.
    pub(crate) readable: BTreeSet<Partition>,
    /// The partitions that need their first cursor.
    pub(crate) unassigned: BTreeSet<Partition>,
    pub(crate) partition_count: Partition,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Readable,
    /// Read as soon as it has a leader.
    Leaderless,
    Unassigned,
    UnassignedLeaderless,
    Expired,
    Truncated,
    Overlap,
    OtherCell,
    Unread,
}

impl Facts<'_> {
    pub(crate) fn assess(&self) -> Assessment {
        if let Some(problem) = self.fatal_problem() {
            return Assessment { problems: vec![problem], ..Assessment::default() };
        }
        let verdicts = BTreeMap::from_iter(self.topic.partitions.keys().map(|it| (*it, self.verdict(*it))));
        let with = |wanted: &[Verdict]| -> BTreeSet<Partition> {
            verdicts.iter().filter(|(_, verdict)| wanted.contains(verdict)).map(|(partition, _)| *partition).collect()
        };
        let owned = with(&[Verdict::Readable, Verdict::Leaderless, Verdict::Expired, Verdict::Truncated]);
        let mut problems = Vec::new();
        let mut report = |problem: fn(PartitionSet) -> Problem, partitions: BTreeSet<Partition>| {
            if !partitions.is_empty() {
                problems.push(problem(partitions.into_iter().collect()));
            }
        };
        report(Problem::LostRetention, with(&[Verdict::Expired]));
        report(Problem::Truncated, with(&[Verdict::Truncated]));
        report(Problem::Overlap, with(&[Verdict::Overlap]));
        report(Problem::Contested, self.contested(&owned));
        report(Problem::Unread, with(&[Verdict::Unread]));
        report(Problem::NoLeader, with(&[Verdict::Leaderless, Verdict::UnassignedLeaderless]));
        let partition_count = partition_count(self.topic);
        let missing = self.options.partitions.as_ref().map(|set| set.beyond(partition_count));
        problems.extend(missing.filter(|set| !set.is_empty()).map(Problem::MissingPartitions));
        if owned.iter().filter_map(|it| self.foreign_claim(*it)).any(|claim| claim.is_active(self.now)) {
            problems.push(Problem::SharedGroup);
        }
        problems.extend(self.position.misplaced.filter(|it| it.is_recent(self.now)).map(Problem::Misplaced));
        problems.extend(self.topic.down_brokers.iter().copied().map(Problem::BrokerDown));
        let readable = with(&[Verdict::Readable, Verdict::Leaderless]);
        Assessment { owned, readable, unassigned: with(&[Verdict::Unassigned]), partition_count, problems }
    }

    /// A reason to read no partition at all.
    fn fatal_problem(&self) -> Option<Problem> {
        if self.position.is_of_other_topic(self.topic.id.as_ref()) {
            return Some(Problem::Recreated);
        }
        if let Some(divergence) = self.position.divergence {
            return Some(Problem::Diverged(divergence));
        }
        let needs_group = self.options.start == StartPosition::Committed && self.position.cursors.is_empty();
        (needs_group && self.committed.is_empty()).then_some(Problem::NoCommittedOffsets)
    }

    fn verdict(&self, partition: Partition) -> Verdict {
        let claim = self.cell_claim(partition);
        if !self.options.includes(partition) {
            let is_read = claim.is_some_and(|claim| claim.is_active(self.now));
            return if is_read { Verdict::OtherCell } else { Verdict::Unread };
        }
        // A cell keeps its partitions however long it is down.
        if claim.is_some() {
            return Verdict::Overlap;
        }
        match (self.position.offset(partition), self.topic.partitions[&partition]) {
            (None, None) => Verdict::UnassignedLeaderless,
            (None, Some(_)) => Verdict::Unassigned,
            (Some(_), None) => Verdict::Leaderless,
            (Some(offset), Some(range)) if offset < range.start => Verdict::Expired,
            (Some(offset), Some(range)) if offset > range.end => Verdict::Truncated,
            (Some(_), Some(_)) => Verdict::Readable,
        }
    }

    /// The partitions of `owned` that the setting of another running cell also covers.
    fn contested(&self, owned: &BTreeSet<Partition>) -> BTreeSet<Partition> {
        let others = self.committed.keys().filter(|partition| !owned.contains(partition));
        let claims = Vec::from_iter(others.filter_map(|it| self.cell_claim(*it)).filter(|it| it.is_active(self.now)));
        let is_listed = |partition: &Partition| {
            claims.iter().any(|claim| claim.partitions.as_ref().is_none_or(|set| set.contains(*partition)))
        };
        owned.iter().copied().filter(is_listed).collect()
    }

    /// Another installation's claim, if one of the two is a cell. Without cells, such a claim is usually that of a
    /// deleted development database, and keeps no installation from reading.
    pub(crate) fn cell_claim(&self, partition: Partition) -> Option<Claim> {
        self.foreign_claim(partition).filter(|claim| claim.partitions.is_some() || self.options.partitions.is_some())
    }

    fn foreign_claim(&self, partition: Partition) -> Option<Claim> {
        Claim::of(self.committed.get(&partition)?).filter(|claim| claim.installation != self.position.installation)
    }
}
