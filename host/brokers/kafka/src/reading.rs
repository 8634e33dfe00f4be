//! Fetches batches that continue exactly at the stored position.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_connector::SourceBatch;
use sprag_engine::Inbound;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tracing::warn;

use crate::{
    client::{Fetched, Record, RecordStream},
    error::{Divergence, Error},
    mapping::{self, Decoder, RegistryCheck},
    monitor::{Assignment, Monitor, SURVEY_INTERVAL},
    placement::Misplaced,
    position::Position,
    registry::STACK_BYTES,
    topic::TrackedTopic,
};

/// A client continues at its old offsets in a topic that was deleted and created again, but takes longer than this to
/// find the new one. Records that arrive this soon after a check of the topic's id are therefore the old topic's.
const TOPIC_ID_VALID: Duration = Duration::from_millis(200);

/// The limits of a batch that is extended, so that later records can show whether the registry is at fault.
const LOOK_AHEAD: Duration = Duration::from_millis(500);
const LOOK_AHEAD_RECORDS: usize = 1_000;
const LOOK_AHEAD_BYTES: usize = 4 << 20;

/// A stream, and the position up to which it has been handed out.
struct Progress {
    stream: Box<dyn RecordStream>,
    assignment: Assignment,
    position: Position,
    id_checked_at: Instant,
}

impl Progress {
    /// Converts the records, and moves the position past them.
    fn advance(&mut self, fetched: Fetched, decoder: &mut Decoder<'_>, topic: &TrackedTopic) -> Vec<Inbound> {
        let options = &topic.options;
        self.position.note_records(&fetched.records);
        let Position { cursors, jumps, misplaced, id_scope, .. } = &mut self.position;
        let partitioner = |key: &[u8]| topic.client.partition_of(key, self.assignment.partition_count);
        let mut messages = Vec::with_capacity(fetched.records.len());
        for record in fetched.records {
            let Record { partition, offset, epoch, .. } = record;
            let mut inbound = decoder.convert(&record, cursors[&partition].generation_of(epoch), &partitioner);
            let may_pass = inbound.rejection.is_some() && decoder.schemas.may_pass(&record, options);
            let session_key =
                if options.session_from.is_some() { mapping::key_of(&inbound.message) } else { record.key };
            if options.partitions.is_some()
                && let Some(expected) = session_key.map(|key| partitioner(&key))
                && !options.includes(expected)
            {
                let found = Misplaced { partition, offset, expected, seen_at: sprag_clock::now() };
                *misplaced = Some(found.after(*misplaced));
            }
            if let Some(scope) = id_scope {
                mapping::scope_id(Arc::make_mut(&mut inbound.message), scope);
            }
            jumps.tag(partition, Arc::make_mut(&mut inbound.message));
            if may_pass {
                messages.push(inbound);
            } else {
                sprag_connector::push_in_order(&mut messages, inbound, options.max_message_size);
            }
        }
        for (partition, next) in fetched.positions {
            cursors.entry(partition).and_modify(|cursor| cursor.move_to(next));
        }
        self.position.naming = decoder.naming;
        messages
    }
}

pub(crate) struct Reader {
    monitor: Arc<Monitor>,
    assignments: watch::Receiver<Assignment>,
    /// `None`: the next batch starts from the stored position.
    progress: Option<Progress>,
    has_warned_of_sessions: bool,
    registry_check: RegistryCheck,
    looks_ahead: bool,
}

impl Reader {
    pub(crate) fn new(monitor: Arc<Monitor>) -> Self {
        Self {
            assignments: monitor.assignment.subscribe(),
            monitor,
            progress: None,
            has_warned_of_sessions: false,
            registry_check: RegistryCheck::default(),
            looks_ahead: false,
        }
    }

    /// Fixes the start offsets at once, even if the queue has no room yet.
    pub(crate) async fn start(&mut self) -> Result<(), Error> {
        let opened = self.open().await;
        self.progress = Some(opened.inspect_err(|error| self.monitor.report_read_error(error.clone()))?);
        Ok(())
    }

    /// Whether the last batch may still be stored, after it has waited for its turn. If not, it is fetched again.
    pub(crate) fn confirm_batch(&mut self) -> bool {
        let wanted = self.assignments.borrow_and_update();
        self.progress.take_if(|progress| wanted.has_changed() && wanted.replaces(&progress.assignment));
        self.progress.is_some()
    }

    async fn open(&mut self) -> Result<Progress, Error> {
        let topic = &self.monitor.topic;
        let id_checked_at = Instant::now();
        let (position, assessment) = topic.assign().await?;
        self.assignments.mark_unchanged();
        let from = BTreeMap::from_iter(assessment.readable.iter().map(|it| (*it, position.cursors[it].next)));
        let assignment = Assignment {
            revision: position.revision,
            partitions: assessment.readable,
            partition_count: assessment.partition_count,
        };
        Ok(Progress { stream: topic.client.read(from), assignment, position, id_checked_at })
    }

