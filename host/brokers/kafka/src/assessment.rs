//! Decides which partitions an installation may read. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use sprag_core::time::Timestamp;

use crate::{
    claim::Claim,
    client::{GroupMembers, GroupOffset, Partition, TopicState},
    group_record::GroupRecord,
    options::{SourceOptions, StartPosition},
    partitions::PartitionSet,
    position::{Position, partition_count},
    problem::Problem,
};

pub(crate) struct Facts<'a> {
    pub(crate) options: &'a SourceOptions,
    pub(crate) position: &'a Position,
    pub(crate) topic: &'a TopicState,
    pub(crate) uncommitted: &'a TopicState,
    pub(crate) members: GroupMembers,
    pub(crate) known_cells: &'a BTreeMap<Partition, Claim>,
    pub(crate) committed: &'a BTreeMap<Partition, GroupOffset>,
    pub(crate) expired_commits: &'a BTreeSet<Partition>,
    pub(crate) group: &'a GroupRecord,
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
    Stale,
    Overlap,
    OtherCell,
    Unread,
}

impl Facts<'_> {
    pub(crate) fn assess(&self) -> Assessment {
        if let Some(problem) = self.fatal_problem() {
            let twice = self.delivered_twice();
            let mut problems = vec![problem];
            problems.extend((!twice.is_empty()).then_some(Problem::DeliveredTwice(twice)));
            return Assessment { problems, ..Assessment::default() };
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
        report(Problem::Stale, with(&[Verdict::Stale]));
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
        if self.position.is_of_other_cluster(self.topic) {
            return Some(Problem::OtherCluster);
        }
        if self.position.is_of_other_topic(self.topic.id.as_ref()) {
            return Some(Problem::Recreated);
        }
        if let Some(divergence) = self.position.divergence {
            return Some(Problem::Diverged(divergence));
        }
        if self.position.is_handed_over {
            return Some(Problem::HandedOver);
        }
        if self.members == GroupMembers::Reading {
            return Some(Problem::ActiveMembers);
        }
        if !self.expired_commits.is_empty() {
            return Some(Problem::GroupExpired(self.expired_commits.iter().copied().collect()));
        }
        let ahead = self.group_ahead();
        if !ahead.is_empty() {
            return Some(Problem::GroupAhead(ahead));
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
        if self.position.cursors.get(&partition).is_some_and(|cursor| cursor.is_stale) {
            return Verdict::Stale;
        }
        match (self.position.offset(partition), self.topic.partitions[&partition]) {
            (None, None) => Verdict::UnassignedLeaderless,
            (None, Some(_)) => Verdict::Unassigned,
            (Some(_), None) => Verdict::Leaderless,
            (Some(offset), Some(range)) if offset < range.start => Verdict::Expired,
            (offset, Some(_)) if offset > self.high_watermark(partition) => Verdict::Truncated,
            (Some(_), Some(_)) => Verdict::Readable,
        }
    }

    /// `None` for a partition without a leader.
    pub(crate) fn high_watermark(&self, partition: Partition) -> Option<i64> {
        let stable = self.topic.range(partition)?.end;
        Some(self.uncommitted.range(partition).map_or(stable, |range| range.end.max(stable)))
    }

    pub(crate) fn is_own(&self, partition: Partition) -> bool {
        self.options.includes(partition) && self.cell_claim(partition).is_none()
    }

    /// Whether the group is or was another consumer's. Its offsets then count only finished records.
    pub(crate) fn is_taken_over(&self) -> bool {
        self.group.is_taken_over
            || self.options.start == StartPosition::Committed
            || self.position.is_handed_over
            || (self.position.cursors.is_empty() && self.has_other_consumers_commits())
    }

    pub(crate) fn has_other_consumers_commits(&self) -> bool {
        self.committed.values().any(|committed| Claim::of(committed).is_none())
    }

    /// A restored claim has no offset.
    pub(crate) fn has_offset(&self, partition: Partition) -> bool {
        self.committed.get(&partition).is_some_and(|it| Claim::of(it).is_none_or(|claim| !claim.is_restored))
    }

    pub(crate) fn own_commit(&self, partition: Partition) -> Option<i64> {
        (self.has_own_claim(partition) && self.has_offset(partition)).then(|| self.committed[&partition].offset)
    }

    /// Where another consumer begins, or has begun.
    pub(crate) fn last_commit(&self, partition: Partition, stored: i64) -> i64 {
        let commit = self.own_commit(partition).or_else(|| self.group.last_commit(self.position, partition));
        commit.map_or(stored, |offset| offset.min(stored))
    }

    /// For each of this installation's partitions, the range from its last commit to its stored offset.
    pub(crate) fn shared_offsets(&self) -> impl Iterator<Item = (Partition, Range<i64>)> {
        let own = self.topic.partitions.keys().copied().filter(|it| self.is_own(*it));
        own.filter_map(|it| self.position.offset(it).map(|stored| (it, self.last_commit(it, stored)..stored)))
    }

    /// The partitions in which another consumer has got past Sprag's last commit. A reset with Kafka's tools looks the
    /// same, so only an operator knows whether the records were processed.
    pub(crate) fn group_ahead(&self) -> PartitionSet {
        self.shared_offsets().filter(|(it, range)| self.is_group_past(*it, range.start)).map(|(it, _)| it).collect()
    }

    /// The stored records that another consumer has got, or is about to get.
    fn delivered_twice(&self) -> Vec<(Partition, Range<i64>)> {
        let mut all = Vec::from_iter(self.shared_offsets().filter(|_| self.position.belongs_to(self.topic)));
        if self.members != GroupMembers::Reading {
            all.retain(|(partition, range)| self.is_group_past(*partition, range.start));
            for (partition, range) in &mut all {
                range.end = range.end.min(self.committed[partition].offset);
            }
        }
        all.retain(|(_, range)| !range.is_empty());
        all
    }

    /// Whether handlers must wait, because another consumer may have processed records that are in the queue.
    pub(crate) fn holds_handlers(&self) -> bool {
        let is_moving = !self.position.belongs_to(self.topic)
            || self.position.cursors.iter().any(|(partition, cursor)| cursor.is_stale && self.is_own(*partition));
        let is_unknown = is_moving || !self.expired_commits.is_empty();
        self.group.shares_records(self.position) && (is_unknown || !self.delivered_twice().is_empty())
    }

    /// Another installation counts as a consumer only if this one was set up to continue the group's work.
    pub(crate) fn is_group_past(&self, partition: Partition, offset: i64) -> bool {
        let Some(committed) = self.committed.get(&partition).filter(|it| it.offset > offset) else { return false };
        Claim::of(committed).is_none()
            || (self.options.start == StartPosition::Committed && !self.has_own_claim(partition))
    }

    /// Those of `wanted` that the group lacks, and that would not erase another consumer's progress.
    pub(crate) fn outdated_commits(&self, wanted: &BTreeMap<Partition, i64>) -> BTreeMap<Partition, i64> {
        let free = self.shared_offsets().filter(|(partition, range)| !self.is_group_past(*partition, range.start));
        let offsets = free.filter_map(|(partition, _)| Some((partition, *wanted.get(&partition)?)));
        offsets
            .filter(|(partition, offset)| self.committed.get(partition).is_none_or(|it| it.offset != *offset))
            .collect()
    }

    /// The commits that restore other cells' expired claims, so that a new installation sees them too.
    pub(crate) fn expired_claims(&self) -> BTreeMap<Partition, GroupOffset> {
        let expired = self.known_cells.iter().filter(|(partition, _)| !self.committed.contains_key(partition));
        expired.filter_map(|(it, claim)| Some((*it, claim.at_offset(self.topic.range(*it)?.start)))).collect()
    }

    pub(crate) fn has_own_claim(&self, partition: Partition) -> bool {
        let claim = self.committed.get(&partition).and_then(Claim::of);
        claim.is_some_and(|claim| claim.installation == self.position.installation)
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
        let claim = self.committed.get(&partition).and_then(Claim::of);
        claim
            .or_else(|| self.known_cells.get(&partition).cloned())
            .filter(|claim| claim.installation != self.position.installation)
    }
}

/// The position that a topic takes over, if it may be the copy of a topic with another name. By default, MirrorMaker
/// calls its copy of `orders` something like `east.orders`. `all` has the endpoint's positions by topic.
///
/// A wrong guess only makes the topic wait for a seek, whereas a copy that began at `start` would run everything again.
pub(crate) fn position_under_other_name(
    options: &SourceOptions,
    topic: &TopicState,
    own: Option<&Position>,
    all: &[(String, Position)],
) -> Option<Position> {
    let is_prefixed = |long: &str, short: &str| long.strip_suffix(short).is_some_and(|prefix| prefix.ends_with('.'));
    let is_similar = |name: &str| name.contains(&options.topic) || options.topic.contains(name);
    let is_new_cluster = all.iter().all(|(_, position)| position.cluster_id != topic.cluster_id);
    let is_predecessor = |(name, other): &&(String, Position)| {
        let is_removed = !options.topics.contains(name);
        match own {
            _ if other.belongs_to(topic) => false,
            // After a move back, the topic's own position is older than that of its copy.
            Some(own) => {
                let is_newer = own.installation == other.installation && own.moves < other.moves;
                is_removed && is_newer && own.belongs_to(topic)
            }
            None if is_prefixed(name, &options.topic) || is_prefixed(&options.topic, name) => {
                is_removed || other.is_of_other_cluster(topic)
            }
            None => is_removed && is_new_cluster && other.is_of_other_cluster(topic),
        }
    };
    let (name, other) =
        all.iter().filter(is_predecessor).max_by_key(|(name, it)| (is_similar(name), it.moves, name.len()))?;
    let mut position = Position { revision: own.map_or(0, |own| own.revision), ..other.clone() };
    if options.topics.len() > 1 && !is_similar(name) {
        // Another topic may take over the same position.
        position.id_scope = Some(options.topic.clone());
        position.jumps.former_names.clear();
    } else if !options.topics.contains(name) {
        position.jumps.former_names.push(name.clone());
    }
    Some(position)
}
