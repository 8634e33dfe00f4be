//! Reads a data directory of any schema version without changing it, whether or not a host is using it.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags, OptionalExtension as _, Row};
use sprag_core::{
    ids::{Digest, EndpointName, EntityName, EventType},
    outcome::{Outcome, kind::NO_HANDLER},
};
use sprag_macros::async_trait;
use sprag_store::{
    Error, State, Versioned,
    components::Components,
    survey::{EventCount, QueuedTypes},
};

use crate::{
    codes, components, engine::FILE, error::ReadFailure, messages::SCHEDULED, options::OpenError, schema, state,
};

/// The schema versions that added the table `settled`, the expiry of state keys, and the table of components.
const HAS_SETTLED: i64 = 3;
const HAS_EXPIRY: i64 = 8;
const HAS_COMPONENTS: i64 = 11;

/// The key-value state and the stored components, as they were when it was opened.
pub struct StateReader {
    connection: Mutex<Connection>,
    file: PathBuf,
    version: i64,
}

impl StateReader {
    /// `None` if the directory has no engine yet.
    pub fn open(directory: &Path) -> Result<Option<Self>, OpenError> {
        let file = directory.join(FILE);
        if !file.try_exists().map_err(|source| OpenError::Folder { dir: directory.to_owned(), source })? {
            return Ok(None);
        }
        let (connection, version) = begin(&file).map_err(|error| OpenError::bad_file(&file, &error))?;
        Ok((version != 0).then(|| Self { connection: Mutex::new(connection), file, version }))
    }

    /// The schema's version, if hosts refuse the file until it is upgraded.
    pub fn outdated_version(&self) -> Result<Option<i64>, OpenError> {
        match schema::check(&self.connection.lock(), &self.file) {
            Err(OpenError::Older { found, .. }) => Ok(Some(found)),
            checked => checked.map(|_| None),
        }
    }

    /// The endpoints and namespaces that have state.
    pub fn endpoints(&self) -> Result<Vec<EndpointName>, Error> {
        self.read(|connection| {
            let sql = "SELECT name FROM endpoint e WHERE EXISTS (SELECT 1 FROM state WHERE endpoint = e.id) ORDER BY 1";
            connection.prepare(sql)?.query_map([], |row| row.get::<_, String>(0).map(Into::into))?.collect()
        })
    }

    /// The queues, topics and subscriptions, and whether each requires sessions.
    pub fn entities(&self) -> Result<BTreeMap<EntityName, bool>, Error> {
        self.read(|connection| {
            let sql = "SELECT spec ->> 'name', spec ->> 'requires_session' FROM entity";
            connection.prepare(sql)?.query_map([], |row| Ok((row.get::<_, String>(0)?.into(), row.get(1)?)))?.collect()
        })
    }

    /// The types of an endpoint's unresolved events that had no handler, each with the number of its events.
    pub fn unclaimed_types(&self, endpoint: &EndpointName) -> Result<BTreeMap<EventType, u64>, Error> {
        self.read_endpoint(endpoint, |connection, id| {
            let sql = "SELECT event_type, count(*) FROM event WHERE outcome IN (?2, ?3) \
                       AND endpoint = ?1 AND (outcome = ?2 OR error_kind = ?4) GROUP BY 1";
            let parameters = (id, codes::outcome(Outcome::Unsupported), codes::outcome(Outcome::Failed), NO_HANDLER);
            let read = |row: &Row<'_>| Ok((row.get::<_, String>(0)?.into(), row.get::<_, i64>(1)?.unsigned_abs()));
            connection.prepare(sql)?.query_map(parameters, read)?.collect()
        })
    }

