//! The two ends of a link.

use super::{
    DeliveryState, descriptors,
    fields::{self, Field, code_of, composite, unknown_descriptor},
};
use crate::{
    decode::{Reader, Result},
    value::{Map, Symbol, Value},
};

composite! {
    /// Where messages of a link come from.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Source as SOURCE {
        pub address as "address": Option<String>,
        pub durable as "durable": u32 = 0,
        pub expiry_policy as "expiry-policy": Option<Symbol>,
        pub timeout as "timeout": u32 = 0,
        pub dynamic as "dynamic": bool,
        pub dynamic_node_properties as "dynamic-node-properties": Map,
        pub distribution_mode as "distribution-mode": Option<Symbol>,
        /// Filters by name. A value may come described or plain: [`Source::filter`] looks through the description.
        pub filters as "filter": Map,
        pub default_outcome as "default-outcome": Option<DeliveryState>,
        pub outcomes as "outcomes": Vec<Symbol>,
        pub capabilities as "capabilities": Vec<Symbol>,
    }
}

impl Source {
    pub fn at(address: impl Into<String>) -> Self {
        Self { address: Some(address.into()), ..Self::default() }
    }

    /// The value of a filter without its description. `Some(Null)` is a filter that is there and null: the next session, whichever it is.
    pub fn filter(&self, name: &str) -> Option<&Value> {
        self.filters.get(name).map(Value::undescribed)
    }
}

impl Field for Source {
    fn decode(reader: &mut Reader<'_>, _: &'static str) -> Result<Self> {
        let at = reader.position();
        match code_of(reader, "source")? {
            descriptors::SOURCE => fields::list(reader, "source", Self::read_fields),
            _ => Err(unknown_descriptor(at, "source")),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.write(out);
    }
}

/// Where messages of a link go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Node(TargetNode),
    /// The link is for controlling transactions.
    Coordinator {
        capabilities: Vec<Symbol>,
    },
}

composite! {
    /// A target that is a place.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct TargetNode as TARGET {
        pub address as "address": Option<String>,
        pub durable as "durable": u32 = 0,
        pub expiry_policy as "expiry-policy": Option<Symbol>,
        pub timeout as "timeout": u32 = 0,
        pub dynamic as "dynamic": bool,
        pub dynamic_node_properties as "dynamic-node-properties": Map,
        pub capabilities as "capabilities": Vec<Symbol>,
    }
}

impl Target {
    pub fn at(address: impl Into<String>) -> Self {
        Self::Node(TargetNode { address: Some(address.into()), ..TargetNode::default() })
    }

    pub fn address(&self) -> Option<&str> {
        match self {
            Self::Node(node) => node.address.as_deref(),
            Self::Coordinator { .. } => None,
        }
    }
}

impl Field for Target {
    fn decode(reader: &mut Reader<'_>, _: &'static str) -> Result<Self> {
        let at = reader.position();
        match code_of(reader, "target")? {
            descriptors::TARGET => fields::list(reader, "target", TargetNode::read_fields).map(Self::Node),
            descriptors::COORDINATOR => fields::list(reader, "coordinator", |fields| {
                Ok(Self::Coordinator { capabilities: fields.read("capabilities")? })
            }),
            _ => Err(unknown_descriptor(at, "target")),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Node(node) => node.write(out),
            Self::Coordinator { capabilities } => fields::write(out, descriptors::COORDINATOR, &[capabilities]),
        }
    }
}
