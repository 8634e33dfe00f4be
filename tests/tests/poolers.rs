//! `sprag check` and the host behind a real PgBouncer, and the check's other database diagnostics.

use sprag_testkit::databases::{
    PgBouncer, fresh_database, migrated_database,
    tds::{Fake, Trouble},
};
use sprag_tests::flow;

#[test]
fn transaction_pooling_is_named_with_its_fix() {
    let runtime = flow::runtime();
    let database = runtime.block_on(fresh_database());
    for settings in [
        "pool_mode = transaction",
        "pool_mode = transaction\ndefault_pool_size = 1",
        "pool_mode = transaction\nserver_round_robin = 1\nmin_pool_size = 3",
        "pool_mode = statement",
    ] {
        let pooler = PgBouncer::start(&database, settings);
        let check = flow::place(flow::CONFIG, &pooler.url()).sprag(&["check"]);
        let report = format!("{check:?}");
        assert!(report.contains("PgBouncer") && report.contains("pool_mode = session"), "{settings}: {report}");
        // PgBouncer 1.24 and later track prepared statements by default, which makes this a warning.
        assert_eq!(check.code != Some(0), report.contains("do not work"), "{report}");
    }
}

#[test]
fn session_pooling_works() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let pooler = PgBouncer::start(&database, "pool_mode = session");
    let place = flow::place(flow::CONFIG, &pooler.url());
    let host = place.run();
    flow::send(&host, 0..2);
    flow::settle(&host);
    flow::check(&runtime, &runtime.block_on(database.client()), &host, 2);
    assert!(!host.log().contains("PgBouncer"), "{}", host.log());
    assert_eq!(host.stop(), Some(0));

    flow::set_url(&place, &format!("{}?options=-cwork_mem%3D1MB", pooler.url()));
    let report = format!("{:?}", place.sprag(&["check"]));
    assert!(report.contains("PgBouncer") && report.contains("ALTER ROLE"), "{report}");
}

#[test]
fn unsafe_sql_server_settings_are_warnings() {
    let runtime = flow::runtime();
    let fake = runtime.block_on(Fake::start());
    let place = flow::place(&flow::CONFIG.replace("postgres", "sqlserver"), &fake.url());
    let report = || format!("{:?}", place.sprag(&["check"]).done());
    let first = report();
    assert!(first.contains("Encrypt=True") && !first.contains("READ_COMMITTED_SNAPSHOT"), "{first}");
    runtime.block_on(fake.batch("UPDATE sys.databases SET is_read_committed_snapshot_on = 0"));
    assert!(report().contains("SET READ_COMMITTED_SNAPSHOT ON"));
    fake.plan("sys.databases", 0, Trouble::Error(229));
    assert!(report().contains("cannot check that READ_COMMITTED_SNAPSHOT"));
}
