//! An idempotent producer that chooses partitions as Java's client does.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rdkafka::{
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{Header, OwnedHeaders},
    producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _, PurgeConfig},
};
use sprag_clock::real::instant;
use sprag_kafka::{
    Error, PartitionSet,
    client::{OutgoingRecord, Permission, Producer},
    progress::{PendingRecord, TopicProgress},
    send_window::SendWindow,
};
use sprag_macros::async_trait;
use tokio::time::timeout;

use super::{
    context::Context,
    ffi,
    handle::{Handle, REQUEST_TIMEOUT, SharedHandle, spawn, unblock},
    permissions,
};
use crate::options::ClusterOptions;

const SETTINGS: [(&str, &str); 8] = [
    ("enable.idempotence", "true"),
    ("acks", "all"),
    ("partitioner", "murmur2_random"),
    // A session's next message waits for this one.
    ("linger.ms", "1"),
    // Java's default. A broker refuses a whole batch that exceeds the topic's limit.
    ("batch.size", "16384"),
    // `TopicProgress` decides how long a record waits.
    ("message.timeout.ms", "0"),
    // Finds added partitions, created topics and granted permissions.
    ("topic.metadata.refresh.interval.ms", "2000"),
    // How long a record waits for a missing topic.
    ("topic.metadata.propagation.max.ms", "2000"),
];
/// Java's default.
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(30);
/// librdkafka's maximum, so that the topic's limit decides.
const MAX_RECORD_SIZE: u64 = 1_000_000_000;
const PROGRESS_CHECK: Duration = Duration::from_secs(1);
const PURGE_INTERVAL: Duration = Duration::from_millis(50);

type Client = FutureProducer<Context>;

#[derive(Clone)]
pub(super) struct KafkaProducer {
    options: Arc<ClusterOptions>,
    sender: Arc<SharedHandle<Client>>,
    /// A broker serves a connection's requests in order, so the sender's probes would wait behind throttled records.
    prober: Arc<SharedHandle<Client>>,
    topics: Arc<Mutex<HashMap<String, TopicProgress>>>,
    window: Arc<SendWindow>,
}

impl KafkaProducer {
    pub(super) fn new(options: Arc<ClusterOptions>) -> Self {
        Self {
            options,
            sender: Arc::new(SharedHandle::new()),
            prober: Arc::new(SharedHandle::new()),
            topics: Arc::default(),
            window: Arc::default(),
        }
    }

    fn with_progress<T>(&self, topic: &str, work: impl FnOnce(&mut TopicProgress) -> T) -> T {
        let mut topics = self.topics.lock();
        match topics.get_mut(topic) {
            Some(progress) => work(progress),
            None => work(topics.entry(topic.to_owned()).or_default()),
        }
    }

    fn request_timeout(&self) -> Duration {
        self.options.request_timeout.unwrap_or(PRODUCE_TIMEOUT)
    }

    /// Replaces the client after a rotation or a fatal error. Blocks.
    fn refresh_sender(&self) -> Result<Arc<Handle<Client>>, Error> {
        let is_usable = |producer: &Client| producer.client().fatal_error().is_none();
        self.sender.refresh(&self.options, is_usable, || {
            let millis = self.request_timeout().as_millis().to_string();
            let size = self.options.max_record_size.unwrap_or(MAX_RECORD_SIZE).to_string();
            let configured = [
                ("request.timeout.ms", millis.as_str()),
                ("socket.timeout.ms", millis.as_str()),
                ("message.max.bytes", size.as_str()),
                ("compression.type", self.options.compression.as_str()),
            ];
            Handle::create(&self.options, &[&SETTINGS[..], &configured].concat()).map(Arc::new)
        })
    }

    /// Blocks.
    fn refresh_prober(&self) -> Result<Arc<Handle<Client>>, Error> {
        self.prober.refresh(&self.options, |_| true, || Handle::create(&self.options, &[]).map(Arc::new))
    }

    /// librdkafka cannot withdraw one record, so this fails all that are queued. Those on the wire are still
    /// acknowledged. That leaves gaps in the sequence numbers, so later records get a new client.
    fn retire(&self, handle: &Arc<Handle<Client>>) -> Result<(), Error> {
        if !self.sender.retire(handle) {
            return Ok(());
        }
        let handle = Arc::clone(handle);
        // A failed request returns its records to the queue. This thread is the last owner, because closing blocks.
        spawn("kafka-retire", move || {
            while Arc::strong_count(&handle) > 1 {
                handle.client.purge(PurgeConfig::default().queue());
                handle.client.poll(PURGE_INTERVAL);
            }
        })
    }

    /// Fails if the record should not wait any longer.
    fn check_progress(&self, handle: &Arc<Handle<Client>>, topic: &str, record: &PendingRecord) -> Result<(), Error> {
        let throttled_until = handle.context.throttled_until();
        let result = match self.with_progress(topic, |it| it.is_stalled(record, throttled_until, instant())) {
            Ok(false) => Ok(()),
            Ok(true) => Err(Error::Delayed(format!(
                "topic {topic:?} has not acknowledged the record for {:?}; it has too few in-sync replicas, or this \
                 host {}",
                record.limit,
                handle.context.explain_code(Code::MessageTimedOut, topic)
            ))),
            Err(error) => Err(error),
        };
        if result.is_err() || self.window.is_closed() {
            self.retire(handle)?;
        }
        result
    }

