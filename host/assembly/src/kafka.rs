//! Turns `[kafka.NAME]` into clients, and checks a configuration's topics without a host.

pub(crate) mod connectors;
mod registry;
pub(crate) mod rollback;

use std::sync::Arc;

use futures_util::future::join_all;
use sprag_api::offsets::SourceOffsets;
use sprag_config::{Config, Endpoint, Kafka, KafkaPassword, KafkaSasl, KafkaSource};
use sprag_kafka::{
    Error, SourceOptions,
    client::{Cluster, Permission, Producer},
};
use sprag_librdkafka::{ClusterOptions, Sasl, SecretSource, TlsOptions};

use crate::{
    failure::{Exit, Failure},
    terminal,
};

/// Does not connect yet. Fails if this build has no Kafka client.
pub(crate) fn cluster(name: &str, section: &Kafka) -> Result<Arc<dyn Cluster>, Failure> {
    let options = ClusterOptions {
        brokers: section.brokers.clone(),
        tls: section.uses_tls().then(|| tls(section)),
        sasl: section.sasl.as_ref().map(sasl),
        sasl_extensions: section.sasl.as_ref().map(|sasl| sasl.extensions.clone()).unwrap_or_default(),
        client_id: section.client_id.clone(),
        rack: section.rack.clone(),
        compression: section.compression.clone(),
        max_record_size: section.max_record_size,
        request_timeout: section.request_timeout,
    };
    sprag_librdkafka::cluster(options).ok_or_else(|| {
        Failure::new(Exit::Configuration, format!("[kafka.{name}]: this build of sprag has no Kafka client"))
            .code("SPR0507")
            .help("install one of Sprag's packages, or add `--features kafka` to `cargo install` or `cargo build`")
    })
}

fn tls(section: &Kafka) -> TlsOptions {
    let source = |password: KafkaPassword| -> SecretSource { Box::new(move || Ok(password.read()?)) };
    let (identity, identity_password) = match section.keystore.clone() {
        Some(store) => (Some((store.file.clone(), store.file)), store.password),
        None => (section.certificate_file.clone().zip(section.key_file.clone()), section.key_password.clone()),
    };
    TlsOptions {
        ca_files: section.ca_files.clone(),
        truststore: section.truststore.as_ref().map(|store| store.file.clone()),
        truststore_password: section.truststore.as_ref().and_then(|store| store.password.clone()).map(source),
        identity,
        identity_password: identity_password.map(source),
    }
}

fn sasl(section: &KafkaSasl) -> Sasl {
    let secrets = section.clone();
    let secret: SecretSource = Box::new(move || Ok(secrets.read_secret()?));
    let KafkaSasl { mechanism, username, token_url, client_id, scope, .. } = section.clone();
    match (username, token_url.zip(client_id)) {
        (Some(username), _) => Sasl::Password { mechanism: mechanism.to_uppercase(), username, password: secret },
        (None, Some((token_url, client_id))) => {
            Sasl::ClientCredentials { token_url, client_id, client_secret: secret, scope }
        }
        (None, None) => Sasl::Token(secret),
    }
}

/// The sources that read from `[kafka.NAME]`, with their endpoints.
pub(crate) fn sources<'a>(config: &'a Config, name: &'a str) -> impl Iterator<Item = (&'a Endpoint, &'a KafkaSource)> {
    let all = config.endpoints.iter().filter_map(|endpoint| Some((endpoint, endpoint.kafka.as_ref()?)));
    all.filter(move |(_, source)| source.transport == name)
}

pub(crate) fn source_options(section: &Kafka, endpoint: &Endpoint, source: &KafkaSource, topic: &str) -> SourceOptions {
    SourceOptions {
        endpoint: endpoint.name.clone(),
        quoted_endpoint: terminal::quote(endpoint.name.as_str()),
        topic: topic.to_owned(),
        topics: source.topics.clone(),
        group: source.group.clone(),
        start: source.start,
        partitions: source.partitions.clone(),
        session_from: source.session_from.clone(),
        max_message_size: source.max_message_size,
        formats: endpoint.formats.clone(),
        key_format: source.key_format,
        registry: registry::client(section),
    }
}

/// What `sprag check` and `sprag doctor` find on one cluster.
pub struct ClusterReport {
    pub sources: Vec<SourceOffsets>,
    /// Why handlers cannot publish to some of its `topics`, and the missing permissions that `sources` does not show.
    pub publish_errors: Vec<String>,
}

/// Changes nothing, and works whether or not a host is running.
pub async fn inspect(config: &Config, name: &str) -> Result<ClusterReport, Failure> {
    let section = &config.kafka[name];
    let cluster = cluster(name, section)?;
    let topics =
        sources(config, name).flat_map(|(endpoint, it)| it.topics.iter().map(move |topic| (endpoint, it, topic)));
    let inspect_source = async |(endpoint, source, topic): (&Endpoint, &KafkaSource, &String)| {
        sprag_kafka::inspect(&source_options(section, endpoint, source, topic), &*cluster.topic(topic, &source.group))
            .await
    };
    let producer = cluster.producer();
    let probes = check_access(config, name, &*producer);
    let (sources, mut publish_errors) = tokio::join!(join_all(topics.map(inspect_source)), probes);
    publish_errors.retain(|text| !sources.iter().flat_map(|source| &source.problems).any(|it| it.text == *text));
    Ok(ClusterReport { sources, publish_errors })
}

/// Finds all missing permissions at once, because each request to a cluster's owners takes time.
async fn check_access(config: &Config, name: &str, producer: &dyn Producer) -> Vec<String> {
    let mut needed = Vec::from_iter(config.kafka[name].topics.iter().map(|it| Permission::WriteTopic(it.to_string())));
    for (_, source) in sources(config, name) {
        needed.extend(source.topics.iter().cloned().map(Permission::ReadTopic));
        needed.push(Permission::ReadGroup(source.group.clone()));
    }
    let check = async |permission: Permission| {
        let permitted = producer.check_permission(permission.clone());
        if let Permission::WriteTopic(topic) = &permission {
            let (probed, permitted) = tokio::join!(producer.probe(topic), permitted);
            return probed.and(permitted).err();
        }
        // A source reports its other errors itself.
        permitted.await.err().filter(|error| matches!(error, Error::Denied(_)))
    };
    let errors = join_all(needed.into_iter().map(check)).await;
    let mut texts = Vec::from_iter(errors.iter().flatten().map(Error::to_string));
    texts.sort();
    texts.dedup();
    texts
}
