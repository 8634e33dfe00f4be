//! The calls of librdkafka that the `rdkafka` crate lacks, or wraps with a panic on bytes that are not UTF-8.

#![allow(unsafe_code, reason = "calls into librdkafka")]

use std::{
    ffi::{CStr, CString},
    ptr, slice,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use rdkafka::{
    ClientContext, TopicPartitionList,
    bindings::{self as sys, rd_kafka_admin_op_t as Request, rd_kafka_resp_err_t as RawCode},
    client::Client,
    error::RDKafkaErrorCode as Code,
    message::BorrowedMessage,
};
use sprag_kafka::client::{GroupMembers, Header, Partition};

/// Frees a native object.
pub(super) struct Owned<T>(pub(super) *mut T, pub(super) unsafe extern "C" fn(*mut T));

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: each `Owned` is built from a new object and the function that destroys it.
            unsafe { (self.1)(self.0) }
        }
    }
}

/// An administration request for one topic or group. Its methods block.
pub(super) struct Describe<'a, C: ClientContext> {
    pub(super) client: &'a Client<C>,
    pub(super) timeout: Duration,
    /// Also asks which operations the user is authorized for.
    pub(super) with_operations: bool,
}

pub(super) struct Description<T> {
    /// Points into the event.
    pub(super) native: *const T,
    _event: Owned<sys::rd_kafka_event_t>,
}

type GroupDescription = Description<sys::rd_kafka_ConsumerGroupDescription_t>;

/// The id of the broker that has last answered for a group.
pub(super) type Coordinator = Mutex<Option<i32>>;

impl<C: ClientContext> Describe<'_, C> {
    pub(super) fn topic(&self, name: &str) -> Result<Description<sys::rd_kafka_TopicDescription_t>, Code> {
        let name = CString::new(name).map_err(|_| Code::InvalidTopic)?;
        // SAFETY: the request copies its arguments, and its result has `count` descriptions that belong to `event`.
        unsafe {
            let topics = sys::rd_kafka_TopicCollection_of_topic_names([name.as_ptr()].as_mut_ptr(), 1);
            let topics = Owned(topics, sys::rd_kafka_TopicCollection_destroy);
            let event = self.run(Request::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS, None, |options, queue| {
                sys::rd_kafka_DescribeTopics(self.client.native_ptr(), topics.0, options, queue);
            })?;
            let mut count = 0;
            let result = sys::rd_kafka_event_DescribeTopics_result(event.0);
            let all = sys::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
            let native = (count == 1).then(|| all.read()).ok_or(Code::BadMessage)?;
            check(sys::rd_kafka_error_code(sys::rd_kafka_TopicDescription_error(native)))?;
            Ok(Description { native, _event: event })
        }
    }

    /// Asks the last known coordinator, and then each broker until one is the coordinator.
    ///
    /// librdkafka's own lookup is unusable. It never notices that the coordinator has moved, and after a timeout it
    /// aborts the process (<https://github.com/confluentinc/librdkafka/issues/4605>).
    pub(super) fn group(&self, name: &str, coordinator: &Coordinator) -> Result<GroupDescription, Code> {
        let known = *coordinator.lock();
        let mut failure = Code::NotCoordinator;
        let mut ask = |broker| match self.group_at(name, broker) {
            Err(Code::NotCoordinator) => None,
            Err(code @ (Code::OperationTimedOut | Code::BrokerTransportFailure | Code::CoordinatorNotAvailable)) => {
                failure = code;
                None
            }
            result => {
                *coordinator.lock() = Some(broker);
                Some(result)
            }
        };
        if let Some(result) = known.and_then(&mut ask) {
            return result;
        }
        let mut others = self.brokers()?.into_iter().filter(|broker| Some(*broker) != known);
        others.find_map(ask).unwrap_or(Err(failure))
    }

    /// The ids of the live brokers. The crate's own wrapper would also list every topic.
    fn brokers(&self) -> Result<Vec<i32>, Code> {
        let mut metadata = ptr::null();
        // SAFETY: the client is alive, and the new metadata has `broker_cnt` brokers until it is destroyed.
        unsafe {
            let native = self.client.native_ptr();
            check(sys::rd_kafka_metadata(native, 0, ptr::null_mut(), &raw mut metadata, self.timeout_millis()))?;
            let count = usize::try_from((*metadata).broker_cnt).unwrap_or(0);
            let ids = Vec::from_iter((0..count).map(|index| (*(*metadata).brokers.add(index)).id));
            sys::rd_kafka_metadata_destroy(metadata);
            Ok(ids)
        }
    }

    fn group_at(&self, name: &str, broker: i32) -> Result<GroupDescription, Code> {
        let name = CString::new(name).map_err(|_| Code::InvalidGroupId)?;
        let mut names = [name.as_ptr()];
        // SAFETY: as in `topic`.
        unsafe {
            let event =
                self.run(Request::RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS, Some(broker), |options, queue| {
                    sys::rd_kafka_DescribeConsumerGroups(
                        self.client.native_ptr(),
                        names.as_mut_ptr(),
                        1,
                        options,
                        queue,
                    );
                })?;
            let mut count = 0;
            let result = sys::rd_kafka_event_DescribeConsumerGroups_result(event.0);
            let all = sys::rd_kafka_DescribeConsumerGroups_result_groups(result, &raw mut count);
            let native = (count == 1).then(|| all.read()).ok_or(Code::BadMessage)?;
            check(sys::rd_kafka_error_code(sys::rd_kafka_ConsumerGroupDescription_error(native)))?;
            Ok(Description { native, _event: event })
        }
    }

    fn timeout_millis(&self) -> i32 {
        i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX)
    }

    /// Returns the result of the request that `send` starts. Without a `broker`, librdkafka chooses one.
    fn run(
        &self,
        request: Request,
        broker: Option<i32>,
        send: impl FnOnce(*mut sys::rd_kafka_AdminOptions_t, *mut sys::rd_kafka_queue_t),
    ) -> Result<Owned<sys::rd_kafka_event_t>, Code> {
        let millis = self.timeout_millis();
        let native = self.client.native_ptr();
        // SAFETY: the client keeps `native` alive, and a polled event no longer needs its queue.
        unsafe {
            let queue = Owned(sys::rd_kafka_queue_new(native), sys::rd_kafka_queue_destroy);
            let options = Owned(sys::rd_kafka_AdminOptions_new(native, request), sys::rd_kafka_AdminOptions_destroy);
            let mut text = [0; 128];
            check(sys::rd_kafka_AdminOptions_set_request_timeout(options.0, millis, text.as_mut_ptr(), text.len()))?;
            if let Some(broker) = broker {
                check(sys::rd_kafka_AdminOptions_set_broker(options.0, broker, text.as_mut_ptr(), text.len()))?;
            }
            if self.with_operations {
                let error = sys::rd_kafka_AdminOptions_set_include_authorized_operations(options.0, 1);
                let error = Owned(error, sys::rd_kafka_error_destroy);
                check(sys::rd_kafka_error_code(error.0))?;
            }
            send(options.0, queue.0);
            // The request ends by itself at its timeout.
            let event = Owned(sys::rd_kafka_queue_poll(queue.0, millis.saturating_mul(3)), sys::rd_kafka_event_destroy);
            if event.0.is_null() {
                return Err(Code::OperationTimedOut);
            }
            check(sys::rd_kafka_event_error(event.0))?;
            Ok(event)
        }
    }
}

