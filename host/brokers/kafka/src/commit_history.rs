//! Maintains the [`GroupRecord`], and detects group offsets that Kafka deleted while Sprag was not reading.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::run::Version;
use sprag_engine::POSITIONS;
use sprag_store::{Store, shared::SharedState};
use tokio::time::Instant;

use crate::{
    assessment::Facts,
    client::{GroupMembers, Partition},
    error::Error,
    group_record::GroupRecord,
    options::SourceOptions,
};

/// The minimum of `offsets.retention.minutes`. No commit can be made and expire within this time.
const MIN_RETENTION: Duration = Duration::from_secs(60);

pub(crate) struct CommitHistory {
    state: SharedState,
    key: String,
    /// The time of this host's last survey, if Sprag was then the topic's only consumer in the group.
    exclusive_at: Mutex<Option<Instant>>,
}

fn key_of(options: &SourceOptions, topic: &str) -> String {
    format!("kafka-commits/{}/{topic}/{}", options.endpoint, options.group)
}

impl CommitHistory {
    pub(crate) fn new(store: Arc<dyn Store>, options: &SourceOptions) -> Self {
        let key = key_of(options, &options.topic);
        Self { state: SharedState::in_namespace(store, POSITIONS), key, exclusive_at: Mutex::new(None) }
    }

    pub(crate) async fn load(&self) -> Result<(GroupRecord, Version), Error> {
        let (record, version) = self.state.get::<GroupRecord>(&self.key).await?;
        Ok((record.unwrap_or_default(), version))
    }

    pub(crate) async fn edit(&self, change: impl Fn(&mut GroupRecord)) -> Result<(), Error> {
        loop {
            let (stored, version) = self.load().await?;
            let mut record = stored.clone();
            change(&mut record);
            if record == stored || self.state.compare_and_set(&self.key, version, &record, None).await? {
                return Ok(());
            }
        }
    }

    /// The record for another topic of the endpoint.
    pub(crate) async fn load_other(&self, options: &SourceOptions, topic: &str) -> Result<GroupRecord, Error> {
        Ok(self.state.get(&key_of(options, topic)).await?.0.unwrap_or_default())
    }

    /// Returns the new record, and the partitions with an expired commit and records after it. `None`: the record in
    /// `facts` no longer has `version`.
    pub(crate) async fn update(
        &self,
        facts: &Facts<'_>,
        version: Version,
    ) -> Result<Option<(GroupRecord, BTreeSet<Partition>)>, Error> {
        let Facts { position, options, .. } = facts;
        let mut record = GroupRecord { is_taken_over: facts.is_taken_over(), ..facts.group.clone() };
        let has_old_reader = position.cluster_id.is_none() && facts.topic.cluster_id.is_some();
        record.has_had_old_reader |= has_old_reader;
        let mut expired = BTreeSet::new();
        if !position.belongs_to(facts.topic) {
            return Ok(Some((record, expired)));
        }
        let mut expected = std::mem::take(&mut record.partitions);
        expected.retain(|_| record.topic_id == facts.topic.id);
        record.topic_id.clone_from(&facts.topic.id);
        // An old position has neither the cluster's id nor this record, so a group that was named for it may be shared.
        let is_upgrade = version == Version::default() && position.cluster_id.is_none();
        if is_upgrade && (record.is_taken_over || options.group != options.endpoint.as_str()) {
            expected.extend(position.cursors.keys());
        }
        let was_exclusive = self.exclusive_at.lock().is_some_and(|at| at.elapsed() < MIN_RETENTION);
        let is_shared =
            position.is_handed_over || facts.members == GroupMembers::Reading || !facts.group_ahead().is_empty();
        let is_tracked = is_shared || record.is_taken_over;
        let keeps_commits = is_shared || (record.is_taken_over && !has_old_reader);
        record.commits.retain(|it, _| facts.is_own(*it) && (keeps_commits || !facts.has_own_claim(*it)));
        for (partition, range) in facts.shared_offsets() {
            if keeps_commits && let Some(offset) = facts.own_commit(partition) {
                record.commits.entry(partition).or_insert(position.jumps.current(partition, offset));
            }
            if facts.has_offset(partition) {
                record.partitions.extend(is_tracked.then_some(partition));
            } else if expected.contains(&partition) && !was_exclusive {
                record.partitions.insert(partition);
                if facts.high_watermark(partition).is_none_or(|end| end > range.start) {
                    expired.insert(partition);
                }
            }
        }
        if record != *facts.group && !self.state.compare_and_set(&self.key, version, &record, None).await? {
            return Ok(None);
        }
        *self.exclusive_at.lock() = (!is_shared && expired.is_empty()).then(Instant::now);
        Ok(Some((record, expired)))
    }
}
