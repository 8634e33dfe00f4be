//! Indexes on tables that may be large. A migration holds its tables' locks, so it indexes only small tables. One host
//! builds the rest concurrently after its start. Queries are correct without these indexes, but slower.

use std::time::Duration;

use sprag_clock::Backoff;

use crate::{
    connections::Connection,
    driver::ReadColumn as _,
    fault::{Fault, chain},
    locks::AdvisoryLock,
    options::OpenError,
    pool::Connections,
};

pub(crate) struct Index {
    pub(crate) name: &'static str,
    table: &'static str,
    definition: &'static str,
}

const INDEXES: &[Index] = &[
    Index {
        name: "sprag_event_correlation",
        table: "sprag_event",
        definition: "(correlation_key) WHERE correlation_key IS NOT NULL",
    },
    Index {
        name: "sprag_event_session_history",
        table: "sprag_event",
        definition: "(hashtext(session), (outcome IS NULL), at) \
             WHERE session IS NOT NULL AND coalesce(outcome, 'completed') = 'completed'",
    },
    Index {
        name: "sprag_cross_session_recording",
        table: "sprag_event",
        definition: "(at) WHERE recording IS NOT NULL AND (substr(recording, 1, 13) <> '{\"version\":1,' \
           OR strpos(replace(encode(recording, 'escape'), \
             '\"$session/' || replace(replace(replace(coalesce(session, ''), '%', '%25'), '/', '%2F'), chr(92), '%5C') || '/', \
             ''), '\"$session/') > 0)",
    },
    Index {
        name: "sprag_event_deferred",
        table: "sprag_event",
        definition: "(hashtext(session), at) WHERE outcome || '' = 'deferred'",
    },
    Index {
        name: "sprag_event_blocking",
        table: "sprag_event",
        definition: "(hashtext(session), at) WHERE outcome || '' IN ('failed', 'handoff')",
    },
    Index { name: "sprag_action_session", table: "sprag_action", definition: "(hashtext(session))" },
    Index {
        name: "sprag_state_call_owner",
        table: "sprag_state",
        definition: "(call_owner) WHERE key > '$sprag/call/' AND key < '$sprag/call/g' AND length(key) = 44",
    },
    Index {
        name: "sprag_event_purge",
        table: "sprag_event",
        definition: "((outcome || ' ' || endpoint), num_nonnulls(kept_header), at)",
    },
    Index {
        name: "sprag_event_resolved_body",
        table: "sprag_event",
        definition: "(at) \
             WHERE kept_header IS NOT NULL AND outcome || '' IN ('completed', 'skipped', 'dead-lettered')",
    },
    Index { name: "sprag_lease_expiry", table: "sprag_lease", definition: "(endpoint, expires_at)" },
    Index {
        name: "sprag_message_session",
        table: "sprag_message",
        definition: "(hashtext(coalesce(session, ''))) WHERE part + 0 <> 0",
    },
];

const SMALL_TABLE_BYTES: u32 = 8 << 20;
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));

const VALID: &str = "SELECT ARRAY(SELECT name FROM unnest($1::text[]) AS name \
     JOIN pg_index ON indexrelid = to_regclass(name) WHERE indisvalid)";

impl Index {
    /// An interrupted build leaves an invalid index, which has to be dropped first.
    fn concurrent_statements(&self) -> [String; 2] {
        let Self { name, table, definition } = self;
        [
            format!("DROP INDEX CONCURRENTLY IF EXISTS {name}"),
            format!("CREATE INDEX CONCURRENTLY {name} ON {table} {definition}"),
        ]
    }
}

/// The statement that follows a migration's steps.
pub(super) fn create_on_small_tables() -> String {
    let create = |Index { name, table, definition }: &Index| {
        format!(
            "IF to_regclass('{name}') IS NULL AND pg_relation_size('{table}') < {SMALL_TABLE_BYTES} THEN\n  \
             CREATE INDEX {name} ON {table} {definition};\nEND IF;\n"
        )
    };
    format!("DO $indexes$ BEGIN\n{}END $indexes$;\n", INDEXES.iter().map(create).collect::<String>())
}

pub(crate) async fn missing(connection: Connection<'_>) -> Result<Vec<&'static Index>, Fault> {
    let names = Vec::from_iter(INDEXES.iter().map(|index| index.name));
    let row = connection.row(VALID, &[&names]).await?.ok_or(Fault::NoAnswer)?;
    let valid: Vec<&str> = row.read(0)?;
    Ok(INDEXES.iter().filter(|index| !valid.contains(&index.name)).collect())
}

/// Starts building the missing indexes, or logs the statements for an administrator.
pub(crate) async fn ensure(connections: &Connections, may_create: bool) -> Result<(), OpenError> {
    let indexes = connections.open(|connection| Box::pin(async move { Ok(missing(connection).await?) })).await?;
    if !may_create {
        for index in indexes {
            let statements = index.concurrent_statements().join("; ");
            tracing::warn!("the index {} is missing; run these statements separately: {statements}", index.name);
        }
    } else if !indexes.is_empty() {
        tokio::spawn(build_with_retries(connections.downgrade()));
    }
    Ok(())
}

/// Also outlasts another host's build, because that host may stop before it has finished.
async fn build_with_retries(pool: impl Fn() -> Option<Connections>) {
    let mut backoff = RETRY_DELAYS;
    while let Some(connections) = pool() {
        match build(connections).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => tracing::warn!(error = chain(&*error), "cannot build an index; retrying"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns false if another host is building.
async fn build(connections: Connections) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
    let unlimited = format!("{}; SET statement_timeout = 0; SET lock_timeout = 0", connections.basic_settings());
    let session = connections.dedicated(&unlimited).await?;
    let connection = connections.wrap(&session.client);
    // Waiting for the lock would deadlock: the other host's build waits for every running statement.
    if connection.execute("SELECT WHERE pg_try_advisory_lock($1)", &[&AdvisoryLock::IndexBuild.key()]).await? == 0 {
        return Ok(false);
    }
    for index in missing(connection).await? {
        tracing::info!(index = index.name, "building an index in the background");
        for statement in index.concurrent_statements() {
            session.client.batch_execute(&statement).await?;
        }
        tracing::info!(index = index.name, "the index is built");
    }
    Ok(true)
}