    /// Reads all events of the endpoint.
    pub fn event_counts(&self, endpoint: &EndpointName) -> Result<Vec<EventCount>, Error> {
        self.read_endpoint(endpoint, |connection, id| {
            let sql = "SELECT v.handler, v.digest, e.event_type, e.outcome, count(*) FROM event e \
                       LEFT JOIN version v ON v.id = e.version WHERE e.endpoint = ?1 GROUP BY 1, 2, 3, 4";
            let read = |row: &Row<'_>| {
                Ok(EventCount {
                    handler: row.get::<_, Option<String>>(0)?.map(Into::into),
                    digest: row.get::<_, Option<[u8; 32]>>(1)?.map(Digest),
                    event_type: row.get::<_, String>(2)?.into(),
                    outcome: row.get::<_, Option<i64>>(3)?.and_then(codes::outcome_of).unwrap_or(Outcome::Pending),
                    count: row.get::<_, i64>(4)?.unsigned_abs(),
                })
            };
            connection.prepare(sql)?.query_map([id], read)?.collect()
        })
    }

    /// Adds the entity's active and scheduled messages to `types`.
    pub fn count_queued(&self, entity: &EntityName, mut types: QueuedTypes) -> Result<QueuedTypes, Error> {
        if self.version < HAS_SETTLED {
            return Ok(types);
        }
        self.read(|connection| {
            let mut statement = connection.prepare(
                "SELECT header, body FROM message WHERE state <= ?2 AND seq NOT IN settled \
                 AND entity IN (SELECT id FROM entity WHERE lower(spec ->> 'name') = lower(?1))",
            )?;
            let mut rows = statement.query((entity.as_str(), SCHEDULED))?;
            while let Some(row) = rows.next()? {
                types.add(row.get_ref(0)?.as_bytes()?, row.get_ref(1)?.as_bytes()?);
            }
            Ok(types)
        })
    }

    fn read<T>(&self, read: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, Error> {
        read(&self.connection.lock()).map_err(|error| ReadFailure::from(error).into())
    }

    /// The default if the endpoint has stored nothing.
    fn read_endpoint<T: Default>(
        &self,
        endpoint: &EndpointName,
        read: impl FnOnce(&Connection, i64) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        self.read(|connection| {
            let mut find = connection.prepare_cached("SELECT id FROM endpoint WHERE name = ?1")?;
            let id = find.query_row([endpoint.as_str()], |row| row.get(0)).optional()?;
            id.map_or_else(|| Ok(T::default()), |id| read(connection, id))
        })
    }
}

#[async_trait]
impl State for StateReader {
    fn components(&self) -> Option<&dyn Components> {
        (self.version >= HAS_COMPONENTS).then_some(self as &dyn Components)
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error> {
        self.read_endpoint(endpoint, |connection, id| state::get(connection, id, key, sprag_clock::now()))
    }

    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        self.read_endpoint(endpoint, |connection, id| {
            state::scan(connection, id, prefix, after, limit, sprag_clock::now())
        })
    }
}

#[async_trait]
impl Components for StateReader {
    async fn insert_part(&self, _id: &str, _part: u32, _content: Bytes) -> Result<(), Error> {
        Err(read_only())
    }

    async fn read_part(&self, id: &str, part: u32) -> Result<Option<Bytes>, Error> {
        self.read(|connection| components::read_part(connection, id, part))
    }

    async fn component_ids(&self) -> Result<Vec<String>, Error> {
        self.read(components::ids)
    }

    async fn delete_component(&self, _id: &str) -> Result<(), Error> {
        Err(read_only())
    }
}

fn read_only() -> Error {
    Error::Invalid("the engine is open only for reading".to_owned())
}

/// Starts the read transaction, and returns the schema's version.
fn begin(file: &Path) -> rusqlite::Result<(Connection, i64)> {
    let connection = open(file)?;
    connection.execute_batch("PRAGMA temp_store = MEMORY; BEGIN")?;
    let version = schema::version(&connection)?;
    if (1..HAS_EXPIRY).contains(&version) {
        connection.execute_batch("CREATE TEMP VIEW state AS SELECT *, NULL AS expires_at FROM main.state")?;
    }
    Ok((connection, version))
}

/// A stopped engine has no write-ahead log, and an ordinary reader would create one and leave it behind.
pub(crate) fn open(file: &Path) -> rusqlite::Result<Connection> {
    connect(file, if has_log(file) { "" } else { "?immutable=1" })
}

pub(crate) fn has_log(file: &Path) -> bool {
    file.with_extension("db-wal").exists()
}

/// `parameters` is the query of an SQLite URI.
pub(crate) fn connect(file: &Path, parameters: &str) -> rusqlite::Result<Connection> {
    let mut uri = "file:".to_owned();
    for byte in file.as_os_str().as_bytes() {
        write!(uri, "%{byte:02x}").expect("writing to a string cannot fail");
    }
    uri.push_str(parameters);
    Connection::open_with_flags(uri, OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI)
}
