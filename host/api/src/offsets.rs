//! The offsets up to which endpoints have stored their Kafka topics, and hand-overs to other consumers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;
use sprag_macros::async_trait;

use crate::{Caller, Result, view::Listing};

#[async_trait]
pub trait Offsets: Send + Sync {
    /// This host's sources on Kafka, as it last saw them. With `endpoint`, only that endpoint's.
    fn offsets(&self, endpoint: Option<&EndpointName>) -> Listing<SourceOffsets>;
    /// Sets the offsets from which an endpoint continues to read. On RabbitMQ, it only ends a hand-over.
    async fn seek(&self, endpoint: &EndpointName, request: Seek, caller: &Caller) -> Result<SeekResult>;
    /// Stops reading until the next seek, so that another consumer can continue exactly. It can be repeated.
    async fn hand_over(&self, endpoint: &EndpointName, request: HandOver, caller: &Caller) -> Result<HandOverResult>;
}

/// An endpoint's progress in one of its topics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceOffsets {
    pub endpoint: EndpointName,
    pub topic: String,
    /// The consumer group under which Kafka's tools show the offsets.
    pub group: String,
    /// The partitions that this installation is configured to read.
    pub partitions: Vec<PartitionOffsets>,
    pub problems: Vec<SourceProblem>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionOffsets {
    pub partition: i32,
    /// The next offset to store. Null until the endpoint has begun to read the partition.
    pub offset: Option<i64>,
    /// The oldest offset that Kafka has. Null while the partition is unavailable.
    pub start: Option<i64>,
    /// The high watermark, which includes open transactions. Null while the partition is unavailable.
    pub end: Option<i64>,
    /// The offsets between `offset` and `end`. Records that are stored but not yet processed do not count.
    pub lag: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceProblem {
    /// A stable name, such as `missing-topic`, `login-refused` or `lost-retention`.
    pub kind: String,
    /// Whether it keeps this installation from reading records.
    pub stops_reading: bool,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum UnfinishedRecords {
    Skip,
    Keep,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct Seek {
    /// earliest, latest, committed (the group's offsets), stored (Sprag's offsets), mirrored (after the last stored
    /// record, in a copy of the topic), a time (RFC 3339), or an offset of one partition
    #[arg(long, value_name = "POSITION")]
    pub to: String,
    /// The topic, if the endpoint reads several
    #[arg(long)]
    pub topic: Option<String>,
    /// Only these partitions, such as 3 or 0-3,8. Default: all that the endpoint reads
    #[arg(long, value_name = "LIST")]
    pub partitions: Option<String>,
    /// What to do with Sprag's unfinished records that another consumer's offsets have passed. Default: skip. The
    /// option is required if an earlier release has stored the topic's position without the cluster's id
    #[arg(long, value_name = "ACTION")]
    pub unfinished: Option<UnfinishedRecords>,
    /// Show the new offsets without setting them
    #[arg(long)]
    #[serde(default)]
    pub dry_run: bool,
    /// Reason for the audit log
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeekResult {
    /// The Kafka topic or the RabbitMQ queue.
    pub topic: String,
    /// Empty on RabbitMQ.
    pub partitions: Vec<OffsetChange>,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OffsetChange {
    pub partition: i32,
    /// Null if the endpoint had not read the partition.
    pub from: Option<i64>,
    pub to: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct HandOver {
    /// Reason for the audit log
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HandOverResult {
    /// The Kafka consumer group. Null on RabbitMQ.
    pub group: Option<String>,
    /// The RabbitMQ queue. Null on Kafka.
    pub queue: Option<String>,
    /// The work that Sprag has read but not finished. Start the other consumer only when this is empty.
    pub unfinished: Vec<UnfinishedWork>,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnfinishedWork {
    /// `reading`, `queued`, `parked`, `scheduled`, `delayed`, `dead-letters`, `unresolved`, `workflows` or `outbox`.
    pub kind: String,
    /// How much there is, and how to finish it.
    pub text: String,
}