/// `None` if the brokers have no topic ids. Blocks.
pub(super) fn topic_id<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
) -> Result<Option<String>, Code> {
    let topic = Describe { client, timeout, with_operations: false }.topic(topic)?;
    // SAFETY: the id belongs to `topic`.
    unsafe {
        let id = sys::rd_kafka_TopicDescription_topic_id(topic.native);
        let high = sys::rd_kafka_Uuid_most_significant_bits(id);
        let low = sys::rd_kafka_Uuid_least_significant_bits(id);
        Ok((high != 0 || low != 0).then(|| format!("{high:016x}{low:016x}")))
    }
}

/// The cluster's id in the latest metadata. The crate's own wrapper leaks the text.
pub(super) fn cluster_id<C: ClientContext>(client: &Client<C>) -> Option<String> {
    let native = client.native_ptr();
    // SAFETY: `client` keeps `native` alive. The text is a new allocation that ends with a NUL.
    unsafe {
        let text = sys::rd_kafka_clusterid(native, 0);
        if text.is_null() {
            return None;
        }
        let id = CStr::from_ptr(text).to_string_lossy().into_owned();
        sys::rd_kafka_mem_free(native, text.cast());
        Some(id)
    }
}

/// Blocks.
pub(super) fn group_members<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    coordinator: &Coordinator,
    topic: &str,
    timeout: Duration,
) -> Result<GroupMembers, Code> {
    let group = Describe { client, timeout, with_operations: false }.group(group, coordinator)?;
    let description = group.native;
    // SAFETY: the members and their assignments belong to `group`, and each list has `cnt` entries.
    unsafe {
        let members = sys::rd_kafka_ConsumerGroupDescription_member_count(description);
        if members == 0 {
            return Ok(GroupMembers::Absent);
        }
        let has_topic = |index| {
            let member = sys::rd_kafka_ConsumerGroupDescription_member(description, index);
            let list = sys::rd_kafka_MemberAssignment_partitions(sys::rd_kafka_MemberDescription_assignment(member));
            let length = list.as_ref().map_or(0, |list| usize::try_from(list.cnt).unwrap_or(0));
            (0..length).any(|entry| CStr::from_ptr((*(*list).elems.add(entry)).topic).to_bytes() == topic.as_bytes())
        };
        let is_stable = sys::rd_kafka_ConsumerGroupDescription_state(description)
            == sys::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_STABLE;
        Ok(if is_stable && !(0..members).any(has_topic) { GroupMembers::OtherTopics } else { GroupMembers::Reading })
    }
}

