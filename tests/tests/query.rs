//! Queries, `sprag query` and `sprag call`, against running hosts. The handler is `guests/test/query`.

mod live;

use std::{fs, io::Write as _, net::TcpStream, thread};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Ended, Host, PATIENCE, Place, until},
};

const CONFIG: &str = r#"
queue = [{ name = "shop", requires_session = true }, { name = "narrow", requires_session = false }]

[[endpoint]]
name = "shop"
source = { queue = "shop" }
handlers = ["script"]
inbox = { mode = "transaction" }
queries = ["Read"]

[[endpoint]]
name = "narrow"
source = { queue = "narrow" }
inbox = false
handlers = ["script"]
queries = ["Read"]
query_concurrency = 1
store = "memory"
allow_volatile = true
single_host = true

[handler.script]
grant = ["state", "sql:STORE", GATES]
isolation = "pooled"
limits = { time = "1h", sql_time = "10m" }

[host]
console = "127.0.0.1:0"
migrations = "migrations"
"#;
pub(crate) const EMBEDDED: &str = "[embedded]\nlisten = 'off'\nadministration = 'off'";

/// A migrated project. `more` continues the `[host]` table.
pub(crate) fn project(store: &str, more: &str, migration: &str, gates: &[Gate]) -> Place {
    let grant = |gate: &Gate| format!("'http:{}'", gate.free_url().split('/').nth(2).expect("an address"));
    let grants: Vec<String> = gates.iter().map(grant).chain(["'http:localhost'".to_owned()]).collect();
    let config = CONFIG.replace("STORE", store).replace("GATES", &grants.join(", ")) + more;
    let place = Place::new(&config, &[("test-query", "script")]);
    fs::create_dir(place.path().join("migrations")).expect("a directory");
    fs::write(place.path().join("migrations/1_item.sql"), format!("CREATE TABLE item (n bigint); {migration}"))
        .expect("a file");
    place.sprag(&["migrate"]).done();
    place
}

pub(crate) fn call(place: &Place, session: &str, script: &str, more: &[&str]) -> Ended {
    place.sprag(&[&["call", "shop", "--type", "Write", "--session", session, "--body", script], more].concat())
}

fn query(place: &Place, script: &str) -> Ended {
    place.sprag(&["query", "shop", "--type", "Read", "--session", "s", "--body", script])
}

#[track_caller]
fn assert_fails(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
}

/// Calls go to the host of `writer`, and queries to the host of `reader`.
fn check_queries(
    (writer, host): (&Place, &Host),
    reader: &Place,
    store: &str,
    gates: &[Gate; 2],
    writing_sql: &[&str],
) {
    let count = format!("select {store} SELECT count(*) FROM item");
    let read = format!("get total\n{count}\nscan to");
    let write = |n: u32| format!("set total {n}\nsql {store} INSERT INTO item VALUES ({n})");
    assert_eq!(query(reader, &read).done().stdout, "none\n0");
    call(writer, "s", &write(1), &[]).done();
    assert_eq!(query(reader, &read).done().stdout, "1\n1\ntotal");

    // A commit in the middle of a query neither waits for it nor shows in its later reads.
    let gate = &gates[0];
    thread::scope(|scope| {
        let held = scope.spawn(|| query(reader, &format!("get other\nhttp GET {}\n{read}", gate.held_url())));
        gate.wait_for_request();
        let written = call(writer, "s", &format!("{}\nset top 1", write(2)), &[]);
        gate.open();
        written.done();
        assert_eq!(held.join().expect("the query ends").done().stdout, "none\n1\n1\ntotal");
    });

    // A message of the same session has an open transaction, which on the embedded engine holds the writer.
    let gate = &gates[1];
    host.send("shop", &[message("held", &format!("{}\nhttp GET {}", write(3), gate.held_url()))]);
    gate.wait_for_request();
    assert_eq!(query(reader, &read).done().stdout, "2\n2\ntop\ntotal");
    gate.open();
    host.outcome("held", "completed");

    host.send("shop", &[message("blocker", "fail broken on purpose")]);
    host.outcome("blocker", "failed");
    writer.sprag(&["endpoints", "pause", "shop", "--reason", "test"]).done();
    let stored = || ["events", "inbox", "scheduled"].map(|listing| host.items(&format!("/api/{listing}")));
    let before = stored();
    let post = format!("http POST {}", gate.free_url());
    let writes = ["set total 9", "delete total", "swap total", "publish shop", "schedule shop", "timer t", "cancel t"];
    let sql = ["INSERT INTO item VALUES (9) RETURNING n", "DELETE FROM item"].iter().chain(writing_sql);
    let sql: Vec<String> = sql.map(|statement| format!("sql {store} {statement}")).collect();
    for script in writes.into_iter().chain(["handoff later", &post]).chain(sql.iter().map(String::as_str)) {
        assert_fails(&query(reader, &format!("{script}\necho ignored")), 1, "read-only: a query cannot");
    }
    assert_eq!(query(reader, &read).done().stdout, "3\n3\ntop\ntotal");
    assert_eq!(stored(), before);
}

