//! The settings of a broker, its source queues and its destinations.

use std::{fmt, path::PathBuf, time::Duration};

use lapin::uri::AMQPUri;
use sprag_core::format::{FormatConfig, Selector};

use crate::mapping::RoutingKey;

const FORM: &str =
    "expected amqp[s]://USER:PASSWORD@HOST:PORT[,HOST:PORT...]/VHOST, with special characters percent-encoded";

/// An `amqp://` or `amqps://` URL with one or more hosts. `Display` and `Debug` omit the credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Url(pub(crate) Vec<AMQPUri>);

impl Url {
    /// The error never quotes `text`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").filter(|(it, _)| matches!(*it, "amqp" | "amqps")).ok_or(FORM)?;
        if rest.contains("amqp://") || rest.contains("amqps://") {
            return Err(format!("list all hosts in one URL; {FORM}"));
        }
        let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        // An unescaped delimiter in a password would turn parts of it into the port and virtual host, which are logged.
        if tail.contains('@') {
            return Err(FORM.to_owned());
        }
        let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let parse = |host: &str| {
            if host.trim().is_empty() && hosts.contains(',') {
                return Err(format!("a host is empty; {FORM}"));
            }
            let text = format!("{scheme}://{login}{}{tail}", host.trim());
            let mut uri: AMQPUri = text.parse().map_err(|error| format!("{error}; {FORM}"))?;
            // Most clients read a trailing slash as the default virtual host.
            if uri.vhost.is_empty() {
                uri.vhost.push('/');
            }
            Ok(uri)
        };
        hosts.split(',').map(parse).collect::<Result<_, _>>().map(Self)
    }
}

/// `HOST:PORT`.
pub(crate) fn host_and_port(AMQPUri { authority, .. }: &AMQPUri) -> String {
    let (open, close) = if authority.host.contains(':') { ("[", "]") } else { ("", "") };
    format!("{open}{}{close}:{}", authority.host, authority.port)
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AMQPUri { scheme, vhost, .. } = &self.0[0];
        let hosts: Vec<_> = self.0.iter().map(host_and_port).collect();
        write!(f, "{scheme}://{}/{}", hosts.join(","), if vhost == "/" { "" } else { vhost })
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub type UrlSource = Box<dyn Fn() -> Result<Url, Box<dyn std::error::Error + Send + Sync>> + Send + Sync>;

pub struct BrokerOptions {
    /// Called for every connection, so that a rotated password takes effect.
    pub url: UrlSource,
    /// PEM files with CA certificates to trust in addition to the system's.
    pub ca_files: Vec<PathBuf>,
    /// RabbitMQ disconnects a frozen host, and requeues its messages, after two to three of these.
    pub heartbeat: Duration,
}

#[derive(Debug, Clone)]
pub struct DestinationOptions {
    /// Empty for the default exchange, which routes to the queue that the routing key names.
    pub exchange: String,
    pub routing_key: RoutingKey,
    /// Whether a message that reaches no queue counts as a failed send.
    pub mandatory: bool,
}

impl DestinationOptions {
    /// Sends each message to the queue in its `to`.
    pub fn reply_queues() -> Self {
        Self { exchange: String::new(), routing_key: RoutingKey::reply_queue(), mandatory: true }
    }
}

#[derive(Debug, Clone)]
pub struct SourceOptions {
    /// The queue on RabbitMQ.
    pub queue: String,
    /// The most unacknowledged messages.
    pub prefetch: u16,
    /// How long the source may receive nothing from a queue that has messages.
    pub stall_after: Duration,
    /// Of the body and the properties together. Larger messages move to a side queue.
    pub max_message_size: u64,
    /// The type with which the side queue is created.
    pub queue_type: String,
    /// `None`: the messages have no order to preserve.
    pub session_from: Option<Selector>,
    pub formats: FormatConfig,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_their_errors_omit_the_password() {
        for (text, shown) in [
            ("amqp://app:s3cret@mq", "amqp://mq:5672/"),
            ("amqps://app:s3cret@[::1]/", "amqps://[::1]:5671/"),
            ("amqp://app:s3cret%2F@mq:1/shop\n", "amqp://mq:1/shop"),
            ("amqp://app:a,s3cret@a,[::1]:2, c:3/shop?connection_timeout=9", "amqp://a:5672,[::1]:2,c:3/shop"),
        ] {
            assert_eq!(format!("{:?}", Url::parse(text).unwrap()), shown);
        }
        for text in ["s3cret://mq", "amqp://app:12/s3cret@mq", "amqp://app:s3cret", "amqp://app:s3cret@mq:x"]
            .into_iter()
            .chain(["amqp://app:s3cret@a,", "amqp://app:s3cret@a,amqp://app:s3cret@b", "amqp://a/v amqp://b/v"])
        {
            assert!(!Url::parse(text).unwrap_err().contains("s3cret"));
        }
    }
}
