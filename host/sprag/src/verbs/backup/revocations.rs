//! Keeps tokens that were revoked after a backup from working again once it is restored.
//!
//! Revoking a token removes it from the token file. So a token that only the backup has counts as revoked, unless the
//! replaced data is that of another installation.

use std::{fs, io, path::Path};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use sprag_assembly::{
    backup::{KEY_FILE, TOKEN_FILE},
    terminal,
};
use sprag_embedded::{Beside, RestoreError};

/// The user's choice for tokens whose revocations are unknown.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum UncheckedTokens {
    /// Restore them all, including any that were revoked after the backup
    Keep,
    /// Restore none of them
    Drop,
}

#[derive(Serialize, Deserialize)]
struct TokenRecord {
    sha256: String,
    name: String,
    #[serde(flatten)]
    settings: serde_json::Map<String, serde_json::Value>,
}

/// The credentials of the data that a restore replaces.
pub(super) struct Replaced {
    /// An error says why its revocations are unknown.
    tokens: Result<Vec<TokenRecord>, String>,
    key: Option<Vec<u8>>,
}

/// What became of the backup's tokens, by name.
pub(super) enum TokenComparison {
    Compared { revoked: Vec<String> },
    Kept(Vec<String>),
    Dropped(Vec<String>),
}

impl Default for TokenComparison {
    fn default() -> Self {
        Self::Compared { revoked: Vec::new() }
    }
}

impl Replaced {
    /// Damaged data must not prevent a restore, so this does not fail.
    pub(super) fn read(data: &Path) -> Self {
        let tokens = match fs::read(data.join(TOKEN_FILE)) {
            Ok(bytes) => parse(&bytes).map_err(|error| format!("the replaced {TOKEN_FILE} is damaged ({error})")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(format!("the data directory had no {TOKEN_FILE} to compare them with"))
            }
            Err(error) => Err(format!("the replaced {TOKEN_FILE} cannot be read ({error})")),
        };
        // Without a key, the data counts as that of the same installation, which is the safe assumption.
        Self { tokens, key: fs::read(data.join(KEY_FILE)).ok() }
    }

    /// Removes the revoked tokens from the files of a backup.
    pub(super) fn apply(
        self,
        files: &mut [Beside],
        choice: Option<UncheckedTokens>,
    ) -> Result<TokenComparison, RestoreError> {
        let backup_key = files.iter().find(|(name, _)| name == KEY_FILE).map(|(_, key)| key);
        let has_other_key = self.key.as_ref().zip(backup_key).is_some_and(|(replaced, backup)| replaced != backup);
        let Some((_, bytes)) = files.iter_mut().find(|(name, _)| name == TOKEN_FILE) else {
            return Ok(TokenComparison::default());
        };
        let damaged = |error| RestoreError::Refused(format!("the backup's {TOKEN_FILE} is damaged: {error}"));
        let mut tokens = parse(bytes).map_err(damaged)?;
        if tokens.is_empty() {
            return Ok(TokenComparison::default());
        }
        let is_among = |token: &TokenRecord, list: &[TokenRecord]| list.iter().any(|it| it.sha256 == token.sha256);
        let current = self.tokens.and_then(|current| {
            if has_other_key && !tokens.iter().any(|token| is_among(token, &current)) {
                return Err("the replaced data has another signing key and none of these tokens".to_owned());
            }
            Ok(current)
        });
        let comparison = match (current, choice) {
            (Ok(current), _) => {
                let revoked = Vec::from_iter(tokens.extract_if(.., |token| !is_among(token, &current)));
                TokenComparison::Compared { revoked: names(&revoked) }
            }
            (Err(_), Some(UncheckedTokens::Keep)) => TokenComparison::Kept(names(&tokens)),
            (Err(_), Some(UncheckedTokens::Drop)) => TokenComparison::Dropped(names(&std::mem::take(&mut tokens))),
            (Err(reason), None) => {
                return Err(RestoreError::Refused(format!(
                    "cannot tell which of the backup's tokens ({}) were revoked since, because {reason}. Nothing was \
                     restored. Add `--tokens keep` to make them all work again, or `--tokens drop` to restore none",
                    names(&tokens).join(", ")
                )));
            }
        };
        *bytes = serde_json::to_vec_pretty(&tokens).map_err(|error| damaged(error.to_string()))?;
        Ok(comparison)
    }
}

impl TokenComparison {
    pub(super) fn print(&self) {
        let (result, names) = match self {
            Self::Compared { revoked } => ("stay revoked", revoked),
            Self::Kept(names) => ("work again", names),
            Self::Dropped(names) => ("were dropped", names),
        };
        if !names.is_empty() {
            anstream::eprintln!("these tokens of the backup {result}: {}", names.join(", "));
        }
    }
}

/// The parser's message is omitted, because it can quote the file.
fn parse(bytes: &[u8]) -> Result<Vec<TokenRecord>, String> {
    serde_json::from_slice(bytes).map_err(|error| format!("line {}", error.line()))
}

fn names(tokens: &[TokenRecord]) -> Vec<String> {
    tokens.iter().map(|token| terminal::id(&token.name)).collect()
}
