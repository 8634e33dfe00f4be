//! A loaded migration, and its comparison with a database's history.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use sprag_core::{ids::Digest, outcome::clip};

use crate::{MigrationError, Script, error::location, source::SourceFile};

/// How long a migration waits for a lock, while other sessions queue behind it. Longer than PostgreSQL's default
/// `deadlock_timeout`, after which autovacuum releases the table.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Replaces the checksum while a file without a transaction is partly applied.
const PARTIAL: &str = "partial:";

/// The rows of `sprag_migration`: names and checksums.
pub type History = BTreeMap<String, String>;

#[derive(Debug, Clone)]
pub struct Migration {
    /// The key in the history: the file name without extensions, or the name of the migration's own directory.
    pub name: String,
    pub file: PathBuf,
    /// `None` for a repeatable file.
    pub(crate) version: Option<Vec<u128>>,
    /// The directory that was loaded. Each has its own order.
    directory: PathBuf,
    source: SourceFile,
    script: OnceLock<Result<Script, MigrationError>>,
}

impl PartialEq for Migration {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
            && self.file == other.file
            && self.source.text == other.source.text
            && self.source.settings == other.source.settings
    }
}

impl Migration {
    pub(crate) fn new(name: String, version: Option<Vec<u128>>, directory: &Path, source: SourceFile) -> Self {
        Self {
            name,
            version,
            file: source.file.clone(),
            directory: directory.to_owned(),
            source,
            script: OnceLock::new(),
        }
    }

    pub fn checksum(&self) -> String {
        Digest::of(self.source.text.trim_end().as_bytes()).to_string()
    }

    /// Parses the file on first use. Applied files are never parsed, so a stricter rule cannot invalidate a history.
    pub fn script(&self) -> Result<&Script, MigrationError> {
        self.script.get_or_init(|| Script::parse(&self.source)).as_ref().map_err(Clone::clone)
    }

    /// The history's value once the first `steps` of a file without a transaction have run.
    pub fn checksum_after(&self, steps: usize) -> Result<String, MigrationError> {
        let done: Vec<&str> = self.script()?.steps.iter().take(steps).map(|step| step.sql.as_str()).collect();
        // SQL Server's column holds 64 characters.
        Ok(format!("{PARTIAL}{steps}:{:.32}", Digest::of(done.join("\0").as_bytes()).to_string()))
    }

    /// The number of steps that an earlier attempt completed.
    pub fn completed_steps(&self, history: &History) -> Result<usize, MigrationError> {
        let Some(recorded) = history.get(&self.name) else { return Ok(0) };
        let Some((steps, _)) = recorded.strip_prefix(PARTIAL).and_then(|rest| rest.split_once(':')) else {
            return Ok(0);
        };
        match steps.parse() {
            Ok(steps) if !self.script()?.in_transaction && self.checksum_after(steps)? == *recorded => Ok(steps),
            _ => Err(self.invalid(
                None,
                format!(
                    "its first {steps} statements already ran without a transaction, and the file has changed there; \
                     restore them, or undo them and delete the row {:?} from sprag_migration",
                    self.name
                ),
            )),
        }
    }

    pub fn invalid(&self, line: Option<usize>, cause: impl Display) -> MigrationError {
        self.source.invalid(line, cause)
    }

    /// The file failed and was rolled back.
    pub fn failed(&self, line: Option<usize>, cause: impl Display) -> MigrationError {
        MigrationError::Failed { location: location(&self.file, line), cause: clip(&cause.to_string()) }
    }

    /// A step of a file without a transaction failed. `leftovers` describes what needs cleaning up.
    pub fn incomplete(&self, line: Option<usize>, cause: impl Display, leftovers: &str) -> MigrationError {
        let cause = format!("{}{leftovers}", clip(&cause.to_string()));
        MigrationError::Incomplete { location: location(&self.file, line), cause }
    }

    pub fn blocked(&self, line: Option<usize>, blocker: Option<String>) -> MigrationError {
        let blocker = blocker.unwrap_or_else(|| "another session".to_owned());
        MigrationError::Blocked { location: location(&self.file, line), blocker: clip(&blocker) }
    }

    /// An unqualified name would mean one table to this file and another to handlers.
    pub fn ambiguous(&self, name: &str, own_schema: &str, handlers_schema: &str) -> MigrationError {
        self.invalid(
            None,
            format!(
                "{name} means {own_schema}.{name} in a migration, but {handlers_schema}.{name} in a handler; write the \
                 schema in the file, or drop the table that is not used"
            ),
        )
    }
}

/// The indexes of the migrations to apply. Fails if any of them is invalid, before the first one runs.
pub fn pending(migrations: &[Migration], history: &History) -> Result<Vec<usize>, MigrationError> {
    if let Some(name) = history.keys().find(|name| !migrations.iter().any(|migration| migration.name == **name)) {
        return Err(MigrationError::Missing(name.clone()));
    }
    let mut pending: Vec<usize> = Vec::new();
    for (index, migration) in migrations.iter().enumerate() {
        let recorded = history.get(&migration.name);
        let skipped = pending.iter().find(|earlier| migrations[**earlier].directory == migration.directory);
        if let Some(earlier) = skipped
            && recorded.is_some()
            && !migration.source.is_repeatable
        {
            let file = migrations[*earlier].file.clone();
            return Err(MigrationError::OutOfOrder { file, applied: migration.name.clone() });
        }
        match recorded {
            Some(checksum) if *checksum == migration.checksum() => {}
            Some(checksum) if !migration.source.is_repeatable && !checksum.starts_with(PARTIAL) => {
                return Err(MigrationError::Changed(migration.file.clone()));
            }
            _ => {
                migration.script()?;
                migration.completed_steps(history)?;
                pending.push(index);
            }
        }
    }
    Ok(pending)
}
