//! A database of a test's own.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use sprag_postgres::{Options, PostgresStore, schema_sql};
use tokio_postgres::Client;

use super::server::{Shared, connect, url};
use crate::wait::{HANG_GUARD, until};

const PREFIX: &str = "sprag_test_";
/// Older ones were left by tests that were killed.
const OLD_SECONDS: u64 = 3_600;

/// A test's database. On the server of `SPRAG_TEST_POSTGRES` it is dropped with this value.
///
/// On the shared server the next test that creates a database drops it. Dropping it here would block the runtime that
/// drives its connections, and PostgreSQL waits for them: 100 ms for an open one, a minute for one that is logging in.
pub struct Database {
    url: String,
    admin: String,
    name: String,
    server: Option<Shared>,
}

/// An empty database, for tests of schema creation and migration.
pub async fn fresh_database() -> Database {
    let (database, admin) = Database::reserve().await;
    database.create(&admin, "template1").await;
    database
}

/// A database with the current PostgreSQL schema and no rows.
pub async fn migrated_database() -> Database {
    let migrate = |database: Arc<Database>| async move {
        let options =
            Options { statement_timeout: HANG_GUARD, connect_timeout: HANG_GUARD, ..Options::new(database.url()) };
        PostgresStore::open(options).await.expect("the schema is created");
    };
    from_template(schema_sql(0).expect("version 0 is known"), migrate).await
}

/// Clones the template that `fill` builds, once per server and `key`. The key must cover everything that `fill` writes.
pub(super) async fn from_template<F: Future<Output = ()>>(
    key: impl Hash,
    fill: impl FnOnce(Arc<Database>) -> F,
) -> Database {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let hash = hasher.finish().cast_signed();
    let template = format!("sprag_template_{hash:016x}");
    let (database, admin) = Database::reserve().await;
    admin.batch_execute(&format!("SELECT pg_advisory_lock({hash})")).await.expect("the server answers");
    let found = admin.execute("SELECT FROM pg_database WHERE datname::text = $1", &[&template]).await;
    if found.expect("databases can be listed") == 0 {
        // It gets the template's name only when it is complete. Renaming and cloning need it without connections.
        let draft = Arc::new(fresh_database().await);
        fill(Arc::clone(&draft)).await;
        let name = draft.name();
        for sql in [
            format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false"),
            format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}' AND usename = user"
            ),
            format!("ALTER DATABASE {name} RENAME TO {template}"),
        ] {
            admin.batch_execute(&sql).await.expect("the template is saved");
        }
    }
    admin.batch_execute("SELECT pg_advisory_unlock_all()").await.expect("the server answers");
    database.create(&admin, &template).await;
    database
}

/// Waits until another connection waits for a lock that `client` holds, and returns that connection's process id.
pub async fn until_blocking(client: &Client) -> i32 {
    let sql = "SELECT min(pid) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";
    let mut blocked = None;
    until("a statement waits for the lock", async || {
        blocked = client.query_one(sql, &[]).await.expect("locks can be listed").get(0);
        blocked.is_some()
    })
    .await;
    blocked.expect("it was just found")
}

impl Database {
    /// Chooses a name and drops the databases of finished tests. Also returns a connection for creating the database.
    async fn reserve() -> (Self, Client) {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let (number, now) = (NUMBER.fetch_add(1, Ordering::Relaxed), now());
        let name = format!("{PREFIX}{now}_{}_{number}", std::process::id());
        let (admin, server, ended) = match std::env::var("SPRAG_TEST_POSTGRES") {
            Ok(url) => (url, None, Vec::new()),
            Err(_) => {
                let name = name.clone();
                let joined = tokio::task::spawn_blocking(move || Shared::join(name)).await;
                let (server, ended) = joined.expect("the test server is there");
                (url(server.port, "postgres"), Some(server), ended)
            }
        };
        let client = connect(&admin).await;
        for reservation in ended {
            match remove(&client, &reservation.database).await {
                Ok(()) => reservation.delete(),
                Err(error) => eprintln!("database {} is left: {error}", reservation.database),
            }
        }
        if server.is_none() {
            sweep(&client, now).await;
        }
        (Self { url: with_database(&admin, &name), admin, name, server }, client)
    }

