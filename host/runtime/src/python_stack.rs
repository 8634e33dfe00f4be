//! Reads the call stack of a Python handler that was stopped, from its memory. A run pays nothing for this.
//!
//! CPython's `_PyRuntime` starts with the offsets of its structures, for debuggers (PEP 768). The guest controls all of
//! that memory, so every read is checked.

use std::{fmt, iter};

use crate::run_state::RunState;

/// The symbol that has the address of the offsets.
pub(crate) const RUNTIME_SYMBOL: &str = ":_PyRuntime";

/// The upper half of `PY_VERSION_HEX` for CPython 3.14. The table's own layout differs between versions.
const VERSION: usize = 0x030e;
/// As many as Wasmtime keeps of a backtrace.
const SHOWN_FRAMES: usize = 20;
/// Ends the walk of a list that has a cycle.
const MAX_FRAMES: usize = 10_000;
const MAX_NAME_CHARS: usize = 256;
/// The frames of this and higher owners mark a call from C, and have no code.
const OWNED_BY_INTERPRETER: u8 = 3;

/// The positions in `_Py_DebugOffsets`, whose members have 64 bits each.
#[derive(Clone, Copy)]
enum Field {
    Version = 1,
    Interpreters = 5,
    Threads = 9,
    CurrentFrame = 26,
    PreviousFrame = 32,
    Executable = 33,
    Instruction = 34,
    Owner = 36,
    FileName = 40,
    FunctionName = 41,
    LineTable = 43,
    FirstLine = 44,
    Bytecode = 48,
    BytesLength = 75,
    BytesContent = 76,
    TextState = 78,
    TextLength = 79,
    AsciiHeaderSize = 80,
}

struct Frame {
    file: String,
    line: i64,
    function: String,
}

impl fmt::Display for Frame {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A build mounts the project at /0, and its packages at /1 and /2.
        let file = ["/0/", "/1/", "/2/"].iter().find_map(|mount| self.file.strip_prefix(mount));
        write!(formatter, "{}:{} in {}", file.unwrap_or(&self.file), self.line, self.function)
    }
}

struct PythonStack {
    /// The innermost line of the project's own code.
    place: Option<String>,
    backtrace: String,
}

impl RunState {
    /// If the stopped run was in Python code, adds its place to the text of its failure, and its stack to the log.
    pub(crate) fn add_python_place(&self, text: String) -> String {
        let (Some(runtime), Some(snapshot)) = (self.shared.python_runtime, &self.snapshot) else { return text };
        #[expect(unsafe_code, reason = "reads the guest's memory")]
        // SAFETY: the instance can neither run nor be restored while its state is borrowed.
        let memory = unsafe { snapshot.memory.contents() };
        let Some(stack) = read_stack(memory, runtime) else { return text };
        self.sink.record_backtrace(&stack.backtrace);
        match stack.place {
            Some(place) => format!("{text} (at {place})"),
            None => text,
        }
    }
}

/// `None` if no Python code was running, or the memory is not that of CPython 3.14.
fn read_stack(memory: &[u8], runtime: usize) -> Option<PythonStack> {
    let reader = Reader { memory, runtime };
    if reader.offset(Field::Version)? >> 16 != VERSION {
        return None;
    }
    let thread = reader.member(reader.member(runtime, Field::Interpreters)?, Field::Threads)?;
    let current = reader.member(thread, Field::CurrentFrame);
    let addresses = iter::successors(current, |&frame| reader.member(frame, Field::PreviousFrame));
    let addresses = addresses.take_while(|&frame| frame != 0).take(MAX_FRAMES);

    let frames = addresses.clone().take(SHOWN_FRAMES).filter_map(|frame| reader.frame(frame));
    let lines: Vec<_> = frames.map(|frame| format!("at {frame}")).collect();
    if lines.is_empty() {
        return None;
    }
    let is_own = |file: String| file.starts_with("/0/") && !file.starts_with("/0/sprag/");
    let own = addresses.clone().find(|&frame| reader.file(frame).is_some_and(is_own));
    Some(PythonStack {
        place: own.and_then(|frame| reader.frame(frame)).map(|frame| frame.to_string()),
        backtrace: format!("Python backtrace:\n{}", lines.join("\n")),
    })
}

