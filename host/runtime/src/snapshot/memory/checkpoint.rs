//! Saves the state of a memory that is in use, and returns to it. A checkpoint holds only what differs from the image.

use std::{io, ops::Range, sync::atomic::Ordering::Relaxed};

use super::{BLOCK, GuestMemory, Image, LINE, apply_lines, encode_line};
use crate::snapshot::faults::PageFaults;

/// One scan reports at most 500 ranges, which this many bytes cannot exceed.
const SCAN_CHUNK: usize = 512 * BLOCK;
const ZEROS: &[u8] = &[0; BLOCK];

pub(super) struct Checkpoint {
    size: usize,
    /// In ascending order. `bytes` has their contents.
    ranges: Vec<Range<usize>>,
    bytes: Vec<u8>,
    /// The differences that compaction has taken out of `ranges`.
    lines: Vec<u32>,
    /// The result of the latest scan.
    modified: Vec<Range<usize>>,
}

impl Checkpoint {
    /// Replaces the copies of the image's blocks with their differences, unless that would save too little.
    pub(super) fn compact(&mut self, image: &Image) {
        let original = image.contents();
        let offsets = self.ranges.iter().flat_map(|range| range.clone().step_by(LINE));
        let mut lines = Vec::new();
        let mut encoded = 0;
        for (offset, line) in offsets.take_while(|offset| *offset < image.size).zip(self.bytes.chunks(LINE)) {
            if *line != original[offset..offset + LINE] {
                encode_line(&mut lines, offset, line, &original[offset..offset + LINE]);
            }
            encoded += LINE;
        }
        if encoded == 0 || size_of_val(lines.as_slice()) > encoded / 2 {
            return;
        }
        lines.shrink_to_fit();
        self.lines = lines;
        self.bytes = self.bytes.split_off(encoded);
        self.ranges.retain_mut(|range| {
            range.start = range.start.max(image.size);
            range.start < range.end
        });
    }
}

impl GuestMemory {
    /// Saves the size and the contents for [`Self::roll_back`].
    ///
    /// # Safety
    /// The instance must not be running.
    pub(crate) unsafe fn save_checkpoint(&self) {
        // SAFETY: the caller rules out writes.
        let contents = unsafe { self.contents() };
        let ranges = self.find_modified(contents);
        let mut bytes = Vec::with_capacity(ranges.iter().map(ExactSizeIterator::len).sum());
        for range in &ranges {
            bytes.extend_from_slice(&contents[range.clone()]);
        }
        let modified = ranges.clone();
        *self.checkpoint.lock() = Some(Checkpoint { size: contents.len(), ranges, bytes, lines: Vec::new(), modified });
    }

    pub(crate) fn discard_checkpoint(&self) {
        *self.checkpoint.lock() = None;
    }

    /// Returns to the checkpoint, which stays valid, and returns its size. `faults` must cover all writes since it was
    /// saved or last rolled back to.
    ///
    /// # Safety
    /// As for [`Self::restore`], but the next call must be the function that loads the globals.
    pub(crate) unsafe fn roll_back(&self, faults: PageFaults) -> io::Result<usize> {
        let mut checkpoint = self.checkpoint.lock();
        let checkpoint = checkpoint.as_mut().ok_or_else(|| io::Error::other("the memory has no checkpoint"))?;
        // SAFETY: the caller gives the same guarantees.
        unsafe { self.shrink(checkpoint.size) }.inspect_err(|_| self.is_damaged.store(true, Relaxed))?;
        // SAFETY: this many bytes are writable, and the caller rules out other access.
        let contents: &mut [u8] = unsafe { std::slice::from_raw_parts_mut(self.mapping().at(0), checkpoint.size) };
        if faults == PageFaults::Possible || !sprag_platform::current().finds_modified_pages() {
            checkpoint.modified = self.find_modified(contents);
        }
        let mut saved = checkpoint.ranges.iter().peekable();
        for offset in checkpoint.modified.iter().flat_map(|range| range.clone().step_by(BLOCK)) {
            while saved.next_if(|range| range.end <= offset).is_some() {}
            if !saved.peek().is_some_and(|range| range.contains(&offset)) {
                contents[offset..offset + BLOCK].copy_from_slice(self.initial_block(offset));
            }
        }
        let mut bytes = checkpoint.bytes.as_slice();
        for range in &checkpoint.ranges {
            let (copy, rest) = bytes.split_at(range.len());
            contents[range.clone()].copy_from_slice(copy);
            bytes = rest;
        }
        // SAFETY: the lines are from this memory, and `contents` is not used again.
        unsafe { apply_lines(self.mapping(), &checkpoint.lines) };
        Ok(checkpoint.size)
    }

    /// The block as a new instance would read it.
    fn initial_block(&self, offset: usize) -> &[u8] {
        self.image.contents().get(offset..offset + BLOCK).unwrap_or(ZEROS)
    }

    /// Ascending ranges that include every block that differs from [`Self::initial_block`].
    fn find_modified(&self, contents: &[u8]) -> Vec<Range<usize>> {
        let platform = sprag_platform::current();
        if !platform.finds_modified_pages() {
            let blocks = (0..contents.len()).step_by(BLOCK).map(|offset| offset..offset + BLOCK);
            return blocks.filter(|block| contents[block.clone()] != *self.initial_block(block.start)).collect();
        }
        let base = self.mapping().base;
        if let Some(ranges) = platform.modified_ranges(base, contents.len()) {
            return ranges;
        }
        let mut ranges = Vec::new();
        for start in (0..contents.len()).step_by(SCAN_CHUNK) {
            let length = SCAN_CHUNK.min(contents.len() - start);
            match platform.modified_ranges(base + start, length) {
                Some(found) => ranges.extend(found.into_iter().map(|range| start + range.start..start + range.end)),
                None => ranges.push(start..start + length),
            }
        }
        ranges
    }
}
