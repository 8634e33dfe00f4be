//! Keeps the files that Sprag writes out of a user's Git repository.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::edit;

const IGNORE_FILE: &str = ".gitignore";

/// Adds the missing `patterns` to the `.gitignore` of an existing directory.
///
/// In a directory that is Sprag's alone, pass `is_dedicated`, so that a new `.gitignore` also ignores itself.
pub fn ignore(directory: &Path, patterns: &[&str], is_dedicated: bool) -> io::Result<()> {
    let file = directory.join(IGNORE_FILE);
    let text = match fs::read(&file) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    let mut missing = missing_lines(&text, patterns);
    if missing.is_empty() {
        return Ok(());
    }
    if text.is_empty() && is_dedicated {
        missing.insert_str(0, &format!("# Written by Sprag.\n/{IGNORE_FILE}\n"));
    } else if !text.is_empty() && !text.ends_with('\n') {
        missing.insert(0, '\n');
    }
    // Appending loses no line that another process adds at the same time.
    File::options().create(true).append(true).open(file)?.write_all(missing.as_bytes())
}

/// Like [`ignore`], for the entries of a cache. A cache outside a repository stays as it is.
pub fn ignore_cache(directory: &Path, patterns: &[&str]) -> io::Result<()> {
    if !is_in_repository(directory) {
        return Ok(());
    }
    ignore(directory, patterns, fs::read_dir(directory)?.next().is_none())
}

/// The text of a `.gitignore` with `patterns` added. `None` if it has them all.
pub(crate) fn with_patterns(text: &str, patterns: &[&str]) -> Option<String> {
    let missing = missing_lines(text, patterns);
    (!missing.is_empty()).then(|| edit::append(text, &missing))
}

fn missing_lines(text: &str, patterns: &[&str]) -> String {
    let missing = patterns.iter().filter(|pattern| text.lines().all(|line| line.trim_end() != **pattern));
    missing.flat_map(|pattern| [*pattern, "\n"]).collect()
}

/// Whether the directory or one of its parents has a `.git`.
pub fn is_in_repository(directory: &Path) -> bool {
    fs::canonicalize(directory).is_ok_and(|real| real.ancestors().any(|parent| parent.join(".git").exists()))
}

/// The files below `directory` that match one of the pathspecs and are in Git's index.
pub fn tracked(directory: &Path, pathspecs: &[&str]) -> io::Result<Vec<String>> {
    if !is_in_repository(directory) {
        return Ok(Vec::new());
    }
    // A repository's configuration can name a file system monitor, which Git would run.
    let output = Command::new("git")
        .args(["-c", "core.fsmonitor=false", "ls-files", "-z", "--"])
        .args(pathspecs)
        .current_dir(directory)
        .stdin(Stdio::null())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect())
}
