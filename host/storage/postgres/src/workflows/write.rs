//! Keeps a workflow's index rows equal to its record. A trigger deletes them with the record.

use sprag_core::{ids::EndpointName, workflow::keys};
use sprag_sql::common::plan::Plan;
use sprag_store::workflows::{WorkflowGroup, index_rows};

use crate::{
    connections::{Step, column},
    driver::Text,
};

#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) endpoint: &'a EndpointName,
    pub(crate) key: &'a str,
    pub(crate) value: &'a [u8],
    pub(crate) expires: bool,
}

/// The statement that follows a plan's state writes. `None` if they include no workflow's record.
pub(crate) fn index_changes<'a>(plan: &Plan<'a>) -> Option<Step<'a>> {
    let mut records = Vec::new();
    for (&(endpoint, key), &write) in &plan.state {
        if let Some(value) = write.value.as_deref().filter(|_| key.starts_with(keys::RECORDS)) {
            records.push(Record { endpoint, key, value, expires: write.ttl.is_some() });
        }
    }
    (!records.is_empty()).then(|| replace_rows(&records))
}

/// An earlier statement of the transaction must have locked the records.
pub(crate) fn replace_rows<'a>(records: &[Record<'a>]) -> Step<'a> {
    let mut owners = Vec::new();
    let mut rows = Vec::new();
    for record in records {
        rows.extend(index_rows(record.endpoint, record.key, record.value));
        owners.resize(rows.len(), *record);
    }
    let rows = Vec::from_iter(&rows);
    let values = vec![
        column(records, |record| Text(record.endpoint)),
        column(records, |record| record.key.as_bytes()),
        column(&owners, |record| Text(record.endpoint)),
        column(&owners, |record| record.key.as_bytes()),
        column(&owners, |record| record.expires),
        column(&rows, |row| row.group_id),
        column(&rows, |row| row.group.as_ref().map(WorkflowGroup::scope)),
        column(&rows, |row| row.group.as_ref().map(WorkflowGroup::encode)),
        column(&rows, |row| row.started_at.0),
        column(&rows, |row| row.since.0),
        column(&rows, |row| row.due_at.map(|at| at.0)),
    ];
    Step { sql: include_str!("replace_rows.sql"), values }
}
