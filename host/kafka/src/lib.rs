//! Kafka as a source and a destination, without its protocol: a client implements the traits of [`client`].
//!
//! A [`TopicSource`] lets a connector read one topic. Its [`Monitor`] runs on every host and compares the stored offsets
//! with the topic. A [`Publisher`] sends outbox rows. The rules for what may be read are in `assessment.rs`.

mod assessment;
mod claim;
pub mod client;
mod error;
mod mapping;
mod monitor;
mod options;
mod partitions;
mod placement;
mod position;
mod probe;
mod problem;
mod publisher;
mod reading;
mod report;
mod seek;
mod source;
mod survey;
#[cfg(test)]
mod tests;
mod topic;

pub use error::{Divergence, Error};
pub use monitor::Monitor;
pub use options::{SourceOptions, StartPosition};
pub use partitions::PartitionSet;
pub use publisher::{Destination, Publisher};
pub use report::inspect;
pub use source::{TopicSource, run_connector};
