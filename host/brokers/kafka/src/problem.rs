//! What can be wrong with a source, in the words that operators see.

use std::ops::Range;

use sprag_api::offsets::SourceProblem;

use crate::{
    error::{Divergence, Error},
    options::SourceOptions,
    partitions::{Partition, PartitionSet},
    placement::Misplaced,
};

#[derive(Debug, Clone)]
pub(crate) enum Problem {
    /// A request has failed.
    Failed(Error),
    /// Only the consumer group's copy of the offsets is affected.
    CommitFailed(Error),
    Recreated,
    OtherCluster,
    /// A seek has moved only the other partitions to a new topic.
    Stale(PartitionSet),
    HandedOver,
    ActiveMembers,
    GroupAhead(PartitionSet),
    GroupExpired(PartitionSet),
    /// Accompanies the problem that has stopped reading.
    DeliveredTwice(Vec<(Partition, Range<i64>)>),
    OpenTransaction(PartitionSet),
    /// This topic of the same cell has another number of partitions.
    UnequalPartitions(String),
    Diverged(Divergence),
    NoCommittedOffsets,
    LostRetention(PartitionSet),
    Truncated(PartitionSet),
    NoLeader(PartitionSet),
    /// Another installation has these partitions, so this one leaves them.
    Overlap(PartitionSet),
    /// This installation has these partitions, but another one lists them too.
    Contested(PartitionSet),
    /// Another installation commits to the group, and neither is a cell.
    SharedGroup,
    Unread(PartitionSet),
    MissingPartitions(PartitionSet),
    Misplaced(Misplaced),
    BrokerDown(i32),
}

impl Problem {
    pub(crate) fn describe(&self, options: &SourceOptions) -> SourceProblem {
        let stops_reading = !matches!(
            self,
            Self::CommitFailed(_)
                | Self::Contested(_)
                | Self::SharedGroup
                | Self::DeliveredTwice(_)
                | Self::Unread(_)
                | Self::MissingPartitions(_)
                | Self::Misplaced(_)
                | Self::UnequalPartitions(_)
                | Self::BrokerDown(_)
        );
        SourceProblem { kind: self.kind().to_owned(), stops_reading, text: self.text(options) }
    }

