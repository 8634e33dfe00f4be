//! Picks up rotated credentials and CA files without a restart.
//!
//! New settings replace the current ones only after the server has accepted them. The file and the server can therefore
//! be updated in either order, and a bad file causes no outage.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;

/// A file system that hangs must not stop new connections.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// Why changed settings cannot be used. It must not contain a secret.
pub type SettingsError = Box<dyn std::error::Error + Send + Sync>;

/// Reads the current connection string. It may block.
#[derive(Clone)]
pub struct UrlSource(pub Arc<dyn Fn() -> Result<String, SettingsError> + Send + Sync>);

impl fmt::Debug for UrlSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UrlSource")
    }
}

/// Everything that is needed to open a connection.
pub trait Connector: Sized + Send + Sync + 'static {
    /// Builds a connector from the current CA files and, if given, a new connection string.
    fn rebuild(&self, url: Option<&str>) -> Result<Self, SettingsError>;
    /// Identifies the server and database. Contains no secret.
    fn target(&self) -> String;
    fn ca_files(&self) -> &[PathBuf];
}

/// Implements [`Connector`] for a SQL store's login, which has `new(options)`, `options` and `address`.
#[macro_export]
macro_rules! impl_connector {
    ($login:ty) => {
        impl $crate::rotation::Connector for $login {
            fn rebuild(&self, url: Option<&str>) -> Result<Self, $crate::rotation::SettingsError> {
                let mut options = self.options.clone();
                options.url = url.map_or(options.url, $crate::url::Url::new);
                Ok(Self::new(options)?)
            }

            fn target(&self) -> String {
                self.options.target().unwrap_or_default()
            }

            fn ca_files(&self) -> &[std::path::PathBuf] {
                &self.address.roots
            }
        }
    };
}
pub use impl_connector;

/// A connector and the inputs that it was built from.
pub struct Version<T> {
    pub connector: T,
    url: Option<String>,
    certificates: Vec<Option<Vec<u8>>>,
}

pub struct Rotating<T> {
    source: Option<UrlSource>,
    current: Mutex<Arc<Version<T>>>,
    /// The last error that was logged, so that a bad file is reported once.
    reported: Mutex<Option<String>>,
}

/// Only detects changes; `Connector::rebuild` reports a file that cannot be read.
fn read_certificates(connector: &impl Connector) -> Vec<Option<Vec<u8>>> {
    connector.ca_files().iter().map(|file| std::fs::read(file).ok()).collect()
}

impl<T: Connector> Rotating<T> {
    /// `url` is the text that the connector was built from, if it is known.
    pub fn new(connector: T, url: Option<&str>, source: Option<UrlSource>) -> Self {
        let version = Version { certificates: read_certificates(&connector), url: url.map(str::to_owned), connector };
        Self { source, current: Mutex::new(Arc::new(version)), reported: Mutex::default() }
    }

    pub fn current(&self) -> Arc<Version<T>> {
        Arc::clone(&self.current.lock())
    }

    /// Runs `attempt` with changed settings if there are any, and with the current ones if that does not succeed.
    pub async fn connect<R, E: ToString, F: Future<Output = Result<R, E>>>(
        &self,
        attempt: impl Fn(Arc<Version<T>>) -> F,
    ) -> Result<R, E> {
        let current = self.current();
        match self.try_changed(&current, &attempt).await {
            Some(connection) => Ok(connection),
            None => attempt(current).await,
        }
    }

    /// If the files differ from `known`, runs `attempt` with their content and adopts it on success.
    pub async fn try_changed<R, E: ToString, F: Future<Output = Result<R, E>>>(
        &self,
        known: &Arc<Version<T>>,
        attempt: impl FnOnce(Arc<Version<T>>) -> F,
    ) -> Option<R> {
        if self.source.is_none() && known.certificates.is_empty() {
            return None;
        }
        let (source, previous) = (self.source.clone(), Arc::clone(known));
        let read = tokio::task::spawn_blocking(move || previous.reread(source.as_ref()));
        let read = tokio::time::timeout(READ_LIMIT, read).await;
        let read = read.unwrap_or_else(|_| Ok(Err("reading the files timed out".into())));
        let result = match read.unwrap_or_else(|error| Err(error.into())) {
            Ok(None) => Ok(None),
            Ok(Some(version)) => match attempt(Arc::clone(&version)).await {
                Ok(result) => Ok(Some((version, result))),
                Err(error) => Err(error.to_string()),
            },
            Err(error) => Err(error.to_string()),
        };
        let database = known.connector.target();
        let reported = std::mem::replace(&mut *self.reported.lock(), result.as_ref().err().cloned());
        match result {
            Ok(changed) => changed.map(|(version, result)| {
                *self.current.lock() = version;
                tracing::info!(database, "database credentials reloaded");
                result
            }),
            Err(error) => {
                if reported.as_ref() != Some(&error) {
                    tracing::warn!(database, "cannot use the new database credentials, keeping the old ones: {error}");
                }
                None
            }
        }
    }
}

impl<T: Connector> Version<T> {
    fn reread(&self, source: Option<&UrlSource>) -> Result<Option<Arc<Self>>, SettingsError> {
        let url = source.map(|source| source.0()).transpose()?.or_else(|| self.url.clone());
        let certificates = read_certificates(&self.connector);
        if url == self.url && certificates == self.certificates {
            return Ok(None);
        }
        let connector = self.connector.rebuild(url.as_deref())?;
        // Open connections would keep writing to the old database, and the new one's schema has not been checked.
        if connector.target() != self.connector.target() {
            return Err("changing the server or database requires a restart".into());
        }
        Ok(Some(Arc::new(Self { connector, url, certificates })))
    }
}
