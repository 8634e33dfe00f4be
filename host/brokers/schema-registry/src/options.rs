//! The settings of a registry.

use std::path::PathBuf;

use sprag_kafka::registry::ClientError;

pub struct RegistryOptions {
    /// Has no login, so errors can show it.
    pub url: String,
    pub ca_files: Vec<PathBuf>,
    pub login: Option<Login>,
    pub dead_letter_unknown: bool,
}

pub struct Login {
    /// Without one, the secret is a bearer token.
    pub username: Option<String>,
    /// Called for each lookup, so that the secret can be rotated.
    pub secret: Box<dyn Fn() -> Result<String, ClientError> + Send + Sync>,
}