    async fn create(&self, admin: &Client, template: &str) {
        // Copying files is cheaper where checkpoints do not sync. Before version 15 it is the only strategy.
        let version = admin.query_one("SELECT current_setting('server_version_num')::int", &[]).await;
        let copies_files = self.server.is_some() && version.expect("the server answers").get::<_, i32>(0) >= 150_000;
        let strategy = if copies_files { "STRATEGY FILE_COPY" } else { "" };
        let create = format!("CREATE DATABASE {} TEMPLATE {template} {strategy}", self.name);
        admin.batch_execute(&create).await.expect("the user may create databases");
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// A role for handlers' SQL, of this database's own: roles are the server's. It goes with the database.
    pub async fn role(&self) -> String {
        let role = format!("{}_handlers", self.name);
        self.client()
            .await
            .batch_execute(&format!("CREATE ROLE {role} NOLOGIN"))
            .await
            .expect("the user may make roles");
        role
    }

    /// A plain connection to it, for what a store does not do.
    pub async fn client(&self) -> Client {
        connect(&self.url).await
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if self.server.is_some() {
            return;
        }
        let (admin, name) = (self.admin.clone(), self.name.clone());
        // A thread with a runtime of its own: the test's may be the one that is ending.
        let dropped = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a small runtime");
            runtime.block_on(async { remove(&connect(&admin).await, &name).await })
        });
        match dropped.join() {
            Ok(Ok(())) => {}
            // The next test's sweep takes it.
            Ok(Err(error)) => eprintln!("database {} is left: {error}", self.name),
            Err(_) => eprintln!("database {} is left", self.name),
        }
    }
}

async fn remove(admin: &Client, name: &str) -> Result<(), tokio_postgres::Error> {
    // The role's rights are in the database, so it goes last.
    admin.batch_execute(&format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")).await?;
    admin.batch_execute(&format!("DROP ROLE IF EXISTS {name}_handlers")).await
}

async fn sweep(client: &Client, now: u64) {
    let names = client
        .query("SELECT datname::text FROM pg_database WHERE starts_with(datname::text, $1)", &[&PREFIX])
        .await
        .expect("databases can be listed");
    for row in names {
        let name: String = row.get(0);
        let made: Option<u64> = name[PREFIX.len()..].split('_').next().and_then(|seconds| seconds.parse().ok());
        if made.is_some_and(|made| made + OLD_SECONDS < now) {
            // Another test may be doing the same.
            let _ = client.batch_execute(&format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")).await;
        }
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_secs()
}

/// The URL with another database's name.
fn with_database(url: &str, name: &str) -> String {
    let (base, query) = url.split_once('?').map_or((url, String::new()), |(base, query)| (base, format!("?{query}")));
    let authority = base.find("://").map_or(0, |at| at + 3);
    let end = base[authority..].find('/').map_or(base.len(), |at| authority + at);
    format!("{}/{name}{query}", &base[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_template_is_built_once_per_key_and_its_clones_are_independent() {
        let builds = &AtomicU32::new(0);
        let clone = |version: u32| {
            from_template(version, move |database| async move {
                builds.fetch_add(1, Ordering::Relaxed);
                let create = format!("CREATE TABLE t AS SELECT generate_series(1, {version})");
                database.client().await.batch_execute(&create).await.unwrap();
            })
        };
        let (first, second, changed) = tokio::join!(clone(1), clone(1), clone(2));
        // An earlier run may have built them.
        assert!(builds.load(Ordering::Relaxed) <= 2);
        for (database, rows) in [(first, 1), (second, 1), (changed, 2)] {
            assert_eq!(database.client().await.execute("DELETE FROM t", &[]).await.unwrap(), rows);
        }
    }

    #[test]
    fn the_database_is_replaced() {
        for (url, expected) in [
            ("postgres://u:p@h:1/d?x=/y", "postgres://u:p@h:1/n?x=/y"),
            ("postgres://u@h", "postgres://u@h/n"),
            ("postgres://u@h/", "postgres://u@h/n"),
        ] {
            assert_eq!(with_database(url, "n"), expected);
        }
    }
}
