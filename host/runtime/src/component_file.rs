//! Reads a component's file, unless it is too large.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use sprag_core::limits::MAX_COMPONENT_BYTES;

/// Refuses a file above the limit without reading it.
pub fn read_component(path: &Path) -> io::Result<Vec<u8>> {
    read_open(&File::open(path)?)
}

pub(crate) fn read_open(file: &File) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    check_size(length)?;
    let mut bytes = Vec::with_capacity(length);
    // A pipe or a device has no length, and a file can grow.
    file.take(MAX_COMPONENT_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len())?;
    Ok(bytes)
}

fn check_size(bytes: usize) -> io::Result<()> {
    if bytes <= MAX_COMPONENT_BYTES {
        return Ok(());
    }
    let limit = MAX_COMPONENT_BYTES >> 20;
    let text =
        format!("it exceeds the limit of {limit} MiB for a component; import fewer packages, or split the handler");
    Err(io::Error::new(io::ErrorKind::FileTooLarge, text))
}
