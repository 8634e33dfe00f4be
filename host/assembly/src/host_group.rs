//! Host groups: hosts that have their own embedded engines, and serve a Service Bus endpoint together.

mod handover;
mod membership;

pub(crate) use self::{
    handover::Handover,
    membership::{HostGroup, group_namespaces, stored_group},
};
