//! The errors of OIDC authentication.

/// Why the issuer's signing keys cannot be fetched.
#[derive(Debug, Clone, thiserror::Error)]
pub enum KeyFetchError {
    #[error("`ca_files`: {0}")]
    Authorities(#[from] sprag_http::Error),
    #[error("cannot fetch the identity provider's {what} from {url}: {problem}")]
    Unreachable { what: &'static str, url: String, problem: String },
    #[error("invalid response from {url}: {problem}")]
    Document { url: String, problem: String },
}

/// Why a token is refused, as a text for its holder.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The token is invalid.
    Token(String),
    /// The token is valid, but its claims grant no role.
    Role(String),
    /// The signing keys are unavailable.
    Unavailable(String),
}
