//! Linear memories that are copy-on-write mappings of a snapshot, and can be restored to it.

#![expect(unsafe_code, reason = "Wasmtime's interface for host-provided memory is unsafe")]

mod checkpoint;
mod expected_writes;
mod lines;
mod saved;

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    ptr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use rustix::mm::{self, MapFlags, MprotectFlags, ProtFlags};
use tokio::sync::{Semaphore, SemaphorePermit};
use wasmtime::{LinearMemory, MemoryCreator, MemoryType};

pub(crate) use self::saved::{SavedMemories, SavedMemory};
use self::{
    checkpoint::{Checkpoint, initial_block},
    expected_writes::ExpectedWrites,
    lines::{BLOCK, LINE, apply_lines, encode_line},
};
use super::{Data, Split, binary::WASM_PAGE, faults::PageFaults};
use crate::{
    budget::BUDGET,
    gauge::{IMAGE_BYTES, Usage},
};

/// All that a 32-bit guest can address. With the guard after it, compiled code needs no bounds checks.
pub(crate) const RESERVATION: usize = 4 << 30;
pub(crate) const GUARD: usize = 32 << 20;
/// Of a smaller reservation, whose code checks its bounds.
pub(crate) const SMALL_GUARD: usize = 64 << 10;
/// Bounds the memories of dropped instances that all handlers keep for their next new instances.
static IDLE_SLOTS: Semaphore = Semaphore::const_new(64);
/// How much of a memory's growth is zeroed and stays resident, which saves the next run its page faults.
const MAX_RESIDENT_GROWTH: usize = 1 << 20;
/// A dropped instance's memory keeps its modified pages up to this size.
const MAX_RECYCLED: usize = 4 << 20;
/// An overwritten page still counts as modified, so one large message would slow all later restores. A memory therefore
/// returns its pages to the kernel whenever its restores have copied this much.
const DISCARD_INTERVAL: usize = 1 << 30;

/// Address space, inaccessible until parts of it are mapped, with a guard on both sides.
struct Mapping {
    base: usize,
    capacity: usize,
    guard: usize,
    /// The bytes that have been copied from the image since the last discard.
    copied: AtomicUsize,
}

impl Mapping {
    fn new(file: &File, size: usize, capacity: usize, protection: ProtFlags) -> io::Result<Self> {
        assert!(size <= capacity && capacity <= RESERVATION);
        let guard = if capacity == RESERVATION { GUARD } else { SMALL_GUARD };
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { mm::mmap_anonymous(ptr::null_mut(), capacity + 2 * guard, ProtFlags::empty(), flags)? };
        let mapping = Self { base: start.expose_provenance() + guard, capacity, guard, copied: AtomicUsize::new(0) };
        // SAFETY: this replaces a part of the reservation that was just made.
        unsafe { mm::mmap(mapping.at(0), size, protection, flags | MapFlags::FIXED, file, 0)? };
        Ok(mapping)
    }

    fn at<T>(&self, offset: usize) -> *mut T {
        ptr::with_exposed_provenance_mut(self.base + offset)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let start = ptr::with_exposed_provenance_mut(self.base - self.guard);
        // SAFETY: this is the range that `new` reserved, and nothing refers to it any more.
        if let Err(error) = unsafe { mm::munmap(start, self.capacity + 2 * self.guard) } {
            tracing::warn!("cannot unmap guest memory: {error}");
        }
    }
}

/// The system refused the address space for an instance.
#[derive(Debug, thiserror::Error)]
#[error("cannot map the memory of an instance: {0}")]
pub(crate) struct NoMemory(io::Error);

