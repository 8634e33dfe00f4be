//! Recognises a host's data directory.

use std::path::Path;

/// The file that a running host locks. It remains after the host has stopped.
pub const LOCK: &str = "engine.lock";

/// Whether a host has kept its data in this directory.
pub fn is_data_directory(directory: &Path) -> bool {
    directory.join(LOCK).exists()
}
