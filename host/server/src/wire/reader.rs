//! Splits a message file into messages: JSON Lines, JSON arrays, or objects that span several lines.
//!
//! Only one message is in memory at a time. This module finds the boundaries; `serde_json` checks the syntax.

use std::{
    fmt,
    io::{self, BufRead as _, BufReader, Read},
    ops::Range,
};

use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::de::IgnoredAny;
use sprag_core::input::{json, text};

use super::{NewMessage, error::ParseError};

/// Leaves room for a 16 MiB body in base64.
const MAX_RECORD: usize = 24 << 20;

/// Where a message starts, counted from 1.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    line: usize,
    /// Its index in an array.
    item: Option<usize>,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.line)?;
        self.item.map_or(Ok(()), |item| write!(f, ", item {item}"))
    }
}

/// Why the rest of a file cannot be split into messages reliably.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{position}: {source}")]
    Io { position: Position, source: io::Error },
    #[error("{position}: not JSON: {}", json::cause(.source))]
    NotJson { position: Position, source: serde_json::Error },
    #[error("line {line}: the array is not closed; is the file truncated?")]
    UnclosedArray { line: usize },
    #[error("{position}: values are nested more than {} deep", json::MAX_VALUES)]
    TooDeep { position: Position },
    #[error("{position}: the message is longer than {} MiB", MAX_RECORD >> 20)]
    TooLong { position: Position },
}

/// One entry of the file. The entries after an invalid one can still be read.
pub struct Record {
    pub position: Position,
    pub size: usize,
    pub message: Result<NewMessage, ParseError>,
}

pub struct MessageReader<'a> {
    input: BufReader<Box<dyn Read + 'a>>,
    /// The current line and, inside an array, the number of items started.
    position: Position,
    previous: u8,
    /// The bytes consumed since the current record began.
    range: Range<usize>,
    /// The whole input, if it is in memory. Otherwise the current record is copied to `buffer`.
    text: Option<&'a [u8]>,
    buffer: Vec<u8>,
}

impl<'a> MessageReader<'a> {
    /// Removes the byte order mark, and converts UTF-16 that has one.
    pub fn new(input: impl Read + 'a) -> Self {
        Self::over(Box::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)), None)
    }

    /// Reads decoded text without copying its records.
    pub fn in_memory(text: &'a str) -> Self {
        Self::over(Box::new(text.as_bytes()), Some(text.as_bytes()))
    }

    fn over(input: Box<dyn Read + 'a>, text: Option<&'a [u8]>) -> Self {
        let input = BufReader::with_capacity(64 << 10, input);
        let position = Position { line: 1, item: None };
        Self { input, position, previous: 0, range: 0..0, text, buffer: Vec::new() }
    }

    fn record(&self) -> &[u8] {
        self.text.map_or(&self.buffer, |text| &text[self.range.clone()])
    }

    /// The next entry, or None at the end.
    pub fn read(&mut self) -> Result<Option<Record>, ReadError> {
        if !self.find_record()? {
            return Ok(None);
        }
        self.position.item = self.position.item.map(|item| item + 1);
        let position = self.position;
        self.scan_record()?;
        let record = self.record().trim_ascii_end();
        let record = record.strip_suffix(b",").unwrap_or(record);
        let decoded = text::decode(record);
        let message = match decoded.as_deref().map(serde_json::from_str) {
            Err(error) => Err(ParseError::NotUtf8(*error)),
            Ok(Ok(raw)) => NewMessage::from_json(raw),
            // Reading on could mistake a nested object for the next message.
            Ok(Err(error)) if position.item.is_some() || record.iter().copied().any(is_newline) => {
                let position = Position { line: position.line + error.line().saturating_sub(1), ..position };
                return Err(ReadError::NotJson { position, source: error });
            }
            Ok(Err(error)) => Err(ParseError::NotJson(error)),
        };
        Ok(Some(Record { position, size: record.len(), message }))
    }

    /// Skips separators and array brackets. Returns false at the end of the input.
    fn find_record(&mut self) -> Result<bool, ReadError> {
        loop {
            self.buffer.clear();
            self.range.start = self.range.end;
            let in_array = self.position.item.is_some();
            let Some(byte) = self.peek()? else {
                let unclosed = ReadError::UnclosedArray { line: self.position.line };
                return if in_array { Err(unclosed) } else { Ok(false) };
            };
            match byte {
                b'[' if !in_array => self.position.item = Some(0),
                b']' if in_array => self.position.item = None,
                b',' if in_array => {}
                // Concatenated files have a byte order mark at each join, and may end with the DOS end-of-file mark.
                0xef | 0xbb | 0xbf | 0x1a => {}
                _ if byte.is_ascii_whitespace() => {}
                _ => return Ok(true),
            }
            self.take(byte)?;
        }
    }

    /// Reads up to the end of an array item, or to the end of the line on which a top-level object closes.
    fn scan_record(&mut self) -> Result<(), ReadError> {
        let Position { line: first_line, item } = self.position;
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut escaped = false;
        while let Some(byte) = self.peek()? {
            let is_outside = depth == 0 && !in_string;
            if is_newline(byte) && (in_string || (is_outside && item.is_none())) {
                break;
            }
            if is_outside && item.is_some() && matches!(byte, b',' | b']') {
                break;
            }
            if is_newline(byte) && item.is_none() && self.position.line == first_line {
                if self.continues_on_next_line()? {
                    continue;
                }
                break;
            }
            match byte {
                _ if escaped => escaped = false,
                b'\\' if in_string => escaped = true,
                b'"' => in_string = !in_string,
                b'{' | b'[' if !in_string && depth == json::MAX_VALUES => {
                    return Err(ReadError::TooDeep { position: self.position });
                }
                b'{' | b'[' if !in_string => depth += 1,
                b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
                _ => {}
            }
            self.take(byte)?;
        }
        Ok(())
    }

    /// Tells the first line of an indented object from a broken line of JSON Lines.
    fn continues_on_next_line(&mut self) -> Result<bool, ReadError> {
        let is_valid_so_far = serde_json::from_slice::<IgnoredAny>(self.record()).is_err_and(|error| error.is_eof());
        while let Some(byte) = self.peek()?.filter(|byte| is_newline(*byte)) {
            self.take(byte)?;
        }
        Ok(is_valid_so_far && self.peek()? != Some(b'{'))
    }

    fn peek(&mut self) -> Result<Option<u8>, ReadError> {
        let buffer = self.input.fill_buf().map_err(|source| ReadError::Io { position: self.position, source })?;
        Ok(buffer.first().copied())
    }

    /// Moves the byte that was peeked into the record.
    fn take(&mut self, byte: u8) -> Result<(), ReadError> {
        if self.range.len() >= MAX_RECORD {
            return Err(ReadError::TooLong { position: self.position });
        }
        self.position.line += usize::from(is_newline(byte) && (self.previous, byte) != (b'\r', b'\n'));
        self.previous = byte;
        self.range.end += 1;
        if self.text.is_none() {
            self.buffer.push(byte);
        }
        self.input.consume(1);
        Ok(())
    }
}

