//! A Kafka cluster, and a source on it.

use std::{collections::BTreeMap, fmt, path::PathBuf, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;
use sprag_core::{format::Selector, ids::EntityName};
use sprag_kafka::{KeyFormat, PartitionSet, StartPosition};

use super::schema_registry::{SchemaRegistry, UrlOrTable};
use crate::{
    schema::{duration, name, one_of, secret, size},
    secrets::{SecretError, SecretFile},
};

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Kafka {
    /// HOST:PORT of one or more brokers.
    #[schemars(length(min = 1), example = ["kafka-1:9092", "kafka-2:9092"])]
    pub brokers: Vec<String>,
    /// Topics that handlers can publish to.
    #[schemars(transform = name, example = ["receipts"])]
    pub topics: Vec<EntityName>,
    /// Whether to connect with TLS. Default: true if a certificate, a store or `sasl` is set.
    #[schemars(example = true)]
    pub(crate) tls: Option<bool>,
    /// PEM files with CA certificates to trust in addition to the system's.
    #[schemars(example = ["ca.pem"])]
    pub ca_files: Vec<PathBuf>,
    /// PEM file with a client certificate and its chain.
    #[schemars(example = &"client.pem")]
    pub certificate_file: Option<PathBuf>,
    /// PEM file with the key of `certificate_file`.
    #[schemars(example = &"client-key.pem")]
    pub key_file: Option<PathBuf>,
    /// The password of `key_file`, if it is encrypted.
    #[schemars(with = "Option<String>", transform = secret, example = &"env:KAFKA_KEY_PASSWORD")]
    pub key_password: Option<KafkaPassword>,
    /// A Java service's client certificate and key, instead of `certificate_file` and `key_file`.
    #[schemars(example = json!({ "file": "keystore.p12", "password": "env:KAFKA_STORE_PASSWORD" }))]
    pub keystore: Option<KafkaStore>,
    /// A Java service's CA certificates, to trust for the brokers in addition to the system's.
    /// Keys of `truststore`: as for `keystore`.
    #[schemars(example = json!({ "file": "truststore.p12", "password": "env:KAFKA_STORE_PASSWORD" }))]
    pub truststore: Option<KafkaStore>,
    /// Login with a password or with OAuth. Default: none.
    #[schemars(example = json!({ "mechanism": "scram-sha-512", "username": "billing", "password": "env:KAFKA_PASSWORD" }))]
    pub sasl: Option<KafkaSasl>,
    /// A Schema Registry that decodes Avro, Protobuf and JSON Schema records: its URL, or a table with a login.
    #[serde(default, deserialize_with = "UrlOrTable::read")]
    #[schemars(with = "Option<UrlOrTable>", !default, example = &"https://registry.example.com")]
    pub schema_registry: Option<SchemaRegistry>,
    /// The name that brokers use for this client in quotas and logs.
    #[schemars(extend("default" = "sprag"))]
    pub client_id: String,
    /// This host's rack or zone. Brokers with a replica selector let it read from a replica there.
    #[schemars(example = &"use1-az1")]
    pub rack: Option<String>,
    /// The compression of published records.
    #[schemars(transform = one_of(&["none", "gzip", "snappy", "lz4", "zstd"]), extend("default" = "none"))]
    pub compression: String,
    /// A larger record is refused without being sent. Default: 1MB on Event Hubs; elsewhere the topic's limit decides.
    #[schemars(transform = size("1KB", "1GB"), example = &"1MB")]
    pub max_record_size: Option<u64>,
    /// How long a request may take before it is repeated. Default: 30s to publish, 10s to fetch, 60s on Event Hubs.
    #[schemars(transform = duration("5s", "5m"), example = &"30s")]
    pub request_timeout: Option<Duration>,
}

impl Kafka {
    pub fn uses_tls(&self) -> bool {
        let has_store = self.keystore.is_some() || self.truststore.is_some();
        let has_pem = !self.ca_files.is_empty() || self.certificate_file.is_some();
        self.tls.unwrap_or(has_store || has_pem || self.sasl.is_some())
    }
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct KafkaStore {
    /// A PKCS#12 or PEM file.
    #[schemars(example = &"store.p12")]
    pub file: PathBuf,
    /// The password of the store and of its key.
    #[schemars(with = "Option<String>", transform = secret, example = &"env:KAFKA_STORE_PASSWORD")]
    pub password: Option<KafkaPassword>,
}

/// The password of a store or a key.
#[derive(Clone, Deserialize)]
#[serde(transparent)]
pub struct KafkaPassword {
    value: String,
    #[serde(skip)]
    pub(crate) file: Option<SecretFile>,
}

impl KafkaPassword {
    /// The current value.
    pub fn read(&self) -> Result<String, SecretError> {
        match &self.file {
            Some(file) => file.read(),
            None => Ok(self.value.clone()),
        }
    }
}

/// Omits the secret.
impl fmt::Debug for KafkaPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaPassword").finish_non_exhaustive()
    }
}

