//! Unpacks the recordings in `tests/compatibility`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
};

use serde::de::DeserializeOwned;
use sprag_testkit::databases::{Database, fresh_database, migrated_database};
use sprag_tests::host::{PATIENCE, Place, guest, until};
use tokio::runtime::Runtime;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Release {
    V0_1,
    V0_2,
    V0_3,
    V0_4,
    V0_5,
    V0_6,
}

pub(super) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compatibility").join(name)
}

pub(super) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// A file that was recorded with the data.
pub(super) fn read_json<T: DeserializeOwned>(place: &Place, name: &str) -> T {
    serde_json::from_str(&read(&place.path().join(name))).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Replaces `from`, which must occur, in a file of the directory.
pub(super) fn replace_in(place: &Place, name: &str, from: &str, to: &str) {
    let file = place.path().join(name);
    let text = read(&file);
    assert!(text.contains(from), "{name} lacks {from}");
    fs::write(file, text.replace(from, to)).expect("a writable directory");
}

/// Replaces the components that were built from `handler.rs` with the build of 0.6.0, which still loads.
pub(super) fn rebuild_orders(place: &Place) {
    for name in ["orders", "prices"].into_iter().filter(|name| place.handler(name).exists()) {
        Release::V0_6.extract("handlers.tar.gz", &[&format!("handlers/{name}.wasm")], place);
    }
}

/// Puts the current build of `checkout` into the handlers directory.
pub(super) fn rebuild_checkout(place: &Place, language: &str) {
    fs::copy(guest(&format!("checkout-{language}")), place.handler("checkout")).expect("a writable directory");
}

/// For ids and idempotency keys.
pub(super) fn next_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Release {
    fn file(self, name: &str) -> PathBuf {
        let version = match self {
            Self::V0_1 => "0.1.0",
            Self::V0_2 => "0.2.0",
            Self::V0_3 => "0.3.0",
            Self::V0_4 => "0.4.0",
            Self::V0_5 => "0.5.0",
            Self::V0_6 => "0.6.0",
        };
        fixture(version).join(name)
    }

    /// The lines of one of the release's interface lists.
    pub(super) fn list(self, name: &str) -> Vec<String> {
        let text = read(&self.file(&format!("{name}.txt")));
        assert!(!text.is_empty(), "{name} of {self:?} is empty");
        text.lines().map(str::to_owned).collect()
    }

    /// A directory with the release's components, and the configuration and data in `archive`.
    pub(super) fn unpack(self, archive: &str) -> Place {
        let place = Place::new("", &[]);
        for name in [archive, "handlers"] {
            self.extract(&format!("{name}.tar.gz"), &[], &place);
        }
        place
    }

    /// A directory with the configuration and data of one part. `storage` is `embedded`, `backup` or `postgres`.
    pub(super) fn unpack_engine(self, part: &str, storage: &str) -> Place {
        let place = Place::new("", &[]);
        self.extract(&format!("{part}.tar.xz"), &["--strip-components=1", storage], &place);
        place
    }

    /// The same with a build of the handler `orders` that still loads, for `jobs` and `servicebus`.
    pub(super) fn unpack_with_orders(self, part: &str, storage: &str) -> Place {
        let place = self.unpack_engine(part, storage);
        Self::V0_6.extract("handlers.tar.gz", &["handlers/orders.wasm"], &place);
        place
    }

    /// Adds the source projects of one language to the directory. Those of 0.5.0 come with an embedded engine.
    pub(super) fn unpack_projects(self, language: &str, place: &Place) {
        self.extract(&format!("project-{language}.tar.xz"), &[], place);
    }

    fn extract(self, archive: &str, arguments: &[&str], place: &Place) {
        let file = self.file(archive);
        let status = Command::new("tar").arg("-xf").arg(&file).args(arguments).current_dir(place.path()).status();
        assert!(status.expect("tar runs").success(), "cannot unpack {}", file.display());
    }
}

pub(super) struct Postgres {
    pub(super) database: Database,
    pub(super) runtime: Runtime,
}

impl Postgres {
    /// A database with Sprag's tables and no rows.
    pub(super) fn migrated() -> Self {
        let runtime = Runtime::new().expect("a runtime");
        Self { database: runtime.block_on(migrated_database()), runtime }
    }

    /// The result of a scalar subquery, as text.
    pub(super) fn value(&self, query: &str) -> String {
        let sql = format!("SELECT ({query})::text");
        let row = self.runtime.block_on(async { self.database.client().await.query_one(&sql, &[]).await });
        row.expect("the query succeeds").get(0)
    }

    /// Loads the directory's dump into a new database, and configures the directory to use it.
    pub(super) fn restore(place: &Place) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let database = runtime.block_on(fresh_database());
        // Roles belong to the server, which tests share, so the recorded role gets a name of this database's own.
        let role = runtime.block_on(database.role());
        let with_role = |name: &str| read(&place.path().join(name)).replace("fixture_handlers", &role);
        fs::write(place.path().join("sprag.toml"), with_role("sprag.toml")).expect("a writable directory");
        fs::write(place.path().join("database.txt"), database.url()).expect("a writable directory");
        let postgres = Self { database, runtime };
        postgres.execute(&with_role("dump.sql"));
        postgres
    }

    /// The dumps of 0.4.0's workflows omit the component, because xz would not recognise its hexadecimal copy.
    /// `component.sql` has those rows in order, with `$1` in place of each chunk of `component.wasm`.
    pub(super) fn restore_component(&self, place: &Place) {
        const CHUNK_BYTES: usize = 512 << 10;
        let component = fs::read(place.path().join("component.wasm")).expect("a recorded component");
        let inserts = read(&place.path().join("component.sql"));
        let client = self.runtime.block_on(self.database.client());
        for (insert, chunk) in inserts.lines().zip(component.chunks(CHUNK_BYTES)) {
            self.runtime.block_on(client.execute(insert, &[&chunk])).expect("the chunk is inserted");
        }
    }

    /// The server closes a stopped process's connections a moment later, and until then they count as a host.
    pub(super) fn wait_until_unused(&self) {
        let connections =
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'sprag'";
        until("the connections are closed", PATIENCE, || (self.value(connections) == "0").then_some(()));
    }

    pub(super) fn execute(&self, statements: &str) {
        let result = self.runtime.block_on(async { self.database.client().await.batch_execute(statements).await });
        result.expect("the statements succeed");
    }
}
