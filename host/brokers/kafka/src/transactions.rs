//! Detects a transaction that stays open. Kafka withholds all later records of its partition, from every producer.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{client::Partition, options::SourceOptions, problem::Problem, survey::Survey};

/// The default of a producer's `transaction.timeout.ms`.
const REPORTED_AFTER: Duration = Duration::from_secs(60);

/// When this host first saw each partition held at its last stable offset.
#[derive(Default)]
pub(crate) struct OpenTransactions(BTreeMap<(Partition, i64), Instant>);

impl OpenTransactions {
    pub(crate) fn observe(&mut self, survey: &Survey, options: &SourceOptions) -> Option<Problem> {
        let earlier = std::mem::take(&mut self.0);
        let facts = survey.facts(options);
        for (&partition, range) in survey.topic.partitions.iter().filter(|(it, _)| options.includes(**it)) {
            if let Some(range) = range.filter(|range| Some(range.end) < facts.high_watermark(partition)) {
                let place = (partition, range.end);
                self.0.insert(place, earlier.get(&place).copied().unwrap_or_else(Instant::now));
            }
        }
        let lasting = self.0.iter().filter(|(_, since)| since.elapsed() >= REPORTED_AFTER);
        let partitions = Vec::from_iter(lasting.map(|((partition, _), _)| *partition));
        (!partitions.is_empty()).then(|| Problem::OpenTransaction(partitions.into_iter().collect()))
    }
}
