//! Waits until the stored position has reached the ends that the partitions had at one moment.
//!
//! These ends include open transactions, because another producer's committed record can wait behind one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use sprag_clock::Backoff;
use sprag_connector::BrokerProbe;
use tokio::time::sleep;

use crate::{
    client::Partition,
    error::Error,
    monitor::{Monitor, SURVEY_INTERVAL},
    topic::TrackedTopic,
};

const POLL: Backoff = Backoff::new(Duration::from_millis(100), SURVEY_INTERVAL);

pub struct TopicProbe(pub(crate) Vec<Arc<Monitor>>);

impl BrokerProbe for TopicProbe {
    type Error = Error;

    async fn wait_until_caught_up(&mut self) -> Result<(), Error> {
        let waits = Vec::from_iter(self.0.iter().map(|monitor| wait_for_topic(&monitor.topic)));
        try_join_all(waits).await.map(drop)
    }
}

async fn wait_for_topic(topic: &TrackedTopic) -> Result<(), Error> {
    let mut ends: BTreeMap<Partition, i64> = BTreeMap::new();
    let mut backoff = POLL;
    loop {
        // Each round keeps the lowest end, because a partition can get its leader late or be truncated.
        let state = topic.client.describe_uncommitted().await?;
        ends.retain(|partition, _| state.partitions.contains_key(partition));
        for (partition, range) in state.partitions.iter().filter(|(it, _)| topic.options.includes(**it)) {
            let end = ends.entry(*partition).or_insert(i64::MAX);
            *end = range.map_or(*end, |range| range.end.min(*end));
        }
        if let (Some(position), _) = topic.positions.load().await?
            && position.divergence.is_none()
            && position.belongs_to(&state)
            && ends.iter().all(|(partition, end)| position.offset(*partition) >= Some(*end))
        {
            return Ok(());
        }
        sleep(backoff.next_delay()).await;
    }
}
