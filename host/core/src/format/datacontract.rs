//! A `string` or `byte[]` written by .NET's `DataContractSerializer`, as the legacy SDK's `BrokeredMessage` sends it.
//! The default encoding is .NET Binary XML (MC-NBFX): one element that contains text records.

use bytes::Bytes;
use encoding_rs::UTF_16LE;

const NAMESPACE: &[u8] = b"http://schemas.microsoft.com/2003/10/Serialization/";
/// A ShortElement record with its name, then the type and length of the record that holds the namespace.
const BINARY_STARTS: [&[u8]; 2] = [b"\x40\x06string\x08\x33", b"\x40\x0cbase64Binary\x08\x33"];

const END_ELEMENT: u8 = 0x01;
const XMLNS_ATTRIBUTE: u8 = 0x09;
const ZERO: u8 = 0x80;
const ONE: u8 = 0x82;
const FALSE: u8 = 0x84;
const TRUE: u8 = 0x86;
const EMPTY: u8 = 0xa8;
// These have three forms each, with a length of 1, 2 or 4 bytes.
const UTF8: [u8; 3] = [0x98, 0x9a, 0x9c];
const BYTES: [u8; 3] = [0x9e, 0xa0, 0xa2];
const UTF16: [u8; 3] = [0xb6, 0xb8, 0xba];

/// The content, with strings in UTF-8. None if the body is something else, such as a serialized class.
pub(super) fn read(body: &[u8]) -> Option<Result<Bytes, String>> {
    let content = match BINARY_STARTS.iter().find_map(|start| body.strip_prefix(*start)) {
        Some(rest) => read_records(rest.strip_prefix(NAMESPACE)?),
        None => read_xml(body.strip_prefix(b"<string xmlns=\"")?.strip_prefix(NAMESPACE)?.strip_prefix(b"\">")?),
    };
    Some(content.map(Bytes::from).ok_or_else(|| "the DataContract body is truncated or corrupt".into()))
}

fn read_xml(rest: &[u8]) -> Option<Vec<u8>> {
    let escaped = str::from_utf8(rest).ok()?.trim_end().strip_suffix("</string>")?;
    Some(quick_xml::escape::unescape(escaped).ok()?.into_owned().into_bytes())
}

fn read_records(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut content = Vec::new();
    loop {
        match *rest.split_off_first()? {
            END_ELEMENT => return Some(content),
            // A prefix and its namespace.
            XMLNS_ATTRIBUTE => _ = (take_sized(&mut rest, 1)?, take_sized(&mut rest, 1)?),
            record => {
                // The lowest bit of a text record means that it also ends the element.
                read_text(record & !1, &mut rest, &mut content)?;
                if record & 1 == 1 {
                    return Some(content);
                }
            }
        }
    }
}

fn read_text(record: u8, rest: &mut &[u8], content: &mut Vec<u8>) -> Option<()> {
    let width = |forms: [u8; 3]| forms.iter().position(|form| *form == record).map(|index| 1 << index);
    match record {
        ZERO => content.push(b'0'),
        ONE => content.push(b'1'),
        FALSE => content.extend(b"false"),
        TRUE => content.extend(b"true"),
        EMPTY => {}
        _ => match width(UTF8).or(width(BYTES)) {
            Some(width) => content.extend(take_sized(rest, width)?),
            None => {
                let bytes = take_sized(rest, width(UTF16)?)?;
                content.extend(UTF_16LE.decode_without_bom_handling_and_without_replacement(bytes)?.as_bytes());
            }
        },
    }
    Some(())
}

/// Takes bytes that follow their little-endian length.
fn take_sized<'a>(rest: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length = rest.split_off(..width)?.iter().rev().fold(0, |length, byte| length << 8 | usize::from(*byte));
    rest.split_off(..length)
}