    /// The monitor reports the errors. A cancelled call loses nothing: the next one starts from the stored position.
    pub(crate) async fn next_batch(&mut self) -> SourceBatch<()> {
        loop {
            match self.try_next_batch().await {
                Ok(Some(batch)) => return batch,
                Ok(None) => {}
                Err(error) => {
                    self.monitor.report_read_error(error);
                    sleep(SURVEY_INTERVAL).await;
                }
            }
        }
    }

    /// `None`: the stream is outdated, and has been dropped.
    async fn try_next_batch(&mut self) -> Result<Option<SourceBatch<()>>, Error> {
        let mut progress = match self.progress.take() {
            Some(progress) => progress,
            None => self.open().await?,
        };
        let fetched = match self.fetch_ahead(&mut progress).await {
            Ok(Some(fetched)) => fetched,
            Ok(None) => return Ok(None),
            Err(Error::Diverged(divergence)) => {
                self.record_divergence(progress.position, divergence).await?;
                return Err(Error::Diverged(divergence));
            }
            Err(error) => return Err(error),
        };
        let topic = &self.monitor.topic;
        if progress.id_checked_at.elapsed() > TOPIC_ID_VALID {
            progress.id_checked_at = Instant::now();
            if progress.position.is_of_other_topic(topic.client.topic_id().await?.as_ref()) {
                return Ok(None);
            }
        }
        let mut decoder = Decoder::new(&fetched.records, progress.position.naming, &topic.options).await?;
        let mut verified = progress.position.verified_registry.clone();
        let checked =
            self.registry_check.check(&fetched.records, &decoder.schemas, &mut verified, &topic.options).await;
        let has_looked_ahead = std::mem::replace(&mut self.looks_ahead, checked.is_err());
        if let Err(error) = checked {
            return if has_looked_ahead { Err(error) } else { Ok(None) };
        }
        self.monitor.clear_registry_error();
        let (stored, version) = topic.positions.load().await?;
        if stored.as_ref() != Some(&progress.position) {
            return Ok(None);
        }
        let advance = || progress.advance(fetched, &mut decoder, topic);
        let messages = if topic.options.registry.is_some() { stacker::grow(STACK_BYTES, advance) } else { advance() };
        progress.position.verified_registry = verified;
        self.monitor.note_naming(decoder.naming);
        if topic.options.may_decode_keys() {
            self.monitor.announce_keys().await?;
            self.monitor.keys.remember(&messages, &topic.options).await?;
        }
        if decoder.has_kept_session && !self.has_warned_of_sessions {
            self.has_warned_of_sessions = true;
            warn!(
                endpoint = %topic.options.endpoint,
                topic = topic.options.topic,
                "records keep the undecoded sessions that this endpoint began with; set the source's `key_format` to \
                 \"raw\" to confirm that, or to the keys' format, such as \"decoded\" or \"long\", once no messages, \
                 workflows or state need those sessions"
            );
        }
        let position = Some(topic.positions.write(&progress.position, version));
        self.progress = Some(progress);
        Ok(Some(SourceBatch { received: messages.len() as u64, messages, position, receipt: () }))
    }

    async fn fetch_ahead(&mut self, progress: &mut Progress) -> Result<Option<Fetched>, Error> {
        let Some(mut fetched) = self.fetch(progress).await? else { return Ok(None) };
        let deadline = Instant::now() + LOOK_AHEAD;
        let size = |record: &Record| record.value.as_deref().map_or(0, <[u8]>::len);
        while self.looks_ahead
            && fetched.records.len() < LOOK_AHEAD_RECORDS
            && fetched.records.iter().map(size).sum::<usize>() < LOOK_AHEAD_BYTES
            && let Ok(more) = timeout_at(deadline, self.fetch(progress)).await
        {
            let Some(more) = more? else { return Ok(None) };
            fetched.records.extend(more.records);
            fetched.positions.extend(more.positions);
        }
        Ok(Some(fetched))
    }

    /// `None` if the stream has ended, or the monitor has found other partitions to read.
    async fn fetch(&mut self, progress: &mut Progress) -> Result<Option<Fetched>, Error> {
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.assignments.changed() => {
                    let wanted = self.assignments.borrow_and_update();
                    if wanted.replaces(&progress.assignment) {
                        return Ok(None);
                    }
                }
                fetched = progress.stream.next() => return fetched,
            }
        }
    }

    /// No survey can see this, so the position keeps it for all hosts. A newer position is checked when it is read.
    async fn record_divergence(&self, position: Position, divergence: Divergence) -> Result<(), Error> {
        let positions = &self.monitor.topic.positions;
        let (stored, version) = positions.load().await?;
        if stored.as_ref() == Some(&position) {
            positions.revise(Position { divergence: Some(divergence), ..position }, version).await?;
        }
        Ok(())
    }
}
