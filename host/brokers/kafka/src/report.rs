//! Turns a survey into the offsets and problems that operators see.

use std::collections::{BTreeMap, BTreeSet};

use sprag_api::offsets::{PartitionOffsets, SourceOffsets, SourceProblem};
use sprag_core::run::Version;

use crate::{
    claim::Claim,
    client::{GroupMembers, TopicClient},
    error::Error,
    group_record::GroupRecord,
    options::SourceOptions,
    position::{Cursor, Position},
    problem::Problem,
    survey::Survey,
};

/// Without a survey, the report has no partitions.
pub(crate) fn report(options: &SourceOptions, survey: Option<&Survey>, problems: &[Problem]) -> SourceOffsets {
    SourceOffsets {
        endpoint: options.endpoint.clone(),
        topic: options.topic.clone(),
        group: options.group.clone(),
        partitions: survey.map(|survey| partition_offsets(options, survey)).unwrap_or_default(),
        problems: problems.iter().map(|problem| problem.describe(options)).collect(),
    }
}

fn partition_offsets(options: &SourceOptions, survey: &Survey) -> Vec<PartitionOffsets> {
    let Survey { topic, position, .. } = survey;
    let facts = survey.facts(options);
    let is_recreated = !position.belongs_to(topic);
    let mut all = Vec::new();
    for (&partition, range) in topic.partitions.iter().filter(|(partition, _)| options.includes(**partition)) {
        let offset = position.offset(partition);
        let end = facts.high_watermark(partition);
        let lag = end.zip(offset).map(|(end, offset)| end - offset).filter(|lag| *lag >= 0 && !is_recreated);
        all.push(PartitionOffsets { partition, offset, start: range.map(|range| range.start), end, lag });
    }
    all
}

/// Reports on a source without a host or its database, from the consumer group's copy of the offsets. Changes nothing.
pub async fn inspect(options: &SourceOptions, client: &dyn TopicClient) -> SourceOffsets {
    let mut report = match survey_from_group(options, client).await {
        Ok(survey) => report_before_start(options, survey),
        Err(error) => report(options, None, &[Problem::Failed(error)]),
    };
    if let Some(registry) = options.registry.as_ref().filter(|_| options.decodes_values())
        && let Err(reason) = registry.probe().await
    {
        report.problems.push(Problem::Failed(Error::Registry(reason.to_string())).describe(options));
    }
    report
}

/// Active members are only a warning, because a configuration is checked before the consumer that it replaces stops.
fn report_before_start(options: &SourceOptions, mut survey: Survey) -> SourceOffsets {
    let members = std::mem::replace(&mut survey.members, GroupMembers::Absent);
    let mut report = report(options, Some(&survey), &survey.assess(options).problems);
    if members == GroupMembers::Reading || (members == GroupMembers::OtherTopics && survey.position.cursors.is_empty())
    {
        report.problems.push(SourceProblem { stops_reading: false, ..Problem::ActiveMembers.describe(options) });
    }
    report
}

/// Takes the installation that has the same `partitions` setting for this one.
async fn survey_from_group(options: &SourceOptions, client: &dyn TopicClient) -> Result<Survey, Error> {
    let topic = client.describe().await?;
    let members = client.group_members().await?;
    let committed = client.group_offsets(topic.partitions.keys().copied().collect()).await?;
    // The offsets are read second, so the ends are described again.
    let topic = client.describe().await?;
    let uncommitted = client.describe_uncommitted().await?;
    let mut claims = committed.values().filter_map(Claim::of);
    let own = claims.find(|claim| claim.partitions == options.partitions);
    let mut position = Position::new(own.map(|claim| claim.installation).unwrap_or_default(), &topic);
    for (partition, offset) in &committed {
        if let Some(claim) = Claim::of(offset).filter(|it| it.installation == position.installation && !it.is_restored)
        {
            position.cursors.insert(*partition, Cursor::at(claim.stored.unwrap_or(offset.offset)));
        }
    }
    Ok(Survey {
        topic,
        uncommitted,
        members,
        known_cells: BTreeMap::new(),
        committed,
        group: GroupRecord::default(),
        expired_commits: BTreeSet::new(),
        position,
        version: Version::default(),
    })
}