/// The initial memory of one handler. It never changes.
pub(crate) struct Image {
    pub(crate) size: usize,
    pub(crate) declared_size: usize,
    pub(crate) has_start: bool,
    pub(crate) globals_size: usize,
    file: File,
    original: Mapping,
    /// The offsets of the blocks in which `original` differs from the file. Each instance gets a copy of them.
    private_blocks: Vec<usize>,
    expected_writes: ExpectedWrites,
    /// Restored mappings, whose pages are already resident.
    idle: Mutex<Vec<(Mapping, SemaphorePermit<'static>)>>,
    _usage: Usage,
}

impl Image {
    pub(crate) fn new(split: &Split<'_>) -> io::Result<Arc<Self>> {
        let size = split.data.size;
        let (file, _usage) = write_file(&split.data, size)?;
        let original = Mapping::new(&file, size, size, ProtFlags::READ)?;
        let Split { declared_size, has_start, globals_size, .. } = *split;
        let private_blocks = Vec::new();
        Ok(Arc::new(Self {
            size,
            declared_size,
            has_start,
            globals_size,
            file,
            original,
            private_blocks,
            expected_writes: ExpectedWrites::default(),
            idle: Mutex::default(),
            _usage,
        }))
    }

    /// An image of an instance's memory. That may hold secrets, so its changes are never written to a file on a disk.
    pub(crate) fn with_contents(&self, memory: &[u8]) -> io::Result<Arc<Self>> {
        assert!(self.private_blocks.is_empty() && memory.len() >= self.size);
        let size = memory.len();
        let is_file_safe = sprag_platform::current().has_memory_files();
        let public = self.contents();
        let (file, _usage) = write_file(&Data::from_memory(if is_file_safe { memory } else { public }), size)?;
        let original = Mapping::new(&file, size, size, ProtFlags::READ | ProtFlags::WRITE)?;
        let mut private_blocks = Vec::new();
        if !is_file_safe {
            // SAFETY: the mapping has this size, and nothing else refers to it yet.
            let contents: &mut [u8] = unsafe { std::slice::from_raw_parts_mut(original.at(0), size) };
            for (index, (block, wanted)) in contents.chunks_mut(BLOCK).zip(memory.chunks(BLOCK)).enumerate() {
                if *block != *wanted {
                    block.copy_from_slice(wanted);
                    private_blocks.push(index * BLOCK);
                }
            }
        }
        // SAFETY: the range is that of the mapping, which is no longer borrowed.
        unsafe { mm::mprotect(original.at(0), size, MprotectFlags::READ)? };
        let expected_writes = ExpectedWrites::default();
        let idle = Mutex::default();
        Ok(Arc::new(Self { size, file, original, private_blocks, expected_writes, idle, _usage, ..*self }))
    }

    fn contents(&self) -> &[u8] {
        // SAFETY: the mapping has this size, and is read-only.
        unsafe { std::slice::from_raw_parts(self.original.at(0), self.size) }
    }

    pub(crate) fn release_idle(&self) {
        self.idle.lock().clear();
    }

    fn map(&self, capacity: usize) -> io::Result<Mapping> {
        let mapping = Mapping::new(&self.file, self.size, capacity, ProtFlags::READ | ProtFlags::WRITE)?;
        // SAFETY: the mapping is new, and the ranges come from a mapping of this image.
        unsafe {
            self.copy_private_blocks(&mapping);
            self.copy_ranges(&mapping, &self.expected_writes.for_new_instance());
        }
        Ok(mapping)
    }

    /// # Safety
    /// As for [`Self::copy_private_blocks`]. The ranges must lie within the image.
    unsafe fn copy_ranges(&self, mapping: &Mapping, ranges: &[Range<usize>]) {
        for range in ranges {
            // SAFETY: both mappings cover the image's size.
            unsafe {
                ptr::copy_nonoverlapping::<u8>(self.original.at(range.start), mapping.at(range.start), range.len())
            };
        }
        mapping.copied.fetch_add(ranges.iter().map(ExactSizeIterator::len).sum(), Relaxed);
    }

    /// # Safety
    /// `mapping` must be a writable mapping of this image's file, and not in use.
    unsafe fn copy_private_blocks(&self, mapping: &Mapping) {
        for &offset in &self.private_blocks {
            // SAFETY: the block lies within the image's size, which both mappings cover.
            unsafe { ptr::copy_nonoverlapping::<u8>(self.original.at(offset), mapping.at(offset), BLOCK) };
        }
    }

