//! A migration's file, as the parser sees it.

use std::{collections::BTreeMap, fmt::Display, path::PathBuf};

use sprag_core::outcome::clip;

use crate::{Dialect, MigrationError, error::location};

#[derive(Debug, Clone)]
pub(crate) struct SourceFile {
    pub file: PathBuf,
    pub dialect: Dialect,
    /// The whole file. Line ends are normalised, so that a checkout on Windows has the same checksum.
    pub text: String,
    /// The `key = value` lines of Flyway's `.conf` or Diesel's `metadata.toml`.
    pub settings: BTreeMap<String, String>,
    /// Where the settings are, or would be.
    pub settings_file: PathBuf,
    /// Runs again whenever it changes.
    pub is_repeatable: bool,
}

impl SourceFile {
    pub(crate) fn invalid(&self, line: Option<usize>, cause: impl Display) -> MigrationError {
        MigrationError::Invalid { location: location(&self.file, line), cause: clip(&cause.to_string()) }
    }
}
