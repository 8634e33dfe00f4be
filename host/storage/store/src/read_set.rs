//! The queries of a transaction, for a store that executes them again to see whether their results still hold.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::{Deref, DerefMut},
};

use sprag_core::sql::{Rows, Statement, StatementError, Value};

/// The statements and parameters that follow this many bytes are not kept, so they cannot be executed again.
const MAX_BYTES: usize = 1 << 20;

/// `T` is what the store has to know about each query.
pub struct ReadSet<T> {
    reads: Vec<Read<T>>,
    bytes: usize,
}

pub struct Read<T> {
    statement: Option<Box<Statement>>,
    result_hash: u64,
    pub context: T,
}

impl<T> Default for ReadSet<T> {
    fn default() -> Self {
        Self { reads: Vec::new(), bytes: 0 }
    }
}

impl<T> ReadSet<T> {
    /// Whether [`Self::add`] would keep the statement.
    pub fn has_room_for(&self, statement: &Statement) -> bool {
        self.bytes + size(statement) <= MAX_BYTES
    }

    pub fn add(&mut self, statement: &Statement, context: T, result: Result<&Rows, &StatementError>) {
        let kept = self.has_room_for(statement).then(|| Box::new(statement.clone()));
        let result_hash = if kept.is_some() { hash_result(result) } else { 0 };
        self.bytes += size(statement);
        self.reads.push(Read { statement: kept, result_hash, context });
    }

    pub fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.reads.retain(|read| keep(&read.context));
    }
}

impl<T> Deref for ReadSet<T> {
    type Target = [Read<T>];

    fn deref(&self) -> &Self::Target {
        &self.reads
    }
}

impl<T> DerefMut for ReadSet<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.reads
    }
}

impl<T> Read<T> {
    /// `None` if there was no room for it.
    pub fn statement(&self) -> Option<&Statement> {
        self.statement.as_deref()
    }

    /// Fails as a conflict unless another execution has given the same result, or has met an outage.
    pub fn confirm(&self, result: &Result<Rows, StatementError>) -> Result<(), StatementError> {
        match result {
            Err(error @ StatementError::Unavailable(_)) => Err(error.clone()),
            _ if hash_result(result.as_ref()) == self.result_hash => Ok(()),
            _ => Err(StatementError::Conflict),
        }
    }
}

fn size(statement: &Statement) -> usize {
    size_of::<Statement>() + statement.text.len() + statement.parameters.iter().map(Value::bytes).sum::<usize>()
}

fn hash_result(result: Result<&Rows, &StatementError>) -> u64 {
    let mut hasher = DefaultHasher::new();
    match result {
        Ok(rows) => rows.rows.iter().flatten().for_each(|value| hash_value(value, &mut hasher)),
        Err(error) => error.to_string().hash(&mut hasher),
    }
    hasher.finish()
}

fn hash_value(value: &Value, hasher: &mut DefaultHasher) {
    std::mem::discriminant(value).hash(hasher);
    match value {
        Value::Integer(number) | Value::Timestamp(number) => number.hash(hasher),
        Value::Float(number) => number.to_bits().hash(hasher),
        Value::Bytes(bytes) => bytes.hash(hasher),
        other => other.to_literal().hash(hasher),
    }
}
