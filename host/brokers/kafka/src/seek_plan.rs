//! Turns a seek's target into offsets. It changes nothing, and fails where the right offset is unknown.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    str::FromStr,
};

use sprag_api::{Error as ApiError, offsets::UnfinishedRecords};

use crate::{
    assessment::Facts,
    client::{OffsetRange, Partition},
    mirror::{self, Comparison, SearchError},
    options::StartPosition,
    partitions::PartitionSet,
    position::Cursor,
    survey::Survey,
    topic::TrackedTopic,
    unfinished::ScanState,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Start(StartPosition),
    Offset(i64),
    Stored,
    Mirrored,
}

const COMMITTED: Target = Target::Start(StartPosition::Committed);

impl Target {
    pub(crate) fn keeps_progress(self) -> bool {
        matches!(self, Self::Stored | Self::Mirrored)
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.parse()) {
            ("stored", _) => Ok(Self::Stored),
            ("mirrored", _) => Ok(Self::Mirrored),
            (_, Ok(offset)) => Ok(Self::Offset(offset)),
            _ => {
                text.parse().map(Self::Start).map_err(|error| format!("{error}; a seek also takes stored or mirrored"))
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct SeekPlan {
    pub(crate) offsets: BTreeMap<Partition, i64>,
    /// Their cursors stay where they are, which may by now be past `offsets`.
    pub(crate) unchanged: BTreeSet<Partition>,
    /// The partitions whose copy has the same offsets.
    pub(crate) keeps_ids: BTreeSet<Partition>,
    /// The seek carries the position over to a copy, and decides nothing about another consumer's work.
    pub(crate) only_translates: bool,
    /// In a topic with other offsets, the range from the first unfinished record to the end of the stored ones.
    pub(crate) moved: BTreeMap<Partition, Range<i64>>,
    /// Those of `moved` in which the last stored record was not located.
    pub(crate) unconfirmed: BTreeSet<Partition>,
    /// The stored records that another consumer has processed.
    pub(crate) superseded: BTreeMap<Partition, Range<i64>>,
    /// The group's new offsets, where another consumer has or may have moved them.
    pub(crate) commits: BTreeMap<Partition, i64>,
    pub(crate) takes_over: bool,
}

/// The commits before and after the position is stored.
#[derive(Default)]
pub(crate) struct SeekClaims {
    pub(crate) before: BTreeMap<Partition, i64>,
    /// These replace a commit that stops the reader, which would otherwise resume at its old offset.
    pub(crate) after: BTreeMap<Partition, i64>,
}

impl SeekPlan {
    /// The survey's position has been switched to its topic.
    pub(crate) async fn new(
        topic: &TrackedTopic,
        survey: &Survey,
        partitions: &BTreeSet<Partition>,
        target: Target,
        unfinished: Option<UnfinishedRecords>,
    ) -> Result<Self, ApiError> {
        let facts = survey.facts(&topic.options);
        let mut plan = Self { only_translates: target == Target::Mirrored, ..Self::default() };
        match target {
            Target::Offset(_) if partitions.len() > 1 => {
                return Err(ApiError::Invalid("an offset belongs to one partition; name that partition".into()));
            }
            Target::Offset(offset) => plan.offsets.extend(partitions.iter().map(|partition| (*partition, offset))),
            Target::Start(start) => {
                plan.offsets = topic.resolve(start, Vec::from_iter(partitions.clone()), survey).await?;
            }
            Target::Stored | Target::Mirrored => plan.use_stored(&facts, partitions)?,
        }
        if target == COMMITTED {
            plan.correct_committed(&facts, partitions)?;
        }
        plan.translate(topic, &facts, partitions, target).await?;
        plan.locate_unfinished(topic, survey).await?;
        if !plan.only_translates {
            plan.accept_progress(&facts, target);
            plan.decide_unfinished(&facts, unfinished)?;
            plan.check_superseded(&facts)?;
        }
        plan.takes_over = facts.is_taken_over() || (target == COMMITTED && facts.has_other_consumers_commits());
        if survey.position.divergence.is_some() {
            // Only a cursor that is placed again accepts the new leader's log.
            plan.unchanged.clear();
        }
        plan.check_ranges(&facts)?;
        Ok(plan)
    }

    fn keep(&mut self, partition: Partition, offset: i64) {
        self.offsets.insert(partition, offset);
        self.unchanged.insert(partition);
    }

    fn use_stored(&mut self, facts: &Facts<'_>, partitions: &BTreeSet<Partition>) -> Result<(), ApiError> {
        for &partition in partitions {
            let range = range_of(facts, partition)?;
            match facts.position.cursors.get(&partition) {
                Some(cursor) if cursor.is_stale => {}
                Some(cursor) => self.keep(partition, cursor.next.offset),
                None if range.end == 0 => self.offsets.extend([(partition, 0)]),
                None => {
                    return Err(ApiError::Conflict(format!(
                        "partition {partition} has no stored offset; if all its records are new, first run `{} \
                         --partitions {partition} --to earliest`",
                        facts.options.seek_command()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Sprag's own commits trail its cursors, and so can those of a consumer that has continued from them.
    fn correct_committed(&mut self, facts: &Facts<'_>, partitions: &BTreeSet<Partition>) -> Result<(), ApiError> {
        let expired = |subject: &str| {
            ApiError::Conflict(format!(
                "the group {:?} has no offsets for {subject}; Kafka deletes them after a week without a commit. Seek \
                 to the offset or the time at which the last consumer stopped, or to `stored` if that was this one",
                facts.options.group
            ))
        };
        if facts.committed.is_empty() {
            return Err(expired("this topic"));
        }
        let is_resuming = facts.position.is_handed_over || !facts.group_ahead().is_empty();
        for &partition in partitions {
            let committed = facts.committed.get(&partition);
            if !facts.has_offset(partition)
                && (facts.cell_claim(partition).is_some()
                    || facts.expired_commits.contains(&partition)
                    || facts.position.is_handed_over && facts.position.offset(partition).is_some())
            {
                return Err(expired(&format!("partition {partition}")));
            }
            let Some(stored) = facts.position.offset(partition) else { continue };
            let lowest = if is_resuming { 0 } else { facts.last_commit(partition, stored) };
            if facts.has_own_claim(partition) || committed.is_none_or(|it| (lowest..=stored).contains(&it.offset)) {
                self.keep(partition, stored);
            }
        }
        Ok(())
    }

    /// Plans the partitions whose cursors are those of the previous topic.
    async fn translate(
        &mut self,
        topic: &TrackedTopic,
        facts: &Facts<'_>,
        partitions: &BTreeSet<Partition>,
        target: Target,
    ) -> Result<(), ApiError> {
        let mut cursors = facts.position.cursors.clone();
        cursors.retain(|partition, cursor| cursor.is_stale && partitions.contains(partition));
        self.only_translates |= target.keeps_progress() && !cursors.is_empty();
        let comparisons = mirror::compare(&*topic.client, facts.topic, &cursors).await?;
        let found = match target {
            Target::Mirrored | COMMITTED => mirror::search(&*topic.client, facts.topic, &cursors).await?,
            _ => BTreeMap::new(),
        };
        let mut unknown = BTreeMap::new();
        for (&partition, cursor) in &cursors {
            let comparison = comparisons.get(&partition).copied();
            let result = found.get(&partition);
            let has_shifted = matches!(result, Some(Ok(offset)) if *offset != after_last(cursor));
            if target == Target::Stored || (comparison == Some(Comparison::Identical) && !has_shifted) {
                self.keeps_ids.insert(partition);
            }
            let offset = match (target, result) {
                (Target::Stored, _) => stored_offset(facts, partition, comparison)?,
                (COMMITTED, Some(Ok(offset))) if !facts.has_own_claim(partition) => {
                    self.offsets[&partition].max(*offset)
                }
                (_, Some(Ok(offset))) => *offset,
                // The group's offset is no substitute, because a mirror rounds it down.
                (_, Some(Err(error))) => {
                    unknown.insert(partition, error);
                    continue;
                }
                _ => self.offsets[&partition],
            };
            if !self.keeps_ids.contains(&partition) {
                let end = result.and_then(|found| found.as_ref().ok()).copied().unwrap_or(offset);
                self.moved.insert(partition, end..end);
                self.unconfirmed.extend(result.is_none().then_some(partition));
            }
            self.offsets.insert(partition, offset);
        }
        refuse_unknown(facts, &unknown)
    }

    /// Extends `moved` to the unfinished records. No record precedes the first offset with its timestamp.
    async fn locate_unfinished(&mut self, topic: &TrackedTopic, survey: &Survey) -> Result<(), ApiError> {
        if self.moved.is_empty() || !survey.group.is_taken_over {
            return Ok(());
        }
        let unfinished = topic.scan(&survey.position, &survey.topic).run(&mut ScanState::default()).await?;
        for (partition, range) in &mut self.moved {
            let first = unfinished[partition];
            if first.offset < survey.position.cursors[partition].next.offset {
                let start = first.time.map_or(StartPosition::Earliest, StartPosition::Time);
                range.start = topic.resolve(start, vec![*partition], survey).await?[partition].min(range.end);
            }
        }
        Ok(())
    }

    /// Where another consumer has or may have run, the target says how far it got. Stored records are not read again.
    fn accept_progress(&mut self, facts: &Facts<'_>, target: Target) {
        for (partition, planned) in self.offsets.clone() {
            let Some(cursor) = facts.position.cursors.get(&partition) else { continue };
            let stored = cursor.next.offset;
            let shared = self.moved.get(&partition).cloned().unwrap_or(facts.last_commit(partition, stored)..stored);
            let reached = if facts.is_group_past(partition, shared.start) {
                planned.min(facts.committed[&partition].offset)
            } else if facts.expired_commits.contains(&partition) {
                planned
            } else {
                continue;
            };
            if matches!(target, Target::Stored | Target::Start(StartPosition::Earliest)) || planned < shared.start {
                self.commits.insert(partition, planned.min(shared.start));
                continue;
            }
            self.commits.insert(partition, reached);
            self.superseded.insert(partition, shared.start..shared.end.min(reached));
            if planned <= stored && !cursor.is_stale && facts.high_watermark(partition) >= Some(stored) {
                self.keep(partition, stored);
            }
        }
        self.superseded.retain(|_, range| !range.is_empty());
    }

    /// A consumer's offsets show where it stopped, but not where it began.
    fn decide_unfinished(&mut self, facts: &Facts<'_>, choice: Option<UnfinishedRecords>) -> Result<(), ApiError> {
        if choice == Some(UnfinishedRecords::Keep) {
            self.superseded.clear();
        }
        if choice.is_some() || self.superseded.is_empty() || !facts.group.has_had_old_reader {
            return Ok(());
        }
        Err(ApiError::Conflict(format!(
            "cannot tell whether the other consumer has processed Sprag's unfinished records of {}, so nothing was \
             changed. An earlier release has stored this topic's position without the cluster's id, and that release \
             commits past unfinished records (docs/release-notes.md). If it read the topic last before that \
             consumer, the consumer began after them: repeat this command with `--unfinished keep`. Otherwise repeat \
             it with `--unfinished skip`",
            PartitionSet::from_iter(self.superseded.keys().copied()).label()
        )))
    }

    /// Records from before a move have only a range of offsets, so a consumer must have passed all of them or none.
    fn check_superseded(&self, facts: &Facts<'_>) -> Result<(), ApiError> {
        for (partition, processed) in &self.superseded {
            let moved = self.moved.get(partition).or_else(|| facts.position.jumps.last_move(*partition));
            if let Some(range) = moved.filter(|range| range.start < processed.end && processed.end < range.end) {
                return Err(ApiError::Conflict(format!(
                    "partition {partition} has unfinished records from before the move to this mirror, and Sprag \
                     cannot tell which of them the other consumer has processed; let it reach offset {}, or run them \
                     all with `{seek} --to mirrored` and then `{seek} --to stored`",
                    range.end,
                    seek = format_args!("{} --partitions {partition}", facts.options.seek_command())
                )));
            }
        }
        Ok(())
    }

    fn check_ranges(&self, facts: &Facts<'_>) -> Result<(), ApiError> {
        for (&partition, offset) in self.offsets.iter().filter(|(partition, _)| !self.unchanged.contains(partition)) {
            let OffsetRange { start, end, .. } = range_of(facts, partition)?;
            // A consumer that reads uncommitted records can have passed an open transaction.
            let end = facts.high_watermark(partition).unwrap_or(end);
            if !(start..=end).contains(offset) {
                return Err(ApiError::Invalid(format!(
                    "partition {partition} cannot continue at {offset}; choose {start} to {end}"
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn claims(&self, facts: &Facts<'_>) -> SeekClaims {
        let mut claims = SeekClaims::default();
        for (&partition, &offset) in self.offsets.iter().filter(|(partition, _)| !facts.has_own_claim(**partition)) {
            let first = match self.moved.get(&partition) {
                Some(range) => range.start,
                None if self.keeps_ids.contains(&partition) => facts.last_commit(partition, offset),
                None => offset,
            };
            let offset = self.commits.get(&partition).copied().unwrap_or(first);
            let is_group_past = facts.is_group_past(partition, offset);
            if facts.cell_claim(partition).is_some() || (is_group_past && !self.only_translates) {
                claims.after.insert(partition, offset);
            } else if !is_group_past && facts.position.offset(partition).is_none() {
                claims.before.insert(partition, offset);
            }
        }
        claims
    }
}

fn range_of(facts: &Facts<'_>, partition: Partition) -> Result<OffsetRange, ApiError> {
    facts.topic.range(partition).ok_or_else(|| ApiError::Unavailable(format!("partition {partition} has no leader")))
}

/// The cursor itself can be further, past transaction markers whose offsets a copy gives to later records.
fn after_last(cursor: &Cursor) -> i64 {
    cursor.last.as_ref().map_or(cursor.next.offset, |last| last.place.offset + 1)
}

fn stored_offset(facts: &Facts<'_>, partition: Partition, comparison: Option<Comparison>) -> Result<i64, ApiError> {
    let cursor = &facts.position.cursors[&partition];
    match comparison {
        None => Ok(cursor.next.offset),
        Some(Comparison::Identical | Comparison::OtherTimestamp) => Ok(after_last(cursor)),
        Some(Comparison::Different) => Err(ApiError::Conflict(format!(
            "partition {partition} has another record before the stored offset, so the offsets have changed; run `{} \
             --to mirrored`",
            facts.options.seek_command()
        ))),
    }
}

fn refuse_unknown(facts: &Facts<'_>, unknown: &BTreeMap<Partition, &SearchError>) -> Result<(), ApiError> {
    let Some((first, reason)) = unknown.first_key_value() else { return Ok(()) };
    let set = PartitionSet::from_iter(unknown.keys().copied());
    let seek = facts.options.seek_command();
    Err(ApiError::Conflict(format!(
        "cannot tell where to continue in {}, so nothing was changed. In partition {first}, {reason}. If the mirror \
         keeps offsets, run `{seek} --to stored`. Otherwise let it catch up, or choose the first unread record with \
         `{seek} --partitions {first} --to OFFSET`, and repeat this command",
        set.label()
    )))
}