fn is_newline(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry's id, or the position of its error.
    fn read_all(bytes: &[u8]) -> Vec<String> {
        let mut reader = MessageReader::new(bytes);
        let mut entries = Vec::new();
        loop {
            match reader.read() {
                Ok(Some(Record { message: Ok(message), .. })) => entries.extend(message.id),
                Ok(Some(Record { position, .. })) => entries.push(position.to_string()),
                Ok(None) => return entries,
                Err(error) => return [entries, vec![error.to_string()]].concat(),
            }
        }
    }

    #[test]
    fn layouts_give_the_same_messages() {
        for layout in
            ["A\nB", "\r\nA\r\n\r\nB\r\n\x1a", "A\rB", "A,\nB,\n", "[A,B]", "[\n A ,\n B\n]\n", "[A]\n\u{feff}[][B]"]
        {
            for first in [r#"{"id":1,"body":"}],\"\\"}"#, "{\r\n\"id\": 1, \"body\": [\r\n{}\r\n]\r\n}"] {
                let text = layout.replace('A', first).replace('B', r#"{"id":2}"#);
                assert_eq!(read_all(text.as_bytes()), ["1", "2"], "{text}");
            }
        }
    }

    #[test]
    fn a_broken_line_does_not_affect_its_neighbours() {
        for broken in [r#"{"id":9"#, r#"{"id":"9"#, r#"{"body":"#, r#"{"id":9},"body":{}}"#, "{oops", "}", "7"] {
            let text = format!("{{\"id\":1}}\r\n{broken}\r\n\r\n{{\"id\":2}}");
            assert_eq!(read_all(text.as_bytes()), ["1", "line 2", "2"], "{text}");
        }
        assert_eq!(read_all(br#"[{"id":1},null,{"id":2}]"#), ["1", "line 1, item 2", "2"]);
    }

    #[test]
    fn broken_structure_stops_the_reader() {
        assert_eq!(read_all(b"[{\"id\":1},\n"), ["1", "line 2: the array is not closed; is the file truncated?"]);
        assert_eq!(read_all(b"[\n{\n\"id\" 1},\n{\"id\":2}]"), ["line 3, item 1: not JSON: expected `:`"]);
        assert_eq!(read_all(b"{\n\"body\n{\"id\":2}\n}"), ["line 2: not JSON: EOF while parsing a string"]);
    }

    #[test]
    fn utf16_characters_may_span_chunks() {
        for padding in ["", " "] {
            let id = "𝄞".repeat(20_000);
            let text = format!("\u{feff}{padding}{{\"id\":\"{id}\"}}\n");
            let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            assert_eq!(read_all(&bytes), [id]);
        }
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_refused_by_naming_utf8() {
        let bytes: Vec<u8> = "{\"id\":1}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let record = MessageReader::new(&bytes[..]).read().unwrap().unwrap();
        assert_eq!(record.message.unwrap_err().to_string(), "not UTF-8 text; save it as UTF-8");
    }
}
