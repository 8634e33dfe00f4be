//! Entra ID tokens for a store with a `credential`.

use std::sync::OnceLock;

use sprag_config::Database;
use sprag_macros::async_trait;
use sprag_servicebus::{Identity, IdentityError};
use sprag_sql::{TokenError, Tokens};

pub(super) struct EntraTokens {
    credential: String,
    ca_files: Vec<std::path::PathBuf>,
    /// Created on first use, so that offline commands need no identity.
    identity: OnceLock<Result<Identity, IdentityError>>,
}

impl EntraTokens {
    pub(super) fn new(database: &Database) -> Option<Self> {
        Some(Self {
            credential: database.credential.clone()?,
            ca_files: database.authorities.clone(),
            identity: OnceLock::new(),
        })
    }
}

#[async_trait]
impl Tokens for EntraTokens {
    async fn token(&self, scope: &str) -> Result<String, TokenError> {
        let create = || Identity::from_name(&self.credential, &self.ca_files);
        let identity = match self.identity.get_or_init(create) {
            Ok(identity) => identity.clone(),
            Err(error) => return Err(TokenError::Configuration(error.to_string())),
        };
        let scope = scope.to_owned();
        // In its own task, a slow request still fills the cache after the caller has timed out.
        match tokio::spawn(async move { identity.token_for(&scope).await }).await {
            Ok(Ok(token)) => Ok(token.text),
            Ok(Err(sprag_servicebus::TokenError::Denied(text))) => Err(TokenError::Denied(text)),
            Ok(Err(sprag_servicebus::TokenError::Unavailable(text))) => Err(TokenError::Unavailable(text)),
            Err(error) => Err(TokenError::Unavailable(error.to_string())),
        }
    }
}
