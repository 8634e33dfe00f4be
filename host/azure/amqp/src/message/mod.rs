//! Encoded messages: where their sections are, and the few of them that a broker reads or writes itself.
//!
//! Start at [`Sections`], which finds the sections and decodes each on request. [`write()`] writes the header and the
//! annotations, which a broker rebuilds for each delivery. [`batch()`] splits a batch into its messages.

mod batch;
mod header;
mod properties;
mod sections;

pub use batch::{BATCH_FORMAT, Batch, batch};
pub use header::Header;
pub use properties::{MessageId, Properties};
pub use sections::{BodyKind, Sections};

use crate::{
    encode,
    performative::descriptors,
    value::{Map, Value},
};

/// Writes a message for a receiver: sections that are given, then the bytes of the bare message as they are. Maps that are empty are left
/// out.
pub fn write(
    out: &mut Vec<u8>,
    header: Option<&Header>,
    delivery_annotations: &Map,
    message_annotations: &Map,
    bare: &[u8],
) {
    if let Some(header) = header {
        header.write(out);
    }
    write_map(out, descriptors::DELIVERY_ANNOTATIONS, delivery_annotations);
    write_map(out, descriptors::MESSAGE_ANNOTATIONS, message_annotations);
    out.extend_from_slice(bare);
}

/// Writes delivery annotations, even if there are none.
pub fn write_delivery_annotations(out: &mut Vec<u8>, annotations: &Map) {
    encode::descriptor(out, descriptors::DELIVERY_ANNOTATIONS);
    encode::map(out, annotations);
}

/// Writes application properties, unless there are none.
pub fn write_application_properties(out: &mut Vec<u8>, properties: &Map) {
    write_map(out, descriptors::APPLICATION_PROPERTIES, properties);
}

/// Writes a body of one data section.
pub fn write_data(out: &mut Vec<u8>, bytes: &[u8]) {
    encode::descriptor(out, descriptors::DATA);
    encode::binary(out, bytes);
}

/// Writes a body of one value.
pub fn write_value(out: &mut Vec<u8>, value: &Value) {
    encode::descriptor(out, descriptors::VALUE);
    encode::value(out, value);
}

/// Writes one sequence of a body; the value has to be a list.
pub fn write_sequence(out: &mut Vec<u8>, list: &Value) {
    encode::descriptor(out, descriptors::SEQUENCE);
    encode::value(out, list);
}

/// Writes a footer, unless it is empty.
pub fn write_footer(out: &mut Vec<u8>, footer: &Map) {
    write_map(out, descriptors::FOOTER, footer);
}

fn write_map(out: &mut Vec<u8>, code: u64, map: &Map) {
    if !map.is_empty() {
        encode::descriptor(out, code);
        encode::map(out, map);
    }
}

#[cfg(test)]
mod tests;
