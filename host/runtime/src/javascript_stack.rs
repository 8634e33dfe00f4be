//! Finds the place in the source where a JavaScript handler was stopped, from its memory. A run pays nothing for this.
//!
//! The addresses and offsets are those of the SpiderMonkey in the build's componentize-js. A component has the section
//! of its engine's layout, so an upgrade that moves them needs a new section name. The guest controls all of that
//! memory, so every read is checked.

use std::{cell::Cell, fmt, iter, sync::Arc};

use serde::Deserialize;
use wasm_encoder::{ComponentSection as _, CustomSection};

use crate::snapshot::{
    LINES_SECTION,
    binary::{custom_section, sections},
    memory::GuestMemory,
};

const SHOWN_FRAMES: usize = 20;
const SHOWN_WAITS: usize = 5;
/// Ends the walk of a list that has a cycle.
const MAX_FRAMES: usize = 100_000;
const MAX_NAME_BYTES: usize = 256;
const MAX_PATH_BYTES: usize = 1024;
/// The source notes of all frames together. Further frames have the first line of their function.
const MAX_NOTE_BYTES: usize = 64 << 20;

/// `context` and `rejectedPromises` in the build's `engine-state.mjs`, which keeps two functions on that set.
const CONTEXT: usize = 2_384_796;
const ROOT: usize = 2_391_292;
const ROOT_BUNDLE_FUNCTION: usize = 104;
/// The classes of generators, async generators and running async functions.
const GENERATOR_CLASSES: [usize; 3] = [2_212_016, 2_192_624, 2_192_648];
/// The garbage collector allocates objects in aligned chunks of this size.
const CHUNK_BYTES: usize = 1 << 20;
const CHUNK_RUNTIME: usize = 4;
const CONTEXT_RUNTIME: usize = 108;
const CONTEXT_ACTIVATION: usize = 132;
const ACTIVATION_PREVIOUS: usize = 8;
const ACTIVATION_INSTRUCTION: usize = 64;
const ACTIVATION_FRAME: usize = 68;
const FRAME_SCRIPT: usize = 8;
const FRAME_CALLER: usize = 28;
const FRAME_CALLER_INSTRUCTION: usize = 32;
const OBJECT_SLOTS: usize = 8;
const GENERATOR_FUNCTION: usize = 16;
const GENERATOR_RESUME_INDEX: usize = 48;
const FUNCTION_SCRIPT: usize = 32;
const FUNCTION_NAME: usize = 40;
const SCRIPT_FUNCTION: usize = 8;
const SCRIPT_SOURCE: usize = 12;
const SCRIPT_LINE: usize = 32;
const SCRIPT_SHARED_DATA: usize = 52;
const SHARED_DATA_CONTENT: usize = 8;
/// `ImmutableScriptData` starts with the offset of its resume offsets. The source notes follow the bytecode.
const DATA_CODE_LENGTH: usize = 4;
const DATA_CODE: usize = 33;
/// A value's tag follows its payload.
const INTEGER_TAG: usize = 0xffff_ff81;
const STRING_TAG: usize = 0xffff_ff86;
const INLINE_STRING: usize = 0x40;
const LATIN1_STRING: usize = 0x400;

/// Adds the build's table from the lines of the bundle to those of its sources.
pub fn add_source_lines(component: &mut Vec<u8>, table: &[u8]) {
    CustomSection { name: LINES_SECTION.into(), data: table.into() }.append_to_component(component);
}

pub(crate) fn find_source_lines(component: &[u8]) -> wasmtime::Result<Option<Arc<[u8]>>> {
    Ok(sections(component)?
        .into_iter()
        .find_map(|(id, section)| custom_section(LINES_SECTION, id, section))
        .map(Arc::from))
}

/// The build's `source-lines.mjs` describes this format.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SourceLines<'a> {
    files: Vec<String>,
    is_own: Vec<bool>,
    lines: &'a str,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Frame {
    file: String,
    line: usize,
    function: Option<String>,
    is_own: bool,
}

impl fmt::Display for Frame {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.file, self.line)?;
        self.function.as_ref().map_or(Ok(()), |function| write!(formatter, " in {function}"))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Place {
    /// Such as `at handler.js:7 in total`.
    pub(crate) summary: String,
    pub(crate) backtrace: String,
}

/// The interpreter of one instance.
pub(crate) struct Interpreter {
    pub(crate) memory: Arc<GuestMemory>,
    pub(crate) source_lines: Arc<[u8]>,
}

impl fmt::Debug for Interpreter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Interpreter").finish_non_exhaustive()
    }
}

