//! Why a scenario did not pass.

use std::path::Path;

#[derive(Debug)]
pub struct Problem {
    /// The scenario ran and its effects were wrong. Otherwise it could not be run.
    pub is_failure: bool,
    pub line: Option<usize>,
    pub text: String,
    /// The runs and handler logs of the execution that failed.
    pub trace: Vec<String>,
}

impl Problem {
    pub(crate) fn error(cause: impl ToString) -> Self {
        Self { is_failure: false, line: None, text: cause.to_string(), trace: Vec::new() }
    }

    pub(crate) fn failure(cause: impl ToString) -> Self {
        Self { is_failure: true, ..Self::error(cause) }
    }

    pub(crate) fn at(self, line: usize) -> Self {
        Self { line: self.line.or(Some(line)), ..self }
    }

    pub fn describe(&self, file: &Path) -> String {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        format!("{}{line}: {}", file.display(), self.text)
    }
}
