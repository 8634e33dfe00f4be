//! An endpoint's format settings.

use std::str::FromStr;

use super::Selector;

/// An endpoint's format settings.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FormatConfig {
    /// None: the format is detected for each message.
    pub format: Option<Format>,
    pub publish_format: PublishFormat,
    /// Overrides the format's event type in messages that have the selected value.
    pub type_from: Option<Selector>,
    /// Overrides the format's event id and deduplication id in messages that have the selected value.
    pub id_from: Option<Selector>,
}

/// An enum whose variants have names in the configuration.
macro_rules! named_enum {
    ($(#[$doc:meta])* $type:ident { $($(#[$attribute:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub enum $type {
            $($(#[$attribute])* $variant,)*
        }

        impl $type {
            pub const NAMES: &[&str] = &[$($name),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }

        impl FromStr for $type {
            type Err = String;

            /// Ignores case and word separators, so `MassTransit` and `event-grid` are accepted.
            fn from_str(text: &str) -> Result<Self, String> {
                let normalize = |name: &str| name.to_ascii_lowercase().replace(['-', '_', ' '], "");
                [$(Self::$variant),*]
                    .into_iter()
                    .find(|format| normalize(format.name()) == normalize(text))
                    .ok_or_else(|| format!("{text:?} is not one of these formats: {}", Self::NAMES.join(", ")))
            }
        }
    };
}

named_enum!(
    /// A producer's convention for where a message keeps its type, id and payload.
    Format {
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
    }
);

named_enum!(
    /// How the messages that a handler publishes are written.
    PublishFormat {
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
    }
);
