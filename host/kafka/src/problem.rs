//! What can be wrong with a source, in the words that operators see.

use sprag_api::offsets::SourceProblem;

use crate::{
    error::{Divergence, Error},
    options::SourceOptions,
    partitions::PartitionSet,
    placement::Misplaced,
};

#[derive(Debug, Clone)]
pub(crate) enum Problem {
    /// A request has failed.
    Failed(Error),
    /// Only the consumer group's copy of the offsets is affected.
    CommitFailed(Error),
    Recreated,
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
                | Self::Unread(_)
                | Self::MissingPartitions(_)
                | Self::Misplaced(_)
                | Self::BrokerDown(_)
        );
        SourceProblem { kind: self.kind().to_owned(), stops_reading, text: self.text(options) }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Failed(Error::Unreachable(_) | Error::NoCoordinator(_)) => "unreachable",
            Self::Failed(Error::LoginRefused(_)) => "login-refused",
            Self::Failed(Error::MissingTopic(_)) => "missing-topic",
            Self::Failed(Error::Denied(_)) => "access-denied",
            Self::Failed(Error::GroupInUse(_)) | Self::SharedGroup => "shared-group",
            Self::Failed(Error::Refused(_) | Error::Store(_)) => "read-failed",
            Self::CommitFailed(_) => "commit-failed",
            Self::Recreated => "recreated",
            Self::Failed(Error::Diverged(_)) | Self::Diverged(_) | Self::Truncated(_) => "truncated",
            Self::NoCommittedOffsets => "no-committed-offsets",
            Self::LostRetention(_) => "lost-retention",
            Self::Failed(Error::NoLeader(..)) | Self::NoLeader(_) => "no-leader",
            Self::Overlap(_) | Self::Contested(_) => "overlap",
            Self::Unread(_) => "unread",
            Self::MissingPartitions(_) => "missing-partitions",
            Self::Misplaced(_) => "wrong-cell",
            Self::BrokerDown(_) => "broker-down",
        }
    }

    fn text(&self, SourceOptions { quoted_endpoint, topic, group, .. }: &SourceOptions) -> String {
        let seek = format!("sprag offsets seek {quoted_endpoint}");
        match self {
            Self::Failed(error) => error.to_string(),
            Self::CommitFailed(error) => format!("Kafka's tools show outdated offsets, because {error}"),
            Self::Recreated => format!(
                "topic {topic:?} was deleted and created again, so reading has stopped; to read the new topic, run \
                 `{seek} --to earliest`"
            ),
            Self::Diverged(Divergence { at }) => {
                let options = at.map_or("--to TIME".to_owned(), |it| format!("--partitions {} --to {}", it.0, it.1));
                format!(
                    "Kafka has replaced records of {topic:?} that were already read, as after an unclean leader \
                     election, so reading has stopped; to read the new records, run `{seek} {options}`"
                )
            }
            Self::NoCommittedOffsets => format!(
                "`start` is \"committed\", but the group {group:?} has no offsets for {topic:?}; check `group`, or choose \
                 another `start`"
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