struct Reader<'a> {
    memory: &'a [u8],
    runtime: usize,
}

impl Reader<'_> {
    fn word(&self, address: usize) -> Option<usize> {
        Some(u32::from_le_bytes(*self.memory.get(address..)?.first_chunk()?) as usize)
    }

    fn offset(&self, field: Field) -> Option<usize> {
        self.word(self.runtime + field as usize * size_of::<u64>())
    }

    fn member(&self, object: usize, field: Field) -> Option<usize> {
        self.word(object + self.offset(field)?)
    }

    fn code(&self, frame: usize) -> Option<usize> {
        let owner = *self.memory.get(frame + self.offset(Field::Owner)?)?;
        // The lowest two bits of a reference are flags.
        Some(self.member(frame, Field::Executable)? & !3).filter(|_| owner < OWNED_BY_INTERPRETER)
    }

    fn file(&self, frame: usize) -> Option<String> {
        self.text(self.member(self.code(frame)?, Field::FileName)?)
    }

    fn frame(&self, frame: usize) -> Option<Frame> {
        let code = self.code(frame)?;
        let position = self.member(frame, Field::Instruction)?.checked_sub(code + self.offset(Field::Bytecode)?)?;
        let table = self.member(code, Field::LineTable)?;
        let content = self.memory.get(table + self.offset(Field::BytesContent)?..)?;
        let table = content.get(..self.member(table, Field::BytesLength)?)?;
        let first_line = i64::try_from(self.member(code, Field::FirstLine)?).ok()?;
        Some(Frame {
            file: self.file(frame)?,
            line: first_line + count_lines(table, position / 2)?,
            function: self.text(self.member(code, Field::FunctionName)?)?,
        })
    }

    /// A compact `str` has 1, 2 or 4 bytes per character. Unless it is ASCII, its header has two more words.
    fn text(&self, object: usize) -> Option<String> {
        let state = self.member(object, Field::TextState)?;
        let width = (state >> 2) & 7;
        let is_ascii = state & (1 << 6) != 0;
        if !matches!(width, 1 | 2 | 4) {
            return None;
        }
        let start = object + self.offset(Field::AsciiHeaderSize)? + if is_ascii { 0 } else { 8 };
        let length = self.member(object, Field::TextLength)?.min(MAX_NAME_CHARS);
        let units = self.memory.get(start..start + length * width)?.chunks(width);
        units.map(|unit| char::from_u32(unit.iter().rfold(0, |code, &byte| (code << 8) | u32::from(byte)))).collect()
    }
}

/// The distance of an instruction's line from the first line of its code, by CPython's location table.
fn count_lines(table: &[u8], instruction: usize) -> Option<i64> {
    let mut lines = 0;
    let mut end = 0;
    // Only the first byte of an entry has its highest bit set.
    for entry in table.chunk_by(|_, next| next & 0x80 == 0) {
        let (head, rest) = entry.split_first()?;
        lines += match (head >> 3) & 15 {
            form @ 10..=12 => i64::from(form - 10),
            13 | 14 => read_signed(rest)?,
            _ => 0,
        };
        end += usize::from(head & 7) + 1;
        if instruction < end {
            return Some(lines);
        }
    }
    None
}

/// A number has six bits per byte, the lowest first. The seventh bit continues it, and its lowest bit is the sign.
fn read_signed(bytes: &[u8]) -> Option<i64> {
    let last = bytes.iter().take(5).position(|byte| byte & 0x40 == 0)?;
    let value = bytes[..=last].iter().rfold(0, |value, byte| (value << 6) | i64::from(byte & 0x3f));
    Some(if value & 1 == 0 { value >> 1 } else { -(value >> 1) })
}
