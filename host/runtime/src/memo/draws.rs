//! The results of a run's [drawn](Rows::is_drawn) queries.

use std::collections::HashMap;

use ring::digest::{Context, SHA256};
use sprag_core::sql::{Rows, Statement, Value};

use crate::sql_text::text_without_timeout;

/// A digest of a statement's mode, text and parameters.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct QueryKey([u8; 32]);

impl QueryKey {
    pub(crate) fn of(statement: &Statement) -> Self {
        let mut context = Context::new(&SHA256);
        let mut add = |kind: u8, bytes: &[u8]| {
            context.update(&[kind]);
            context.update(&bytes.len().to_le_bytes());
            context.update(bytes);
        };
        add(0, format!("{:?}", statement.mode).as_bytes());
        add(0, text_without_timeout(statement).as_bytes());
        for value in &statement.parameters {
            match value {
                Value::Bytes(bytes) => add(1, bytes),
                Value::Text(text) => add(2, text.as_bytes()),
                Value::Json(text) => add(3, text.as_bytes()),
                other => add(4, format!("{other:?}").as_bytes()),
            }
        }
        Self(context.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes"))
    }
}

#[derive(Default)]
pub(super) struct Draws {
    queries: HashMap<QueryKey, Results>,
    /// The handler reads its sequences' current values, which only a real `nextval` sets.
    needs_sequences: bool,
    has_repeated_sequence: bool,
    /// A result of this run has exceeded the budget.
    has_lost_result: bool,
    has_lost_before_request: bool,
}

/// The results of one query, in the order of its executions.
#[derive(Default)]
struct Results {
    rows: Vec<Rows>,
    next: usize,
    /// How many of them preceded the last request.
    before_request: usize,
}

impl Draws {
    pub(super) fn is_empty(&self) -> bool {
        self.queries.is_empty()
    }

    /// Whether a repeat would get every result that a request may contain.
    pub(super) fn is_repeatable(&self) -> bool {
        !self.has_lost_before_request
    }

    pub(super) fn repeat(&mut self, key: QueryKey) -> Option<Rows> {
        let results = self.queries.get_mut(&key)?;
        let rows = results.rows.get(results.next)?.clone();
        results.next += 1;
        self.has_repeated_sequence |= rows.uses_sequence;
        Some(rows)
    }

    pub(super) fn keep(&mut self, key: QueryKey, rows: &Rows, budget: &mut usize) {
        if rows.uses_sequence && self.needs_sequences {
            return;
        }
        // A later result must not take the place of a lost one.
        let Some(left) = budget.checked_sub(size(rows)).filter(|_| !self.has_lost_result) else {
            self.has_lost_result = true;
            return;
        };
        *budget = left;
        let results = self.queries.entry(key).or_default();
        results.rows.push(rows.clone());
        results.next = results.rows.len();
    }

    pub(super) fn note_request(&mut self) {
        self.has_lost_before_request |= self.has_lost_result;
        for results in self.queries.values_mut() {
            results.before_request = results.before_request.max(results.next);
        }
    }

    /// Stops repeating sequences' numbers from the next run on. Returns whether this run has got a repeated one.
    pub(super) fn require_sequences(&mut self) -> bool {
        self.needs_sequences |= self.has_repeated_sequence;
        self.has_repeated_sequence
    }

    /// Prepares for the next run, which gets no earlier result if this one has diverged.
    pub(super) fn rewind(&mut self, has_diverged: bool, budget: &mut usize) {
        let (mut queries, needs_sequences) = (std::mem::take(&mut self.queries), self.needs_sequences);
        queries.retain(|_, results| {
            let is_dropped = has_diverged || needs_sequences && results.rows.iter().any(|rows| rows.uses_sequence);
            let kept = if is_dropped { 0 } else { results.before_request };
            *budget += results.rows.drain(kept..).map(|rows| size(&rows)).sum::<usize>();
            results.next = 0;
            kept > 0
        });
        *self = Self { queries, needs_sequences, ..Self::default() };
    }
}

fn size(rows: &Rows) -> usize {
    let names = rows.columns.iter().map(|name| size_of::<String>() + name.len());
    let values = rows.rows.iter().map(|row| size_of::<Vec<Value>>() + row.iter().map(Value::bytes).sum::<usize>());
    size_of::<(QueryKey, Results, Rows)>() + names.chain(values).sum::<usize>()
}
