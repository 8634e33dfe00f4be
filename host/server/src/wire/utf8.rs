//! Converts a text stream to UTF-8 while it is read.

use std::io::{self, Cursor, Read};

use sprag_core::input::text::{Encoding, decode_utf16_prefix};

const CHUNK: u64 = 64 << 10;

/// Removes the byte order mark and converts UTF-16. Other input is passed through without validation.
pub(super) fn reader<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    input.by_ref().take(4).read_to_end(&mut start)?;
    let (encoding, bom) = Encoding::detect(&start).map_err(io::Error::other)?;
    let input = Cursor::new(start.split_off(bom)).chain(input);
    Ok(match encoding {
        Encoding::Utf8 => Box::new(input),
        Encoding::Utf16 { big_endian } => {
            Box::new(Utf16Reader { input, big_endian, encoded: Vec::new(), decoded: Cursor::default() })
        }
    })
}

struct Utf16Reader<R> {
    input: R,
    big_endian: bool,
    /// Between reads, this holds a character that the end of a chunk has split.
    encoded: Vec<u8>,
    decoded: Cursor<String>,
}

impl<R: Read> Read for Utf16Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.position() == self.decoded.get_ref().len() as u64 {
            self.input.by_ref().take(CHUNK).read_to_end(&mut self.encoded)?;
            let (text, used) = decode_utf16_prefix(&self.encoded, self.big_endian);
            if used == 0 && !self.encoded.is_empty() {
                return Err(io::Error::other("not valid UTF-16; save the file as UTF-8"));
            }
            self.encoded.drain(..used);
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(buffer)
    }
}
