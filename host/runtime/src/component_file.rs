//! Reads a component's file, unless it is too large.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// The largest component that is loaded from a file.
pub(crate) const MAX_FILE: usize = 1 << 30;

/// Refuses a file above 1 GiB without reading it.
pub fn read_component(path: &Path) -> io::Result<Vec<u8>> {
    read_component_within(&File::open(path)?, MAX_FILE)
}

/// The same with another limit, in bytes.
pub fn read_component_within(file: &File, limit: usize) -> io::Result<Vec<u8>> {
    let check_size = |bytes: usize| {
        if bytes <= limit {
            return Ok(());
        }
        let text = format!("it exceeds the limit of {} MiB; import fewer packages, or split the handler", limit >> 20);
        Err(io::Error::new(io::ErrorKind::FileTooLarge, text))
    };
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    check_size(length)?;
    let mut bytes = Vec::with_capacity(length);
    // A pipe or a device has no length, and a file can grow.
    file.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len())?;
    Ok(bytes)
}
