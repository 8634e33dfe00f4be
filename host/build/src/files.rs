//! Reads and writes files, with errors that name them.

use std::fs;
use std::path::Path;

use sprag_core::input::text::decode;

use crate::Error;
use crate::error::Doing;

pub(crate) fn read(file: &Path) -> Result<String, Error> {
    fs::read_to_string(file).doing(|| format!("reading {}", file.display()))
}

/// Reads a file that is only parsed, and so may lose its byte order mark and its encoding.
pub(crate) fn read_decoded(file: &Path) -> Result<String, Error> {
    decode(&read_binary(file)?).map(Into::into).map_err(|error| not_readable(file, &error))
}

pub(crate) fn read_binary(file: &Path) -> Result<Vec<u8>, Error> {
    fs::read(file).doing(|| format!("reading {}", file.display()))
}

/// Whether the file can be read and contains the text.
pub(crate) fn mentions(file: &Path, text: &str) -> bool {
    fs::read(file).is_ok_and(|content| String::from_utf8_lossy(&content).contains(text))
}

/// Whether the file has exactly this text. A Windows checkout may have converted the line endings.
pub(crate) fn has_text(file: &Path, text: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|content| content.replace("\r\n", "\n") == text)
}

pub(crate) fn json_file(file: &Path) -> Result<serde_json::Value, Error> {
    serde_json::from_str(&read_decoded(file)?).map_err(|error| not_readable(file, &error))
}

pub(crate) fn toml_file(file: &Path) -> Result<toml::Table, Error> {
    read(file).and_then(|text| toml::from_str(&text).map_err(|error| not_readable(file, &error)))
}

/// The value at a path of keys.
pub(crate) fn toml_at<'a>(table: &'a toml::Table, keys: &[&str]) -> Option<&'a toml::Value> {
    let (first, rest) = keys.split_first()?;
    rest.iter().try_fold(table.get(*first)?, |value, key| value.get(*key))
}

/// The strings in the array at a path of keys.
pub(crate) fn toml_strings(table: &toml::Table, keys: &[&str]) -> Vec<String> {
    let items = toml_at(table, keys).and_then(toml::Value::as_array).into_iter().flatten();
    items.filter_map(|item| item.as_str().map(str::to_owned)).collect()
}

pub(crate) fn not_readable(file: &Path, error: &dyn std::error::Error) -> Error {
    Error::Manifest { file: file.to_owned(), reason: error.to_string() }
}

/// Creates missing directories.
pub(crate) fn write(file: &Path, text: &str) -> Result<(), Error> {
    let doing = || format!("writing {}", file.display());
    fs::create_dir_all(file.parent().expect("a file has a directory")).doing(doing)?;
    fs::write(file, text).doing(doing)
}

/// Replaces the file atomically and durably.
pub(crate) fn replace(file: &Path, content: &[u8]) -> Result<(), Error> {
    let written = sprag_files::replace(file, content, sprag_files::Readers::All);
    written.doing(|| format!("writing {}", file.display()))
}

pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.doing(|| format!("removing {}", path.display()))
}
