//! Tests the kernel's scanning and discarding of pages against writes at known places.

#![expect(unsafe_code, reason = "the test needs mappings of the kinds that guests have")]

use std::{ffi::c_void, fs::File, io, ops::Range, ptr};

use rustix::{
    fs::{MemfdFlags, memfd_create},
    mm::{self, MapFlags, ProtFlags},
};

/// A multiple of every page size.
const BLOCK: usize = 64 << 10;
const SIZE: usize = 4 * BLOCK;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Reliable,
    Unavailable,
    OmitsPages,
}

struct Mapping(*mut u8);

impl Mapping {
    fn new(file: Option<&File>) -> io::Result<Self> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses an unused address.
        let base = unsafe {
            match file {
                Some(file) => mm::mmap(ptr::null_mut(), SIZE, access, MapFlags::PRIVATE, file, 0),
                None => mm::mmap_anonymous(ptr::null_mut(), SIZE, access, MapFlags::PRIVATE),
            }
        }?;
        Ok(Self(base.cast()))
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping. A failure would only leak it.
        _ = unsafe { mm::munmap(self.0.cast(), SIZE) };
    }
}

/// A memory is a private copy of its image, followed by anonymous pages. Both mappings read as zeros.
fn guest_mappings() -> io::Result<[Mapping; 2]> {
    let image = File::from(memfd_create("sprag-probe", MemfdFlags::CLOEXEC)?);
    image.set_len(SIZE as u64)?;
    Ok([Mapping::new(Some(&image))?, Mapping::new(None)?])
}

/// Fails unless `discard`, which takes an address and a size, undoes a write.
pub(super) fn check_discard(discard: impl Fn(*mut c_void, usize) -> io::Result<()>) -> io::Result<()> {
    for mapping in guest_mappings()? {
        // SAFETY: the mapping is writable, and nothing else uses it.
        unsafe { mapping.0.write_volatile(1) };
        discard(mapping.0.cast(), SIZE)?;
        // SAFETY: the mapping is still readable.
        if unsafe { mapping.0.read_volatile() } != 0 {
            return Err(io::Error::other("MADV_DONTNEED has no effect, as in some emulators"));
        }
    }
    Ok(())
}

/// `scan` takes an address and a size, and returns the offsets of the written pages.
pub(super) fn run(scan: impl Fn(usize, usize) -> Option<Vec<Range<usize>>>) -> io::Result<Verdict> {
    for mapping in guest_mappings()? {
        // SAFETY: the offset lies within the mapping. A page that is read first is copied by its write.
        unsafe { mapping.0.add(2 * BLOCK).read_volatile() };
        // A pool's slot is scanned again and again while its pages stay resident.
        for offsets in [&[0, 2 * BLOCK][..], &[0, 2 * BLOCK, SIZE - 1]] {
            for offset in offsets {
                // SAFETY: the offset lies within the mapping, which nothing else uses.
                unsafe { mapping.0.add(*offset).write_volatile(1) };
            }
            let Some(ranges) = scan(mapping.0.addr(), SIZE) else { return Ok(Verdict::Unavailable) };
            if !offsets.iter().all(|offset| ranges.iter().any(|range| range.contains(offset))) {
                return Ok(Verdict::OmitsPages);
            }
        }
    }
    Ok(Verdict::Reliable)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_discard_without_effect_is_detected() {
        let fake_discard = |address: *mut c_void, size| {
            // SAFETY: the probe passes its own writable mapping.
            unsafe { address.cast::<u8>().write_bytes(0, size) };
            Ok(())
        };
        check_discard(fake_discard).unwrap();
        check_discard(|_, _| Ok(())).unwrap_err();
    }

    #[test]
    fn a_scan_that_omits_a_written_page_once_is_not_trusted() {
        assert_eq!(run(|_, size| Some(vec![0..BLOCK, BLOCK..size])).unwrap(), Verdict::Reliable);
        assert_eq!(run(|_, _| None).unwrap(), Verdict::Unavailable);
        for faulty_call in 0..4 {
            let calls = Cell::new(0);
            let fake_scan = |_, size| {
                let start = if calls.replace(calls.get() + 1) == faulty_call { 3 * BLOCK } else { BLOCK };
                Some(vec![0..BLOCK, start..size])
            };
            assert_eq!(run(fake_scan).unwrap(), Verdict::OmitsPages, "call {faulty_call}");
        }
    }
}
