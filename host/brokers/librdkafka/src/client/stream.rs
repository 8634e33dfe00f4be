//! Fetches records on a thread, into a buffer that the connector empties at its own pace.

use std::{
    collections::BTreeMap,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::BorrowedMessage,
};
use sprag_core::time::Timestamp;
use sprag_kafka::{
    Divergence, Error,
    client::{Fetched, LogPosition, Partition, Record, RecordStream},
};
use sprag_macros::async_trait;
use tokio::sync::Notify;

use super::{
    context::Context,
    credentials::Credentials,
    ffi,
    handle::{Handle, spawn},
};
use crate::options::ClusterOptions;

/// The buffer is full at either limit. Its content is stored in one transaction.
const BATCH_RECORDS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
const POLL: Duration = Duration::from_millis(100);
/// After this long with a full buffer, the records that librdkafka has fetched ahead are dropped.
const PAUSE_AFTER: Duration = Duration::from_secs(1);
const ROTATION_CHECK: Duration = Duration::from_secs(2);

const SETTINGS: [(&str, &str); 14] = [
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "error"),
    ("isolation.level", "read_committed"),
    ("enable.partition.eof", "true"),
    ("check.crcs", "true"),
    // The client holds these, and one more response of each broker. A larger record still arrives, by itself.
    ("queued.min.messages", "10000"),
    ("queued.max.messages.kbytes", "8192"),
    ("fetch.max.bytes", "1048576"),
    ("max.partition.fetch.bytes", "262144"),
    ("receive.message.max.bytes", "2147483647"),
    // The defaults leave a partition unfetched for up to a second after the queue was full.
    ("fetch.queue.backoff.ms", "10"),
    ("fetch.wait.max.ms", "100"),
    // Longer than the reader trusts a check of the topic's id.
    ("fetch.error.backoff.ms", "500"),
];

#[derive(Default)]
struct Buffer {
    fetched: Fetched,
    bytes: usize,
    /// Set when the thread has ended.
    end: Option<Result<(), Error>>,
    is_dropped: bool,
}

impl Buffer {
    fn is_full(&self) -> bool {
        self.fetched.records.len() >= BATCH_RECORDS || self.bytes >= BATCH_BYTES
    }
}

#[derive(Default)]
struct Shared {
    buffer: Mutex<Buffer>,
    filled: Notify,
    emptied: Condvar,
}

impl Shared {
    fn end(&self, result: Result<(), Error>) {
        self.buffer.lock().end.get_or_insert(result);
        self.filled.notify_one();
    }
}

/// Ends the stream even if its thread panics.
struct EndGuard(Arc<Shared>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.0.end(Err(Error::Unreachable("the client has stopped".to_owned())));
    }
}

pub(super) struct KafkaStream(Arc<Shared>);

impl KafkaStream {
    pub(super) fn start(
        options: Arc<ClusterOptions>,
        topic: &str,
        group: &str,
        from: BTreeMap<Partition, LogPosition>,
    ) -> Self {
        let shared = Arc::new(Shared::default());
        let guard = EndGuard(Arc::clone(&shared));
        let topic = topic.to_owned();
        let group = group.to_owned();
        let started = spawn("kafka-fetch", move || {
            let shared = &guard.0;
            match Handle::create(&options, &[&SETTINGS[..], &[("group.id", &group)]].concat()) {
                Ok(handle) => {
                    let mut fetcher = Fetcher { handle: &handle, options: &options, topic: &topic, shared, next: from };
                    shared.end(fetcher.run());
                }
                Err(error) => shared.end(Err(error)),
            }
        });
        if let Err(error) = started {
            shared.buffer.lock().end = Some(Err(error));
        }
        Self(shared)
    }

    fn take(&self) -> Option<Result<Option<Fetched>, Error>> {
        let mut buffer = self.0.buffer.lock();
        if buffer.fetched.positions.is_empty() {
            return buffer.end.clone().map(|end| end.map(|()| None));
        }
        buffer.bytes = 0;
        self.0.emptied.notify_one();
        Some(Ok(Some(mem::take(&mut buffer.fetched))))
    }
}

#[async_trait]
impl RecordStream for KafkaStream {
    async fn next(&mut self) -> Result<Option<Fetched>, Error> {
        loop {
            if let Some(result) = self.take() {
                return result;
            }
            self.0.filled.notified().await;
        }
    }
}

impl Drop for KafkaStream {
    fn drop(&mut self) {
        self.0.buffer.lock().is_dropped = true;
        self.0.emptied.notify_one();
    }
}

struct Fetcher<'a> {
    handle: &'a Handle<BaseConsumer<Context>>,
    options: &'a ClusterOptions,
    topic: &'a str,
    shared: &'a Shared,
    /// The positions after everything that has entered the buffer.
    next: BTreeMap<Partition, LogPosition>,
}

