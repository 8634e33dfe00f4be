//! Reads the current secrets, and turns them into librdkafka's configuration.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rdkafka::{ClientConfig, config::RDKafkaLogLevel};
use sprag_kafka::Error;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::tls_file::TlsFile;
use crate::options::{ClusterOptions, Sasl};

/// Everything that can be rotated. A client is replaced when this changes.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Credentials {
    trusted: Vec<TlsFile>,
    /// The certificate and its key.
    identity: Option<(TlsFile, TlsFile)>,
    password: Option<String>,
}

impl Credentials {
    pub(super) fn load(options: &ClusterOptions) -> Result<Self, Error> {
        let password = match &options.sasl {
            Some(Sasl::Password { password: secret, .. } | Sasl::Token(secret)) => Some(secret()),
            Some(Sasl::ClientCredentials { client_secret, .. }) => Some(client_secret()),
            None => None,
        };
        let password = password.transpose().map_err(|error| Error::LoginRefused(error.to_string()))?;
        let mut this = Self { password, ..Self::default() };
        let Some(tls) = &options.tls else { return Ok(this) };
        for file in &tls.ca_files {
            this.trusted.push(TlsFile::read(file, None)?);
        }
        if let Some(file) = &tls.truststore {
            this.trusted.push(TlsFile::read(file, tls.truststore_password.as_ref())?);
        }
        if let Some((certificate, key)) = &tls.identity {
            let password = tls.identity_password.as_ref();
            this.identity = Some((TlsFile::read(certificate, password)?, TlsFile::read(key, password)?));
        }
        Ok(this)
    }

    /// A vendored OpenSSL does not know where the system keeps its certificates, so they are included.
    pub(super) fn trusted_certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let mut all = match sprag_http::tls::load(&[], true) {
            Ok((_, system)) => system,
            Err(sprag_http::Error::Nobody) if !self.trusted.is_empty() => Vec::new(),
            Err(error) => return Err(Error::LoginRefused(error.to_string())),
        };
        for file in &self.trusted {
            all.extend(file.certificates("truststore")?);
        }
        Ok(all)
    }

    /// The settings that all clients share.
    pub(super) fn client_config(&self, options: &ClusterOptions) -> Result<ClientConfig, Error> {
        let protocol = match (&options.tls, &options.sasl) {
            (None, None) => "plaintext",
            (Some(_), None) => "ssl",
            (None, Some(_)) => "sasl_plaintext",
            (Some(_), Some(_)) => "sasl_ssl",
        };
        let mut config = ClientConfig::new();
        config
            // A listener with another protocol closes the connection, which is only logged, at this level.
            .set_log_level(RDKafkaLogLevel::Info)
            .set("log.thread.name", "false")
            .set("bootstrap.servers", options.brokers.join(","))
            .set("client.id", &options.client_id)
            .set("client.rack", options.rack.as_deref().unwrap_or_default())
            .set("security.protocol", protocol)
            .set("allow.auto.create.topics", "false")
            .set("enable.metrics.push", "false")
            // Azure's load balancers silently drop a connection that is idle for 240 s.
            .set("connections.max.idle.ms", "180000")
            .set("metadata.max.age.ms", "180000")
            .set("topic.metadata.refresh.interval.ms", "60000")
            .set("socket.keepalive.enable", "true")
            .set("socket.timeout.ms", options.request_timeout.map_or(10_000, |it| it.as_millis()).to_string())
            .set("socket.connection.setup.timeout.ms", "5000")
            .set("reconnect.backoff.max.ms", "1000");
        if options.tls.is_some() {
            config.set("ssl.ca.pem", to_pem(&self.trusted_certificates()?));
        }
        if let Some((certificate, key)) = &self.identity {
            config.set("ssl.certificate.pem", to_pem(&certificate.certificates("keystore")?));
            config.set("ssl.key.pem", key.private_key()?);
            if let Some(password) = &key.password {
                config.set("ssl.key.password", password);
            }
        }
        match &options.sasl {
            Some(Sasl::Password { mechanism, username, .. }) => {
                config.set("sasl.mechanism", mechanism).set("sasl.username", username);
                config.set("sasl.password", self.password.as_deref().unwrap_or_default());
            }
            Some(Sasl::Token(_) | Sasl::ClientCredentials { .. }) => {
                config.set("sasl.mechanism", "OAUTHBEARER");
            }
            None => {}
        }
        Ok(config)
    }
}

fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    let mut pem = String::new();
    for certificate in certificates {
        pem += "-----BEGIN CERTIFICATE-----\n";
        for line in certificate.chunks(48) {
            BASE64_STANDARD.encode_string(line, &mut pem);
            pem.push('\n');
        }
        pem += "-----END CERTIFICATE-----\n";
    }
    pem
}
