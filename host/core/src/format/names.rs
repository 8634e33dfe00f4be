//! The formats that an endpoint can read and publish, and their names in the configuration.

use std::str::FromStr;

use crate::named_enum::named_enum;

named_enum! {
    /// A producer's convention for where a message keeps its type, id and payload.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum Format {
        /// No envelope: the type is the `EventTypeId` property or the subject, and the body is the payload.
        #[default]
        Plain = "plain",
        CloudEvents = "cloudevents",
        NimBus = "nimbus",
        BareWire = "barewire",
        MassTransit = "masstransit",
        NServiceBus = "nservicebus",
        Rebus = "rebus",
        Wolverine = "wolverine",
        EventGrid = "eventgrid",
        Jms = "jms",
        DataContract = "datacontract",
        Debezium = "debezium",
        KafkaConnect = "kafka-connect",
        EventHubs = "event-hubs",
    }
}

impl Format {
    /// Whether Kafka Connect's converters have written the keys and values.
    pub fn is_kafka_connect(self) -> bool {
        matches!(self, Self::Debezium | Self::KafkaConnect)
    }

    /// Whether only a Kafka source can decode it.
    pub fn needs_kafka(self) -> bool {
        self.is_kafka_connect() || self == Self::EventHubs
    }
}

named_enum! {
    /// How the messages that a handler publishes are written.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum PublishFormat {
        #[default]
        Plain = "plain",
        /// Structured mode: the body is a JSON envelope.
        CloudEvents = "cloudevents",
        /// Binary mode: the attributes are application properties.
        CloudEventsBinary = "cloudevents-binary",
        NimBus = "nimbus",
        BareWire = "barewire",
        MassTransit = "masstransit",
        NServiceBus = "nservicebus",
        Wolverine = "wolverine",
    }
}

impl PublishFormat {
    /// Whether its framework knows a class by its name with the namespace.
    pub fn uses_full_type(self) -> bool {
        matches!(self, Self::BareWire | Self::MassTransit | Self::NServiceBus | Self::Wolverine)
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        position(text, Self::NAMES).map(|index| Self::ALL[index])
    }
}

impl FromStr for PublishFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        position(text, Self::NAMES).map(|index| Self::ALL[index])
    }
}

/// Ignores case and word separators, so `MassTransit` and `event-grid` are accepted.
fn position(text: &str, names: &[&str]) -> Result<usize, String> {
    let normalize = |name: &str| name.to_ascii_lowercase().replace(['-', '_', ' '], "");
    let found = names.iter().position(|name| normalize(name) == normalize(text));
    found.ok_or_else(|| format!("{text:?} is not one of these formats: {}", names.join(", ")))
}
