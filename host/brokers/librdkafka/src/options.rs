//! How to reach a cluster and log in.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

/// Called again every few seconds, so that a rotated secret takes effect. Its error never holds the secret.
pub type SecretSource = Box<dyn Fn() -> Result<String, Box<dyn std::error::Error + Send + Sync>> + Send + Sync>;

pub struct ClusterOptions {
    /// `HOST:PORT` of one or more brokers.
    pub brokers: Vec<String>,
    pub tls: Option<TlsOptions>,
    pub sasl: Option<Sasl>,
    /// Sent with an OAuth token.
    pub sasl_extensions: BTreeMap<String, String>,
    pub client_id: String,
    pub rack: Option<String>,
    /// Kafka's name of the codec for published records.
    pub compression: String,
    pub max_record_size: Option<u64>,
    pub request_timeout: Option<Duration>,
}

pub struct TlsOptions {
    /// PEM files with CA certificates to trust in addition to the system's.
    pub ca_files: Vec<PathBuf>,
    /// More of them, as PKCS#12 or PEM.
    pub truststore: Option<PathBuf>,
    pub truststore_password: Option<SecretSource>,
    /// The files of the client's certificate and of its key. A keystore is both.
    pub identity: Option<(PathBuf, PathBuf)>,
    pub identity_password: Option<SecretSource>,
}

pub enum Sasl {
    /// `mechanism` is Kafka's name: `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    Password { mechanism: String, username: String, password: SecretSource },
    /// An OAuth access token that another program renews.
    Token(SecretSource),
    /// OAuth's client credentials grant.
    ClientCredentials { token_url: String, client_id: String, client_secret: SecretSource, scope: Option<String> },
}
