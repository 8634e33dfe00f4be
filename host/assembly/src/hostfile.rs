//! `.sprag/host.json`: where a running host can be reached, for the other verbs. Only its owner can read it.
//!
//! It stands beside the configuration. Where that is a place nobody may write to (`/etc`, an image), it stands in the data folder, and `--dir` finds it there.

use std::{
    fs, io,
    io::Write as _,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{data_directory::is_data_directory, git_ignore};

const FOLDER: &str = ".sprag";
const FILE: &str = "host.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFile {
    /// `http://127.0.0.1:8080`.
    pub address: String,
    pub token: String,
    pub pid: u32,
    /// Where Service Bus clients find it: AMQP in the clear, and the administration API.
    #[serde(default)]
    pub amqp: Option<SocketAddr>,
    #[serde(default)]
    pub administration: Option<SocketAddr>,
    /// The URL of the application listener, in the form of `address`.
    #[serde(default)]
    pub applications: Option<String>,
}

/// A written file; it goes away with this value unless another host has written its own meanwhile.
#[derive(Debug)]
pub struct Written {
    path: PathBuf,
    content: HostFile,
}

impl HostFile {
    /// Writes the file for a host that runs `folder` and keeps its data in `data`.
    pub fn write(self, folder: &Path, data: &Path) -> io::Result<Written> {
        let own = folder.join(FOLDER);
        // The data directory was prepared when the engine was opened.
        let is_data = matches!((fs::canonicalize(&own), fs::canonicalize(data)), (Ok(one), Ok(other)) if one == other);
        let prepared = if is_data { Ok(()) } else { git_ignore::prepare_data(&own) };
        let path = match prepared.and_then(|()| self.write_into(&own)) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) =>
            {
                self.write_into(data)?
            }
            written => written?,
        };
        Ok(Written { path, content: self })
    }

    /// Whole or not at all.
    fn write_into(&self, folder: &Path) -> io::Result<PathBuf> {
        let mut file = tempfile::Builder::new()
            .prefix(".host.")
            .permissions(fs::Permissions::from_mode(0o600))
            .tempfile_in(folder)?;
        let text = serde_json::to_string_pretty(self).map_err(io::Error::other)?;
        file.write_all(text.as_bytes())?;
        file.write_all(b"\n")?;
        let path = folder.join(FILE);
        file.persist(&path).map_err(|error| error.error)?;
        Ok(path)
    }

    /// The file of the nearest folder upwards that has one.
    pub fn find(from: &Path) -> io::Result<Option<(PathBuf, Self)>> {
        let from = from.canonicalize()?;
        let data = is_data_directory(&from).then(|| from.join(FILE));
        for path in data.into_iter().chain(from.ancestors().map(|folder| folder.join(FOLDER).join(FILE))) {
            match fs::read_to_string(&path) {
                Ok(text) => {
                    let file = serde_json::from_str(&text).map_err(|error| {
                        io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
                    })?;
                    return Ok(Some((path, file)));
                }
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
            }
        }
        Ok(None)
    }
}

impl Written {
    /// Takes over a rewritten file. Dropping the old value instead would delete it.
    pub fn replace(&mut self, mut next: Self) {
        std::mem::swap(self, &mut next);
        if next.path == self.path {
            next.path.clear();
        }
    }
}

impl Drop for Written {
    fn drop(&mut self) {
        let ours = fs::read_to_string(&self.path)
            .ok()
            .and_then(|text| serde_json::from_str::<HostFile>(&text).ok())
            .is_some_and(|file| file == self.content);
        if ours && let Err(error) = fs::remove_file(&self.path) {
            anstream::eprintln!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Random bytes in hex: tokens and message ids.
pub fn random_hex(bytes: usize) -> String {
    let mut buffer = vec![0; bytes];
    getrandom::fill(&mut buffer).expect("the system gives random bytes");
    data_encoding::HEXLOWER.encode(&buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(token: &str) -> HostFile {
        HostFile {
            address: "http://127.0.0.1:1".to_owned(),
            token: token.to_owned(),
            pid: 1,
            amqp: None,
            administration: None,
            applications: None,
        }
    }

    #[test]
    fn only_the_owner_can_read_it_and_it_is_found_from_below() {
        let folder = tempfile::tempdir().expect("a folder");
        let below = folder.path().join("a/b");
        fs::create_dir_all(&below).expect("folders");
        let written = file("t").write(folder.path(), folder.path()).expect("written");
        let mode = fs::metadata(&written.path).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let (_, found) = HostFile::find(&below).expect("readable").expect("there");
        assert_eq!(found, file("t"));
        drop(written);
        assert!(HostFile::find(&below).expect("readable").is_none(), "gone after a clean exit");
    }

    #[test]
    fn another_hosts_file_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = file("first").write(folder.path(), folder.path()).expect("written");
        let _second = file("second").write(folder.path(), folder.path()).expect("written");
        drop(first);
        let (_, found) = HostFile::find(folder.path()).expect("readable").expect("there");
        assert_eq!(found.token, "second");
    }
}
