//! Replaces a file so that readers, and a restart after a power failure, find either the old content or the new.
//! Also reads configuration files, up to a limit.

use std::{
    fs::{File, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

/// The largest `sprag.toml`, or file that it refers to for a value.
const MAX_CONFIGURATION_MEBIBYTES: u64 = 64;

/// Who may read the new file.
#[derive(Debug, Clone, Copy)]
pub enum Readers {
    Owner,
    /// As far as the umask allows.
    All,
}

/// Returns once the content and the file's name are on disk. The directory must exist.
pub fn replace(path: &Path, content: &[u8], readers: Readers) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let permissions = Permissions::from_mode(match readers {
        Readers::Owner => 0o600,
        Readers::All => 0o666,
    });
    // Watchers of the directory ignore a hidden file with this suffix.
    let mut file =
        tempfile::Builder::new().prefix(".").suffix(".part").permissions(permissions).tempfile_in(directory)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory)?.sync_all()
}

/// Reads a file of the configuration, unless it is too large to be one.
pub fn read_configuration(path: &Path) -> io::Result<Vec<u8>> {
    let limit = MAX_CONFIGURATION_MEBIBYTES << 20;
    let check = |size: u64| {
        let text = || format!("it is larger than the limit of {MAX_CONFIGURATION_MEBIBYTES} MiB; check the path");
        if size > limit { Err(io::Error::new(io::ErrorKind::FileTooLarge, text())) } else { Ok(()) }
    };
    let file = File::open(path)?;
    check(file.metadata()?.len())?;
    // A pipe or a device reports no size.
    let mut bytes = Vec::new();
    check(file.take(limit + 1).read_to_end(&mut bytes)? as u64)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_replaced_and_a_failure_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        replace(&path, b"old and longer", Readers::All).unwrap();
        replace(&path, b"new", Readers::Owner).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        let occupied = directory.path().join("occupied");
        fs::create_dir(&occupied).unwrap();
        replace(&occupied, b"new", Readers::All).unwrap_err();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
