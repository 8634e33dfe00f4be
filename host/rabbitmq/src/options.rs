//! The settings of a broker, its source queues and its destinations.

use std::{fmt, path::PathBuf, time::Duration};

use lapin::uri::AMQPUri;
use sprag_core::{
    format::{FormatConfig, Selector},
    ids::EntityName,
};

use crate::mapping::RoutingKey;

/// An `amqp://` or `amqps://` URL. `Display` and `Debug` omit the credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Url(pub(crate) AMQPUri);

impl Url {
    /// The error never quotes `text`.
    pub fn parse(text: &str) -> Result<Self, String> {
        const FORM: &str = "expected amqp[s]://USER:PASSWORD@HOST:PORT/VHOST, with special characters percent-encoded";
        let text = text.trim();
        let rest = text.strip_prefix("amqp://").or_else(|| text.strip_prefix("amqps://")).ok_or(FORM)?;
        // An unescaped delimiter in a password would turn parts of it into the port and virtual host, which are logged.
        if rest.split_once(['/', '?', '#']).is_some_and(|(_, tail)| tail.contains('@')) {
            return Err(FORM.to_owned());
        }
        let mut uri: AMQPUri = text.parse().map_err(|error| format!("{error}; {FORM}"))?;
        // Most clients read a trailing slash as the default virtual host.
        if uri.vhost.is_empty() {
            uri.vhost.push('/');
        }
        Ok(Self(uri))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AMQPUri { scheme, authority, vhost, .. } = &self.0;
        let (open, close) = if authority.host.contains(':') { ("[", "]") } else { ("", "") };
        let vhost = if vhost == "/" { "" } else { vhost };
        write!(f, "{scheme}://{open}{}{close}:{}/{vhost}", authority.host, authority.port)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub struct BrokerOptions {
    /// Called for every connection, so that a rotated password takes effect.
    pub url: Box<dyn Fn() -> Result<Url, String> + Send + Sync>,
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

#[derive(Debug, Clone)]
pub struct SourceOptions {
    /// The queue on RabbitMQ.
    pub queue: String,
    /// The queue of the engine.
    pub target: EntityName,
    /// The most unacknowledged messages.
    pub prefetch: u16,
    /// Consuming pauses while `target` has this many active messages.
    pub max_backlog: u64,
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
        ] {
            assert_eq!(format!("{:?}", Url::parse(text).unwrap()), shown);
        }
        for text in ["s3cret://mq", "amqp://app:12/s3cret@mq", "amqp://app:s3cret", "amqp://app:s3cret@mq:x"] {
            assert!(!Url::parse(text).unwrap_err().contains("s3cret"));
        }
    }
}