    pub(crate) fn invalidates_offsets(&self) -> bool {
        matches!(
            self,
            Self::Recreated
                | Self::OtherCluster
                | Self::Stale(_)
                | Self::Diverged(_)
                | Self::Truncated(_)
                | Self::GroupExpired(_)
        )
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Failed(Error::Unreachable(_) | Error::NoCoordinator(_)) => "unreachable",
            Self::Failed(Error::LoginRefused(_)) => "login-refused",
            Self::Failed(Error::MissingTopic(_)) => "missing-topic",
            Self::Failed(Error::Registry(_)) => "schema-registry",
            Self::Failed(Error::Denied(_)) => "access-denied",
            Self::Failed(Error::GroupInUse(_)) | Self::SharedGroup | Self::ActiveMembers => "shared-group",
            Self::Failed(Error::Refused(_) | Error::Delayed(_) | Error::Queue(_) | Error::Store(_)) => "read-failed",
            Self::CommitFailed(_) => "commit-failed",
            Self::Recreated => "recreated",
            Self::OtherCluster => "other-cluster",
            Self::Stale(_) => "no-offset",
            Self::HandedOver => "handed-over",
            Self::GroupAhead(_) => "group-ahead",
            Self::GroupExpired(_) => "group-expired",
            Self::DeliveredTwice(_) => "delivered-twice",
            Self::OpenTransaction(_) => "open-transaction",
            Self::Failed(Error::Diverged(_)) | Self::Diverged(_) | Self::Truncated(_) => "truncated",
            Self::NoCommittedOffsets => "no-committed-offsets",
            Self::LostRetention(_) => "lost-retention",
            Self::Failed(Error::NoLeader(..)) | Self::NoLeader(_) => "no-leader",
            Self::Overlap(_) | Self::Contested(_) => "overlap",
            Self::Unread(_) => "unread",
            Self::MissingPartitions(_) => "missing-partitions",
            Self::Misplaced(_) | Self::UnequalPartitions(_) => "wrong-cell",
            Self::BrokerDown(_) => "broker-down",
        }
    }

    pub(crate) fn text(&self, options: &SourceOptions) -> String {
        let SourceOptions { topic, group, .. } = options;
        let seek = options.seek_command();
        match self {
            Self::Failed(error) => error.to_string(),
            Self::CommitFailed(error) => format!("Kafka's tools show outdated offsets, because {error}"),
            Self::Recreated => format!(
                "topic {topic:?} was deleted and created again, or copied, so reading has stopped; if it has the old \
                 records, run `{seek} --to mirrored`. Only if all its records are new, run `{seek} --to earliest`"
            ),
            Self::OtherCluster => format!(
                "the stored offsets of {topic:?} belong to another cluster, so reading has stopped; check `brokers`. \
                 If the topic is a mirror, run `{seek} --to mirrored`. Only if all its records are new, run `{seek} \
                 --to earliest`"
            ),
            Self::Stale(set) => format!(
                "the stored offsets for {} of {topic:?} are those of the previous topic, so reading has stopped there; \
                 run `{seek} --partitions {set} --to mirrored`, or seek to another position",
                set.label()
            ),
            Self::HandedOver => format!(
                "topic {topic:?} was handed over to the other consumers of the group {group:?}; to replace them, stop \
                 them and run `{seek} --to committed`"
            ),
            Self::ActiveMembers => format!(
                "the consumer group {group:?} has active members, so Sprag does not read {topic:?}; stop them, or set \
                 another `group`"
            ),
            Self::GroupAhead(set) => format!(
                "another consumer has moved the group {group:?} past Sprag's offsets in {} of {topic:?}, so reading \
                 has stopped; to continue after its records, run `{seek} --to committed`. If it has not processed \
                 them, run `{seek} --to stored`",
                set.label()
            ),
            Self::GroupExpired(set) => format!(
                "Kafka has deleted the offsets of the group {group:?} for {} of {topic:?}, so reading has stopped; if \
                 another consumer has run since Sprag last read, run `{seek} --partitions {set} --to TIME` with a time \
                 just after its last record. Otherwise run `{seek} --partitions {set} --to stored`",
                set.label()
            ),
            Self::DeliveredTwice(ranges) => format!(
                "Sprag has stored records of {topic:?} that another consumer of the group also gets, so both process \
                 those that Sprag has finished: {}",
                describe_ranges(ranges)
            ),
            Self::OpenTransaction(set) => format!(
                "a producer's transaction has been open for over a minute in {} of {topic:?}, and Kafka withholds all \
                 later records until it ends; find that producer with `kafka-transactions.sh describe-producers`",
                set.label()
            ),
            Self::UnequalPartitions(other) => format!(
                "{topic:?} and {other:?} have different numbers of partitions, so a key's records can reach different \
                 cells; give them the same number"
            ),
            Self::Diverged(Divergence { at }) => {
                let options = at.map_or("--to TIME".to_owned(), |it| format!("--partitions {} --to {}", it.0, it.1));
                format!(
                    "Kafka has replaced records of {topic:?} that were already read, as after an unclean leader \
                     election, so reading has stopped; to read the new records, run `{seek} {options}`"
                )
            }
            Self::NoCommittedOffsets => format!(
                "`start` is \"committed\", but the group {group:?} has no offsets for {topic:?}; check `group`, choose \
                 another `start`, or run `{seek} --to POSITION`"
            ),
            Self::LostRetention(set) => format!(
                "Kafka has deleted unread records from {} of {topic:?}, so reading has stopped there; to continue \
                 without them, run `{seek} --partitions {set} --to earliest`",
                set.label()
            ),
            Self::Truncated(set) => format!(
                "the stored offset is past the end of {} of {topic:?}, so Kafka has lost records and reading has \
                 stopped there; to continue from before that, run `{seek} --partitions {set} --to TIME`",
                set.label()
            ),
            Self::NoLeader(set) => Error::NoLeader(topic.clone(), set.clone()).to_string(),
            Self::Overlap(set) => format!(
                "another installation has {} of {topic:?}, so this one does not read there; correct `partitions`. To \
                 take over from an installation that has stopped, run `{seek} --partitions {set} --to committed`",
                set.label()
            ),
            Self::Contested(set) => format!(
                "another installation also lists {} of {topic:?}, which this one reads; correct its `partitions`",
                set.label()
            ),
            Self::SharedGroup => format!(
                "another installation reads all of {topic:?} as the group {group:?} too, so both process every record; \
                 give each its own `group`, or divide the topic with `partitions`"
            ),
            Self::Unread(set) => {
                format!("no cell reads {} of {topic:?}; start that cell, or correct `partitions`", set.label())
            }
            Self::MissingPartitions(set) => format!("`partitions` lists {}, which {topic:?} lacks", set.label()),
            Self::Misplaced(Misplaced { partition, offset, expected, .. }) => format!(
                "the record at offset {offset} of partition {partition} of {topic:?} has a session that belongs to \
                 partition {expected}, in another cell, so both cells may hold state for it; its producer must use the \
                 session as the key, and Java's partitioner (`partitioner = murmur2_random` in librdkafka)"
            ),
            Self::BrokerDown(id) => format!("broker {id}, which has a replica of {topic:?}, is down"),
        }
    }
}

fn describe_ranges(ranges: &[(Partition, Range<i64>)]) -> String {
    let describe = |(partition, Range { start, end }): &(Partition, Range<i64>)| match end - start {
        1 => format!("offset {start} of partition {partition}"),
        _ => format!("offsets {start}-{} of partition {partition}", end - 1),
    };
    Vec::from_iter(ranges.iter().map(describe)).join(", ")
}
