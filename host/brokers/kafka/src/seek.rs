//! Moves an endpoint's offsets at an operator's request.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use sprag_api::{
    Error as ApiError,
    offsets::{OffsetChange, Seek},
};
use sprag_core::run::Version;

use crate::{
    client::{GroupMembers, Partition},
    error::Error,
    group_record::GroupRecord,
    jumps::Jump,
    partitions::PartitionSet,
    position::{Cursor, Position, partition_count},
    seek_plan::{SeekPlan, Target},
    survey::Survey,
    topic::TrackedTopic,
};

/// An installation that has not committed for this long has stopped, so its partitions can be taken over.
const STOPPED_AFTER: Duration = Duration::from_secs(10);

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error {
            Error::Store(error) => error.into(),
            Error::Unreachable(_) | Error::NoCoordinator(_) | Error::LoginRefused(_) => {
                Self::Unavailable(error.to_string())
            }
            _ => Self::Conflict(error.to_string()),
        }
    }
}

/// The reader notices the new revision. A batch that it has already fetched fails its compare-and-set.
pub(crate) async fn seek(topic: &TrackedTopic, request: &Seek) -> Result<Vec<OffsetChange>, ApiError> {
    let target: Target = request.to.parse().map_err(ApiError::Invalid)?;
    let listed: Option<PartitionSet> =
        request.partitions.as_deref().map(str::parse).transpose().map_err(ApiError::Invalid)?;
    let mut survey = topic.survey().await?;
    if survey.members == GroupMembers::Reading && !request.dry_run {
        return Err(Error::GroupInUse(topic.options.group.clone()).into());
    }
    if target.keeps_progress() && !survey.position.belongs_to(&survey.topic) {
        check_copy_is_complete(&survey)?;
    }
    survey.position.switch_to(&survey.topic);
    let partitions = choose_partitions(topic, &survey, listed.as_ref())?;
    let plan = SeekPlan::new(topic, &survey, &partitions, target, request.unfinished).await?;
    if request.dry_run {
        return Ok(changes(&survey.position, &plan));
    }
    let claims = plan.claims(&survey.facts(&topic.options));
    claim(topic, &survey, &claims.before).await?;
    let changes = loop {
        // Stored batches change the version far more often than a survey could be repeated.
        let (mut position, version) = load_position(topic).await?;
        let changes = changes(&position, &plan);
        move_cursors(&mut position, topic, &survey, &plan);
        if listed.is_none() && !plan.only_translates {
            position.is_handed_over = false;
        }
        if topic.positions.revise(position.clone(), version).await? {
            survey.position = position;
            break changes;
        }
    };
    let accept = |group: &mut GroupRecord| {
        group.is_taken_over |= plan.takes_over;
        group.set_commits(&survey.position, &plan.commits);
        group.partitions.retain(|partition| plan.only_translates || !partitions.contains(partition));
    };
    topic.commit_history.edit(accept).await?;
    let explain = |error| format!("the offsets are set, but reading has not resumed: {error}; repeat the command");
    claim(topic, &survey, &claims.after).await.map_err(|error| ApiError::Conflict(explain(error)))?;
    Ok(changes)
}

pub(crate) async fn load_position(topic: &TrackedTopic) -> Result<(Position, Version), ApiError> {
    match topic.positions.load().await? {
        (Some(position), version) => Ok((position, version)),
        (None, _) => Err(ApiError::Conflict("the stored offsets were deleted; try again".into())),
    }
}

async fn claim(topic: &TrackedTopic, survey: &Survey, offsets: &BTreeMap<Partition, i64>) -> Result<(), ApiError> {
    if !offsets.is_empty() && !topic.claim(survey, offsets).await? {
        return Err(ApiError::Conflict("another installation has just claimed one of the partitions".into()));
    }
    Ok(())
}

fn check_copy_is_complete(Survey { position, topic, .. }: &Survey) -> Result<(), ApiError> {
    let used = position.cursors.iter().filter(|(_, cursor)| cursor.next.offset > 0).map(|(partition, _)| *partition);
    let missing = PartitionSet::from_iter(used).beyond(partition_count(topic));
    if missing.is_empty() {
        return Ok(());
    }
    Err(ApiError::Conflict(format!("the copy lacks {}; a mirror must keep each record's partition", missing.label())))
}

fn changes(position: &Position, plan: &SeekPlan) -> Vec<OffsetChange> {
    let change = |(&partition, &planned): (&Partition, &i64)| {
        let from = position.cursors.get(&partition).map(|cursor| cursor.next.offset);
        OffsetChange { partition, from, to: from.filter(|_| plan.unchanged.contains(&partition)).unwrap_or(planned) }
    };
    plan.offsets.iter().map(change).collect()
}

fn choose_partitions(
    topic: &TrackedTopic,
    survey: &Survey,
    listed: Option<&PartitionSet>,
) -> Result<BTreeSet<Partition>, ApiError> {
    let options = &topic.options;
    let facts = survey.facts(options);
    let all = survey.topic.partitions.keys().copied();
    let Some(listed) = listed else {
        let own = BTreeSet::from_iter(all.filter(|it| options.includes(*it) && facts.cell_claim(*it).is_none()));
        if own.is_empty() {
            return Err(ApiError::Conflict(
                "the endpoint has no partition; name those that it should take over".into(),
            ));
        }
        return Ok(own);
    };
    let missing = listed.beyond(partition_count(&survey.topic));
    if !missing.is_empty() {
        return Err(ApiError::Invalid(format!("topic {:?} lacks {}", options.topic, missing.label())));
    }
    let chosen = BTreeSet::from_iter(all.filter(|partition| listed.contains(*partition)));
    for &partition in &chosen {
        if !options.includes(partition) {
            return Err(ApiError::Invalid(format!("partition {partition} is not in the source's `partitions`")));
        }
        if facts.cell_claim(partition).is_some_and(|claim| facts.now.since(claim.at) < STOPPED_AFTER) {
            return Err(ApiError::Conflict(format!(
                "another installation has read partition {partition} within the last {} s; stop it first",
                STOPPED_AFTER.as_secs()
            )));
        }
    }
    Ok(chosen)
}

fn move_cursors(position: &mut Position, topic: &TrackedTopic, survey: &Survey, plan: &SeekPlan) {
    position.switch_to(&survey.topic);
    let facts = survey.facts(&topic.options);
    let has_diverged = position.divergence.take().is_some();
    for (&partition, &offset) in plan.offsets.iter().filter(|(partition, _)| !plan.unchanged.contains(partition)) {
        let cursor = position.cursors.entry(partition).or_insert(Cursor::at(offset));
        if let Some(range) = plan.moved.get(&partition) {
            position.jumps.push(partition, Jump::Moved(range.clone()));
        } else if plan.takes_over && offset < cursor.next.offset {
            position.jumps.push(partition, Jump::Rewind(offset));
        }
        let mut may_lack_records = plan.unconfirmed.contains(&partition);
        if cursor.is_stale && plan.keeps_ids.contains(&partition) {
            cursor.begin_identical_copy();
        } else if cursor.is_stale {
            cursor.begin_new_topic();
        } else if has_diverged || survey.position.offset(partition) > facts.high_watermark(partition) {
            cursor.note_truncation();
            may_lack_records = true;
        }
        if may_lack_records && plan.takes_over {
            position.jumps.push(partition, Jump::Unconfirmed);
        }
        cursor.last = None;
        cursor.move_to(survey.topic.position_at(partition, offset));
    }
    for (partition, range) in &plan.superseded {
        position.jumps.push(*partition, Jump::Superseded(range.clone()));
    }
}
