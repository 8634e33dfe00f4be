//! The rules of a source, without a broker. `tests/kafka` checks them against Apache Kafka.

mod assessment;
mod cells;
mod fake_kafka;
mod faulty_feed;
mod migrations;
mod rollbacks;
mod simulation;

use sprag_core::format::FormatConfig;

use crate::options::{SourceOptions, StartPosition};

pub(crate) fn options(partitions: Option<&str>) -> SourceOptions {
    SourceOptions {
        endpoint: "billing".into(),
        quoted_endpoint: "billing".into(),
        topic: "orders".into(),
        topics: vec!["orders".into()],
        group: "billing".into(),
        start: StartPosition::Earliest,
        partitions: partitions.map(|text| text.parse().unwrap()),
        session_from: None,
        max_message_size: 4_096,
        formats: FormatConfig::default(),
        key_format: None,
        registry: None,
    }
}
