//! Counts workflows by type, status and open operation.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use sprag_api::{
    Result,
    mask::workflows::STEP_PREFIX,
    view::{WorkflowCounts, WorkflowGroup},
    workflows::WorkflowFilter,
};
use sprag_core::{
    ids::{EndpointName, EventType},
    time::Timestamp,
    workflow::{Workflow, WorkflowStatus},
};
use sprag_endpoints::{EndpointDirectory, MessageMasking};
use sprag_store::workflows::{GroupCount, WaitCount, WorkflowQuery};

use super::scan::{WorkflowScan, current_operations};

/// Names that contain ids give each workflow a group of its own.
const MAX_GROUPS: usize = 200;

/// The last part is the name of the open operation.
type GroupKey = (EndpointName, EventType, WorkflowStatus, Option<String>);

pub(super) async fn count(
    directory: &EndpointDirectory,
    masking: &MessageMasking,
    filter: &WorkflowFilter,
) -> Result<WorkflowCounts> {
    let mut tally = Tally::default();
    let mut scan = WorkflowScan::new(directory, masking, filter)?;
    let Some(stored) = scan.groups().await? else {
        tally.add_records(&mut scan, filter).await?;
        return Ok(tally.finish());
    };
    let undecided = find_undecided(filter, &stored);
    for counted in &stored {
        if !undecided.contains(&(counted.group.status, counted.group.wait_count)) {
            tally.add_stored(counted, &scan.query);
        }
    }
    for (status, wait_count) in undecided {
        scan.restart(status, wait_count);
        tally.add_records(&mut scan, filter).await?;
    }
    Ok(tally.finish())
}

/// The workflows that have to be counted from their records.
fn find_undecided(filter: &WorkflowFilter, stored: &[GroupCount]) -> BTreeSet<(WorkflowStatus, WaitCount)> {
    let mut undecided = BTreeSet::new();
    let mut first_waits = BTreeMap::new();
    for GroupCount { group, .. } in stored {
        let Some(wait) = &group.wait else { continue };
        let needs_mask = filter.masks_names && wait.name.starts_with(STEP_PREFIX);
        // The total would include a workflow twice if two of its waits match.
        let may_overlap = filter.waiting_for.is_some()
            && group.wait_count == WaitCount::Several
            && *first_waits.entry((&group.endpoint, &group.event_type, group.status)).or_insert(wait) != wait;
        if needs_mask || may_overlap || group.wait_count == WaitCount::Many {
            undecided.insert((group.status, group.wait_count));
        }
    }
    undecided
}

#[derive(Default)]
struct Tally {
    by_status: BTreeMap<WorkflowStatus, u64>,
    groups: BTreeMap<GroupKey, WorkflowGroup>,
}

impl Tally {
    fn add_stored(&mut self, counted: &GroupCount, query: &WorkflowQuery) {
        let GroupCount { group, count, oldest_since } = counted;
        if group.wait.is_none() || query.waiting_for.is_some() {
            *self.by_status.entry(group.status).or_default() += count;
        }
        if group.wait.is_some() || group.wait_count == WaitCount::Zero {
            let name = group.wait.as_ref().map(|wait| wait.name.clone());
            let key = (group.endpoint.clone(), group.event_type.clone(), group.status, name);
            self.add(key, query.digest_of(group), *count, *oldest_since);
        }
    }

    async fn add_records(&mut self, scan: &mut WorkflowScan<'_, '_>, filter: &WorkflowFilter) -> Result<()> {
        while let Some((endpoint, workflow)) = scan.next().await? {
            let status = workflow.overall_status();
            let digest = workflow.version.as_ref().map(|version| version.digest.as_str());
            *self.by_status.entry(status).or_default() += 1;
            for (name, since) in waits(filter, &workflow) {
                self.add((endpoint.name.clone(), workflow.event_type.clone(), status, name), digest, 1, since);
            }
        }
        Ok(())
    }

    fn add(&mut self, key: GroupKey, digest: Option<&str>, count: u64, since: Timestamp) {
        let group = self.groups.entry(key).or_insert_with_key(|key| {
            let (endpoint, event_type, status, waiting_for) = key.clone();
            let versions = BTreeMap::new();
            WorkflowGroup { endpoint, event_type, status, waiting_for, count: 0, oldest_since: since.into(), versions }
        });
        group.count += count;
        group.oldest_since = group.oldest_since.min(since.into());
        if let Some(digest) = digest {
            *group.versions.entry(digest.to_owned()).or_default() += count;
        }
    }

    fn finish(self) -> WorkflowCounts {
        let mut groups = Vec::from_iter(self.groups.into_values());
        groups.sort_by_key(|group| (group.status, Reverse(group.count)));
        let omitted_groups = groups.len().saturating_sub(MAX_GROUPS) as u64;
        groups.truncate(MAX_GROUPS);
        WorkflowCounts { total: self.by_status.values().sum(), by_status: self.by_status, groups, omitted_groups }
    }
}

/// Each name among a workflow's open operations, with the earliest opening.
fn waits(filter: &WorkflowFilter, workflow: &Workflow) -> BTreeMap<Option<String>, Timestamp> {
    let mut waits = BTreeMap::new();
    for (name, opened_at) in current_operations(workflow, filter.waiting_for.as_deref()) {
        waits.entry(Some(name)).or_insert(opened_at);
    }
    if waits.is_empty() {
        waits.insert(None, workflow.status_since);
    }
    waits
}
