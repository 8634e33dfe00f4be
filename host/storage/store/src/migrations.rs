//! Migrations of handlers' tables: reading the SQL files and comparing them with a database's history.
//!
//! Each store with SQL has a `migrate_next` function. Under a lock and in one transaction, it reads the history, calls
//! [`pending`], applies the first of those unless this is a dry run, and returns them all.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use sprag_core::{ids::Digest, input::text};

/// `001_name.DIALECT.sql` replaces `001_name.sql` on that database.
const DIALECTS: [&str; 3] = ["sqlite", "postgres", "sqlserver"];
/// Other tools put the reverse migration after these comments. Executing it would undo the first half.
const DOWN_MARKERS: [&str; 3] = ["-- migrate:down", "-- +goose down", "-- +migrate down"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Migration {
    /// The key in the history: the file name without extensions.
    pub name: String,
    pub file: PathBuf,
    /// Line ends are normalised, so that a checkout on Windows has the same checksum.
    pub sql: String,
}

impl Migration {
    pub fn checksum(&self) -> String {
        Digest::of(self.sql.trim_end().as_bytes()).to_string()
    }

    pub fn failed(&self, line: Option<usize>, cause: impl Display) -> MigrationError {
        let line = line.map(|line| format!(":{line}")).unwrap_or_default();
        MigrationError::Failed { location: format!("{}{line}", self.file.display()), cause: cause.to_string() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    #[error("{file}: {cause}")]
    Invalid { file: PathBuf, cause: String },
    #[error("{0} was changed after it was applied; restore it and put the change in a new file")]
    Changed(PathBuf),
    #[error("migration {0} was applied, but its file is missing; restore the file or its name")]
    Missing(String),
    #[error("{file} is numbered before {applied}, which is already applied; give it a higher number")]
    OutOfOrder { file: PathBuf, applied: String },
    #[error("{location}: {cause}; this migration changed nothing")]
    Failed { location: String, cause: String },
    #[error("cannot migrate: {0}")]
    Unavailable(String),
}

fn invalid(file: &Path, cause: impl Display) -> MigrationError {
    MigrationError::Invalid { file: file.to_owned(), cause: cause.to_string() }
}

/// Reads a directory's migrations for one dialect, in numeric order.
pub fn load(directory: &Path, dialect: &str) -> Result<Vec<Migration>, MigrationError> {
    let entries = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = entries.map_err(|error| invalid(directory, error))?;
    files.sort();
    let mut numbered: BTreeMap<u64, (String, BTreeMap<String, PathBuf>)> = BTreeMap::new();
    for file in files {
        let stem = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if stem.starts_with('.') || !file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("sql")) {
            continue;
        }
        let (name, variant) = match stem.split_once('.') {
            None => (stem.as_str(), ""),
            Some((name, "up")) => (name, ""),
            Some((_, "down")) => continue,
            Some((name, variant)) if DIALECTS.contains(&variant) => (name, variant),
            Some((_, other)) => {
                return Err(invalid(&file, format!("unknown dialect {other:?}; use {}", DIALECTS.join(", "))));
            }
        };
        let digits = name.trim_start_matches(['V', 'v']).split(|c: char| !c.is_ascii_digit()).next();
        let number = digits.and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| invalid(&file, "the name must start with a number, as in 001_orders.sql"))?;
        let (first, variants) = numbered.entry(number).or_insert_with(|| (name.to_owned(), BTreeMap::new()));
        if first != name || variants.insert(variant.to_owned(), file.clone()).is_some() {
            return Err(invalid(&file, format!("{first} has the same number; renumber one of them")));
        }
    }
    numbered
        .into_values()
        .filter_map(|(name, variants)| Some(read(name, variants.get(dialect).or_else(|| variants.get(""))?)))
        .collect()
}

fn read(name: String, file: &Path) -> Result<Migration, MigrationError> {
    let bytes = fs::read(file).map_err(|error| invalid(file, error))?;
    let sql = text::decode(&bytes).map_err(|error| invalid(file, error))?.replace("\r\n", "\n").replace('\r', "\n");
    if sql.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with("--")) {
        return Err(invalid(file, "the file has no statements"));
    }
    if sql.contains('\0') {
        return Err(invalid(file, "the file contains a NUL character; save it as UTF-8"));
    }
    if sql.lines().any(|line| DOWN_MARKERS.iter().any(|marker| line.trim().to_lowercase().starts_with(marker))) {
        return Err(invalid(file, "remove the down section: Sprag executes the whole file"));
    }
    Ok(Migration { name, file: file.to_owned(), sql })
}

/// The indexes of the migrations to apply. `history` maps applied names to checksums. Each directory has its own order.
pub fn pending(migrations: &[Migration], history: &BTreeMap<String, String>) -> Result<Vec<usize>, MigrationError> {
    if let Some(name) = history.keys().find(|name| !migrations.iter().any(|migration| migration.name == **name)) {
        return Err(MigrationError::Missing(name.clone()));
    }
    let mut pending: Vec<usize> = Vec::new();
    for (index, migration) in migrations.iter().enumerate() {
        let skipped = pending.iter().find(|earlier| migrations[**earlier].file.parent() == migration.file.parent());
        match (history.get(&migration.name), skipped.copied()) {
            (None, _) => pending.push(index),
            (Some(_), Some(earlier)) => {
                let file = migrations[earlier].file.clone();
                return Err(MigrationError::OutOfOrder { file, applied: migration.name.clone() });
            }
            (Some(checksum), None) if *checksum != migration.checksum() => {
                return Err(MigrationError::Changed(migration.file.clone()));
            }
            (Some(_), None) => {}
        }
    }
    Ok(pending)
}
