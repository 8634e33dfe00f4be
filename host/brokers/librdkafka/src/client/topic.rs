//! Requests about one topic and one consumer group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use sprag_core::time::Timestamp;
use sprag_kafka::{
    Error,
    client::{
        GroupMembers, GroupOffset, LogPosition, OffsetRange, Partition, Permission, RecordStream, TopicClient,
        TopicState,
    },
};
use sprag_macros::async_trait;
use tracing::debug;

use super::{
    context::Context,
    ffi,
    handle::{Handle, REQUEST_TIMEOUT, SharedHandle, spawn, unblock},
    stream::KafkaStream,
};
use crate::options::ClusterOptions;

const EVENT_POLL: Duration = Duration::from_millis(250);

type Consumer = BaseConsumer<Context>;
type Offsets = BTreeMap<Partition, i64>;

/// Its requests have a client of their own, because they would wait behind a stream's fetches.
#[derive(Clone)]
pub(super) struct KafkaTopic {
    options: Arc<ClusterOptions>,
    topic: Arc<str>,
    group: Arc<str>,
    coordinator: Arc<ffi::Coordinator>,
    committed: Arc<SharedHandle<Consumer>>,
    /// The isolation level is a setting of the client.
    uncommitted: Arc<SharedHandle<Consumer>>,
}

impl KafkaTopic {
    pub(super) fn new(options: Arc<ClusterOptions>, topic: &str, group: &str) -> Self {
        Self {
            options,
            topic: topic.into(),
            group: group.into(),
            coordinator: Arc::default(),
            committed: Arc::new(SharedHandle::new()),
            uncommitted: Arc::new(SharedHandle::new()),
        }
    }

    fn create_handle(&self, isolation: &str) -> Result<Arc<Handle<Consumer>>, Error> {
        let settings = [
            ("group.id", &*self.group),
            ("enable.auto.commit", "false"),
            ("isolation.level", isolation),
            // How long a commit waits for the group's coordinator.
            ("session.timeout.ms", "4000"),
        ];
        let handle = Arc::new(Handle::<Consumer>::create(&self.options, &settings)?);
        let polled = Arc::clone(&handle);
        // The context receives the events. This thread is the last owner, because closing a client blocks.
        spawn("kafka-events", move || {
            while Arc::strong_count(&polled) > 1 {
                polled.client.poll(EVENT_POLL);
            }
        })?;
        Ok(handle)
    }

    async fn request<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Requests<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.request_on(Arc::clone(&self.committed), "read_committed", work).await
    }

    async fn request_on<T: Send + 'static>(
        &self,
        shared: Arc<SharedHandle<Consumer>>,
        isolation: &'static str,
        work: impl FnOnce(&Requests<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let this = self.clone();
        unblock(move || {
            let handle = shared.refresh(&this.options, |_| true, || this.create_handle(isolation))?;
            let Handle { client, context, .. } = &*handle;
            work(&Requests { client, context, topic: &this.topic, group: &this.group, coordinator: &this.coordinator })
        })
        .await
    }
}

#[async_trait]
impl TopicClient for KafkaTopic {
    async fn topic_id(&self) -> Result<Option<String>, Error> {
        self.request(|requests| requests.topic_id()).await
    }

    async fn describe(&self) -> Result<TopicState, Error> {
        self.request(|requests| requests.describe()).await
    }

    async fn describe_uncommitted(&self) -> Result<TopicState, Error> {
        self.request_on(Arc::clone(&self.uncommitted), "read_uncommitted", |requests| requests.describe()).await
    }

    async fn offsets_at(&self, partitions: Vec<Partition>, time: Timestamp) -> Result<Offsets, Error> {
        let found = self.request(move |requests| requests.list_offsets(&partitions, Offset::Offset(time.0))).await?;
        Ok(found.into_iter().map(|(partition, position)| (partition, position.offset)).collect())
    }

    async fn group_members(&self) -> Result<GroupMembers, Error> {
        self.request(|requests| requests.group_members()).await
    }

    async fn group_offsets(&self, partitions: Vec<Partition>) -> Result<BTreeMap<Partition, GroupOffset>, Error> {
        self.request(move |requests| requests.group_offsets(&partitions)).await
    }

    async fn commit(&self, offsets: BTreeMap<Partition, GroupOffset>) -> Result<(), Error> {
        self.request(move |requests| requests.commit(&offsets)).await
    }

    fn partition_of(&self, key: &[u8], count: Partition) -> Partition {
        ffi::partition_of(key, count)
    }

    fn read(&self, from: BTreeMap<Partition, LogPosition>) -> Box<dyn RecordStream> {
        Box::new(KafkaStream::start(Arc::clone(&self.options), &self.topic, &self.group, from))
    }
}

/// Blocking requests.
struct Requests<'a> {
    client: &'a Consumer,
    context: &'a Context,
    topic: &'a str,
    group: &'a str,
    coordinator: &'a ffi::Coordinator,
}

