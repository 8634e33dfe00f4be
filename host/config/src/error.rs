//! The errors of an invalid configuration, with their positions.

use std::{fmt, path::PathBuf};

/// An error in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigFinding {
    /// Line and column, from 1.
    pub at: Option<(usize, usize)>,
    /// The environment variable that supplied the value.
    pub variable: Option<String>,
    pub code: &'static str,
    pub text: String,
}

/// All errors of a configuration, in the order of its file.
#[derive(Debug, Clone)]
pub struct ConfigError {
    pub file: PathBuf,
    pub findings: Vec<ConfigFinding>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, finding) in self.findings.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            match (&finding.variable, finding.at) {
                (Some(variable), _) => write!(f, "environment variable {variable}")?,
                (None, Some((line, column))) => write!(f, "{}:{line}:{column}", self.file.display())?,
                (None, None) => write!(f, "{}", self.file.display())?,
            }
            write!(f, ": {} [{}]", finding.text, finding.code)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}
