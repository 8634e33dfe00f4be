//! Finds and orders the migrations of a directory, in the layouts of common tools.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use sprag_core::input::text;

use crate::{
    Dialect, Migration, MigrationError,
    error::{invalid, unreadable},
    file_names::{DOWN_NAMES, directory_version, extension, file_name, is_flyway, split_suffixes, stem, version},
    source::SourceFile,
};

/// The file in a migration's own directory: Prisma's and Diesel's.
const DIRECTORY_FILES: [&str; 2] = ["migration", "up"];
/// Other tools run numbered files of these types, so skipping one leaves a gap unless an SQL file has its version.
const OTHER_FORMATS: [&str; 19] = [
    "go", "java", "kt", "js", "cjs", "mjs", "ts", "py", "rb", "rs", "cs", "sh", "ps1", "xml", "yaml", "yml", "psql",
    "pgsql", "ddl",
];

#[derive(Debug, Default)]
pub struct Directory {
    pub migrations: Vec<Migration>,
    /// Subdirectories with SQL files that were not read: archives, or the stores of another configuration.
    pub skipped: Vec<PathBuf>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Version(Vec<u128>),
    /// Flyway's `R__name.sql`, which follow all versions in the order of their names.
    Repeatable(String),
}

struct Candidate {
    name: String,
    /// `None` is the file for every database.
    dialect: Option<Dialect>,
    file: PathBuf,
    settings: PathBuf,
}

enum Subdirectory {
    /// One migration's files. Empty if the directory has no SQL.
    Migration(Vec<(SortKey, Candidate)>),
    /// SQL files that are not applied. The error is set if they look like another tool's migrations.
    Skipped(Option<MigrationError>),
}

/// Reads a directory's migrations for one dialect, in order. Subdirectories named in `stores` are left to the caller.
pub fn load(directory: &Path, dialect: Dialect, stores: &[&str]) -> Result<Directory, MigrationError> {
    let mut found: BTreeMap<SortKey, Vec<Candidate>> = BTreeMap::new();
    let (directories, files): (Vec<_>, Vec<_>) = entries(directory)?.into_iter().partition(|path| path.is_dir());
    let mut candidates = Vec::new();
    for file in &files {
        candidates.extend(candidate_file(file)?);
    }
    let has_top_level = !candidates.is_empty();
    let mut skipped = Vec::new();
    for path in directories.into_iter().filter(|path| !stores.contains(&file_name(path).as_str())) {
        match read_subdirectory(&path)? {
            Subdirectory::Migration(own) => candidates.extend(own),
            Subdirectory::Skipped(Some(error)) if !has_top_level => return Err(error),
            Subdirectory::Skipped(_) => skipped.push(path),
        }
    }
    for (position, candidate) in candidates {
        found.entry(position).or_default().push(candidate);
    }
    for file in files.iter().filter(|file| OTHER_FORMATS.contains(&extension(file).as_str())) {
        if version(&stem(file)).is_some_and(|version| !found.contains_key(&SortKey::Version(version))) {
            return Err(invalid(file, "Sprag applies only .sql files; convert this migration or move it elsewhere"));
        }
    }
    if let Some(first) = skipped.first().filter(|_| found.is_empty()) {
        let cause =
            "this directory has SQL files, but is not named after a store; set `migrations` to it, or move them";
        return Err(invalid(first, cause));
    }
    let mut migrations = Vec::new();
    for (position, candidates) in found {
        if let Some(Candidate { name, file, settings, .. }) = choose(candidates, dialect)? {
            let source = SourceFile {
                dialect,
                text: read(&file)?,
                settings: read_settings(&settings)?,
                settings_file: settings,
                is_repeatable: matches!(position, SortKey::Repeatable(_)),
                file,
            };
            let version = match position {
                SortKey::Version(version) => Some(version),
                SortKey::Repeatable(_) => None,
            };
            migrations.push(Migration::new(name, version, directory, source));
        }
    }
    Ok(Directory { migrations, skipped })
}

/// The sorted entries that are not hidden.
fn entries(directory: &Path) -> Result<Vec<PathBuf>, MigrationError> {
    let entries = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.map_err(|error| unreadable(directory, error))?;
    paths.retain(|path| !file_name(path).starts_with('.'));
    paths.sort();
    Ok(paths)
}

fn candidate_file(file: &Path) -> Result<Option<(SortKey, Candidate)>, MigrationError> {
    let stem = stem(file);
    if extension(file) != "sql" || is_flyway(&stem, 'U') {
        return Ok(None);
    }
    if is_flyway(&stem, 'B') {
        let cause = "Flyway's baseline migrations are not supported; remove this file if the V files that it \
                     replaces exist, and otherwise change its B to V";
        return Err(invalid(file, cause));
    }
    let Some((name, dialect)) = split_suffixes(file)? else { return Ok(None) };
    let position = match version(&name) {
        Some(version) => SortKey::Version(version),
        None if name.starts_with("R__") => SortKey::Repeatable(name.replace('_', " ")),
        None => return Err(invalid(file, "the name must start with a number, as in 001_orders.sql")),
    };
    let settings = file.with_file_name(format!("{}.conf", file_name(file)));
    Ok(Some((position, Candidate { name, dialect, file: file.to_owned(), settings })))
}

