//! `tokens.json`, which only its owner can read.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use super::{credentials::CreatedToken, hash::TokenHash, stored, views::TokenLine};
use crate::hex;

/// Why a token file cannot be read, or copied into the database.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("the hash of {0:?} is invalid")]
    InvalidHash(String),
    #[error(transparent)]
    Import(#[from] sprag_store::Error),
}

#[derive(Serialize, Deserialize)]
struct FileEntry {
    /// In hexadecimal.
    sha256: String,
    #[serde(flatten, with = "stored")]
    line: TokenLine,
}

/// A missing file has no tokens.
pub(super) fn read(path: &Path) -> Result<Vec<CreatedToken>, TokenFileError> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error.into()),
    };
    let mut tokens = Vec::new();
    for FileEntry { sha256, line } in serde_json::from_str::<Vec<FileEntry>>(&text)? {
        let Some(hash) = hex::decode(&sha256).and_then(|bytes| <[u8; 32]>::try_from(bytes).ok()) else {
            return Err(TokenFileError::InvalidHash(line.name));
        };
        tokens.push(CreatedToken { hash: TokenHash(hash), line });
    }
    Ok(tokens)
}

/// Replaces the file atomically and durably.
pub(super) fn write(path: &Path, tokens: &[CreatedToken]) -> io::Result<()> {
    let to_entry = |token: &CreatedToken| FileEntry { sha256: hex::encode(&token.hash.0), line: token.line.clone() };
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    let mut text = serde_json::to_vec_pretty(&Vec::from_iter(tokens.iter().map(to_entry)))?;
    text.push(b'\n');
    sprag_files::replace(path, &text, sprag_files::Readers::Owner)
}
