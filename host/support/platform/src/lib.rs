//! Everything that depends on the operating system.
//!
//! [`Platform`] has an implementation for Linux, and a portable one that is always compiled. Setting `SPRAG_PORTABLE=1`
//! selects the portable one on Linux too, so that it can be tested there.

mod interface;
#[cfg(target_os = "linux")]
mod linux;
mod memory;
mod portable;
mod process;
#[cfg(test)]
mod tests;
mod wheels;

use std::{io, sync::LazyLock};

pub use self::{
    interface::{Platform, ThreadClock},
    memory::{Memory, max_mappings, measure_memory},
    process::{host_name, raise_file_limit},
    wheels::is_native_wheel_platform,
};

/// The implementation that this process uses.
pub fn current() -> &'static dyn Platform {
    static CURRENT: LazyLock<&'static dyn Platform> = LazyLock::new(select);
    *CURRENT
}

fn select() -> &'static dyn Platform {
    #[cfg(target_os = "linux")]
    if std::env::var_os("SPRAG_PORTABLE").is_none_or(|value| value.is_empty() || value == "0") && check_pool().is_ok() {
        return &linux::Linux;
    }
    &portable::Portable
}

/// Checks that Wasmtime's pool can erase a memory before it reuses it.
///
/// On Linux it does so with `MADV_DONTNEED`, whatever [`current`] returns. Some emulators accept that call and ignore
/// it, so one message would see the memory of another.
pub fn check_pool() -> Result<(), &'static io::Error> {
    #[cfg(target_os = "linux")]
    {
        static RESULT: LazyLock<io::Result<()>> = LazyLock::new(linux::check_discard);
        RESULT.as_ref()?;
    }
    Ok(())
}