#[derive(Clone, Deserialize, JsonSchema)]
pub struct KafkaSasl {
    /// `oauth` needs `token`, or `token_url`, `client_id` and `client_secret`. The others need `username` and `password`.
    #[schemars(transform = one_of(&["plain", "scram-sha-256", "scram-sha-512", "oauth"]), example = &"scram-sha-512")]
    pub mechanism: String,
    /// The Kafka user.
    #[schemars(example = &"billing")]
    pub username: Option<String>,
    /// The user's password.
    #[schemars(transform = secret, example = &"env:KAFKA_PASSWORD")]
    password: Option<String>,
    /// An OAuth access token that another program renews.
    #[schemars(transform = secret, example = &"file:/run/secrets/kafka-token")]
    token: Option<String>,
    /// The OAuth provider's token endpoint.
    #[schemars(example = &"https://login.example.com/oauth2/token")]
    pub token_url: Option<String>,
    /// The OAuth client.
    #[schemars(example = &"billing")]
    pub client_id: Option<String>,
    /// The OAuth client's secret.
    #[schemars(transform = secret, example = &"env:KAFKA_CLIENT_SECRET")]
    client_secret: Option<String>,
    /// The scope to request from `token_url`.
    #[schemars(example = &"kafka")]
    pub scope: Option<String>,
    /// SASL extensions to send with an OAuth token, as Confluent Cloud requires.
    #[schemars(example = json!({ "logicalCluster": "lkc-abc123", "identityPoolId": "pool-abc" }))]
    pub extensions: BTreeMap<String, String>,
    /// The file of the mechanism's secret.
    #[serde(skip)]
    pub(crate) secret_file: Option<SecretFile>,
}

impl KafkaSasl {
    /// The current password, token or client secret.
    pub fn read_secret(&self) -> Result<String, SecretError> {
        if let Some(file) = &self.secret_file {
            return file.read();
        }
        Ok(self
            .password
            .clone()
            .or_else(|| self.token.clone())
            .or_else(|| self.client_secret.clone())
            .unwrap_or_default())
    }
}

/// Omits the secrets.
impl fmt::Debug for KafkaSasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSasl").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

/// The keys that only a source on Kafka has.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub(crate) struct KafkaSourceKeys {
    /// Kafka only: several topics, instead of `topic`. Their records share a session if they have the same key.
    #[schemars(example = ["orders", "payments"])]
    pub(crate) topics: Option<Vec<String>>,
    /// Kafka only, and required there: where the first run begins. earliest, latest, committed (the offsets of `group`),
    /// or a time such as 2026-11-29T12:00:00Z.
    #[schemars(example = &"earliest")]
    pub(crate) start: Option<String>,
    /// Kafka only: the consumer group that Sprag commits its offsets to. Default: the endpoint's name.
    #[schemars(example = &"billing")]
    pub(crate) group: Option<String>,
    /// Kafka only: the partitions of this cell, if several installations share the topic. Ranges such as "0-3,8",
    /// or a list such as [0, 1]. Default: all.
    #[serde(rename = "partitions")]
    #[schemars(with = "Option<String>", example = &"0-3,8", extend("type" = ["string", "array", "null"]))]
    _partitions: Option<IgnoredAny>,
    /// Kafka only: how a key becomes a session (docs/reference/kafka.md). Changing it moves keys to other
    /// sessions. Default: decoded for a new endpoint with a Schema Registry or a format of Kafka Connect, else raw.
    #[schemars(with = "Option<String>", transform = one_of(KeyFormat::NAMES), example = &"long")]
    pub(crate) key_format: Option<KeyFormat>,
}

/// The Kafka topics that feed an endpoint's source.
#[derive(Debug, Clone)]
pub struct KafkaSource {
    pub transport: String,
    pub topics: Vec<String>,
    pub group: String,
    pub start: StartPosition,
    pub partitions: Option<PartitionSet>,
    pub key_format: Option<KeyFormat>,
    pub session_from: Option<Selector>,
    pub max_backlog: Option<u64>,
    pub max_message_size: u64,
}
