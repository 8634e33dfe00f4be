//! Reads an endpoint's workflows. Only a record is validated by a commit: nothing else changes without it.

use serde::de::DeserializeOwned;
use sprag_core::{
    ids::SessionId,
    run::Version,
    workflow::{Entry, JournalPart, StoredWorkflow, Workflow, keys},
};
use sprag_store::{Error, Versioned};

use super::error::WorkflowError;
use crate::config::EndpointConfig;

/// A part can have more than a megabyte.
const JOURNAL_PAGE: u32 = 16;
const RECORD_PAGE: u32 = 200;

#[derive(Clone, Copy)]
pub struct WorkflowRecords<'a>(pub &'a EndpointConfig);

impl WorkflowRecords<'_> {
    pub async fn read(self, key: String) -> Result<StoredWorkflow, Error> {
        let found = self.0.store.state_get(&self.0.name, &key).await?;
        self.decode(key, found)
    }

    /// The next records under [`keys::RECORDS`] or [`keys::records_of`] a session. Empty after the last.
    pub async fn page(self, prefix: &str, after: Option<&str>) -> Result<Vec<StoredWorkflow>, Error> {
        let rows = self.0.store.state_scan(&self.0.name, prefix, after, RECORD_PAGE).await?;
        rows.into_iter().map(|(key, found)| self.decode(key, Some(found))).collect()
    }

    pub async fn of_session(self, session: &SessionId) -> Result<Vec<StoredWorkflow>, Error> {
        let prefix = keys::records_of(session);
        let mut all: Vec<StoredWorkflow> = Vec::new();
        loop {
            let page = self.page(&prefix, all.last().map(|last| last.key.as_str())).await?;
            let is_last = page.len() < RECORD_PAGE as usize;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    pub fn decode(self, key: String, found: Option<Versioned>) -> Result<StoredWorkflow, Error> {
        let workflow = found.as_ref().map(|found| Workflow::decode(&found.value)).transpose();
        let workflow =
            workflow.map_err(|error| Error::Invalid(format!("the stored workflow {key} is unreadable: {error}")))?;
        Ok(StoredWorkflow {
            key,
            workflow,
            version: found.map_or(Version::default(), |found| found.version),
            source: self.0.source.clone(),
            retention: self.0.call_records().retention,
        })
    }

    /// The part of a journal that has the entry at this position, from 1.
    pub(super) async fn journal_part(self, workflow: &Workflow, position: u64) -> Result<JournalPart, WorkflowError> {
        let mut index = position as usize - 1;
        for number in 0..workflow.journal.parts {
            let entries: Vec<Entry> = self.data(&workflow.journal_key(number)).await?;
            if index < entries.len() {
                return Ok(JournalPart { number: Some(number), entries, index });
            }
            index -= entries.len();
        }
        Ok(JournalPart { number: None, entries: workflow.journal.tail.clone(), index })
    }

    /// The entries after the first `count`, including retracted ones. `None` if they fill more than a page.
    pub(super) async fn entries_after(
        self,
        workflow: &Workflow,
        count: u64,
    ) -> Result<Option<Vec<Entry>>, WorkflowError> {
        let journal = &workflow.journal;
        let Some(missing) = journal.entries.checked_sub(count) else { return Ok(None) };
        let missing = missing as usize;
        let mut entries = journal.tail[journal.tail.len().saturating_sub(missing)..].to_vec();
        let mut parts = (0..journal.parts).rev().take(JOURNAL_PAGE as usize);
        while entries.len() < missing {
            let Some(number) = parts.next() else { return Ok(None) };
            let earlier: Vec<Entry> = self.data(&workflow.journal_key(number)).await?;
            entries.splice(..0, earlier);
        }
        Ok(Some(entries.split_off(entries.len() - missing)))
    }

    /// A signal or an answer.
    pub async fn data<T: DeserializeOwned>(self, key: &str) -> Result<T, WorkflowError> {
        let found = self.0.store.state_get(&self.0.name, key).await?;
        parse(key, &found.ok_or_else(|| WorkflowError::Missing(key.to_owned()))?.value)
    }
}

pub(super) fn parse<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, WorkflowError> {
    serde_json::from_slice(value).map_err(|source| WorkflowError::Unreadable { key: key.to_owned(), source })
}

/// Pairs entries with their positions from `first` on, and leaves out the retracted ones.
pub(super) fn number_entries(workflow: &Workflow, first: u64, entries: Vec<Entry>) -> Vec<(u64, Entry)> {
    (first..).zip(entries).filter(|(position, _)| !workflow.journal.retracted.contains(position)).collect()
}

/// Reads a journal in order, without holding all of it.
pub struct JournalReader<'a> {
    records: WorkflowRecords<'a>,
    workflow: &'a Workflow,
    parts_read: u32,
    entries_read: u64,
    last_key: Option<String>,
    has_ended: bool,
}

impl<'a> JournalReader<'a> {
    pub fn new(records: WorkflowRecords<'a>, workflow: &'a Workflow) -> Self {
        Self { records, workflow, parts_read: 0, entries_read: 0, last_key: None, has_ended: false }
    }

    /// The next entries that are not retracted, with their positions from 1.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<(u64, Entry)>>, WorkflowError> {
        let Some(entries) = self.read_page().await? else { return Ok(None) };
        let first = self.entries_read + 1;
        self.entries_read += entries.len() as u64;
        Ok(Some(number_entries(self.workflow, first, entries)))
    }

    /// The next entries, including retracted ones. Do not mix this with [`Self::next`].
    pub async fn read_page(&mut self) -> Result<Option<Vec<Entry>>, WorkflowError> {
        let journal = &self.workflow.journal;
        if self.has_ended {
            return Ok(None);
        }
        if self.parts_read == journal.parts {
            self.has_ended = true;
            return Ok(Some(journal.tail.clone()));
        }
        let config = self.records.0;
        let prefix = self.workflow.journal_prefix();
        let limit = JOURNAL_PAGE.min(journal.parts - self.parts_read);
        let rows = config.store.state_scan(&config.name, &prefix, self.last_key.as_deref(), limit).await?;
        if rows.len() < limit as usize {
            return Err(WorkflowError::Missing(prefix));
        }
        let mut entries = Vec::new();
        for (key, part) in rows {
            entries.extend(parse::<Vec<Entry>>(&key, &part.value)?);
            self.last_key = Some(key);
        }
        self.parts_read += limit;
        Ok(Some(entries))
    }
}
