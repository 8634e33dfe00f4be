//! An error as a workflow's function catches it.

use serde::{Deserialize, Serialize};

use crate::outcome::Failure;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: String,
    pub text: String,
    /// JSON that only the SDKs read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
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
