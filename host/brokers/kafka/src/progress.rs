//! Decides when to stop waiting for a record's acknowledgement.
//!
//! A record that is given up may still arrive, and is then published twice. So it has no fixed time limit: it waits
//! while a quota delays the producer, and while earlier records of its partition are being acknowledged.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::{
    error::Error,
    partitions::{Partition, PartitionSet},
};

/// How long a record waits while the probes of its topic fail.
const OUTAGE_LIMIT: Duration = Duration::from_secs(10);

/// What a producer knows about one topic. The partition is `None` for a record without a key.
#[derive(Default)]
pub struct TopicProgress {
    /// 0 until the topic has been probed.
    pub partition_count: Partition,
    acknowledged_at: HashMap<Option<Partition>, Instant>,
    /// When the probes began to fail, and the latest error.
    failure: Option<(Instant, Error)>,
}

pub struct PendingRecord {
    pub partition: Option<Partition>,
    pub sent_at: Instant,
    /// How long it waits without any progress while the probes succeed.
    pub limit: Duration,
}

impl TopicProgress {
    pub fn record_acknowledgement(&mut self, partition: Option<Partition>, now: Instant) {
        self.acknowledged_at.insert(partition, now);
    }

    pub fn record_probe(&mut self, result: &Result<(), Error>, now: Instant) {
        let since = self.failure.as_ref().map_or(now, |(since, _)| *since);
        self.failure = result.clone().err().map(|error| (since, error));
    }

    pub fn last_acknowledgement(&self) -> Option<Instant> {
        self.acknowledged_at.values().max().copied()
    }

    pub fn check_leader(&self, partition: Option<Partition>) -> Result<(), Error> {
        match (&self.failure, partition) {
            (Some((_, Error::NoLeader(topic, leaderless))), Some(partition)) if leaderless.contains(partition) => {
                Err(Error::NoLeader(topic.clone(), PartitionSet::from_iter([partition])))
            }
            _ => Ok(()),
        }
    }

    /// Whether the record has reached its limit. Fails if an outage ends its wait first.
    pub fn is_stalled(
        &self,
        record: &PendingRecord,
        throttled_until: Option<Instant>,
        now: Instant,
    ) -> Result<bool, Error> {
        let progress_at = self.acknowledged_at.get(&record.partition).copied().max(throttled_until);
        let idle = now.saturating_duration_since(progress_at.map_or(record.sent_at, |at| at.max(record.sent_at)));
        if let Some((since, error)) = &self.failure
            && now.saturating_duration_since(record.sent_at.max(*since)) >= OUTAGE_LIMIT
        {
            self.check_leader(record.partition)?;
            if idle >= OUTAGE_LIMIT && !matches!(error, Error::NoLeader(..)) {
                return Err(error.clone());
            }
        }
        Ok(idle >= record.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_waits_for_progress_and_quotas_but_not_for_an_outage() {
        let sent_at = sprag_clock::real::instant();
        let at = |seconds| sent_at + Duration::from_secs(seconds);
        let record = PendingRecord { partition: Some(0), sent_at, limit: Duration::from_secs(60) };
        let mut topic = TopicProgress::default();
        topic.record_acknowledgement(Some(1), at(50));
        assert!(topic.is_stalled(&record, None, at(60)).unwrap());
        assert!(!topic.is_stalled(&record, Some(at(600)), at(659)).unwrap());
        topic.record_acknowledgement(Some(0), at(50));
        assert!(!topic.is_stalled(&record, None, at(109)).unwrap());

        let no_leader = |partition| Err(Error::NoLeader("orders".into(), PartitionSet::from_iter([partition])));
        topic.record_probe(&Err(Error::Unreachable("down".into())), at(70));
        assert!(!topic.is_stalled(&record, None, at(79)).unwrap());
        assert!(topic.is_stalled(&record, None, at(80)).is_err());
        topic.record_probe(&no_leader(1), at(80));
        assert!(!topic.is_stalled(&record, None, at(90)).unwrap());
        topic.record_probe(&no_leader(0), at(90));
        assert!(topic.is_stalled(&record, Some(at(600)), at(90)).is_err());
    }
}
