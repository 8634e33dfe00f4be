//! Counts a message that ends without success at any endpoint against the canary whose run published it.
//!
//! The live version's messages are counted in the same way, so a type that both versions publish in vain does not speak
//! against the candidate. The publisher is found in the events' history, so messages carry no mark that a sender could
//! forge, and the publisher may have run on another host.

use std::{sync::Arc, time::Duration};

use sprag_api::Result;
use sprag_core::{effect::HistoryLine, ids::MessageId, seal::Seal, time::Timestamp};
use sprag_endpoints::{
    EndpointDirectory,
    events::{find_row, has_unlisted, newest_events},
};
use sprag_store::query::{EventFilter, EventRow, Page};

use super::{backlog::StrandedBatch, counts::Bucket};
use crate::{
    record::ReleaseRecord,
    results::ResultWriter,
    router::VersionRouter,
    steps::{POLL_INTERVAL, StepErrors},
    store::ReleaseStore,
};

/// How long before a message's arrival its publisher is searched for, if the message does not name it.
const SEARCH_WINDOW: Duration = Duration::from_secs(5);
/// Hosts estimate the database's clock, so a run's time can be slightly later than its message's arrival.
const CLOCK_MARGIN: Duration = Duration::from_millis(50);

pub(crate) struct StrandedCounter {
    pub(crate) store: ReleaseStore,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) results: ResultWriter,
    pub(crate) directory: EndpointDirectory,
    pub(crate) seal: Seal,
    pub(crate) errors: Arc<StepErrors>,
}

impl StrandedCounter {
    pub(crate) async fn run(&self) {
        let mut batch = StrandedBatch::default();
        loop {
            if batch.messages.is_empty() {
                batch = self.router.stranded.take();
            }
            if !batch.messages.is_empty() {
                self.errors.note("count stranded messages", self.count(&mut batch).await);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// After an error, `batch` keeps the messages that are not counted yet.
    async fn count(&self, batch: &mut StrandedBatch) -> Result<()> {
        // The host's own copy lacks the handlers that only other hosts run.
        let mut canaries = self.store.read().await?;
        canaries.retain(|_, release| release.canary().is_some());
        if canaries.is_empty() {
            *batch = StrandedBatch::default();
            return Ok(());
        }
        if batch.dropped > 0 {
            let count = std::mem::take(&mut batch.dropped);
            tracing::warn!(count, "messages were stranded too quickly to count them all for the canaries");
        }
        while let Some(message) = batch.messages.last() {
            if let Some(row) = find_row(self.directory.endpoint(&message.endpoint)?, &message.event).await?
                && let Some(run) = self.publisher(&canaries, &row, message.wire_id.as_ref()).await?
            {
                self.attribute(&canaries, &row, &run);
            }
            batch.messages.pop();
        }
        self.results.save().await
    }

    fn attribute(&self, canaries: &ReleaseRecord, stranded: &EventRow, run: &HistoryLine) {
        let Some(name) = &run.handler else { return };
        let Some(digest) = run.digest else { return };
        let Some(release) = canaries.get(name) else { return };
        let Some(trial) = release.trial else { return };
        // A failure on the publisher's own handler, such as that of a timer, is already counted as a failed run.
        if run.at < trial.started_at || stranded.outcome.handler.as_ref() == Some(name) {
            return;
        }
        let side = match release.number_of(&digest.to_string()) {
            Some(number) if number == trial.version => Bucket::Canary(trial.started_at),
            Some(number) if release.live == Some(number) && trial.has_sessions_at(run.at) => {
                Bucket::Control(trial.started_at)
            }
            _ => return,
        };
        self.router.tally.add_stranded(name, digest, side, &run.event_id, stranded);
    }

    /// The run that published the message of this event.
    async fn publisher(
        &self,
        canaries: &ReleaseRecord,
        row: &EventRow,
        wire_id: Option<&MessageId>,
    ) -> Result<Option<HistoryLine>> {
        let Some(id) = wire_id.or(row.outcome.source_id.as_ref()) else { return Ok(None) };
        let history =
            self.directory.endpoint(&row.endpoint)?.store.history(&row.endpoint, &row.outcome.event_id).await?;
        if let Some(cause) = history.iter().find_map(|line| line.cause.as_ref()) {
            let stores = self.directory.stores();
            let mut partly_listed = Vec::new();
            for (store, parent) in stores.find_events(cause.as_str()).await? {
                let lines = stores[store].history(&parent.endpoint, &parent.outcome.event_id).await?;
                for line in lines.into_iter().rev() {
                    if lists(&line, id) || has_unlisted(&self.seal, &parent, &line, |unlisted| unlisted == id) {
                        return Ok(Some(line));
                    }
                    if line.published.as_ref().is_some_and(|it| it.count as usize > it.first.len()) {
                        partly_listed.push(line);
                    }
                }
            }
            // The handler has chosen the id, so the publisher is known only if no other run can have published it.
            if partly_listed.len() == 1 {
                return Ok(partly_listed.pop());
            }
        }
        self.search_recent_runs(canaries, id, row.outcome.enqueued_at).await
    }

    /// A message names no usable cause if the publisher's input had no id, was known by its envelope's id, or had its
    /// headers forwarded. Searches each version's last page of events before the message arrived.
    async fn search_recent_runs(
        &self,
        canaries: &ReleaseRecord,
        id: &MessageId,
        arrived_at: Timestamp,
    ) -> Result<Option<HistoryLine>> {
        for version in canaries.values().flat_map(|release| release.compared_versions()) {
            let filter = EventFilter {
                digest: Some(version.digest.clone()),
                since: Some(arrived_at.before(SEARCH_WINDOW)),
                until: Some(arrived_at.after(CLOCK_MARGIN)),
                ..EventFilter::default()
            };
            for store in self.directory.stores().iter() {
                for event in newest_events(&**store, &filter, Page::default().limit).await? {
                    let lines = store.history(&event.endpoint, &event.outcome.event_id).await?;
                    if let Some(line) = lines.into_iter().rfind(|line| lists(line, id)) {
                        return Ok(Some(line));
                    }
                }
            }
        }
        Ok(None)
    }
}

fn lists(line: &HistoryLine, id: &MessageId) -> bool {
    line.published.iter().flat_map(|it| &it.first).any(|message| message.message_id.as_ref() == Some(id))
}