fn message(id: &str, script: &str) -> Value {
    json!({ "id": id, "session": "s", "type": "Write", "body": script })
}

#[test]
fn queries_read_one_snapshot_on_the_embedded_engine() {
    let gates = [Gate::closed(), Gate::closed()];
    let place = project("embedded", EMBEDDED, "", &gates);
    check_queries((&place, &place.run()), &place, "embedded", &gates, &["CREATE TABLE other (n)"]);
}

#[test]
fn queries_read_one_snapshot_through_any_postgres_host() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let role = runtime.block_on(database.role());
    let url = tempfile::NamedTempFile::new().unwrap();
    fs::write(&url, database.url()).unwrap();
    let file = url.path().display();
    let store = format!("engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:{file}'\nsql_role = '{role}'");
    let migration = "CREATE SEQUENCE ids; \
        CREATE FUNCTION add_item() RETURNS bigint LANGUAGE sql AS 'INSERT INTO item VALUES (9) RETURNING n';";
    let gates = [Gate::closed(), Gate::closed()];
    let [writer, reader] = [(); 2].map(|()| project("db", &store, migration, &gates));
    let (host, other) = (writer.run(), reader.run());
    let writing_sql = [
        "WITH gone AS (DELETE FROM item RETURNING n) SELECT count(*) FROM gone",
        "SELECT add_item()",
        "SELECT nextval('ids')",
        "SELECT pg_notify('channel', 'text')",
    ];
    live::check_live_queries(&writer, (&reader, &other), "db");
    check_queries((&writer, &host), &reader, "db", &gates, &writing_sql);
    // A state read switches back to the store's user, and the next statement must not keep its privileges.
    assert_fails(&query(&reader, "select db SELECT 1\nget total\nselect db SELECT 1 FROM sprag_state"), 1, "denied");
}

#[test]
fn queries_are_restricted_isolated_and_bounded() {
    let gate = Gate::closed();
    let place = project("embedded", EMBEDDED, "", std::slice::from_ref(&gate));
    let host = place.run();
    let create = ["token", "create", "narrow", "--role", "operator", "--endpoint", "narrow", "--json"];
    let token = place.sprag(&create).done().json()["token"].as_str().unwrap().to_owned();
    let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().into();
    let post = |path: &str, script: &str| {
        let request = agent.post(format!("{}/api/query/{path}", host.address())).header("idempotency-key", "same");
        request.header("authorization", format!("Bearer {token}")).send(script).unwrap()
    };
    assert_eq!(post("shop?type=Read", "").status(), 403);
    assert_eq!(post("narrow?type=Read", "").status(), 204);
    assert_eq!(post("narrow?type=Read", "transient later").status(), 503);
    place.sprag(&["call", "narrow", "--type", "Write", "--body", "set key stored"]).done();
    assert_eq!(post("narrow?type=Read", "get key").body_mut().read_to_string().unwrap(), "stored");
    assert_fails(&place.sprag(&["query", "shop", "--type", "Write"]), 2, "`queries = [\"Read\"]`");

    let runs =
        [call(&place, "s", "runs", &[]), query(&place, "runs"), query(&place, "runs"), call(&place, "s", "runs", &[])];
    assert_eq!(runs.map(|ended| ended.done().stdout), ["2", "1", "1", "3"]);

    let script = format!("http GET {}", gate.held_url());
    let address = host.address().trim_start_matches("http://");
    let mut caller = TcpStream::connect(address).unwrap();
    let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\nContent-Length: {}", script.len());
    write!(caller, "POST /api/query/narrow?type=Read HTTP/1.1\r\n{headers}\r\n\r\n{script}").unwrap();
    gate.wait_for_request();
    let rejected = post("narrow?type=Read", "");
    assert_eq!((rejected.status().as_u16(), rejected.headers()["retry-after"].to_str().unwrap()), (503, "1"));
    host.wait_for_metric("sprag_queries_rejected_total", 1);
    place.sprag(&["call", "narrow", "--type", "Write"]).done();
    drop(caller);
    until("the slot is free", PATIENCE, || (post("narrow?type=Read", "").status() == 204).then_some(()));
}

