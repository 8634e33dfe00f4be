//! Reads the version, direction and dialect from the name of a migration's file or directory.

use std::path::Path;

use crate::{Dialect, MigrationError, error::invalid};

/// `001_name.DIALECT.sql` replaces `001_name.sql` on that database.
const DIALECTS: [(&str, Dialect); 3] =
    [("sqlite", Dialect::Sqlite), ("postgres", Dialect::Postgres), ("sqlserver", Dialect::SqlServer)];

pub(crate) const DOWN_NAMES: [&str; 3] = ["down", "undo", "rollback"];

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub(crate) fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}

pub(crate) fn stem(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

/// Reads `001`, `1.10`, `V1_10__` or `2026-01-05` from the start of a name. In `002_2024_report`, the version is 2.
pub(crate) fn version(name: &str) -> Option<Vec<u128>> {
    let rest = name.trim_start_matches(['V', 'v']);
    let numbers = |text: &str| text.split(['.', '_', '-']).map_while(|part| part.parse().ok()).collect::<Vec<u128>>();
    let mut version = numbers(rest);
    if !(is_flyway(name, 'V') || is_flyway(name, 'v') || starts_with_date(&version)) {
        version = numbers(rest.split(|c: char| !c.is_ascii_digit() && c != '.').next()?);
    }
    if version.is_empty() {
        return None;
    }
    // As in Flyway, 1.0 is 1.
    while version.last() == Some(&0) {
        version.pop();
    }
    Some(version)
}

/// `2026-01-05` or `20260105`. A time or a sequence number may follow.
fn starts_with_date(numbers: &[u128]) -> bool {
    match *numbers {
        [date, ..] if date >= 10_000_000 => is_date(date / 10_000, date / 100 % 100, date % 100),
        [year, month, day, ..] => is_date(year, month, day),
        _ => false,
    }
}

fn is_date(year: u128, month: u128, day: u128) -> bool {
    (1970..2200).contains(&year) && (1..=12).contains(&month) && (1..=31).contains(&day)
}

/// Diesel has written both `20260105120000` and `2026-01-05-120000`, and compares them without the dashes. A fourth
/// dash introduces a sequence number.
pub(crate) fn directory_version(name: &str) -> Option<Vec<u128>> {
    let is_diesel = name.split(['-', '_']).take(4).map(str::len).eq([4, 2, 2, 6]);
    if is_diesel { version(&name.replacen('-', "", 3).replacen('-', ".", 1)) } else { version(name) }
}

/// Whether a name has Flyway's form with this prefix, such as `U1.2__name`.
pub(crate) fn is_flyway(name: &str, prefix: char) -> bool {
    let number = name.strip_prefix(prefix).and_then(|rest| rest.split_once("__"));
    number.is_some_and(|(number, _)| number.chars().all(|c| c.is_ascii_digit() || ".-_".contains(c)))
}

/// Splits `001_name.up.postgres.sql` into its name and dialect. `None` for a down migration.
pub(crate) fn split_suffixes(file: &Path) -> Result<Option<(String, Option<Dialect>)>, MigrationError> {
    let stem = stem(file);
    let mut parts = stem.split('.');
    let mut name = parts.next().unwrap_or_default().to_owned();
    let mut dialect = None;
    if parts.clone().any(|part| DOWN_NAMES.iter().any(|down| part.eq_ignore_ascii_case(down))) {
        return Ok(None);
    }
    for part in parts.filter(|part| *part != "up") {
        match DIALECTS.iter().find(|(suffix, _)| *suffix == part) {
            Some((_, known)) if dialect.is_none() => dialect = Some(*known),
            _ if part.starts_with(|c: char| c.is_ascii_digit()) => name = format!("{name}.{part}"),
            _ => {
                let known = DIALECTS.map(|(suffix, _)| suffix).join(", ");
                return Err(invalid(file, format!("unknown dialect {part:?}; use {known}, or remove the dot")));
            }
        }
    }
    Ok(Some((name, dialect)))
}