impl Interpreter {
    /// The running code of the project. Without any, its suspended functions, or else the handler's function.
    ///
    /// The instance's state must own this value.
    pub(crate) fn find_place(&self) -> Option<Place> {
        #[expect(unsafe_code, reason = "reads the guest's memory")]
        // SAFETY: the instance can neither run nor be restored while its state is borrowed.
        let memory = Memory(unsafe { self.memory.contents() });
        let root = memory.word(ROOT)?;
        let bundle = memory.follow(root, &[ROOT_BUNDLE_FUNCTION, FUNCTION_SCRIPT, SCRIPT_SOURCE])?;
        let table = serde_json::from_slice(&self.source_lines).ok()?;
        let reader = Reader { memory, bundle, table, note_bytes_left: Cell::new(MAX_NOTE_BYTES) };

        let running: Vec<_> = reader.running_frames().take(SHOWN_FRAMES).collect();
        let mut lines: Vec<_> = running.iter().map(|frame| format!("at {frame}")).collect();
        let summary = match reader.running_frames().find(|frame| frame.is_own) {
            Some(frame) => format!("at {frame}"),
            None => {
                let suspended = reader.suspended_frames();
                lines.extend(suspended.iter().take(SHOWN_FRAMES).map(|frame| format!("waiting at {frame}")));
                let entry = memory.follow(root, &[OBJECT_SLOTS, 0, FUNCTION_SCRIPT]);
                let entry = || Some(format!("started at {}", reader.frame(entry?, None)?));
                summarize_waits(&suspended).or_else(entry).or_else(|| lines.first().cloned())?
            }
        };
        if lines.is_empty() {
            lines.push(summary.clone());
        }
        Some(Place { summary, backtrace: format!("JavaScript backtrace:\n{}", lines.join("\n")) })
    }
}

fn summarize_waits(frames: &[Frame]) -> Option<String> {
    let mut places: Vec<_> = frames.iter().filter(|frame| frame.is_own).map(Frame::to_string).collect();
    if places.len() > SHOWN_WAITS {
        let others = places.split_off(SHOWN_WAITS).len();
        places.push(format!("and {others} more"));
    }
    (!places.is_empty()).then(|| format!("waiting at {}", places.join(", ")))
}

#[derive(Clone, Copy)]
struct Memory<'a>(&'a [u8]);

impl Memory<'_> {
    fn word(self, address: usize) -> Option<usize> {
        Some(u32::from_le_bytes(*self.0.get(address..)?.first_chunk()?) as usize)
    }

    /// Reads the pointer at each offset from the previous one. `None` if one is null.
    fn follow(self, start: usize, offsets: &[usize]) -> Option<usize> {
        offsets.iter().try_fold(start, |address, offset| self.word(address + offset).filter(|&next| next != 0))
    }

    fn value(self, address: usize, tag: usize) -> Option<usize> {
        self.word(address).filter(|_| self.word(address + 4) == Some(tag))
    }

    fn text(self, string: usize) -> Option<String> {
        let flags = self.word(string)?;
        let start = if flags & INLINE_STRING == 0 { self.word(string + 8)? } else { string + 8 };
        let width = if flags & LATIN1_STRING == 0 { 2 } else { 1 };
        let bytes = self.0.get(start..start + (self.word(string + 4)? * width).min(MAX_NAME_BYTES))?;
        let units = bytes.chunks(width).map(|unit| unit.iter().rfold(0, |code, &byte| (code << 8) | u16::from(byte)));
        char::decode_utf16(units).collect::<Result<_, _>>().ok()
    }
}

struct Reader<'a> {
    memory: Memory<'a>,
    /// The source object of the bundle. Built-in and evaluated functions have others.
    bundle: usize,
    table: SourceLines<'a>,
    note_bytes_left: Cell<usize>,
}