    /// Blocks.
    fn describe(&self, topic: &str) -> Result<(), Error> {
        self.refresh_sender()?;
        let Handle { client, context, .. } = &*self.refresh_prober()?;
        let metadata = client.client().fetch_metadata(Some(topic), REQUEST_TIMEOUT);
        let metadata = metadata.map_err(|error| context.explain(&error, topic))?;
        context.record_metadata(&metadata);
        let described = metadata.topics().first().ok_or_else(|| Error::MissingTopic(topic.to_owned()))?;
        if let Some(code) = described.error() {
            return Err(context.explain_code(code.into(), topic));
        }
        let partitions = described.partitions();
        let count = partitions.iter().map(|it| it.id() + 1).max().unwrap_or_default();
        self.with_progress(topic, |progress| progress.partition_count = count);
        let leaderless = PartitionSet::from_iter(partitions.iter().filter(|it| it.leader() < 0).map(|it| it.id()));
        if leaderless.is_empty() { Ok(()) } else { Err(Error::NoLeader(topic.to_owned(), leaderless)) }
    }
}

fn record_size(record: &OutgoingRecord) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + length(value.as_deref())).sum();
    headers + length(record.key.as_deref()) + length(record.value.as_deref())
}

fn enqueue(
    handle: &Handle<Client>,
    topic: &str,
    record: &OutgoingRecord,
    partition: Option<i32>,
) -> Result<DeliveryFuture, Error> {
    let mut headers = OwnedHeaders::new_with_capacity(record.headers.len());
    for (key, value) in &record.headers {
        headers = headers.insert(Header { key, value: value.as_deref() });
    }
    let record = FutureRecord {
        topic,
        partition: partition.filter(|_| record.partition_key.is_some()),
        payload: record.value.as_deref(),
        key: record.key.as_deref(),
        timestamp: None,
        headers: Some(headers),
    };
    handle.client.send_result(record).map_err(|(error, _)| match error.rdkafka_error_code() {
        Some(Code::MessageSizeTooLarge) => Error::Refused("the record exceeds the cluster's `max_record_size`".into()),
        _ => explain(handle, &error, topic),
    })
}

/// After a fatal error, each record's own error only says that the client has stopped.
fn explain(handle: &Handle<Client>, error: &KafkaError, topic: &str) -> Error {
    match handle.client.client().fatal_error() {
        Some((code, _)) => handle.context.explain_code(code, topic),
        None => handle.context.explain(error, topic),
    }
}

#[async_trait]
impl Producer for KafkaProducer {
    async fn send(&self, topic: &str, record: OutgoingRecord) -> Result<(), Error> {
        let throttled_until = || self.sender.current()?.context.throttled_until().map(Into::into);
        let slot = self.window.admit(record_size(&record), throttled_until).await?;
        let partition = self.with_progress(topic, |progress| {
            let count = progress.partition_count;
            if count == 0 && record.partition_key.is_some() {
                return Err(Error::Delayed(format!("the partitions of topic {topic:?} are not known yet")));
            }
            let key = record.partition_key.as_ref().or(record.key.as_ref());
            let partition = key.filter(|_| count > 0).map(|key| ffi::partition_of(key, count));
            // Enough records that wait for a leader would delay those of other partitions.
            progress.check_leader(partition).map(|()| partition)
        })?;
        let handle = match self.sender.current() {
            Some(handle) => handle,
            None => {
                let this = self.clone();
                unblock(move || this.refresh_sender()).await?
            }
        };
        let mut delivery = enqueue(&handle, topic, &record, partition)?;
        // The limit lets the client repeat a request that has timed out.
        let pending = PendingRecord { partition, sent_at: instant(), limit: self.request_timeout() * 2 };
        loop {
            match timeout(PROGRESS_CHECK, &mut delivery).await {
                Ok(Ok(Ok(_))) => break,
                Ok(Ok(Err((error, _)))) => return Err(explain(&handle, &error, topic)),
                Ok(Err(_)) => return Err(Error::Unreachable("the producer has closed".to_owned())),
                Err(_) => self.check_progress(&handle, topic, &pending)?,
            }
        }
        slot.acknowledge();
        self.with_progress(topic, |progress| progress.record_acknowledgement(partition, instant()));
        Ok(())
    }

    async fn probe(&self, topic: &str) -> Result<(), Error> {
        let this = self.clone();
        let topic = topic.to_owned();
        unblock(move || {
            let result = this.describe(&topic);
            this.with_progress(&topic, |progress| progress.record_probe(&result, instant()));
            result
        })
        .await
    }

    fn is_progressing(&self, topic: &str) -> bool {
        let throttled_until = self.sender.current().and_then(|handle| handle.context.throttled_until());
        let latest = self.with_progress(topic, |progress| progress.last_acknowledgement()).max(throttled_until);
        latest.is_some_and(|at| instant() < at + PROGRESS_CHECK)
    }

    fn begin_shutdown(&self) {
        self.window.close();
    }

    async fn check_permission(&self, permission: Permission) -> Result<(), Error> {
        let this = self.clone();
        unblock(move || {
            let Handle { client, context, .. } = &*this.refresh_prober()?;
            match permissions::is_denied(client.client(), &permission, REQUEST_TIMEOUT) {
                Ok(false) => Ok(()),
                Ok(true) => Err(context.explain_denial(&permission)),
                Err(code) => Err(context.explain_code(code, permission.resource())),
            }
        })
        .await
    }
}