impl Fetcher<'_> {
    /// Returns when the stream is dropped, or the credentials have changed. It keeps polling while it is paused, because
    /// that is how the client renews its token.
    fn run(&mut self) -> Result<(), Error> {
        let mut is_assigned = false;
        let mut credentials_read_at = sprag_clock::real::instant();
        loop {
            let patience = if is_assigned { PAUSE_AFTER } else { POLL };
            let Some(has_room) = self.wait_for_room(patience) else { return Ok(()) };
            if has_room != is_assigned {
                self.set_assigned(has_room).map_err(|error| self.handle.context.explain(&error, self.topic))?;
                is_assigned = has_room;
            }
            if self.has_new_credentials(&mut credentials_read_at)? {
                return Ok(());
            }
            let handle = self.handle;
            match handle.client.poll(if is_assigned { POLL } else { Duration::ZERO }) {
                Some(Ok(message)) => self.push(&message),
                Some(Err(KafkaError::PartitionEOF(partition))) => self.skip_markers(partition)?,
                Some(Err(error)) => self.check_error(&error)?,
                None => {}
            }
        }
    }

    /// Whether the buffer has room. `None` if the stream has been dropped.
    fn wait_for_room(&self, patience: Duration) -> Option<bool> {
        let mut buffer = self.shared.buffer.lock();
        self.shared.emptied.wait_while_for(&mut buffer, |it| it.is_full() && !it.is_dropped, patience);
        (!buffer.is_dropped).then(|| !buffer.is_full())
    }

    fn set_assigned(&self, is_assigned: bool) -> Result<(), KafkaError> {
        if !is_assigned {
            return self.handle.client.unassign();
        }
        let mut list = TopicPartitionList::new();
        for (&partition, position) in &self.next {
            list.add_partition(self.topic, partition).set_offset(Offset::Offset(position.offset))?;
            if let Some(epoch) = position.epoch {
                ffi::set_entry_epoch(&mut list, partition, epoch);
            }
        }
        self.handle.client.assign(&list)
    }

    fn has_new_credentials(&self, read_at: &mut Instant) -> Result<bool, Error> {
        let now = sprag_clock::real::instant();
        if now - *read_at < ROTATION_CHECK {
            return Ok(false);
        }
        *read_at = now;
        Ok(Credentials::load(self.options)? != self.handle.credentials)
    }

    fn push(&mut self, message: &BorrowedMessage<'_>) {
        let record = Record {
            partition: message.partition(),
            offset: message.offset(),
            epoch: ffi::message_epoch(message),
            timestamp: message.timestamp().to_millis().map(Timestamp),
            key: message.key().map(Bytes::copy_from_slice),
            value: message.payload().map(Bytes::copy_from_slice),
            headers: ffi::headers(message),
        };
        let position = LogPosition { offset: record.offset + 1, epoch: record.epoch };
        self.advance(record.partition, position, Some(record));
    }

    /// At the end of a partition, the client's position also covers the transaction markers that it has skipped.
    fn skip_markers(&mut self, partition: Partition) -> Result<(), Error> {
        let list = self.handle.client.position().map_err(|error| self.handle.context.explain(&error, self.topic))?;
        if let Some(Offset::Offset(offset)) = list.find_partition(self.topic, partition).map(|entry| entry.offset()) {
            self.advance(partition, LogPosition { offset, epoch: ffi::entry_epoch(&list, partition) }, None);
        }
        Ok(())
    }

    /// Ignores a record that has entered the buffer before.
    fn advance(&mut self, partition: Partition, position: LogPosition, record: Option<Record>) {
        let Some(next) = self.next.get_mut(&partition).filter(|next| next.offset < position.offset) else { return };
        *next = position;
        let mut buffer = self.shared.buffer.lock();
        if buffer.fetched.positions.is_empty() {
            self.shared.filled.notify_one();
        }
        buffer.fetched.positions.insert(partition, position);
        buffer.bytes += record.as_ref().map_or(0, size);
        buffer.fetched.records.extend(record);
    }

    /// librdkafka repairs its connections by itself. After another error it can skip records, so the stream ends.
    fn check_error(&self, error: &KafkaError) -> Result<(), Error> {
        let context = &self.handle.context;
        match error.rdkafka_error_code() {
            Some(Code::BrokerTransportFailure | Code::AllBrokersDown | Code::Resolve | Code::OperationTimedOut) => {
                Ok(())
            }
            // The stream does not use the group.
            Some(Code::GroupAuthorizationFailed) => Ok(()),
            Some(Code::AutoOffsetReset) => {
                let reason = context.reason_for(Code::AutoOffsetReset).unwrap_or_else(|| error.to_string());
                Err(if reason.contains("truncation") {
                    Error::Diverged(self.locate(&reason))
                } else {
                    Error::Refused(reason)
                })
            }
            _ => Err(context.explain(error, self.topic)),
        }
    }

    /// librdkafka gives only a text, which has the offset that it has checked, but not the partition.
    fn locate(&self, reason: &str) -> Divergence {
        let number_after = |words: &str| reason.split_once(words)?.1.split(' ').next()?.parse::<i64>().ok();
        let checked = number_after("detected at offset ");
        let partitions = Vec::from_iter(self.next.iter().filter(|(_, next)| Some(next.offset) == checked));
        match partitions[..] {
            [(partition, _)] => Divergence { at: Some(*partition).zip(number_after("broker end offset is ")) },
            _ => Divergence { at: None },
        }
    }
}

fn size(Record { key, value, headers, .. }: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    // A header takes far more memory as a property than on the wire.
    let header_bytes: usize = headers.iter().flatten().map(|(name, value)| 64 + name.len() + length(value)).sum();
    length(key) + length(value) + header_bytes
}