    /// Awaits `instantiation`, and gives the instance that it creates a copy of this image as its memory.
    ///
    /// `max_growth` saves address space, and needs code that checks its bounds.
    pub(crate) async fn instantiate<T>(
        self: &Arc<Self>,
        max_growth: Option<usize>,
        instantiation: impl Future<Output = wasmtime::Result<T>>,
    ) -> wasmtime::Result<(T, Arc<GuestMemory>)> {
        let wanted = max_growth.map_or(RESERVATION, |growth| self.size.saturating_add(growth));
        let capacity = wanted.min(RESERVATION).next_multiple_of(WASM_PAGE);
        let idle = self.idle.lock().pop().map(|(mapping, _slot)| mapping);
        let idle = idle.filter(|mapping| mapping.capacity == capacity);
        let mapping = idle.map_or_else(|| self.map(capacity), Ok).map_err(NoMemory)?;
        let memory = Arc::new(GuestMemory {
            image: self.clone(),
            mapping: Some(mapping),
            size: self.size.into(),
            modified: Mutex::default(),
            checkpoint: Mutex::default(),
            is_damaged: false.into(),
        });
        Ok((NEXT_MEMORY.scope(Mutex::new(Some(memory.clone())), instantiation).await?, memory))
    }
}

fn write_file(data: &Data<'_>, size: usize) -> io::Result<(File, Usage)> {
    let file = sprag_platform::current().anonymous_file()?;
    file.set_len(size as u64)?;
    for (offset, bytes) in &data.segments {
        file.write_all_at(bytes, *offset as u64)?;
    }
    Ok((file, IMAGE_BYTES.add(data.segments.iter().map(|(_, bytes)| bytes.len()).sum())))
}

/// The memory of one instance.
pub(crate) struct GuestMemory {
    image: Arc<Image>,
    mapping: Option<Mapping>,
    size: AtomicUsize,
    /// The image's modified ranges, as of the latest scan by a restore or a checkpoint.
    modified: Mutex<Option<Vec<Range<usize>>>>,
    checkpoint: Mutex<Option<Checkpoint>>,
    /// A restore failed halfway, so the protection of the pages is unknown.
    is_damaged: AtomicBool,
}

impl GuestMemory {
    fn mapping(&self) -> &Mapping {
        self.mapping.as_ref().expect("the mapping is taken only on drop")
    }

    /// # Safety
    /// The instance must not run, and the memory must not be restored, while the result is in use.
    pub(crate) unsafe fn contents(&self) -> &[u8] {
        // SAFETY: `size` bytes are readable, and the caller rules out writes.
        unsafe { std::slice::from_raw_parts(self.mapping().at(0), self.size.load(Relaxed)) }
    }

    /// Keeps only the differences from the image, and returns the modified pages to the kernel. An interpreter changes
    /// a few bytes in most of them. `None` if that would save too little.
    ///
    /// `may_scan` allows a comparison of the whole image where the kernel does not report modified pages.
    ///
    /// # Safety
    /// The instance must not run, and its memory must not be used, until the result is dropped.
    pub(crate) unsafe fn compact(&self, may_scan: bool) -> Option<Compacted<'_>> {
        let image = &self.image;
        if let Some(checkpoint) = &mut *self.checkpoint.lock() {
            checkpoint.compact(image.contents());
        }
        let platform = sprag_platform::current();
        let whole = || may_scan.then(|| std::iter::once(0..image.size).collect());
        let ranges = platform.modified_ranges(self.mapping().base, image.size).or_else(whole)?;
        // SAFETY: the caller rules out writes.
        let current = unsafe { self.contents() };
        let original = image.contents();
        let mut lines = Vec::new();
        let mut modified = 0;
        for start in ranges.into_iter().flat_map(|range| range.step_by(BLOCK)) {
            let block = &current[start..start + BLOCK];
            if *block == original[start..start + BLOCK] {
                continue;
            }
            modified += BLOCK;
            for (line, offset) in block.as_chunks::<LINE>().0.iter().zip((start..).step_by(LINE)) {
                if *line != original[offset..offset + LINE] {
                    encode_line(&mut lines, offset, line, &original[offset..offset + LINE]);
                }
            }
        }
        if size_of_val(lines.as_slice()) > modified / 2 {
            return None;
        }
        let compacted = Compacted { memory: self, lines: lines.as_slice().into() };
        *self.modified.lock() = None;
        // SAFETY: the range is a private, writable mapping of the image, and is not in use.
        if let Err(error) = unsafe { platform.discard_writes(self.mapping().at(0), image.size, &image.file) } {
            tracing::warn!("cannot release the memory of a waiting instance: {error}");
        }
        Some(compacted)
    }

