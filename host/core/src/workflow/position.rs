//! Tells whether an instance that was kept in memory has seen the beginning of a stored journal.
//!
//! The turn that kept it may not have committed, and other hosts may have continued, repaired or restarted the workflow.

use std::collections::BTreeSet;

use super::{
    journal::{Entry, chain},
    record::Workflow,
};

/// Identifies a journal's content at one time.
#[derive(Clone, PartialEq, Eq)]
pub struct JournalPosition {
    pub entries: u64,
    secret: String,
    digest: u64,
    retracted: BTreeSet<u64>,
}

impl JournalPosition {
    pub fn of(workflow: &Workflow) -> Self {
        let journal = &workflow.journal;
        Self {
            entries: journal.entries,
            secret: workflow.secret.clone(),
            digest: journal.digest,
            retracted: journal.retracted.clone(),
        }
    }

    /// Whether the workflow's journal is this content, followed by `later`.
    pub fn leads_to(&self, later: &[Entry], workflow: &Workflow) -> bool {
        let journal = &workflow.journal;
        self.secret == workflow.secret
            && self.retracted == journal.retracted
            && self.entries + later.len() as u64 == journal.entries
            && later.iter().fold(self.digest, |digest, entry| chain(digest, entry.encode())) == journal.digest
    }
}
