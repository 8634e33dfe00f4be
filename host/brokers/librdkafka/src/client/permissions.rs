//! Asks the brokers what this user may do. Unlike listing ACLs, that needs no permission on the cluster.

#![allow(unsafe_code, reason = "calls into librdkafka")]

use std::{slice, time::Duration};

use rdkafka::{
    ClientContext,
    bindings::{self as sys, rd_kafka_AclOperation_t as Operation},
    client::Client,
    error::RDKafkaErrorCode as Code,
};
use sprag_kafka::client::Permission;

use super::ffi::{Coordinator, Describe};

/// Blocks. Some services do not report a user's operations, so only a list that has `Describe` is trusted.
pub(super) fn is_denied<C: ClientContext>(
    client: &Client<C>,
    permission: &Permission,
    timeout: Duration,
) -> Result<bool, Code> {
    let needed = match permission {
        Permission::ReadTopic(_) | Permission::ReadGroup(_) => Operation::RD_KAFKA_ACL_OPERATION_READ,
        Permission::WriteTopic(_) => Operation::RD_KAFKA_ACL_OPERATION_WRITE,
    };
    match authorized_operations(client, permission, timeout) {
        Ok(all) => Ok(all.contains(&Operation::RD_KAFKA_ACL_OPERATION_DESCRIBE) && !all.contains(&needed)),
        Err(Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed) => Ok(true),
        Err(code) => Err(code),
    }
}

fn authorized_operations<C: ClientContext>(
    client: &Client<C>,
    permission: &Permission,
    timeout: Duration,
) -> Result<Vec<Operation>, Code> {
    let describe = Describe { client, timeout, with_operations: true };
    let mut count = 0;
    // SAFETY: a list has `count` entries, and is copied while its description is alive.
    unsafe {
        let copy = |list: *const Operation, count| match list.is_null() || count == 0 {
            true => Vec::new(),
            false => slice::from_raw_parts(list, count).to_vec(),
        };
        if let Permission::ReadGroup(name) = permission {
            let group = describe.group(name, &Coordinator::default())?;
            let list = sys::rd_kafka_ConsumerGroupDescription_authorized_operations(group.native, &raw mut count);
            return Ok(copy(list, count));
        }
        let topic = describe.topic(permission.resource())?;
        let list = sys::rd_kafka_TopicDescription_authorized_operations(topic.native, &raw mut count);
        Ok(copy(list, count))
    }
}