    /// Undoes all writes and growth. `faults` must cover all writes since the previous restore, except those
    /// that [`Self::note_faults`] was told about. Returns the size of the image's pages that stay private.
    ///
    /// # Safety
    /// The instance must not be running, and its memory must not be borrowed. Wasmtime still has the previous size, so
    /// the next call into the instance must be the reset function.
    pub(crate) unsafe fn restore(&self, faults: PageFaults) -> io::Result<usize> {
        // SAFETY: the caller gives the same guarantees.
        unsafe { self.restore_within(faults, usize::MAX) }
    }

    /// # Safety
    /// As for [`Self::restore`].
    unsafe fn restore_within(&self, faults: PageFaults, max_resident: usize) -> io::Result<usize> {
        self.discard_checkpoint();
        // SAFETY: the caller gives the same guarantees.
        let restored = unsafe { self.shrink(self.image.size).and_then(|()| self.undo_writes(faults, max_resident)) };
        self.is_damaged.store(restored.is_err(), Relaxed);
        restored
    }

    /// # Safety
    /// As for [`Self::restore`].
    unsafe fn undo_writes(&self, faults: PageFaults, max_resident: usize) -> io::Result<usize> {
        let (mapping, image) = (self.mapping(), &self.image);
        let platform = sprag_platform::current();
        let known = self.modified.lock().take().filter(|_| faults == PageFaults::None);
        if let Some(ranges) = known.or_else(|| platform.modified_ranges(mapping.base, image.size))
            && let resident = ranges.iter().map(ExactSizeIterator::len).sum::<usize>()
            && resident <= max_resident
            && let copied @ ..DISCARD_INTERVAL = mapping.copied.load(Relaxed)
        {
            if copied == 0 {
                image.expected_writes.record(&ranges);
            }
            // SAFETY: the ranges lie within the image, and the caller rules out other access.
            unsafe { image.copy_ranges(mapping, &ranges) };
            *self.modified.lock() = Some(ranges);
            return Ok(resident);
        }
        mapping.copied.store(0, Relaxed);
        // SAFETY: the range is a private, writable mapping of the image, and is not in use.
        unsafe {
            platform.discard_writes(mapping.at(0), image.size, &image.file)?;
            image.copy_private_blocks(mapping);
        }
        Ok(image.private_blocks.len() * BLOCK)
    }

    /// Makes the memory from `start` on zero and inaccessible. That must lie between the image's size and its own.
    ///
    /// # Safety
    /// As for [`Self::restore`].
    unsafe fn shrink(&self, start: usize) -> io::Result<()> {
        let mapping = self.mapping();
        let grown = self.size.swap(start, Relaxed) - start;
        if grown == 0 {
            return Ok(());
        }
        let mut resident = grown.min(MAX_RESIDENT_GROWTH);
        match sprag_platform::current().modified_ranges(mapping.base + start, resident) {
            // SAFETY: the ranges lie within the growth, which is writable and not in use.
            Some(ranges) => unsafe {
                for range in ranges {
                    mapping.at::<u8>(start + range.start).write_bytes(0, range.len());
                }
                mm::mprotect(mapping.at(start), resident, MprotectFlags::empty())?;
            },
            None => resident = 0,
        }
        if grown > resident {
            let flags = MapFlags::PRIVATE | MapFlags::NORESERVE | MapFlags::FIXED;
            // SAFETY: the range belongs to this mapping, and is not in use.
            unsafe { mm::mmap_anonymous(mapping.at(start + resident), grown - resident, ProtFlags::empty(), flags)? };
        }
        Ok(())
    }

    /// Must follow each call into an instance that uses checkpoints, so that they can reuse the latest scan.
    pub(crate) fn note_faults(&self, faults: PageFaults) {
        if faults == PageFaults::Possible {
            *self.modified.lock() = None;
        }
    }

