//! The frames' bodies: what peers say to each other.
//!
//! Read leniently and written strictly (`fields`). The types mirror the standard's, with its
//! defaults filled in where a default exists. Transfers are read here without their payload, which is what is left in the frame.

pub(crate) mod descriptors;
pub(crate) mod fields;
mod sasl;
mod state;
mod terminus;

use bytes::Bytes;

use crate::{
    decode::{Reader, Result},
    encode,
    value::{Map, Symbol},
};
pub use fields::Ignored;
use fields::{Field, code_of, composite, unknown_descriptor};
pub use sasl::{Sasl, SaslCode};
pub use state::{AmqpError, DeliveryState};
pub use terminus::{Source, Target, TargetNode};

/// Which end of a link somebody is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    Sender,
    Receiver,
}

impl Role {
    pub fn other(self) -> Self {
        match self {
            Self::Sender => Self::Receiver,
            Self::Receiver => Self::Sender,
        }
    }
}

/// True is the receiver.
impl Field for Role {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        Ok(if bool::decode(reader, name)? { Self::Receiver } else { Self::Sender })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::boolean(out, *self == Self::Receiver);
    }
}

/// Whether a sender settles before it sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SenderSettle {
    Unsettled = 0,
    Settled = 1,
    #[default]
    Mixed = 2,
}

/// Whether a receiver settles by itself (first) or waits for the sender to do so (second).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReceiverSettle {
    #[default]
    First = 0,
    Second = 1,
}

impl Field for SenderSettle {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        fields::choice(reader, name, &[Self::Unsettled, Self::Settled, Self::Mixed])
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::ubyte(out, *self as u8);
    }
}

impl Field for ReceiverSettle {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        fields::choice(reader, name, &[Self::First, Self::Second])
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::ubyte(out, *self as u8);
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Open as OPEN {
        pub container_id as "container-id": String = String::new(),
        pub hostname as "hostname": Option<String>,
        pub max_frame_size as "max-frame-size": u32 = u32::MAX,
        pub channel_max as "channel-max": u16 = u16::MAX,
        /// Milliseconds.
        pub idle_time_out as "idle-time-out": Option<u32>,
        pub outgoing_locales as "outgoing-locales": Ignored = Ignored,
        pub incoming_locales as "incoming-locales": Ignored = Ignored,
        pub offered_capabilities as "offered-capabilities": Vec<Symbol>,
        pub desired_capabilities as "desired-capabilities": Vec<Symbol>,
        pub properties as "properties": Map,
    }
}

