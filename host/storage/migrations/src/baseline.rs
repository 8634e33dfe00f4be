//! The first migration of a database that already has tables.
//!
//! Another tool may have applied some of the files. Sprag cannot tell which, and a second run can damage data.

use std::{convert::Infallible, str::FromStr};

use crate::{History, Migration, MigrationError, file_names::version};

/// How many tables an error names.
const LISTED_TABLES: usize = 3;

/// The user's statement of which files have already been applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Baseline {
    None,
    /// The last one, by its version or its name.
    UpTo(String),
}

impl FromStr for Baseline {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(if text == "none" { Self::None } else { Self::UpTo(text.to_owned()) })
    }
}

/// The rows to add to the history before any file runs. `tables` are those that are not Sprag's own. Read them before
/// the history, so that the first file of a concurrent process is either in both or not among the tables.
pub fn baseline_rows(
    migrations: &[Migration],
    history: &History,
    tables: &[String],
    baseline: Option<&Baseline>,
) -> Result<History, MigrationError> {
    let text = match baseline {
        Some(Baseline::UpTo(text)) => text,
        None if history.is_empty() && !tables.is_empty() && !migrations.is_empty() => return Err(undecided(tables)),
        None | Some(Baseline::None) => return Ok(History::new()),
    };
    let invalid = |cause: &str| Err(MigrationError::Baseline(format!("--baseline {text} {cause}")));
    let Some(last) = migrations.iter().find(|it| is_named(it, text)).and_then(|it| it.version.as_ref()) else {
        return invalid("is not the version of a migration file");
    };
    let applied = migrations.iter().filter(|it| it.version.as_ref().is_some_and(|version| version <= last));
    let missing = applied.filter(|it| !history.contains_key(&it.name));
    let rows = History::from_iter(missing.map(|it| (it.name.clone(), it.checksum())));
    if !history.is_empty() && !rows.is_empty() {
        return invalid("applies only to the first migration, but Sprag has already migrated this database");
    }
    if history.is_empty() && tables.is_empty() {
        return invalid("would skip files, but the database has no tables; omit it, or choose a store with --store");
    }
    Ok(rows)
}

fn undecided(tables: &[String]) -> MigrationError {
    let mut listed = tables[..tables.len().min(LISTED_TABLES)].join(", ");
    if tables.len() > LISTED_TABLES {
        listed += &format!(" and {} more", tables.len() - LISTED_TABLES);
    }
    MigrationError::Baseline(format!(
        "the database has tables that no migration of Sprag has created ({listed}), so another tool may have applied \
         some of the files. Run `sprag migrate --baseline VERSION` with the last applied version, or `sprag migrate \
         --baseline none` to apply every file"
    ))
}

/// Accepts the version in any notation that a file's name can have, and the whole name.
fn is_named(migration: &Migration, text: &str) -> bool {
    let name = migration.name.rsplit('/').next().unwrap_or_default();
    let number = text.trim_start_matches(['V', 'v']);
    let is_number = number.split(['.', '_', '-']).all(|part| part.parse::<u128>().is_ok());
    // Diesel's dashes do not separate the parts of a version.
    let is_dated = text.contains('-') && name.strip_prefix(text).is_some_and(|rest| rest.starts_with('_'));
    name == text || is_number && (is_dated || migration.version == version(&format!("V{number}__")))
}
