//! Keeps tokens that were revoked after a backup from working again once it is restored.
//!
//! Revoking a token removes it from the token file. So a token that only the backup has counts as revoked, unless the
//! replaced data is that of another installation.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};
use sprag_assembly::{
    backup::{KEY_FILE, TOKEN_FILE},
    terminal,
};
use sprag_embedded::Beside;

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
    Unchecked { restored: Vec<String>, reason: String },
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
    pub(super) fn apply(self, files: &mut [Beside]) -> io::Result<TokenComparison> {
        let backup_key = files.iter().find(|(name, _)| name == KEY_FILE).map(|(_, key)| key);
        let has_other_key = self.key.as_ref().zip(backup_key).is_some_and(|(replaced, backup)| replaced != backup);
        let Some((_, bytes)) = files.iter_mut().find(|(name, _)| name == TOKEN_FILE) else {
            return Ok(TokenComparison::default());
        };
        let mut tokens = match parse(bytes) {
            Ok(tokens) => tokens,
            Err(error) => return Err(io::Error::other(format!("the backup's {TOKEN_FILE} is damaged: {error}"))),
        };
        let unchecked = |reason| TokenComparison::Unchecked { restored: names(&tokens), reason };
        let current = match self.tokens {
            Ok(current) => current,
            Err(reason) => return Ok(unchecked(reason)),
        };
        let is_current = |token: &TokenRecord| current.iter().any(|it| it.sha256 == token.sha256);
        if has_other_key && !tokens.iter().any(is_current) {
            return Ok(unchecked("the replaced data has another signing key and none of these tokens".to_owned()));
        }
        let revoked = Vec::from_iter(tokens.extract_if(.., |token| !is_current(token)));
        *bytes = serde_json::to_vec_pretty(&tokens)?;
        Ok(TokenComparison::Compared { revoked: names(&revoked) })
    }
}

impl TokenComparison {
    pub(super) fn print(&self) {
        match self {
            Self::Compared { revoked } if !revoked.is_empty() => {
                anstream::eprintln!("these tokens of the backup stay revoked: {}", revoked.join(", "));
            }
            Self::Unchecked { restored, reason } if !restored.is_empty() => terminal::warn(&format!(
                "cannot tell which tokens were revoked after the backup, because {reason}. These tokens work again: \
                 {}. Start the host and run `sprag token revoke NAME` for each that should not",
                restored.join(", ")
            )),
            Self::Compared { .. } | Self::Unchecked { .. } => {}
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
