//! Kafka as a source and a destination, without its protocol: a client implements the traits of [`client`].
//!
//! A [`TopicSource`] lets a connector read an endpoint's topics. Each has a [`Monitor`], which runs on every host and
//! compares the stored offsets with the topic. A [`Publisher`] sends outbox rows.
//!
//! The rules for what may be read are in `assessment.rs`. `docs/internals/connectors.md` explains them, and the modules
//! for seeks, mirrors and taking over a group. `naming` and `mapping` turn a record's key into a session. For published
//! records, `keys` chooses the key and partition, and `send_window` limits how many are in flight.

mod assessment;
mod claim;
pub mod client;
mod commit_history;
mod error;
mod fingerprint;
mod group_record;
pub mod json;
mod jumps;
mod keys;
mod known_cells;
mod mapping;
mod mirror;
mod monitor;
mod naming;
mod options;
mod partitions;
mod placement;
mod position;
mod probe;
mod problem;
pub mod progress;
mod publisher;
mod reading;
pub mod registry;
mod report;
mod seek;
mod seek_plan;
pub mod send_window;
mod source;
mod survey;
mod takeover;
#[cfg(test)]
mod tests;
mod topic;
mod transactions;
mod unfinished;

pub use error::{Divergence, Error};
pub use keys::published::PublishedKeys;
pub use mapping::numeric_key;
pub use monitor::Monitor;
pub use naming::KeyFormat;
pub use options::{SourceOptions, StartPosition};
pub use partitions::PartitionSet;
pub use publisher::{Destination, Publisher};
pub use report::inspect;
pub use source::{TopicSource, run_connector};
pub use unfinished::Backlog;
