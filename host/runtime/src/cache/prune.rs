//! Bounds the cache. A process that has loaded an entry keeps its mapping, so any entry can be removed.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// An interpreter's code has 23 to 29 MB.
const MAX_BYTES: u64 = 1 << 30;
const MAX_UNUSED: Duration = Duration::from_secs(30 * 24 * 3_600);
const SUFFIXES: [&str; 4] = [".cwasm", ".cwasm.sum", ".lock", ".tmp"];
const DIGEST_LENGTH: usize = 64;

/// The files of one component: its code for each engine, with checksums, a lock and unfinished copies.
struct Entry {
    files: Vec<PathBuf>,
    bytes: u64,
    used_at: SystemTime,
}

/// Keeps the most recently used entries. The folder may be the user's choice, so other files are left alone.
pub(super) fn remove_unused(folder: &Path, now: SystemTime) -> io::Result<()> {
    let mut entries = Vec::from_iter(list_entries(folder)?.into_values());
    entries.sort_by_key(|entry| Reverse(entry.used_at));
    let mut kept = 0;
    for entry in entries {
        let is_recent = now.duration_since(entry.used_at).unwrap_or_default() < MAX_UNUSED;
        if is_recent && (kept == 0 || kept + entry.bytes <= MAX_BYTES) {
            kept += entry.bytes;
        } else {
            entry.files.iter().try_for_each(|path| unless_gone(fs::remove_file(path)).map(drop))?;
        }
    }
    Ok(())
}

fn list_entries(folder: &Path) -> io::Result<BTreeMap<String, Entry>> {
    let mut entries = BTreeMap::new();
    for file in fs::read_dir(folder)? {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        let digest = name.get(..DIGEST_LENGTH).filter(|digest| digest.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let Some(digest) = digest.filter(|_| SUFFIXES.iter().any(|suffix| name.ends_with(suffix))) else { continue };
        let Some(metadata) = unless_gone(file.metadata())? else { continue };
        let used_at = metadata.modified()?;
        let entry = entries.entry(digest.to_owned()).or_insert(Entry { files: Vec::new(), bytes: 0, used_at });
        entry.files.push(file.path());
        entry.bytes += metadata.len();
        entry.used_at = entry.used_at.max(used_at);
    }
    Ok(entries)
}

/// Another process may prune at the same time.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_entries_and_those_over_the_size_are_removed_with_all_of_their_files() {
        let folder = tempfile::tempdir().unwrap();
        let now = sprag_clock::real::system_time();
        let name = |digit: &str, suffix: &str| digit.repeat(DIGEST_LENGTH) + suffix;
        let files = [
            (name("a", "-1.cwasm"), 600, 1, true),
            (name("a", "-1.cwasm.sum"), 0, 90, true),
            (name("b", "-1.cwasm"), 600, 2, false),
            (name("b", ".lock"), 0, 2, false),
            (name("c", "-1.cwasm"), 20, 29, true),
            (name("d", "-1.cwasm"), 20, 31, false),
            (name("e", "-1.cwasm.7.ThreadId(2).tmp"), 20, 31, false),
            (name("f", ".wasm"), 20, 90, true),
            ("notes.lock".to_owned(), 20, 90, true),
        ];
        for (name, mebibytes, days, _) in &files {
            let file = fs::File::create(folder.path().join(name)).unwrap();
            file.set_len(mebibytes << 20).unwrap();
            file.set_modified(now - Duration::from_secs(days * 24 * 3_600)).unwrap();
        }
        remove_unused(folder.path(), now).unwrap();
        for (name, .., is_kept) in files {
            assert_eq!(folder.path().join(&name).exists(), is_kept, "{name}");
        }
    }
}
