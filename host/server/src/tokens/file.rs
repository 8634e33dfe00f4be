//! `tokens.json`, which only its owner can read.

use std::{fs, io, path::Path};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};

use super::{credentials::CreatedToken, hash::TokenHash, views::TokenLine};

/// Why a token file cannot be read, or copied into the database.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("the hash of {0:?} is invalid")]
    InvalidHash(String),
    #[error("it is from an earlier release; convert it with `sprag upgrade --apply`")]
    Outdated,
    #[error(transparent)]
    Import(#[from] sprag_store::Error),
}

#[derive(Serialize, Deserialize)]
struct FileEntry {
    /// In hexadecimal.
    sha256: String,
    /// Any change outside the host group removes this mark.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    group_copy: bool,
    #[serde(flatten)]
    line: TokenLine,
}

/// A missing file has no tokens.
pub(super) fn read(path: &Path) -> Result<Vec<CreatedToken>, TokenFileError> {
    let mut tokens = Vec::new();
    for FileEntry { sha256, line, .. } in read_entries(path)? {
        let Some(hash) =
            HEXLOWER_PERMISSIVE.decode(sha256.as_bytes()).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok())
        else {
            return Err(TokenFileError::InvalidHash(line.name));
        };
        tokens.push(CreatedToken { hash: TokenHash(hash), line });
    }
    Ok(tokens)
}

/// Whether the file was last written by [`write_group_copy`].
pub(super) fn is_group_copy(path: &Path) -> Result<bool, TokenFileError> {
    Ok(read_entries(path)?.iter().any(|entry| entry.group_copy))
}

/// Whether an earlier release has stored the token.
pub(super) fn is_outdated(token: &serde_json::Value) -> bool {
    token.get("created_by").is_some() && token.get("entities").is_none()
}

fn read_entries(path: &Path) -> Result<Vec<FileEntry>, TokenFileError> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text?,
    };
    // Such a token would be read with another role.
    if serde_json::from_str::<Vec<serde_json::Value>>(&text)?.iter().any(is_outdated) {
        return Err(TokenFileError::Outdated);
    }
    Ok(serde_json::from_str(&text)?)
}

/// Replaces the file atomically and durably.
pub(super) fn write(path: &Path, tokens: &[CreatedToken]) -> io::Result<()> {
    write_entries(path, tokens, false)
}

/// An empty list cannot carry the mark, so it deletes the file.
pub(super) fn write_group_copy(path: &Path, tokens: &[CreatedToken]) -> io::Result<()> {
    if !tokens.is_empty() {
        return write_entries(path, tokens, true);
    }
    match fs::remove_file(path) {
        Ok(()) => fs::File::open(path.with_file_name("."))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn write_entries(path: &Path, tokens: &[CreatedToken], group_copy: bool) -> io::Result<()> {
    let to_entry = |token: &CreatedToken| FileEntry {
        sha256: HEXLOWER.encode(&token.hash.0),
        group_copy,
        line: token.line.clone(),
    };
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    let mut text = serde_json::to_vec_pretty(&Vec::from_iter(tokens.iter().map(to_entry)))?;
    text.push(b'\n');
    sprag_files::replace(path, &text, sprag_files::Readers::Owner)
}
