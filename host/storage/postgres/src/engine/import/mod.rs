//! Imports another engine's contents in one transaction, for `sprag move`.
//!
//! The calls block, because the source is read synchronously. The runtime's workers drive the connection meanwhile.

mod copy;
mod parts;
mod progress;
mod review;
mod session;
mod tables;
mod target;

use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;
use sprag_entities::transfer::{Counters, Error, Result, Source};
use tokio::runtime::Handle;

use self::session::Session;
pub use self::{progress::ImportProgress, review::Accepted};
use super::{catalog::Catalog, declare};
use crate::{
    abandoned::BETWEEN_STATEMENTS,
    connections::borrowed,
    driver::{Text, now},
    options::{OpenError, Options},
    schema,
    store::PostgresStore,
};

/// The reserved endpoint of the state that hosts share.
const SHARED: &str = "\u{1}cluster";
/// The shared key that holds the [`ImportReport`].
const REPORT: &str = "move";

/// Only hosts publish this limit, but those of other schemas do too. Every host stores `database-id` as it starts.
const HAS_RUNNING_HOSTS: &str = "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 \
     AND classid = $1 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) \
     AND EXISTS (SELECT FROM sprag_state WHERE endpoint = $2 AND key = 'database-id')";

const HAS_MESSAGES: &str = "SELECT EXISTS (SELECT FROM sprag_message) OR EXISTS (SELECT FROM sprag_staged) \
     OR EXISTS (SELECT FROM sprag_lane WHERE entity > 0 AND state IS NOT NULL)";

const PUT_SHARED: &str = "INSERT INTO sprag_state (endpoint, key, version, value) \
     VALUES ($1, $2, nextval('sprag_version'), $3) \
     ON CONFLICT (endpoint, key) DO UPDATE SET version = EXCLUDED.version, value = EXCLUDED.value";

/// Sessions with state already have a lane. One with only parked messages is claimed once, in case they may run.
const ADD_LANES: &str = concat!(
    "INSERT INTO sprag_lane (lane, entity, ready_at, head) SELECT lane, entity, ",
    now!(once),
    ", min(seq) FROM sprag_message WHERE part IN (0, 2) GROUP BY lane, entity \
     ON CONFLICT (lane) DO UPDATE SET ready_at = EXCLUDED.ready_at, head = EXCLUDED.head"
);

const AUDIT: &str =
    "INSERT INTO sprag_audit (at, by_whom, verb, target, count) VALUES ($1, $2, 'move', 'embedded engine', $3)";

/// What the import needs besides the source.
pub struct ImportPlan {
    /// Values that hosts share, such as the signing key, by key.
    pub shared: Vec<(&'static str, serde_json::Value)>,
    /// Handlers' tables that stay as they are in the target.
    pub skipped_tables: Vec<String>,
    pub accepted: Accepted,
    /// For the audit log.
    pub operator: String,
}

/// Commits with the data, so that a repeated import recognises its own work.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImportReport {
    fingerprint: String,
    pub at: Timestamp,
    pub rows: u64,
}

pub struct Import {
    session: Session,
    role: Option<String>,
}

impl Import {
    /// Connects, and creates or checks Sprag's tables. `runtime` must have worker threads.
    pub fn open(runtime: &Handle, options: Options) -> std::result::Result<Self, OpenError> {
        runtime.block_on(async { PostgresStore::inspect(options.clone()).await.map(drop) })?;
        Ok(Self { session: Session::open(runtime, &options)?, role: options.sql_role })
    }

    /// Returns the report if `source` has been imported before. Fails if the database cannot take it.
    pub fn check(&self, source: &dyn Source) -> Result<Option<ImportReport>> {
        let session = &self.session;
        let stored = "SELECT value FROM sprag_state WHERE endpoint = $1 AND key = $2";
        if let Some(row) = session.rows(stored, &[&SHARED, &REPORT.as_bytes()])?.first() {
            let report: ImportReport = serde_json::from_slice(row.get(0)).map_err(Error::new)?;
            if report.fingerprint == source.fingerprint() {
                return Ok(Some(report));
            }
            return Err(Error(format!(
                "the database received other data at {}: it came from another engine, or a host has used this one \
                 since; move into an empty database",
                report.at
            )));
        }
        if session.value(HAS_RUNNING_HOSTS, &[&BETWEEN_STATEMENTS, &SHARED])? {
            return Err(Error::new("hosts are running on the database; stop them first"));
        }
        if session.value(HAS_MESSAGES, &[])? {
            return Err(Error::new("the database already has messages or blocked sessions; move into an empty one"));
        }
        parts::check_endpoints(session, source).map(|()| None)
    }

