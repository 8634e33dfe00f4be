//! Collects a run's inputs. Most recordings are never stored, so `finish` converts, redacts and encodes them only once
//! the result is known.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use sprag_core::{
    run::Version,
    sql::{Rows, Statement, StatementError, Value},
};

use super::{Data, Scan};
use crate::{config::Limits, input::RunInput};

/// Readings per clock, so that a polling loop does not displace the other inputs.
const MAX_READINGS: usize = 1_024;
/// Charged per entry, so that empty entries are bounded too.
const ENTRY_BYTES: usize = 8;

/// Bounds the memory that a run's recording holds.
#[derive(Default)]
pub(crate) struct Budget {
    left: usize,
    pub(crate) was_exceeded: bool,
}

impl Budget {
    pub(crate) fn new(limits: &Limits, input: &RunInput) -> Self {
        let whole = limits.memory.saturating_add(limits.outgoing_bytes);
        Self { left: if input.environment.is_some() { whole } else { limits.recording }, was_exceeded: false }
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> bool {
        let left = self.left.checked_sub(bytes + ENTRY_BYTES);
        self.left = left.unwrap_or(self.left);
        self.was_exceeded |= left.is_none();
        left.is_some()
    }
}

#[derive(Default)]
pub(crate) struct Recorder {
    pub(super) budget: Budget,
    pub(super) wall_clock: Vec<u64>,
    pub(super) monotonic_clock: Vec<u64>,
    pub(super) reads: Vec<(String, Option<Data>)>,
    pub(super) scans: Vec<Scan>,
    pub(super) sql: Vec<(Statement, Result<Rows, StatementError>)>,
}

impl Recorder {
    pub(crate) fn new(limits: &Limits, input: &RunInput) -> Self {
        Self { budget: Budget::new(limits, input), ..Self::default() }
    }

    pub(crate) fn wall_clock(&mut self, now: Duration) {
        if self.wall_clock.len() == MAX_READINGS {
            self.budget.was_exceeded = true;
        } else if self.budget.charge(0) {
            self.wall_clock.push(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX));
        }
    }

    /// Garbage collectors read this clock often. Further readings replay in real time and are not a truncation.
    pub(crate) fn monotonic_clock(&mut self, now: u64) {
        if self.monotonic_clock.len() < MAX_READINGS && self.budget.charge(0) {
            self.monotonic_clock.push(now);
        }
    }

    pub(crate) fn scan(&mut self, prefix: &str, after: Option<&str>, limit: u32, found: &[(String, Bytes, Version)]) {
        let bytes: usize = found.iter().map(|(key, value, _)| key.len() + value.len()).sum();
        if self.budget.charge(prefix.len() + after.map_or(0, str::len) + bytes) {
            self.scans.push(Scan {
                prefix: prefix.to_owned(),
                after: after.map(str::to_owned),
                entries: found.iter().map(|(key, value, _)| (key.clone(), Data(value.clone()))).collect(),
                is_last: found.len() < limit as usize,
            });
        }
    }

    /// Copies a statement for [`Self::sql`], if it fits.
    pub(crate) fn statement(&mut self, statement: &Statement) -> Option<Statement> {
        let bytes = statement.text.len() + statement.parameters.iter().map(Value::bytes).sum::<usize>();
        self.budget.charge(bytes).then(|| statement.clone())
    }

    pub(crate) fn sql(&mut self, statement: Option<Statement>, result: &Result<Rows, StatementError>) {
        let Some(statement) = statement else { return };
        let bytes = match result {
            Ok(Rows { columns, rows, .. }) => {
                columns.iter().map(String::len).chain(rows.iter().flatten().map(Value::bytes)).sum()
            }
            Err(StatementError::Failed { text, fields, .. }) => {
                text.len() + fields.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
            }
            Err(error) => error.to_string().len(),
        };
        if self.budget.charge(bytes) {
            self.sql.push((statement, result.clone()));
        }
    }

    /// Takes the key reads from the run's cache, so they cost nothing while it runs.
    pub(crate) fn reads(&mut self, seen: &mut HashMap<String, (Option<Bytes>, Version)>) {
        self.reads.extend(seen.drain().map(|(key, (value, _))| (key, value.map(Data))));
        self.reads.sort_unstable();
        self.reads.retain(|(key, value)| self.budget.charge(key.len() + value.as_ref().map_or(0, |data| data.0.len())));
    }
}
