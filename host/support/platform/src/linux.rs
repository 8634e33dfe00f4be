//! The implementation for Linux.

mod pagemap;
mod probe;

use std::{
    ffi::c_void,
    fs::{self, File},
    io,
    mem::MaybeUninit,
    ops::Range,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::{
    fs::{MemfdFlags, memfd_create},
    mm::{self, Advice},
};

use crate::{Platform, ThreadClock};

pub(crate) struct Linux;

impl Platform for Linux {
    fn is_portable(&self) -> bool {
        false
    }

    fn anonymous_file(&self) -> io::Result<File> {
        Ok(memfd_create("sprag-snapshot", MemfdFlags::CLOEXEC)?.into())
    }

    fn has_memory_files(&self) -> bool {
        true
    }

    fn descriptor_path(&self, file: &File) -> PathBuf {
        format!("/proc/self/fd/{}", file.as_raw_fd()).into()
    }

    #[expect(unsafe_code, reason = "replaces the contents of memory")]
    unsafe fn discard_writes(&self, address: *mut c_void, size: usize, _: &File) -> io::Result<()> {
        // SAFETY: the caller owns the range, which stays mapped.
        Ok(unsafe { mm::madvise(address, size, Advice::LinuxDontNeed) }?)
    }

    fn finds_modified_pages(&self) -> bool {
        pagemap::is_supported()
    }

    fn modified_ranges(&self, address: usize, size: usize) -> Option<Vec<Range<usize>>> {
        pagemap::modified_ranges(address, size)
    }

    fn reports_written_pages(&self) -> bool {
        pagemap::is_supported_for_pool()
    }

    fn thread_faults(&self) -> Option<u64> {
        let mut usage = MaybeUninit::uninit();
        #[expect(unsafe_code, reason = "rustix has no wrapper for getrusage")]
        // SAFETY: a successful call fills `usage`.
        let usage =
            unsafe { (libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) == 0).then(|| usage.assume_init()) }?;
        // Some sandboxes always report zero.
        u64::try_from(usage.ru_minflt + usage.ru_majflt).ok().filter(|count| *count > 0)
    }

    fn thread_clock(&self) -> Option<ThreadClock> {
        let path = Path::new("/proc").join(fs::read_link("/proc/thread-self").ok()?).join("schedstat");
        Some(Box::new(move || {
            let text = fs::read_to_string(&path).ok()?;
            text.split_whitespace().next()?.parse().ok().map(Duration::from_nanos)
        }))
    }
}

/// Fails unless `MADV_DONTNEED` undoes writes.
pub(crate) fn check_discard() -> io::Result<()> {
    #[expect(unsafe_code, reason = "discards the probe's own mappings")]
    // SAFETY: the probe passes a mapping that it owns and does not borrow.
    probe::check_discard(|address, size| Ok(unsafe { mm::madvise(address, size, Advice::LinuxDontNeed) }?))
}
