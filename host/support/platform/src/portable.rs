//! The implementation for macOS and other Unix systems.

use std::{ffi::c_void, fs::File, io, ops::Range, os::fd::AsRawFd as _, path::PathBuf};

use rustix::mm::{self, MapFlags, ProtFlags};

use crate::{Platform, ThreadClock};

pub(crate) struct Portable;

impl Platform for Portable {
    fn is_portable(&self) -> bool {
        true
    }

    fn anonymous_file(&self) -> io::Result<File> {
        tempfile::tempfile()
    }

    fn has_memory_files(&self) -> bool {
        false
    }

    fn descriptor_path(&self, file: &File) -> PathBuf {
        format!("/dev/fd/{}", file.as_raw_fd()).into()
    }

    #[expect(unsafe_code, reason = "replaces the contents of memory")]
    unsafe fn discard_writes(&self, address: *mut c_void, size: usize, file: &File) -> io::Result<()> {
        // Outside Linux, `MADV_DONTNEED` is a hint that keeps the contents.
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE | MapFlags::FIXED;
        // SAFETY: the caller owns the range, and the new mapping differs from the old one only in its contents.
        unsafe { mm::mmap(address, size, ProtFlags::READ | ProtFlags::WRITE, flags, file, 0) }?;
        Ok(())
    }

    fn finds_modified_pages(&self) -> bool {
        false
    }

    fn modified_ranges(&self, _: usize, _: usize) -> Option<Vec<Range<usize>>> {
        None
    }

    fn reports_written_pages(&self) -> bool {
        false
    }

    fn thread_faults(&self) -> Option<u64> {
        None
    }

    fn thread_clock(&self) -> Option<ThreadClock> {
        None
    }
}