fn read_subdirectory(directory: &Path) -> Result<Subdirectory, MigrationError> {
    let name = file_name(directory);
    let files = sql_files(directory)?;
    if files.is_empty() {
        return Ok(Subdirectory::Migration(Vec::new()));
    }
    if let Some(file) = files.iter().find(|file| stem(file).starts_with("R__")) {
        return Err(invalid(file, "Sprag does not apply repeatable migrations in subdirectories; move this file up"));
    }
    let role = |file: &Path| stem(file).split('.').next().unwrap_or_default().to_owned();
    let is_up = |file: &Path| DIRECTORY_FILES.contains(&role(file).as_str());
    let Some(version) = directory_version(&name) else {
        let cause = format!(
            "the directory {name:?} is not named after a store and does not start with a number; move or rename it"
        );
        let migration = files.iter().find(|file| is_up(file) || is_flyway(&stem(file), 'V'));
        return Ok(Subdirectory::Skipped(migration.map(|file| invalid(file, cause))));
    };
    let (own, others): (Vec<_>, Vec<_>) =
        files.into_iter().partition(|file| is_up(file) && file.parent() == Some(directory));
    let mut candidates = Vec::new();
    for file in own {
        if let Some((_, dialect)) = split_suffixes(&file)? {
            let candidate = Candidate { name: name.clone(), dialect, file, settings: directory.join("metadata.toml") };
            candidates.push((SortKey::Version(version.clone()), candidate));
        }
    }
    let cause = "a migration's directory must hold migration.sql or up.sql; rename this file or move it up";
    let stray = others.iter().find(|file| !DOWN_NAMES.contains(&role(file).as_str())).map(|file| invalid(file, cause));
    if candidates.is_empty() {
        let missing = || invalid(directory, "this directory has no migration.sql or up.sql; add one or remove it");
        return Ok(Subdirectory::Skipped(Some(stray.unwrap_or_else(missing))));
    }
    stray.map_or(Ok(Subdirectory::Migration(candidates)), Err)
}

/// The SQL files at any depth.
fn sql_files(directory: &Path) -> Result<Vec<PathBuf>, MigrationError> {
    let mut files = Vec::new();
    for path in entries(directory)? {
        if path.is_dir() && !path.is_symlink() {
            files.extend(sql_files(&path)?);
        } else if extension(&path) == "sql" {
            files.push(path);
        }
    }
    Ok(files)
}

/// Picks the dialect's file among those with one version.
fn choose(mut candidates: Vec<Candidate>, dialect: Dialect) -> Result<Option<Candidate>, MigrationError> {
    // `001_a-down` reverses `001_a-up` or `001_a`. Without such a partner, `001_scale_down` is an ordinary name.
    let names: Vec<String> = candidates.iter().map(|candidate| candidate.name.clone()).collect();
    candidates.retain(|candidate| {
        let Some((base, last)) = candidate.name.rsplit_once(['-', '_']) else { return true };
        let is_partner = |name: &String| matches!(name.strip_prefix(base), Some("" | "-up" | "_up"));
        !(DOWN_NAMES.contains(&last) && names.iter().any(is_partner))
    });
    for (index, candidate) in candidates.iter().enumerate() {
        let conflicts = |other: &&Candidate| other.name != candidate.name || other.dialect == candidate.dialect;
        if let Some(other) = candidates[..index].iter().find(conflicts) {
            let cause = format!("{} has the same number; renumber one of them", other.file.display());
            return Err(invalid(&candidate.file, cause));
        }
    }
    candidates.retain(|candidate| candidate.dialect.is_none_or(|own| own == dialect));
    Ok(candidates.into_iter().max_by_key(|candidate| candidate.dialect.is_some()))
}

fn read(file: &Path) -> Result<String, MigrationError> {
    let bytes = fs::read(file).map_err(|error| unreadable(file, error))?;
    let text = text::decode(&bytes).map_err(|source| MigrationError::Encoding { path: file.to_owned(), source })?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn read_settings(file: &Path) -> Result<BTreeMap<String, String>, MigrationError> {
    let text = if file.exists() { read(file)? } else { String::new() };
    let lines = text.lines().filter_map(|line| line.split('#').next()).filter(|line| !line.trim().is_empty());
    let pairs = lines.map(|line| line.split_once('=').unwrap_or((line, "")));
    Ok(pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().to_ascii_lowercase())).collect())
}
