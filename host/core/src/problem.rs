//! An error as a workflow's function catches it.

use serde::{Deserialize, Serialize};

use crate::outcome::Failure;

/// How many characters identify an error within another, which may have cut off the rest.
const QUOTED_LENGTH: usize = 200;
/// A shorter text can be part of another by chance.
const DISTINCT_LENGTH: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: String,
    pub text: String,
    /// JSON that only the SDKs read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
}

impl Problem {
    /// As much of it as [`Self::is_quoted_by`] needs.
    pub(crate) fn beginning(&self) -> Self {
        Self { kind: self.kind.clone(), text: self.text.chars().take(QUOTED_LENGTH).collect(), data: None }
    }

    /// Whether `error` is this one, or wraps it.
    pub(crate) fn is_quoted_by(&self, error: &Failure) -> bool {
        let is_distinct = self.text.len() >= DISTINCT_LENGTH || self.kind == error.kind;
        is_distinct && error.text.contains(&self.beginning().text)
    }
}

impl From<Failure> for Problem {
    fn from(Failure { kind, text }: Failure) -> Self {
        Self { kind, text, data: None }
    }
}

impl From<Problem> for Failure {
    fn from(Problem { kind, text, .. }: Problem) -> Self {
        Self { kind, text }
    }
}
