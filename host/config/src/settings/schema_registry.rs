//! The Schema Registry of a Kafka cluster.

use std::{fmt, path::PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use crate::{
    schema::secret,
    secrets::{SecretError, SecretFile},
};

#[derive(Clone, Default, Deserialize, JsonSchema)]
pub struct SchemaRegistry {
    /// The base URL of Confluent's REST API.
    #[schemars(example = &"https://registry.example.com")]
    pub url: String,
    /// The user or API key for HTTP Basic authentication.
    #[schemars(example = &"billing")]
    pub username: Option<String>,
    /// The user's password or API secret.
    #[schemars(transform = secret, example = &"env:REGISTRY_PASSWORD")]
    password: Option<String>,
    /// Instead of a password: a bearer token that another program renews.
    #[schemars(transform = secret, example = &"file:/run/secrets/registry-token")]
    token: Option<String>,
    /// PEM files with CA certificates to trust in addition to the system's and the cluster's `ca_files`.
    #[schemars(example = ["registry-ca.pem"])]
    pub ca_files: Vec<PathBuf>,
    /// Dead-letter all records whose schema is unknown or does not match, instead of pausing for a wrong registry.
    #[schemars(extend("default" = false))]
    pub dead_letter_unknown: bool,
    #[serde(skip)]
    pub(crate) secret_file: Option<SecretFile>,
}

impl SchemaRegistry {
    pub fn has_login(&self) -> bool {
        self.password.is_some() || self.token.is_some()
    }

    /// The current password or token.
    pub fn read_secret(&self) -> Result<String, SecretError> {
        match &self.secret_file {
            Some(file) => file.read(),
            None => Ok(self.password.clone().or_else(|| self.token.clone()).unwrap_or_default()),
        }
    }
}

/// Omits the secrets.
impl fmt::Debug for SchemaRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SchemaRegistry").field("url", &self.url).finish_non_exhaustive()
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(with = "SchemaRegistry", extend("type" = ["string", "object"]))]
pub(super) enum UrlOrTable {
    Url(String),
    Table(SchemaRegistry),
}

impl UrlOrTable {
    pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SchemaRegistry>, D::Error> {
        Ok(Some(match Self::deserialize(deserializer)? {
            Self::Url(url) => SchemaRegistry { url, ..SchemaRegistry::default() },
            Self::Table(registry) => registry,
        }))
    }
}