impl Requests<'_> {
    fn explain(&self, error: &KafkaError) -> Error {
        self.context.explain(error, self.topic)
    }

    fn explain_group(&self, error: &KafkaError) -> Error {
        match (error.rdkafka_error_code(), self.explain(error)) {
            (Some(Code::GroupAuthorizationFailed), _) => {
                self.context.explain_denial(&Permission::ReadGroup(self.group.to_owned()))
            }
            (Some(Code::UnknownMemberId | Code::IllegalGeneration | Code::RebalanceInProgress), _) => {
                Error::GroupInUse(self.group.to_owned())
            }
            (_, Error::Unreachable(reason)) => Error::NoCoordinator(reason),
            (_, other) => other,
        }
    }

    fn topic_id(&self) -> Result<Option<String>, Error> {
        let id = ffi::topic_id(self.client.client(), self.topic, REQUEST_TIMEOUT);
        id.map_err(|code| self.context.explain_code(code, self.topic))
    }

    fn describe(&self) -> Result<TopicState, Error> {
        let metadata = self.client.fetch_metadata(Some(self.topic), REQUEST_TIMEOUT).map_err(|it| self.explain(&it))?;
        self.context.record_metadata(&metadata);
        let topic = metadata.topics().first().ok_or_else(|| Error::MissingTopic(self.topic.to_owned()))?;
        if let Some(code) = topic.error() {
            return Err(self.context.explain_code(code.into(), self.topic));
        }
        let live = BTreeSet::from_iter(metadata.brokers().iter().map(|broker| broker.id()));
        let mut state = TopicState::default();
        let mut by_leader: BTreeMap<i32, Vec<Partition>> = BTreeMap::new();
        for partition in topic.partitions() {
            state.partitions.insert(partition.id(), None);
            state.down_brokers.extend(partition.replicas().iter().filter(|broker| !live.contains(broker)));
            if live.contains(&partition.leader()) {
                by_leader.entry(partition.leader()).or_default().push(partition.id());
            }
        }
        // A leader that does not respond affects only its own partitions, which are then reported as leaderless.
        for (leader, partitions) in by_leader {
            match self.ranges(&partitions) {
                Ok(ranges) => state.partitions.extend(ranges),
                Err(error @ Error::Unreachable(_)) => debug!(leader, %error, "cannot list a leader's offsets"),
                Err(error) => return Err(error),
            }
        }
        // Last, so that the ranges of a topic that was created again do not get the old id.
        state.id = self.topic_id()?;
        state.cluster_id = ffi::cluster_id(self.client.client());
        Ok(state)
    }

    fn ranges(&self, partitions: &[Partition]) -> Result<Vec<(Partition, Option<OffsetRange>)>, Error> {
        let starts = self.list_offsets(partitions, Offset::Beginning)?;
        let ends = self.list_offsets(partitions, Offset::End)?;
        let range = |partition| {
            let end = ends.get(partition)?;
            Some(OffsetRange { start: starts.get(partition)?.offset, end: end.offset, epoch: end.epoch })
        };
        Ok(partitions.iter().map(|partition| (*partition, range(partition))).collect())
    }

    /// `time` is a timestamp, or the beginning or the end. The end has the leader's current epoch.
    fn list_offsets(&self, partitions: &[Partition], time: Offset) -> Result<BTreeMap<Partition, LogPosition>, Error> {
        let mut list = self.list(partitions);
        list.set_all_offsets(time).map_err(|error| self.explain(&error))?;
        let found = self.client.offsets_for_times(list, REQUEST_TIMEOUT).map_err(|error| self.explain(&error))?;
        let mut offsets = BTreeMap::new();
        for entry in found.elements() {
            entry.error().map_err(|error| self.explain(&error))?;
            if let Offset::Offset(offset) = entry.offset() {
                let epoch = ffi::entry_epoch(&found, entry.partition());
                offsets.insert(entry.partition(), LogPosition { offset, epoch });
            }
        }
        Ok(offsets)
    }

    fn group_members(&self) -> Result<GroupMembers, Error> {
        let client = self.client.client();
        let describe = || ffi::group_members(client, self.group, self.coordinator, self.topic, REQUEST_TIMEOUT);
        let mut described = describe();
        if matches!(
            described,
            Err(Code::CoordinatorLoadInProgress | Code::NotCoordinator | Code::CoordinatorNotAvailable)
        ) {
            // librdkafka waits for a new coordinator only in a request for offsets.
            self.group_offsets(&[0])?;
            described = describe();
        }
        match described {
            Err(Code::GroupIdNotFound | Code::UnsupportedFeature | Code::UnsupportedVersion) => {
                Ok(GroupMembers::Absent)
            }
            result => result.map_err(|code| self.explain_group(&KafkaError::MetadataFetch(code))),
        }
    }

    fn group_offsets(&self, partitions: &[Partition]) -> Result<BTreeMap<Partition, GroupOffset>, Error> {
        let found = self.client.committed_offsets(self.list(partitions), REQUEST_TIMEOUT);
        let found = found.map_err(|error| self.explain_group(&error))?;
        let mut offsets = BTreeMap::new();
        for entry in found.elements() {
            entry.error().map_err(|error| self.explain_group(&error))?;
            if let Offset::Offset(offset) = entry.offset() {
                let metadata = ffi::entry_metadata(&found, entry.partition());
                offsets.insert(entry.partition(), GroupOffset { offset, metadata });
            }
        }
        Ok(offsets)
    }

    fn commit(&self, offsets: &BTreeMap<Partition, GroupOffset>) -> Result<(), Error> {
        let mut list = TopicPartitionList::new();
        for (partition, GroupOffset { offset, metadata }) in offsets {
            let mut entry = list.add_partition(self.topic, *partition);
            entry.set_offset(Offset::Offset(*offset)).map_err(|error| self.explain(&error))?;
            entry.set_metadata(metadata);
        }
        self.client.commit(&list, CommitMode::Sync).map_err(|error| self.explain_group(&error))
    }

    fn list(&self, partitions: &[Partition]) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition(self.topic, *partition);
        }
        list
    }
}