    /// Saves the size and the contents for [`Self::roll_back`].
    ///
    /// # Safety
    /// The instance must not be running.
    pub(crate) unsafe fn save_checkpoint(&self) {
        // SAFETY: the caller rules out writes.
        let contents = unsafe { self.contents() };
        let modified = self.find_modified(contents);
        *self.checkpoint.lock() = Some(Checkpoint::new(contents, &modified, self.image.contents()));
    }

    pub(crate) fn checkpoint_bytes(&self) -> usize {
        self.checkpoint.lock().as_ref().map_or(0, Checkpoint::saved_bytes)
    }

    pub(crate) fn checkpoint_lines(&self) -> Option<usize> {
        self.checkpoint.lock().as_ref().map(Checkpoint::line_count)
    }

    pub(crate) fn discard_checkpoint(&self) {
        *self.checkpoint.lock() = None;
    }

    /// Returns to the checkpoint, which stays valid, and returns its size.
    ///
    /// # Safety
    /// As for [`Self::restore`], but the next call must be the function that loads the globals.
    pub(crate) unsafe fn roll_back(&self) -> io::Result<usize> {
        let checkpoint = self.checkpoint.lock();
        let checkpoint = checkpoint.as_ref().ok_or_else(|| io::Error::other("the memory has no checkpoint"))?;
        // SAFETY: the caller gives the same guarantees.
        unsafe { self.shrink(checkpoint.size) }.inspect_err(|_| self.is_damaged.store(true, Relaxed))?;
        // SAFETY: this many bytes are writable, and the caller rules out other access.
        let contents: &mut [u8] = unsafe { std::slice::from_raw_parts_mut(self.mapping().at(0), checkpoint.size) };
        let modified = self.find_modified(contents);
        checkpoint.write_back(contents, &modified, self.image.contents());
        if checkpoint.has_lost_pages {
            *self.modified.lock() = None;
        }
        Ok(checkpoint.size)
    }

    /// Adds a copy of the contents to the earlier ones. `None` if there is no room for it.
    ///
    /// # Safety
    /// The instance must not be running.
    pub(crate) unsafe fn save(&self, earlier: &mut SavedMemories) -> Option<Arc<SavedMemory>> {
        // SAFETY: the caller rules out writes.
        let contents = unsafe { self.contents() };
        earlier.add(contents, &self.find_modified(contents), self.image.contents())
    }

    /// Gives a restored memory the size and the contents that were saved from another one of the same image.
    ///
    /// # Safety
    /// As for [`Self::roll_back`].
    pub(crate) unsafe fn load(&self, saved: &SavedMemory) -> wasmtime::Result<()> {
        self.grow_to(saved.size)?;
        // SAFETY: this many bytes are writable, and the caller rules out other access.
        saved.write_to(unsafe { std::slice::from_raw_parts_mut(self.mapping().at(0), saved.size) });
        Ok(())
    }

    /// Exchanges `bytes` with the beginning of the memory.
    ///
    /// # Safety
    /// The instance must not be running, and its memory must not be borrowed.
    pub(crate) unsafe fn swap_prefix(&self, bytes: &mut [u8]) {
        assert!(bytes.len() <= self.size.load(Relaxed));
        // SAFETY: this many bytes are writable, and the caller rules out other access.
        bytes.swap_with_slice(unsafe { std::slice::from_raw_parts_mut(self.mapping().at(0), bytes.len()) });
    }

    fn grow_to(&self, size: usize) -> wasmtime::Result<()> {
        let old = self.size.load(Relaxed);
        wasmtime::ensure!((old..=self.mapping().capacity).contains(&size), "a memory cannot exceed its reservation");
        // SAFETY: the range lies within the reservation.
        unsafe { mm::mprotect(self.mapping().at(old), size - old, MprotectFlags::READ | MprotectFlags::WRITE)? };
        self.size.store(size, Relaxed);
        Ok(())
    }

