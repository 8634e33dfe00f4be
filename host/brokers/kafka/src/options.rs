//! The settings of a source.

use std::{str::FromStr, sync::Arc};

use sprag_api::time::Time;
use sprag_core::{
    format::{Format, FormatConfig, Selector},
    ids::EndpointName,
    time::Timestamp,
};

use crate::{client::Partition, naming::KeyFormat, partitions::PartitionSet, registry::SchemaRegistry};

#[derive(Debug, Clone)]
pub struct SourceOptions {
    pub endpoint: EndpointName,
    /// The endpoint's name as one shell word, for the commands that problems suggest.
    pub quoted_endpoint: String,
    pub topic: String,
    /// All of the endpoint's topics, including this one.
    pub topics: Vec<String>,
    pub group: String,
    pub start: StartPosition,
    /// Set if the installation is one of several cells.
    pub partitions: Option<PartitionSet>,
    /// `None`: the key is the session.
    pub session_from: Option<Selector>,
    pub max_message_size: u64,
    pub formats: FormatConfig,
    /// `None`: it follows from the format and the registry.
    pub key_format: Option<KeyFormat>,
    pub registry: Option<Arc<dyn SchemaRegistry>>,
}

impl SourceOptions {
    /// The beginning of the command that moves this topic's offsets.
    pub(crate) fn seek_command(&self) -> String {
        let command = format!("sprag offsets seek {}", self.quoted_endpoint);
        if self.topics.len() > 1 { format!("{command} --topic {}", self.topic) } else { command }
    }

    pub(crate) fn is_from_kafka_connect(&self) -> bool {
        self.formats.format.is_some_and(Format::is_kafka_connect)
    }

    /// Whether values are decoded with the registry's schemas.
    pub(crate) fn decodes_values(&self) -> bool {
        self.registry.is_some() && self.formats.format != Some(Format::Plain)
    }

    /// The field of `session_from = "kafka.key.FIELD"`.
    pub(crate) fn key_field(&self) -> Option<String> {
        self.session_from.as_ref()?.to_string().strip_prefix("kafka.key.").map(str::to_owned)
    }

    pub(crate) fn may_decode_keys(&self) -> bool {
        match self.key_format {
            Some(format) => format != KeyFormat::Raw,
            None => self.is_from_kafka_connect() || self.decodes_values() || self.key_field().is_some(),
        }
    }

    pub(crate) fn includes(&self, partition: Partition) -> bool {
        self.partitions.as_ref().is_none_or(|set| set.contains(partition))
    }
}

/// Where reading begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StartPosition {
    #[default]
    Earliest,
    Latest,
    /// The offsets of the consumer group.
    Committed,
    Time(Timestamp),
}

impl FromStr for StartPosition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            "committed" => Ok(Self::Committed),
            // Kafka reads negative times as "earliest" and "latest".
            _ if text.starts_with(|first: char| first.is_ascii_digit()) => {
                text.parse().map(|Time(at)| Self::Time(at.max(Timestamp(0))))
            }
            _ => Err(format!("{text:?} is not earliest, latest, committed, or a time like 2026-11-29T12:00:00Z")),
        }
    }
}