/// The partition that the producer chooses for a key. `count` is positive.
pub(super) fn partition_of(key: &[u8], count: Partition) -> Partition {
    let unused = ptr::null_mut();
    // SAFETY: this partitioner reads only the key.
    unsafe { sys::rd_kafka_msg_partitioner_murmur2(ptr::null(), key.as_ptr().cast(), key.len(), count, unused, unused) }
}

pub(super) fn check(code: RawCode) -> Result<(), Code> {
    if code == RawCode::RD_KAFKA_RESP_ERR_NO_ERROR { Ok(()) } else { Err(code.into()) }
}

/// `None` if they cannot be parsed. Names that are not UTF-8 get replacement characters.
pub(super) fn headers(message: &BorrowedMessage<'_>) -> Option<Vec<Header>> {
    let mut all = Vec::new();
    let mut native = ptr::null_mut();
    // SAFETY: the headers belong to `message`. librdkafka ends each name with a NUL, and gives each value's length.
    unsafe {
        match check(sys::rd_kafka_message_headers(message.ptr(), &raw mut native)) {
            Ok(()) => {}
            Err(Code::NoEnt) => return Some(all),
            Err(_) => return None,
        }
        for index in 0..sys::rd_kafka_header_cnt(native) {
            let mut name = ptr::null();
            let mut value = ptr::null();
            let mut length = 0;
            check(sys::rd_kafka_header_get_all(native, index, &raw mut name, &raw mut value, &raw mut length)).ok()?;
            let value = (!value.is_null()).then(|| Bytes::copy_from_slice(slice::from_raw_parts(value.cast(), length)));
            all.push((CStr::from_ptr(name).to_string_lossy().into_owned(), value));
        }
    }
    Some(all)
}

pub(super) fn message_epoch(message: &BorrowedMessage<'_>) -> Option<i32> {
    // SAFETY: `message` owns the pointer.
    let epoch = unsafe { sys::rd_kafka_message_leader_epoch(message.ptr()) };
    (epoch >= 0).then_some(epoch)
}

/// The entry of a list that has only one topic.
fn find(list: &TopicPartitionList, partition: Partition) -> Option<*mut sys::rd_kafka_topic_partition_t> {
    // SAFETY: `elems` has `count` entries.
    let entries = (0..list.count()).map(|index| unsafe { (*list.ptr()).elems.add(index) });
    // SAFETY: each entry lives as long as `list`.
    entries.into_iter().find(|entry| unsafe { (**entry).partition } == partition)
}

pub(super) fn entry_epoch(list: &TopicPartitionList, partition: Partition) -> Option<i32> {
    // SAFETY: the entry belongs to `list`.
    let epoch = unsafe { sys::rd_kafka_topic_partition_get_leader_epoch(find(list, partition)?) };
    (epoch >= 0).then_some(epoch)
}

pub(super) fn set_entry_epoch(list: &mut TopicPartitionList, partition: Partition, epoch: i32) {
    if let Some(entry) = find(list, partition) {
        // SAFETY: the entry belongs to `list`, which is borrowed exclusively.
        unsafe { sys::rd_kafka_topic_partition_set_leader_epoch(entry, epoch) }
    }
}

/// The metadata of a committed offset, which another program can have written.
pub(super) fn entry_metadata(list: &TopicPartitionList, partition: Partition) -> String {
    // SAFETY: the entry belongs to `list`.
    let Some(entry) = find(list, partition).map(|entry| unsafe { &*entry }).filter(|it| !it.metadata.is_null()) else {
        return String::new();
    };
    // SAFETY: `metadata` has `metadata_size` bytes.
    String::from_utf8_lossy(unsafe { slice::from_raw_parts(entry.metadata.cast(), entry.metadata_size) }).into_owned()
}