    /// Ascending ranges that include every block that differs from its [`initial_block`].
    fn find_modified(&self, contents: &[u8]) -> Vec<Range<usize>> {
        if !sprag_platform::current().finds_modified_pages() {
            let blocks = (0..contents.len()).step_by(BLOCK).map(|offset| offset..offset + BLOCK);
            return blocks
                .filter(|block| contents[block.clone()] != *initial_block(self.image.contents(), block.start))
                .collect();
        }
        let mut ranges = self.modified.lock().get_or_insert_with(|| self.scan(0..self.image.size)).clone();
        // Growth can reuse resident pages, which causes no fault.
        if contents.len() > self.image.size {
            ranges.extend(self.scan(self.image.size..contents.len()));
        }
        ranges
    }

    /// Asks the kernel for the modified pages. A part for which that fails counts as modified.
    fn scan(&self, part: Range<usize>) -> Vec<Range<usize>> {
        match sprag_platform::current().modified_ranges(self.mapping().base + part.start, part.len()) {
            Some(found) => found.into_iter().map(|range| part.start + range.start..part.start + range.end).collect(),
            None => vec![part],
        }
    }
}

impl Drop for GuestMemory {
    fn drop(&mut self) {
        // A mapping that cannot be restored is unmapped.
        // SAFETY: exclusive access shows that the instance is gone.
        if let (false, Ok(slot)) = (self.is_damaged.load(Relaxed), IDLE_SLOTS.try_acquire())
            && !BUDGET.is_short()
            && unsafe { self.restore_within(PageFaults::Possible, MAX_RECYCLED) }.is_ok()
        {
            self.image.idle.lock().extend(self.mapping.take().map(|mapping| (mapping, slot)));
        }
    }
}

/// The differences between a memory and its image. Dropping it writes them back.
pub(crate) struct Compacted<'a> {
    memory: &'a GuestMemory,
    /// From [`encode_line`].
    lines: Box<[u32]>,
}

impl Compacted<'_> {
    pub(crate) fn image_size(&self) -> usize {
        self.memory.image.size
    }

    pub(crate) fn size(&self) -> usize {
        size_of_val(&*self.lines)
    }
}

impl Drop for Compacted<'_> {
    fn drop(&mut self) {
        // SAFETY: the caller of `compact` rules out other access.
        unsafe {
            self.memory.image.copy_private_blocks(self.memory.mapping());
            apply_lines(
                std::slice::from_raw_parts_mut(self.memory.mapping().at(0), self.memory.image.size),
                &self.lines,
            );
        }
    }
}

tokio::task_local! {
    /// A `MemoryCreator` belongs to the engine, and is not told which component it is called for.
    static NEXT_MEMORY: Mutex<Option<Arc<GuestMemory>>>;
}

pub(crate) struct ImageMemories;

// SAFETY: each memory goes to one instance, and has at least the requested size, reservation and guard. It is not
// zeroed because it holds the data segments that were removed from the code.
unsafe impl MemoryCreator for ImageMemories {
    fn new_memory(
        &self,
        _: MemoryType,
        minimum: usize,
        _: Option<usize>,
        reservation: Option<usize>,
        guard: usize,
    ) -> Result<Box<dyn LinearMemory>, String> {
        let fits = |mapping: &Mapping| reservation <= Some(mapping.capacity) && guard <= mapping.guard;
        match NEXT_MEMORY.try_with(|next| next.lock().take()) {
            Ok(Some(memory)) if minimum <= memory.image.size && fits(memory.mapping()) => {
                Ok(Box::new(AttachedMemory(memory)))
            }
            _ => Err("no snapshot matches the requested memory".to_owned()),
        }
    }
}

struct AttachedMemory(Arc<GuestMemory>);

// SAFETY: the base never moves, exactly `size` bytes are accessible, and the mapping lives as long as this value.
unsafe impl LinearMemory for AttachedMemory {
    fn byte_size(&self) -> usize {
        self.0.size.load(Relaxed)
    }

    fn byte_capacity(&self) -> usize {
        self.0.mapping().capacity
    }

    fn grow_to(&mut self, size: usize) -> wasmtime::Result<()> {
        self.0.grow_to(size)
    }

    fn as_ptr(&self) -> *mut u8 {
        self.0.mapping().at(0)
    }
}
