//! Creates and hashes secrets.

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Starts every created token and browser token.
pub(crate) const PREFIX: &str = "sprag-";
pub(crate) const APP_PREFIX: &str = "sprag-app-";
pub(super) const BROWSER_PREFIX: &str = "sprag-browser-";

/// The SHA-256 of a token or ticket. Comparisons take constant time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TokenHash(pub [u8; 32]);

impl PartialEq for TokenHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0).fold(0, |difference, (left, right)| difference | (left ^ right)) == 0
    }
}

impl Eq for TokenHash {}

impl TokenHash {
    /// A stored format: an application token is hashed after a NUL byte.
    pub(super) fn of(token: &str) -> Self {
        let domain = if token.starts_with(APP_PREFIX) { "\0" } else { "" };
        Self(Sha256::new_with_prefix(domain).chain_update(token).finalize().into())
    }
}

pub(super) fn generate_secret(prefix: &str) -> String {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the system gives random bytes");
    format!("{prefix}{}", HEXLOWER.encode(&bytes))
}
