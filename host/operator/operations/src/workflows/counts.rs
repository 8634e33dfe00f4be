//! Counts workflows by type, status and open operation.

use std::{cmp::Reverse, collections::BTreeMap};

use sprag_api::{
    Result,
    view::{WorkflowCounts, WorkflowGroup},
    workflows::WorkflowFilter,
};
use sprag_core::{time::Timestamp, workflow::Workflow};
use sprag_endpoints::{EndpointDirectory, MessageMasking};

use super::scan::{WorkflowScan, current_operations};

/// Names that contain ids give each workflow a group of its own.
const MAX_GROUPS: usize = 200;

pub(super) async fn count(
    directory: &EndpointDirectory,
    masking: &MessageMasking,
    filter: &WorkflowFilter,
) -> Result<WorkflowCounts> {
    let mut counts = WorkflowCounts::default();
    let mut groups = BTreeMap::new();
    let mut scan = WorkflowScan::new(directory, masking, filter)?;
    while let Some((endpoint, workflow)) = scan.next().await? {
        let status = workflow.overall_status();
        counts.total += 1;
        *counts.by_status.entry(status).or_default() += 1;
        for (waiting_for, since) in waits(filter, &workflow) {
            let key = (endpoint.name.clone(), workflow.event_type.clone(), status, waiting_for.clone());
            let group = groups.entry(key).or_insert_with(|| WorkflowGroup {
                endpoint: endpoint.name.clone(),
                event_type: workflow.event_type.clone(),
                status,
                waiting_for,
                count: 0,
                oldest_since: since.into(),
                versions: BTreeMap::new(),
            });
            group.count += 1;
            group.oldest_since = group.oldest_since.min(since.into());
            if let Some(version) = &workflow.version {
                *group.versions.entry(version.digest.clone()).or_default() += 1;
            }
        }
    }
    counts.groups = groups.into_values().collect();
    counts.groups.sort_by_key(|group| (group.status, Reverse(group.count)));
    counts.omitted_groups = counts.groups.len().saturating_sub(MAX_GROUPS) as u64;
    counts.groups.truncate(MAX_GROUPS);
    Ok(counts)
}

/// Each name among a workflow's open operations, with the earliest opening.
fn waits(filter: &WorkflowFilter, workflow: &Workflow) -> BTreeMap<Option<String>, Timestamp> {
    let mut waits = BTreeMap::new();
    for (name, opened_at) in current_operations(workflow, filter.waiting_for.as_deref()) {
        waits.entry(Some(name.to_owned())).or_insert(opened_at);
    }
    if waits.is_empty() {
        waits.insert(None, workflow.status_since);
    }
    waits
}
