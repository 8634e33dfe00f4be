//! Serials, row-level security, time zones and locked keys.

mod locks;
mod row_security;
mod serials;
mod time_zones;

use std::fs;

use sprag_testkit::databases::{Client, Database, migrated_database};
use sprag_tests::{flow, host::Place};
use tokio::runtime::Runtime;

/// The endpoint `shop`, whose handler is `guests/test/query` with SQL.
const SHOP: &str = r#"
[host]
console = "127.0.0.1:0"
migrations = "migrations"

[[queue]]
name = "shop"
requires_session = true

[[endpoint]]
name = "shop"
source = { queue = "shop" }
inbox = { mode = "transaction" }

[handler.script]
grant = ["sql:embedded", "state", "http:api.invalid"]
limits.time = "1h"
"#;

struct Postgres {
    client: Client,
    database: Database,
    runtime: Runtime,
}

impl Postgres {
    fn new() -> Self {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        Self { client: runtime.block_on(database.client()), database, runtime }
    }

    fn execute(&self, sql: &str) {
        flow::execute(&self.runtime, &self.client, sql);
    }

    fn number(&self, sql: &str) -> i64 {
        flow::number(&self.runtime, &self.client, sql)
    }

    /// Makes this database the engine of a [`shop`], and returns the handlers' role.
    fn serve(&self, place: &Place) -> String {
        let role = self.runtime.block_on(self.database.role());
        let config = SHOP.replace("[host]", "[host]\nengine = 'main'").replace("sql:embedded", "sql:main");
        let store = format!("[store.main]\nkind = 'postgres'\nurl = 'file:database.txt'\nsql_role = '{role}'\n");
        write(place, "sprag.toml", &(config + &store));
        flow::set_url(place, self.database.url());
        role
    }
}

/// A project on the embedded engine, whose first migration has not been applied.
fn shop(migration: &str) -> Place {
    let place =
        Place::new(&format!("{SHOP}[embedded]\nlisten = 'off'\nadministration = 'off'\n"), &[("test-query", "script")]);
    write(&place, "migrations/1_tables.sql", migration);
    place
}

fn write(place: &Place, name: &str, text: &str) {
    let file = place.path().join(name);
    fs::create_dir_all(file.parent().expect("a directory")).and_then(|()| fs::write(file, text)).expect("a file");
}

/// Runs the handler's commands at a running host, and returns the lines of its reply.
#[track_caller]
fn call(place: &Place, script: &str) -> Vec<String> {
    let ended = place.sprag(&["call", "shop", "--type", "Write", "--session", "s", "--body", script]).done();
    ended.stdout.lines().map(str::to_owned).collect()
}
