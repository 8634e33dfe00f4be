//! The error of an invalid filter or action.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("filter, at character {position}: {problem}")]
pub struct FilterError {
    /// Counted from 1.
    pub position: usize,
    pub problem: String,
}

pub(super) fn error(position: usize, problem: impl Into<String>) -> FilterError {
    FilterError { position, problem: problem.into() }
}