    /// Copies everything or nothing. After an error, closing the connection rolls the transaction back.
    pub fn run(
        self,
        source: &dyn Source,
        plan: &ImportPlan,
        progress: &mut dyn ImportProgress,
    ) -> Result<ImportReport> {
        let session = &self.session;
        // This also waits until the server has rolled back an import that was killed.
        progress.begin("locking the tables", 0);
        let tables = schema::tables().filter(|table| *table != "sprag_schema").collect::<Vec<_>>().join(", ");
        session.batch(&format!("BEGIN ISOLATION LEVEL READ COMMITTED; LOCK {tables} IN EXCLUSIVE MODE"))?;
        if let Some(report) = self.check(source)? {
            return Ok(report);
        }
        // Handlers' tables come first, because their values are the most likely to be refused.
        let mut rows =
            tables::copy(session, source, self.role.as_deref(), &plan.skipped_tables, &plan.accepted, progress)?;

        // A host that has started on this database without receiving messages has left these.
        session.batch("DELETE FROM sprag_lane; DELETE FROM sprag_seen; DELETE FROM sprag_depth")?;
        if session.execute("DELETE FROM sprag_state WHERE endpoint = $1", &[&SHARED])? > 0 {
            progress.warn("a host has used the database before; its tokens, versions and signing key are replaced");
        }
        let catalog = self.replace_entities(source)?;
        let context = parts::Context {
            catalog,
            action_offset: session.value("SELECT coalesce(max(id), 0) FROM sprag_action", &[])?,
            audit_offset: session.value("SELECT coalesce(max(id), 0) FROM sprag_audit", &[])?,
        };
        self.advance_sequences(source.counters()?, &context)?;
        rows += parts::copy(session, source, &context, progress)?;

        progress.begin("committing", 0);
        session.index_state()?;
        session.batch(&format!("{ADD_LANES}; ANALYZE {tables}"))?;
        let report = ImportReport { fingerprint: source.fingerprint().to_owned(), at: sprag_clock::now(), rows };
        let stored = (REPORT, serde_json::to_value(&report).map_err(Error::new)?);
        for (key, value) in plan.shared.iter().chain([&stored]) {
            session.execute(PUT_SHARED, &[&SHARED, &key.as_bytes(), &value.to_string().as_bytes()])?;
        }
        session.execute(AUDIT, &[&report.at.0, &Text(&plan.operator), &rows.cast_signed()])?;
        session.batch("COMMIT")?;
        Ok(report)
    }

    /// All of the source's entities, so that no message loses its queue. Hosts apply their configuration to them.
    fn replace_entities(&self, source: &dyn Source) -> Result<Catalog> {
        let version = self.session.value("SELECT coalesce(max(version), 0) + 1 FROM sprag_entity", &[])?;
        let catalog = Catalog::default().successor(version, source.entities()).map_err(Error::new)?;
        self.session.batch("DELETE FROM sprag_entity")?;
        for entity in catalog.all() {
            let step = declare::save(&catalog, entity).map_err(Error::new)?;
            self.session.execute(step.sql, &borrowed(&step.values))?;
        }
        Ok(catalog)
    }

    /// The numbers of deleted rows count too: the event of a message without an id is named after its number.
    fn advance_sequences(&self, counters: Counters, context: &parts::Context) -> Result<()> {
        let identity = |table: &str| self.session.value("SELECT pg_get_serial_sequence($1, 'id')", &[&table]);
        let sequences: [(String, i64); 4] = [
            ("sprag_sequence".to_owned(), counters.sequence),
            ("sprag_version".to_owned(), counters.state_version),
            (identity("sprag_action")?, counters.action + context.action_offset),
            (identity("sprag_audit")?, counters.audit + context.audit_offset),
        ];
        sequences.iter().try_for_each(|(name, highest)| self.session.advance_sequence(name, *highest))
    }
}
