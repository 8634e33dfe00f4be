//! Measures incoming frames, and repairs those that lapin cannot parse.
//!
//! RabbitMQ forwards any bytes in ids, header names and routing keys, but lapin closes the connection unless they are
//! UTF-8. One such message would be redelivered forever and stop its queue.

use bytes::{BufMut as _, BytesMut};
use lapin::protocol::basic::parse_properties;

/// The header that replaces unparsable properties. Its value is their wire encoding.
pub(crate) const UNREADABLE: &str = "unreadable-properties";

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
/// Type, channel and payload size.
const PREFIX: usize = 7;
const END: u8 = 0xce;
pub(crate) const HEARTBEAT: [u8; 8] = [8, 0, 0, 0, 0, 0, 0, END];
/// Class, weight and body size precede the properties.
const PROPERTIES: usize = PREFIX + 12;
const BASIC_DELIVER: [u8; 4] = [0, 60, 0, 60];
/// Larger frames are not buffered here. RabbitMQ's default limit is 128 KiB.
const MAX_FRAME: usize = 1 << 20;

/// Repairs the frame at the start of `buffer` and returns its length, or `None` if that takes more bytes.
pub(crate) fn repair_next(buffer: &mut BytesMut) -> Option<usize> {
    let &[kind, _, _, a, b, c, d] = buffer.first_chunk::<PREFIX>()?;
    let length = (u32::from_be_bytes([a, b, c, d]) as usize).saturating_add(PREFIX + 1);
    if kind == HEADER && buffer.len() < PROPERTIES.min(length) {
        return None;
    }
    if !matches!(kind, METHOD | HEADER) || length > MAX_FRAME {
        return Some(length);
    }
    let (_end, frame) = buffer.get_mut(..length)?.split_last_mut()?;
    if kind == METHOD {
        if let Some(key) = routing_key(&mut frame[PREFIX..]) {
            while let Err(error) = std::str::from_utf8(key) {
                key[error.valid_up_to()] = b'?';
            }
        }
    } else if frame.get(PROPERTIES..).is_some_and(|properties| parse_properties(properties).is_err()) {
        let mut repaired = wrap_properties(frame);
        let repaired_length = repaired.len();
        repaired.extend_from_slice(&buffer[length..]);
        *buffer = repaired;
        return Some(repaired_length);
    }
    Some(length)
}

/// The part of a message that a frame carries, in bytes.
pub(crate) enum Content {
    Header { properties: u64, body: u64 },
    Body(u64),
}

/// Describes the frame for which [`repair_next`] has returned `length`.
pub(crate) fn content(buffer: &[u8], length: usize) -> Option<Content> {
    let after = |start: usize| length.saturating_sub(start + 1) as u64;
    match *buffer.first()? {
        HEADER => {
            let body = u64::from_be_bytes(*buffer.get(..PROPERTIES)?.last_chunk()?);
            Some(Content::Header { properties: after(PROPERTIES), body })
        }
        BODY => Some(Content::Body(after(PREFIX))),
        _ => None,
    }
}

/// The last argument of `basic.deliver`, after consumer tag, delivery tag, redelivered flag and exchange.
fn routing_key(method: &mut [u8]) -> Option<&mut [u8]> {
    let tag_length = usize::from(*method.strip_prefix(&BASIC_DELIVER)?.first()?);
    let exchange = BASIC_DELIVER.len() + 1 + tag_length + 9;
    let key = exchange + 1 + usize::from(*method.get(exchange)?);
    method.get_mut(key + 1..)
}

fn wrap_properties(frame: &[u8]) -> BytesMut {
    const HAS_HEADERS: u16 = 1 << 13;
    let (start, original) = frame.split_at(PROPERTIES);
    let mut repaired = BytesMut::from(start);
    repaired.put_u16(HAS_HEADERS);
    repaired.put_u32((1 + UNREADABLE.len() + 5 + original.len()) as u32);
    repaired.put_u8(UNREADABLE.len() as u8);
    repaired.put_slice(UNREADABLE.as_bytes());
    repaired.put_u8(b'x');
    repaired.put_u32(original.len() as u32);
    repaired.put_slice(original);
    let size = (repaired.len() - PREFIX) as u32;
    repaired[3..PREFIX].copy_from_slice(&size.to_be_bytes());
    repaired.put_u8(END);
    repaired
}
