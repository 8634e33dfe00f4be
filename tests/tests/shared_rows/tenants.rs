//! A setting that a user's function changes for the whole connection does not outlast its run.

use std::iter::repeat_n;

use serde_json::{Value, json};

use super::fixture::{Setup, Shop};

const TABLES: &str = "
    CREATE TABLE documents (tenant text NOT NULL);
    INSERT INTO documents VALUES ('a'), ('b');
    ALTER TABLE documents ENABLE ROW LEVEL SECURITY;
    CREATE POLICY tenants ON documents TO HANDLERS USING (tenant = current_setting('app.tenant', true));

    CREATE FUNCTION set_tenant(tenant text) RETURNS bigint LANGUAGE plpgsql AS $$
    BEGIN PERFORM set_config('app.tenant', tenant, false); RETURN 0; END $$;
    CREATE VIEW as_tenant_a AS SELECT set_tenant('a');

    CREATE FUNCTION log_in() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM set_tenant(NEW.tenant); RETURN NEW; END $$;
    CREATE TABLE logins (tenant text NOT NULL);
    CREATE TRIGGER log_in BEFORE INSERT ON logins FOR EACH ROW EXECUTE FUNCTION log_in();
    CREATE TABLE deferred_logins (tenant text NOT NULL);
    CREATE CONSTRAINT TRIGGER log_in AFTER INSERT ON deferred_logins DEFERRABLE INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION log_in();";

fn count_documents() -> Value {
    json!({ "select": ["SELECT count(*) FROM documents", []] })
}

/// Fifteen runs execute the statement and then see `visible` documents. Later messages must see none.
fn check_later_messages(setup: Setup, statement: &str, visible: i64) {
    let shop = Shop::start(setup, TABLES);
    shop.run(repeat_n(json!([{ "write": [statement, []] }, count_documents(), { "expect": visible }]), 15));
    shop.run(repeat_n(json!([count_documents(), shop.post("documents")]), 15));
    assert_eq!(shop.posted("documents"), [0; 15]);
}

#[test]
fn a_tenant_that_a_function_sets_ends_with_its_run() {
    check_later_messages(Setup::Postgres, "SELECT set_tenant('a')", 1);
}

#[test]
fn a_tenant_that_a_function_sets_ends_with_its_run_on_a_separate_store() {
    check_later_messages(Setup::SeparateStore, "SELECT set_tenant('a')", 1);
}

#[test]
fn a_tenant_that_a_view_sets_ends_with_its_run() {
    check_later_messages(Setup::Postgres, "SELECT * FROM as_tenant_a", 1);
}

#[test]
fn a_tenant_that_a_trigger_sets_ends_with_its_run() {
    check_later_messages(Setup::Postgres, "INSERT INTO logins VALUES ('a')", 1);
}

/// The trigger runs at the commit, so its own run does not see the tenant's row either.
#[test]
fn a_tenant_that_a_deferred_trigger_sets_ends_with_its_run() {
    check_later_messages(Setup::Postgres, "INSERT INTO deferred_logins VALUES ('a')", 0);
}

/// It has no functions of users, triggers or policies either.
#[test]
fn the_embedded_engine_has_no_setting_that_could_outlast_a_run() {
    let shop = Shop::start(Setup::Embedded, "CREATE TABLE documents (tenant text NOT NULL);");
    let ids = shop.send([json!([{ "write": ["SELECT set_config('app.tenant', 'a', false)", []] }])]);
    let error = &shop.wait_for_end(&ids[0]).1["error"];
    assert!(error["kind"] == "sql-refused" && error["text"].to_string().contains("set_config"), "{error}");
}