impl Default for Open {
    fn default() -> Self {
        Self {
            container_id: String::new(),
            hostname: None,
            max_frame_size: u32::MAX,
            channel_max: u16::MAX,
            idle_time_out: None,
            outgoing_locales: Ignored,
            incoming_locales: Ignored,
            offered_capabilities: Vec::new(),
            desired_capabilities: Vec::new(),
            properties: Map::new(),
        }
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Begin as BEGIN {
        pub remote_channel as "remote-channel": Option<u16>,
        pub next_outgoing_id as "next-outgoing-id": u32,
        pub incoming_window as "incoming-window": u32,
        pub outgoing_window as "outgoing-window": u32,
        pub handle_max as "handle-max": u32 = u32::MAX,
        pub offered_capabilities as "offered-capabilities": Vec<Symbol>,
        pub desired_capabilities as "desired-capabilities": Vec<Symbol>,
        pub properties as "properties": Map,
    }
}

impl Default for Begin {
    fn default() -> Self {
        Self {
            remote_channel: None,
            next_outgoing_id: 0,
            incoming_window: 0,
            outgoing_window: 0,
            handle_max: u32::MAX,
            offered_capabilities: Vec::new(),
            desired_capabilities: Vec::new(),
            properties: Map::new(),
        }
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Attach as ATTACH {
        pub name as "name": String,
        pub handle as "handle": u32,
        /// Of the one who writes the frame.
        pub role as "role": Role,
        pub sender_settle as "snd-settle-mode": SenderSettle = SenderSettle::Mixed,
        pub receiver_settle as "rcv-settle-mode": ReceiverSettle = ReceiverSettle::First,
        pub source as "source": Option<Source>,
        pub target as "target": Option<Target>,
        pub unsettled as "unsettled": Map,
        pub incomplete_unsettled as "incomplete-unsettled": bool,
        pub initial_delivery_count as "initial-delivery-count": Option<u32>,
        /// None and 0 both mean that there is no limit.
        pub max_message_size as "max-message-size": Option<u64>,
        pub offered_capabilities as "offered-capabilities": Vec<Symbol>,
        pub desired_capabilities as "desired-capabilities": Vec<Symbol>,
        pub properties as "properties": Map,
    }
}

impl Attach {
    pub fn new(name: impl Into<String>, handle: u32, role: Role) -> Self {
        Self {
            name: name.into(),
            handle,
            role,
            sender_settle: SenderSettle::default(),
            receiver_settle: ReceiverSettle::default(),
            source: None,
            target: None,
            unsettled: Map::new(),
            incomplete_unsettled: false,
            initial_delivery_count: None,
            max_message_size: None,
            offered_capabilities: Vec::new(),
            desired_capabilities: Vec::new(),
            properties: Map::new(),
        }
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Flow as FLOW {
        pub next_incoming_id as "next-incoming-id": Option<u32>,
        pub incoming_window as "incoming-window": u32,
        pub next_outgoing_id as "next-outgoing-id": u32,
        pub outgoing_window as "outgoing-window": u32,
        pub handle as "handle": Option<u32>,
        pub delivery_count as "delivery-count": Option<u32>,
        pub link_credit as "link-credit": Option<u32>,
        pub available as "available": Option<u32>,
        pub drain as "drain": bool,
        pub echo as "echo": bool,
        pub properties as "properties": Map,
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Transfer as TRANSFER {
        pub handle as "handle": u32,
        pub delivery_id as "delivery-id": Option<u32>,
        pub delivery_tag as "delivery-tag": Option<Bytes>,
        pub message_format as "message-format": Option<u32>,
        pub settled as "settled": Option<bool>,
        pub more as "more": bool,
        pub receiver_settle as "rcv-settle-mode": Option<ReceiverSettle>,
        pub state as "state": Option<DeliveryState>,
        pub resume as "resume": bool,
        pub aborted as "aborted": bool,
        pub batchable as "batchable": bool,
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Disposition as DISPOSITION {
        /// Of the one who writes the frame.
        pub role as "role": Role,
        pub first as "first": u32,
        pub last as "last": Option<u32>,
        pub settled as "settled": bool,
        pub state as "state": Option<DeliveryState>,
        pub batchable as "batchable": bool,
    }
}

composite! {
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Detach as DETACH {
        pub handle as "handle": u32,
        pub closed as "closed": bool,
        pub error as "error": Option<AmqpError>,
    }
}

/// One frame's body, without the payload that may follow it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Performative {
    /// Boxed, as is [`Performative::Attach`]: rare and large beside a transfer.
    Open(Box<Open>),
    Begin(Begin),
    Attach(Box<Attach>),
    Flow(Flow),
    Transfer(Transfer),
    Disposition(Disposition),
    Detach(Detach),
    End(Option<AmqpError>),
    Close(Option<AmqpError>),
}

impl Performative {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Open(_) => "open",
            Self::Begin(_) => "begin",
            Self::Attach(_) => "attach",
            Self::Flow(_) => "flow",
            Self::Transfer(_) => "transfer",
            Self::Disposition(_) => "disposition",
            Self::Detach(_) => "detach",
            Self::End(_) => "end",
            Self::Close(_) => "close",
        }
    }

    /// Reads one; the reader is at the payload then.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self> {
        let at = reader.position();
        let code = code_of(reader, "frame")?;
        fields::list(reader, "frame", |fields| {
            Ok(match code {
                descriptors::OPEN => Self::Open(Box::new(Open::read_fields(fields)?)),
                descriptors::BEGIN => Self::Begin(Begin::read_fields(fields)?),
                descriptors::ATTACH => Self::Attach(Box::new(Attach::read_fields(fields)?)),
                descriptors::FLOW => Self::Flow(Flow::read_fields(fields)?),
                descriptors::TRANSFER => Self::Transfer(Transfer::read_fields(fields)?),
                descriptors::DISPOSITION => Self::Disposition(Disposition::read_fields(fields)?),
                descriptors::DETACH => Self::Detach(Detach::read_fields(fields)?),
                descriptors::END => Self::End(fields.read("error")?),
                descriptors::CLOSE => Self::Close(fields.read("error")?),
                _ => return Err(unknown_descriptor(at, "frame")),
            })
        })
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Open(open) => open.write(out),
            Self::Begin(begin) => begin.write(out),
            Self::Attach(attach) => attach.write(out),
            Self::Flow(flow) => flow.write(out),
            Self::Transfer(transfer) => transfer.write(out),
            Self::Disposition(disposition) => disposition.write(out),
            Self::Detach(detach) => detach.write(out),
            Self::End(error) => fields::write(out, descriptors::END, &[error]),
            Self::Close(error) => fields::write(out, descriptors::CLOSE, &[error]),
        }
    }
}

#[cfg(test)]
mod tests;
