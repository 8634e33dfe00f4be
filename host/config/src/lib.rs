//! Reads `sprag.toml` into a [`Config`].
//!
//! Start reading at `parse`, which applies environment overrides, validates, deserializes and resolves. `settings` has
//! the types that a [`Config`] holds. `sections` declares the remaining keys and checks how keys combine. A key is a
//! struct field in either, and `schema` derives the JSON Schema that validation, overrides and the sample follow.
//!
//! `short_form` expands an endpoint that has only a name, and `sections::ingress::presets` describes webhook providers.

mod config;
mod defaults;
mod destinations;
mod document;
mod environment;
mod error;
mod file;
mod java_properties;
mod json;
mod load;
mod parse;
mod posted_services;
mod reply_queues;
mod sample;
mod schema;
mod secrets;
mod sections;
mod settings;
mod short_form;
#[cfg(test)]
mod tests;
mod units;
mod validate;
mod variables;
mod warnings;

pub use config::{Config, FILE};
pub use defaults::{default_topic, folder_name};
pub use destinations::{Destination, DestinationNames, ENGINE};
pub use document::nearest;
pub use error::{ConfigError, ConfigFinding};
pub use file::json_schema;
pub use load::ReloadError;
pub use posted_services::PostedService;
pub use reply_queues::check_reply_queue;
pub use sample::sample;
pub use secrets::{SecretError, SecretFile, read_reference};
pub use sections::{entities::default_queue, sql_addresses::override_variables};
pub use settings::{
    endpoint::{Concurrency, Endpoint, Mode},
    entities::{Queue, Topic},
    host::{Embedded, Listen, SharedKey},
    kafka::{Kafka, KafkaPassword, KafkaSasl, KafkaSource, KafkaStore},
    rabbitmq::{RabbitMq, RabbitSource},
    servicebus::ServiceBus,
    source::{Remote, ServiceBusSource, SourceMode, Subscription, Topology},
    store::{Database, StoreKind, StoreRef},
    webhook::WebhookTo,
};
pub use units::{duration as parse_duration, limits as show_limits, show_duration};
