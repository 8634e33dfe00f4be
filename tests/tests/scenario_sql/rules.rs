//! Database addresses, refused statements, requests after writes and the transactions of drivers, on both engines.

use sprag_tests::host::guest;

use super::*;

const TABLE: &str = "CREATE TABLE item (n bigint UNIQUE)";
const INSERT: &str = "INSERT INTO item VALUES (1)";
const POST: &str = "http POST https://api.invalid/";
const EMPTY: &str = "expect.sql = [{ query = 'SELECT n FROM item', rows = [] }]\nexpect.http = []";
const REFUSED: &str = "expect.reply = { error = 'sql-refused' }";

/// Each case is a script and the expectations for its call. `settings` are further keys of the handler.
fn project_with_cases(config: &str, settings: &str, cases: &[(&str, &str)]) -> Place {
    let config = config.replace("limits.time", &format!("{settings}\nlimits.time"));
    let scenario = |(script, expected): &(&str, &str)| {
        "faults = []\n[[http]]\nurl = '*'\n".to_owned()
            + &step("call", script, expected).replace("call = {", "call = { to = 'shop',")
    };
    let scenarios = Vec::from_iter(cases.iter().map(scenario));
    project(&config, TABLE, &Vec::from_iter(scenarios.iter().map(String::as_str)))
}

fn reply(lines: &str) -> String {
    format!("expect.reply = {{ body = {lines:?} }}")
}

fn failure(kind: &str) -> String {
    format!("expect.reply = {{ error = '{kind}' }}\n{EMPTY}")
}

fn pass_on_both_engines(place: &Place) {
    let server = Server::start();
    place.sprag(&["test"]).done();
    server.test(place, server.database.url(), &[]).done();
}

#[test]
fn requests_after_writes_are_refused_and_caught_refusals_fail_the_run() {
    let after_write = failure("request-after-write");
    let sent = "expect.http = [{ url = 'https://api.invalid/' }]";
    let cases = [
        (&*format!("sql embedded {INSERT}\n{POST}"), &*after_write),
        ("driver DELETE FROM item\nhttp PUT https://api.invalid/", &after_write),
        (&format!("driver SAVEPOINT a\ntransaction {INSERT}\ndriver ROLLBACK TO a\n{POST}"), &after_write),
        (&format!("{POST}\ndriver {INSERT}"), sent),
        (&format!("driver {INSERT}\nhttp GET https://api.invalid/"), sent),
        (&format!("driver SELECT n FROM item FOR UPDATE\ndriver INSERT INTO missing VALUES (1)\n{POST}"), sent),
        (&format!("driver {INSERT}\ndriver COMMIT"), &failure("sql-refused")),
        (&format!("sql other SELECT 1\n{POST}"), &failure("sql-refused")),
        ("driver SELECT * FROM generate_series(1, 11)", &failure("sql-too-much")),
        ("driver SELECT * FROM generate_series(1, 11)\nfail own Failed query", &failure("sql-too-much")),
        (
            "driver SELECT '' || array_to_string(ARRAY(SELECT * FROM generate_series(1, 999)), '')",
            &failure("sql-too-much"),
        ),
        (&format!("driver {INSERT}\ndriver {INSERT}\ndriver SELECT 1"), &reply("ok\n23505\nok")),
        (&format!("driver SAVEPOINT a\ntransaction {INSERT}\ntransaction {INSERT}"), &failure("sql-aborted")),
        (
            &format!(
                "driver SAVEPOINT a\ntransaction {INSERT}\ntransaction {INSERT}\ndriver RELEASE a\n\
                 driver ROLLBACK TO a\ntransaction {INSERT}"
            ),
            &reply("ok\nok\n23505\n25P02\nok\nok"),
        ),
    ];
    pass_on_both_engines(&project_with_cases(CONFIG, "limits.sql_rows = 10\nlimits.sql_bytes = '1KiB'", &cases));

    let allowed = [(cases[0].0, sent)];
    project_with_cases(CONFIG, "allow_requests_after_writes = true", &allowed).sprag(&["test"]).done();
}

#[test]
fn a_step_sends_no_request_after_its_own_write_but_may_follow_another_steps() {
    let write = format!("{{ execute = '{INSERT}' }}");
    let send =
        "{ query = 'WITH found AS (SELECT n FROM item) SELECT n FROM found' }, { post = 'https://api.invalid/' }";
    let scenario = |body: String, expected: &str| {
        format!(
            "faults = []\n[[http]]\nurl = '*'\n[[step]]\ncall = {{ type = 'SqlScript', session = 's', {body} }}\n{expected}"
        )
    };
    let refused = failure("request-after-write") + "\nexpect.events = [{ outcome = 'failed' }]";
    let one_step = scenario(format!("body = {{ step = 'a', actions = [{write}, {send}] }}"), &refused);
    let two_steps = scenario(
        format!("body.seq = [{{ step = 'a', actions = [{write}] }}, {{ step = 'b', actions = [{send}] }}]"),
        "expect.http = [{ headers.Idempotency-Key = '1' }]",
    );
    let place = project(&CONFIG.replace("queries = [\"Read\"]", ""), TABLE, &[&one_step, &two_steps]);
    fs::write(place.handler("script"), fs::read(guest("workflows-rust")).unwrap()).unwrap();
    pass_on_both_engines(&place);
}

#[test]
fn a_caught_statement_timeout_fails_the_run() {
    let endless = "driver WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT n FROM up) SELECT count(*) FROM up";
    // Scenarios raise `sql_time`.
    let place = project_with_cases(CONFIG, "limits.sql_time = '200ms'", &[]);
    let ended = place.sprag(&["invoke", "script", "--type", "Write", "--body", endless]);
    assert_fails(&ended, "timeout: ");
    assert_fails(&ended, "limits.sql_time");
}

