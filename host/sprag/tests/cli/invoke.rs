//! `sprag invoke` as a process.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread,
};

use serde_json::json;
use tempfile::TempDir;

use crate::support::{Said, command, refused};

/// A directory with one test guest as `handlers/NAME.wasm`.
struct Project {
    directory: TempDir,
    guest: &'static str,
}

impl Project {
    fn new(guest: &'static str) -> Self {
        let project = Self { directory: tempfile::tempdir().expect("a directory"), guest };
        let built = format!("{}/../../guests/out/test-{guest}.wasm", env!("CARGO_MANIFEST_DIR"));
        project.write(&format!("handlers/{guest}.wasm"), fs::read(built).expect("the test guests are built"));
        project
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let file = self.directory.path().join(name);
        fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        fs::write(file, content).expect("a file");
    }

    fn run(&self, args: &[&str]) -> Said {
        let path = self.directory.path();
        let mut command = command();
        let shared = concat!(env!("CARGO_TARGET_TMPDIR"), "/../tests-compiled");
        command.env("SPRAG_CACHE", std::env::var_os("SPRAG_CACHE").unwrap_or_else(|| shared.into()));
        command.current_dir(path).arg("invoke").args(args);
        command.output().expect("sprag starts").into()
    }

    fn invoke(&self, body: &str, args: &[&str]) -> Said {
        self.run(&[&[self.guest, "--type", self.guest, "--body", body], args].concat())
    }
}

#[test]
fn effects_are_printed_and_not_committed() {
    let project = Project::new("ledger");
    project.write("state.json", r#"{"count": 41}"#);
    let text = project.invoke("ok", &["--state", "state.json", "--id", "m1"]);
    assert_eq!(text.exit, 0, "{text:?}");
    assert!(text.out.starts_with("state     count: 42\n"), "{text:?}");
    assert!(text.out.ends_with("published Tally to tally: m1\nresult    completed\n"), "{text:?}");

    let again = project.invoke("ok", &["--state", "state.json", "--session", "c1", "--json"]);
    assert_eq!(again.err, "", "the compiled code is cached");
    assert_eq!(again.json()["state"][0], json!({"key": "count", "value": "42", "ttl_ms": null}));
    assert_eq!(again.json()["published"][0]["system"]["session_id"], "c1");
    assert!(!project.directory.path().join(".sprag").exists());

    for (body, status, exit) in [("once", "failed", 1), ("dead", "dead-lettered", 1), ("discard", "discarded", 0)] {
        let output = project.invoke(body, &["--json"]);
        assert_eq!((output.exit, &output.json()["result"]["status"]), (exit, &json!(status)));
        assert_eq!((&output.json()["state"], &output.json()["published"]), (&json!([]), &json!([])));
    }
    assert_eq!(project.invoke("once", &["--attempt", "2"]).exit, 0);
}

#[test]
fn state_files_keep_their_values_and_bad_input_names_its_cause() {
    let project = Project::new("probe");
    let with_state = |content: &[u8]| {
        project.write("state.json", content);
        project.invoke("state *", &["--state", "state.json"])
    };
    let text = "\u{feff}{\"b\": 19.90,\r\n\"a\": \"Zoë\", \"c\": [12345678901234567890123]}";
    for bytes in [text.into(), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()] {
        assert_eq!(with_state(&bytes).out, "result    discarded: [a=Zoë,b=19.90,c=[12345678901234567890123]]\n");
    }
    refused(&with_state(b"{\n\"a\": }"), 2, &["state.json", "line 2"]);
    refused(&with_state(b"[1]"), 2, &["not a JSON object"]);
    refused(&with_state(br#"{"a": 1, "a": 2}"#), 2, &["\"a\" is repeated"]);
    refused(&project.run(&["handlers/probe.wasm", "--type", "Other"]), 2, &["\"Other\"", "\"probe\""]);
    refused(&project.run(&["missing"]), 2, &["handlers/missing.wasm", "sprag build"]);
    refused(&project.run(&["state.json"]), 2, &["not WebAssembly"]);
    refused(&project.invoke("ok", &["--endpoint", "other"]), 2, &["no endpoint \"other\""]);
}

#[test]
fn configuration_applies_and_output_has_no_secrets_or_escape_sequences() {
    let project = Project::new("probe");
    project.write("key", "sk-live-4711");
    project.write(
        "sprag.toml",
        "[handler.probe]\nlimits.time = '1h'\ngrant = ['state']\nconfig = { key = 'file:key', region = 'europe' }",
    );
    let config = project.invoke("config-all", &[]);
    assert!(config.out.contains(r#"("key", "[config:key]"), ("region", "europe")"#), "{config:?}");
    let log = project.invoke("log sk-live-4711\x1b[2J\nresult", &[]);
    assert_eq!(log.out, "warn      [config:key]\u{fffd}[2J\n          result\nresult    completed\n");
    fs::remove_file(project.directory.path().join("key")).expect("the file exists");
    let unresolved = project.invoke("ok", &[]);
    assert!(unresolved.exit == 0 && unresolved.err.contains("stay unresolved"), "{unresolved:?}");
    project.write("sprag.toml", "[handler.probe]\ngrant = ['config']");
    refused(&project.invoke("ok", &[]), 78, &["grant = [\"state\"]"]);
}

#[test]
fn sql_runs_on_a_new_migrated_database_each_time() {
    let project = Project::new("sql");
    let config = "
        host.migrations = 'migrations'
        queue = [{ name = 'items', requires_session = false }]
        endpoint = [{ name = 'items', source = { queue = 'items' }, inbox = { mode = 'transaction' } }]
        handler.sql = { grant = ['sql:embedded'], limits.time = '1h' }";
    project.write("sprag.toml", config);
    project.write("migrations/001_items.sql", "CREATE TABLE items (n INTEGER); INSERT INTO items VALUES (40);");
    for _ in 0..2 {
        let output = project.invoke("INSERT INTO items VALUES (2)\nSELECT sum(n) FROM items", &[]);
        assert!(output.out.contains("Integer(42)") && output.out.contains("sql       INSERT INTO"), "{output:?}");
    }
}

#[test]
fn http_requests_are_sent_only_when_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let first_request = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        let lines = BufReader::new(&stream).lines().map(|line| line.expect("a line"));
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi").expect("a response");
        head
    });
    let project = Project::new("http");
    project.write("sprag.toml", format!("[handler.http]\nlimits.time = '1h'\ngrant = ['state', 'http:{address}']"));
    let blocked = project.invoke(&format!("get http://{address}/blocked"), &[]);
    assert!(blocked.exit == 1 && blocked.err.contains("--allow-http"), "{blocked:?}");
    let sent = project.invoke(&format!("get http://{address}/sent"), &["--allow-http"]);
    assert_eq!(sent.out, format!("http      GET http://{address}/sent\nresult    discarded: 200 hi\n"));
    assert_eq!(first_request.join().expect("no panic")[0], "GET /sent HTTP/1.1");
}