impl Reader<'_> {
    /// Innermost first. Each call from native code starts another activation.
    fn running_frames(&self) -> impl Iterator<Item = Frame> {
        let memory = self.memory;
        let innermost = memory.follow(CONTEXT, &[0, CONTEXT_ACTIVATION]);
        let activations = iter::successors(innermost, move |&inner| memory.follow(inner, &[ACTIVATION_PREVIOUS]));
        let position = move |owner, frame, instruction| memory.follow(owner, &[frame]).zip(memory.word(instruction));
        let positions = activations.take(MAX_FRAMES).flat_map(move |activation| {
            let first = position(activation, ACTIVATION_FRAME, activation + ACTIVATION_INSTRUCTION);
            iter::successors(first, move |&(frame, _)| position(frame, FRAME_CALLER, frame + FRAME_CALLER_INSTRUCTION))
        });
        positions.take(MAX_FRAMES).filter_map(move |(frame, instruction)| {
            let script = memory.follow(frame, &[FRAME_SCRIPT])?;
            self.frame(script, instruction.checked_sub(self.data(script)? + DATA_CODE))
        })
    }

    /// In the order of the source. Nothing refers to a function that awaits a lost promise, so this scans the heap.
    fn suspended_frames(&self) -> Vec<Frame> {
        let memory = self.memory;
        let runtime = memory.follow(CONTEXT, &[0, CONTEXT_RUNTIME]);
        let chunks = (0..memory.0.len()).step_by(CHUNK_BYTES);
        let chunks = chunks.filter(|chunk| memory.word(chunk + CHUNK_RUNTIME) == runtime);
        let cells = chunks.flat_map(|chunk| (chunk..chunk + CHUNK_BYTES).step_by(8));
        // An object starts with its shape, that with its base shape, and that with the class.
        let generators =
            cells.filter(|&cell| memory.follow(cell, &[0, 0, 0]).is_some_and(|it| GENERATOR_CLASSES.contains(&it)));
        let frames = generators.filter_map(|generator| self.suspended_frame(generator));
        let mut frames: Vec<_> = frames.take(MAX_FRAMES).collect();
        frames.sort();
        frames.dedup();
        frames
    }

    /// `None` for a generator that is running or has finished.
    fn suspended_frame(&self, generator: usize) -> Option<Frame> {
        let memory = self.memory;
        let script = memory.follow(generator, &[GENERATOR_FUNCTION, FUNCTION_SCRIPT])?;
        let index = memory.value(generator + GENERATOR_RESUME_INDEX, INTEGER_TAG)?;
        let data = self.data(script)?;
        self.frame(script, Some(memory.word(data + memory.word(data)? + index * 4)?))
    }

    fn data(&self, script: usize) -> Option<usize> {
        self.memory.follow(script, &[SCRIPT_SHARED_DATA, SHARED_DATA_CONTENT])
    }

    /// Without an offset in the bytecode, the frame has the function's first line.
    fn frame(&self, script: usize, offset: Option<usize>) -> Option<Frame> {
        const FILE_DIGITS: usize = 4;
        const WIDTH: usize = 9;
        self.memory.word(script + SCRIPT_SOURCE).filter(|&source| source == self.bundle)?;
        let distance = offset.and_then(|offset| self.count_lines(script, offset)).unwrap_or(0);
        let index = (self.memory.word(script + SCRIPT_LINE)? + distance).checked_sub(1)?;
        let (file, line) = self.table.lines.get(index * WIDTH..(index + 1) * WIDTH)?.split_at_checked(FILE_DIGITS)?;
        let [file, line] = [file, line].map(|digits| usize::from_str_radix(digits.trim_start(), 36).ok());
        Some(Frame {
            line: line.filter(|&line| line > 0)?,
            file: self.table.files.get(file?).filter(|path| path.len() <= MAX_PATH_BYTES)?.clone(),
            is_own: *self.table.is_own.get(file?)?,
            function: self.function_name(script),
        })
    }

    /// The engine's name for an anonymous function in `total` is `total/<`, or `total/sum<` if it is a part of `sum`.
    fn function_name(&self, script: usize) -> Option<String> {
        let function = self.memory.follow(script, &[SCRIPT_FUNCTION])?;
        let name = self.memory.text(self.memory.value(function + FUNCTION_NAME, STRING_TAG)?)?;
        name.split('/').rfind(|part| !part.is_empty() && !part.ends_with('<')).map(str::to_owned)
    }

    /// The distance of an instruction's line from the first line of its script, by the script's source notes.
    fn count_lines(&self, script: usize, offset: usize) -> Option<usize> {
        const END: u8 = 0x80;
        let data = self.data(script)?;
        let length = self.memory.word(data + DATA_CODE_LENGTH).filter(|&length| offset < length)?;
        let notes = self.memory.0.get(data + DATA_CODE + length..data + self.memory.word(data)?)?;
        self.note_bytes_left.set(self.note_bytes_left.get().checked_sub(notes.len())?);
        let mut notes = notes.iter().copied();
        let mut position = 0;
        let mut lines = 0;
        while let Some(note) = notes.next().filter(|&note| note != END) {
            // A note has a type and a distance of four bits each, or only a distance of seven bits.
            position += usize::from(note & if note > END { 0x7f } else { 0x0f });
            if position > offset {
                break;
            }
            let kind = note >> 4;
            match kind {
                1 | 2 => lines += 1,
                3 | 4 => lines = read_operand(&mut notes)?,
                _ => {}
            }
            let has_column = matches!(kind, 0 | 2 | 4);
            if has_column {
                read_operand(&mut notes)?;
            }
        }
        Some(lines)
    }
}

/// One byte, or four if its highest bit is set.
fn read_operand(notes: &mut impl Iterator<Item = u8>) -> Option<usize> {
    let first = notes.next()?;
    let rest = notes.take(if first < 0x80 { 0 } else { 3 });
    Some(rest.fold(usize::from(first & 0x7f), |value, byte| (value << 8) | usize::from(byte)))
}