#[test]
fn commands_print_replies_failures_and_how_to_continue() {
    let place = project("embedded", EMBEDDED, "", &[]);
    let host = place.run();
    assert_eq!(
        call(&place, "a&b", "session\nheader k\necho \u{1b}[2J", &["--header", "k=ü"]).done().stdout,
        "a&b\nü\n\u{1b}[2J"
    );
    let reply = json!({ "type": "Result", "content_type": "text/plain", "body": "hello", "body_base64": null });
    assert_eq!(
        call(&place, "s", "echo hello", &["--id", "first", "--json"]).done().json(),
        json!({ "status": "completed", "message_id": "first", "reply": reply, "failure": null })
    );

    let failed = call(&place, "s", "fail sold-out no tea", &["--id", "blocker", "--json"]);
    assert_fails(&failed, 1, "sold-out: no tea");
    assert_eq!(failed.json()["failure"], json!({ "kind": "sold-out", "text": "no tea", "outcome": "failed" }));

    let parked = call(&place, "s", "echo at last", &["--id", "parked", "--timeout", "5m", "--json"]);
    assert_fails(&parked, 75, "to keep waiting: sprag call shop --id parked --endpoint shop --resume");
    assert_eq!(parked.json()["status"], "parked");
    place.sprag(&["skip", "blocker", "--reason", "test"]).done();
    host.outcome("parked", "completed");
    assert_eq!(place.sprag(&["call", "shop", "--id", "parked", "--resume"]).done().stdout, "at last");
    let hint = parked.stderr.split_once("to keep waiting: sprag ").unwrap().1;
    assert!(hint.contains(" --request "), "{hint}");
    assert_eq!(place.sprag(&Vec::from_iter(hint.split_whitespace())).done().stdout, "at last");
}

#[test]
fn replies_are_masked_for_operators_only() {
    let place = project("embedded", &format!("mask = ['$.card']\n{EMBEDDED}"), "", &[]);
    let _host = place.run();
    let whole = r#"{"card":"4242","n":1}"#;
    let script = format!("echo {whole}");
    assert_eq!(call(&place, "s", &script, &["--id", "earlier"]).done().stdout, whole);
    for (role, json, text) in [("operator", r#"{"card":"***","n":1}"#, "***"), ("app --entity shop", whole, "4242")] {
        let create = format!("token create {} --role {role}", &role[..3]);
        let token = place.sprag(&Vec::from_iter(create.split(' '))).done().stdout;
        let run = |arguments: &[&str]| place.sprag(&[arguments, &["--token", token.trim()]].concat()).done().stdout;
        assert_eq!(run(&["call", "shop", "--id", "earlier", "--resume"]), json);
        assert_eq!(run(&["query", "shop", "--type", "Read", "--body", &script]), json);
        assert_eq!(run(&["query", "shop", "--type", "Read", "--body", "echo 4242 4242"]).get(..text.len()), Some(text));
    }
}

#[test]
fn check_reports_queries_that_cannot_run() {
    for (queries, code, text) in [
        ("['Read', 'Raed']", 1, "lists \"Raed\" in `queries`, but no handler claims it"),
        ("['*']", 78, "no wildcard"),
        ("['Read']\nstore = 'db'\n[store.db]\nkind = 'sqlserver'\nurl = 'Server=127.0.0.1'", 78, "no read-only"),
    ] {
        let config = format!(
            "queue = [{{ name = 'q', requires_session = false }}]\n\
             handler.script.grant = ['state', 'sql:embedded', 'http:127.0.0.1']\n\
             [[endpoint]]\nname = 'q'\nsource.queue = 'q'\ninbox.mode = 'transaction'\nqueries = {queries}"
        );
        assert_fails(&Place::new(&config, &[("test-query", "script")]).sprag(&["check"]), code, text);
    }
}

#[test]
fn scenarios_check_the_replies_of_queries() {
    let place = project("embedded", EMBEDDED, "", &[]);
    let test = |expected: &str| {
        let scenario = format!(
            "[[step]]\nsend = {{ to = 'shop', type = 'Write', session = 's', body = 'set key stored' }}\n\
             [[step]]\nquery = {{ to = 'shop', type = 'Read', body = 'delete key' }}\nexpect.reply.error = 'read-only'\n\
             [[step]]\nquery = {{ to = 'shop', type = 'Read', body = 'get key' }}\nexpect.reply.body = '{expected}'"
        );
        fs::create_dir_all(place.path().join("scenarios")).unwrap();
        fs::write(place.path().join("scenarios/read.toml"), scenario).unwrap();
        place.sprag(&["test"])
    };
    test("stored").done();
    let failed = test("other");
    assert!(failed.code == Some(1) && failed.stdout.contains("wrong reply"), "{failed:?}");
}