#[test]
fn a_driver_reaches_only_the_addresses_of_its_endpoints_store() {
    let config = CONFIG.replace("\"sql:embedded\"", "'sql:main', 'sql:reports'");
    let config = config.replace("queries =", "store = 'main'\nhandlers = ['script']\nqueries =").replace(
        "[handler.script]",
        "[[endpoint]]\nname = 'reports'\nhandlers = ['script']\nstore = 'reports'\ninbox.mode = 'transaction'\n\
         [handler.script]",
    ) + "[store.main]\nkind = 'postgres'\nurl = 'file:db'\nsql_role = 'handlers'\n\
         [store.reports]\nkind = 'postgres'\nurl = 'file:reports'\nsql_role = 'handlers'";
    let test = |cases: &[(&str, &str)]| {
        let place = project_with_cases(&config, "sql_aliases = ['pooler.invalid:6432/shop']", cases);
        for host in ["db", "reports"] {
            fs::write(place.path().join(host), format!("postgres://me:hush@{host}.invalid/shop")).unwrap();
        }
        place.sprag(&["test"])
    };
    let connected = reply("ISO, MDY\nUTC");
    let cases = [
        ("connect", &*connected),
        ("connect db.invalid:5432/shop", &connected),
        ("connect pooler.invalid:6432/shop", &connected),
        ("connect reports.invalid:5432/shop only", REFUSED),
        ("connect db.invalid:5433/shop", REFUSED),
        ("connect db.invalid:5432/other", REFUSED),
    ];
    test(&cases).done();

    let ended = test(&[("connect one.invalid:1/a only", &connected)]);
    assert_fails(&ended, "[handler.script] sql_aliases = [");
    assert_fails(&ended, "one.invalid:1/a");
    assert!(!format!("{ended:?}").contains("hush"), "{ended:?}");
}

#[test]
fn a_driver_gets_the_servers_date_style_and_the_urls_time_zone_or_utc() {
    let server = Server::start();
    let name = server.database.name();
    let settings =
        format!("ALTER DATABASE {name} SET DateStyle = 'SQL, DMY'; ALTER DATABASE {name} SET TimeZone = 'Asia/Tokyo'");
    flow::execute(&server.runtime, &server.client, &settings);
    for (setting, zone) in [("", "UTC"), ("&options=-ctimezone%3DEurope/Berlin", "Europe/Berlin")] {
        let migration = "CREATE TABLE zone AS SELECT current_setting('timezone');";
        let cases = [("connect\nvalues TABLE zone", &*reply(&format!("SQL, DMY\n{zone}\n{zone}")))];
        let place = project_with_cases(CONFIG, "", &cases);
        std::fs::write(place.path().join("migrations/2_zone.sql"), migration).unwrap();
        server.test(&place, &format!("{}{setting}", server.database.url()), &[]).done();
    }
}

#[test]
fn the_host_keeps_a_savepoint_for_each_level_of_a_drivers_transaction() {
    let insert = |kept: u32, depth: u32, n: u32| format!("level {kept} {depth} INSERT INTO item VALUES ({n})");
    let keeps = |rows: &str| format!("expect.sql = [{{ query = 'SELECT n FROM item ORDER BY n', rows = {rows} }}]");
    let cases = [
        // A second transaction's rollback leaves the first.
        ([insert(0, 1, 1), insert(0, 1, 2), insert(1, 1, 3), "undo 0".into()].join("\n"), keeps("[[1]]")),
        // A released savepoint belongs to its transaction, and not to the next savepoint.
        ([insert(0, 2, 1), insert(1, 2, 2), "undo 1".into()].join("\n"), keeps("[[1]]")),
        ([insert(0, 2, 1), insert(1, 2, 2), "undo 0".into(), insert(1, 1, 3)].join("\n"), keeps("[[3]]")),
        ([insert(0, 1, 1), "undo 1".into()].join("\n"), keeps("[[1]]")),
        (
            [insert(0, 1, 1), insert(1, 2, 1), insert(2, 2, 2), "undo 1".into(), insert(2, 2, 3)].join("\n"),
            format!("{}\n{}", reply("ok\n23505\n25P02\nok\nok"), keeps("[[1], [3]]")),
        ),
        ([insert(0, 1, 1), insert(1, 1, 1)].join("\n"), failure("sql-aborted")),
        // The handler's own savepoint outlives the next transaction.
        (
            [&insert(0, 1, 1), "sql embedded SAVEPOINT a", &insert(0, 1, 2), "sql embedded ROLLBACK TO a"].join("\n"),
            keeps("[[1]]"),
        ),
    ];
    let cases = Vec::from_iter(cases.iter().map(|(script, expected)| (&**script, &**expected)));
    pass_on_both_engines(&project_with_cases(CONFIG, "", &cases));
}

#[test]
fn a_driver_gets_the_catalog_only_on_postgresql() {
    project_with_cases(CONFIG, "", &[("catalog", &reply("none"))]).sprag(&["test"]).done();

    let expected = reply("true set_tenant,set_zone app.tenant,timezone");
    let place = project_with_cases(CONFIG, "", &[("catalog", &expected)]);
    let schema = "CREATE TABLE pin (n bigint UNIQUE DEFERRABLE);
        CREATE FUNCTION set_tenant() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', 'a', true) $$;
        CREATE FUNCTION set_zone() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET timezone = 'UTC'; END $$;
        CREATE FUNCTION count_up() RETURNS void LANGUAGE sql AS $$ UPDATE pin SET n=pin.n + 1 $$;";
    fs::write(place.path().join("migrations/2_functions.sql"), schema).unwrap();
    let server = Server::start();
    server.test(&place, server.database.url(), &[]).done();
}
