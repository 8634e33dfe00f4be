//! Recording and replay. A test guest does what its message says, so another body stands for another version.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use sprag_core::sql::{Mode, Rows, Statement, StatementError, Value};
use sprag_macros::async_trait;
use sprag_replay::{DecodeError, Recording, Replay, Report, Sandbox, Verdict, stand_in, stub::Stubs};
use sprag_runtime::{Folder, Handler, HandlerConfig, Isolation, Limits, RunInput, RunSql, Runtime, RuntimeConfig};

use crate::{
    http::{self, Server},
    support::*,
};

pub(crate) async fn record(handler: &Handler, input: RunInput) -> String {
    let event_type = handler.info().event_types[0].clone();
    let output = handler.run(RunInput { record_success: true, event_type, ..input }).await;
    String::from_utf8(output.unit.recording.unwrap().into()).unwrap()
}

fn request(recording: &str, body: &str) -> Replay {
    let RunInput { message, decoded, destinations, .. } = input(body);
    let recording = Recording::decode(recording.as_bytes()).unwrap();
    Replay { recording, message, decoded, destinations, current_state: None }
}

pub(crate) async fn replay(handler: &Handler, recording: &str, body: &str) -> Report {
    Sandbox::new(handler).unwrap().replay(request(recording, body)).await.unwrap()
}

fn differences(report: &Report) -> Vec<String> {
    report.differences.iter().map(|difference| difference.to_string().replace("\n  ", " ")).collect()
}

#[track_caller]
pub(crate) fn assert_reproduced(report: &Report) {
    assert!(report.conclusive && report.differences.is_empty(), "{:#?} {:?}", report.differences, report.unrecorded);
}

#[tokio::test]
async fn failures_are_recorded_and_successes_only_on_request() {
    let probe = probe();
    for body in ["failed x", "transient x", "dead-letter x", "panic x"] {
        let recording = run(&probe, body).await.unit.recording.unwrap();
        let recording = str::from_utf8(&recording).unwrap();
        assert_eq!(replay(&probe, recording, body).await.verdict, Verdict::StillFails);
        assert_eq!(replay(&probe, recording, "ok").await.verdict, Verdict::Fixed);
    }
    for body in ["ok", "discard x", "handoff x"] {
        assert_eq!(run(&probe, body).await.unit.recording, None);
        let recording = record(&probe, input(body)).await;
        assert_eq!(replay(&probe, &recording, body).await.verdict, Verdict::Unchanged);
        assert_eq!(replay(&probe, &recording, "panic x").await.verdict, Verdict::Broken);
    }
    let off = probe_with(Limits { recording: 0, ..Limits::default() });
    assert_eq!(run(&off, "failed x").await.unit.recording, None);
}

#[tokio::test]
async fn differences_cover_state_messages_and_their_order() {
    let probe = probe();
    let recording = record(&probe, input("state +a=1 +b=2 +c=3")).await;
    let report = replay(&probe, &recording, "state +a=1 +b=5 -d").await;
    assert_eq!(differences(&report), ["state c - 3", "state b - 2 + 5", "state d + (deleted)"]);
    assert_eq!(report.verdict, Verdict::Changed);

    let recording = record(&probe, input("publish-done a b")).await;
    let added = differences(&replay(&probe, &recording, "publish-done a b b").await);
    assert!(matches!(&added[..], [only] if only.ends_with(" to b + hello")), "{added:?}");
    let swapped = differences(&replay(&probe, &recording, "publish-done b a").await);
    assert!(swapped[0].contains("to b, message_id - "), "{swapped:?}");
    assert_eq!(swapped.last().unwrap(), "published order - [1, 2] + [2, 1]");
}

/// The store itself is the oracle: a replay agrees with it or says that it cannot know.
#[tokio::test]
async fn a_state_read_is_either_exact_or_reported() {
    let keys: Vec<_> = (10..80).map(|n| format!("k{n}")).chain(["a".into(), "z".into()]).collect();
    let state = Map::of(&keys.iter().map(|key| (key.as_str(), "1")).collect::<Vec<_>>());
    let probe = probe();
    let reads = ["?a", "?b", "?k11", "?k115", "?k70", "*", "*k", "*k1", "*k:3", "*k:40", "*k>k11:2", "*k>k70", "*y"];
    let reads = reads.map(|read| format!("state {read}"));
    let with_state = |body| RunInput { state: state.clone(), ..input(body) };
    for first in &reads {
        let recording = record(&probe, with_state(first)).await;
        for second in &reads {
            let report = replay(&probe, &recording, second).await;
            if report.conclusive {
                assert_eq!(report.after.detail, said(&probe, with_state(second)).await, "{first}, {second}");
            } else {
                assert!(first != second && first != "state *", "{first}, {second}: {:?}", report.unrecorded);
            }
        }
    }
    let recording = record(&probe, with_state("get a")).await;
    assert_eq!(replay(&probe, &recording, "get z").await.unrecorded, ["state key z (assumed absent)"]);
    let current = Replay { current_state: Some(Map::of(&[("a", "new")])), ..request(&recording, "get a") };
    assert_eq!(Sandbox::new(&probe).unwrap().replay(current).await.unwrap().after.detail, "new");
}

#[tokio::test]
async fn a_recording_fits_its_limit_and_reports_truncation() {
    let probe = probe_with(Limits { recording: 2_000, ..Limits::default() });
    // The second value exceeds the limit only once it is escaped.
    for large in ["x".repeat(3_000), "\0".repeat(1_000)] {
        let state = Map::of(&[("large", &large), ("small", "1")]);
        let recording = record(&probe, RunInput { state, ..input("state ~large=a>b ?small") }).await;
        assert!(recording.len() <= 2_000, "{recording}");
        let report = replay(&probe, &recording, "state ?large ?small").await;
        assert!(report.truncated && !report.conclusive);
        assert_eq!(report.unrecorded, ["state key large (assumed absent)"]);
    }
}

/// Numbers its results, and rejects everything but `SELECT`.
#[derive(Default)]
pub(crate) struct FakeDatabase {
    pub(crate) statements: Mutex<Vec<String>>,
    name: Option<&'static str>,
}

#[async_trait]
impl RunSql for FakeDatabase {
    fn database(&self) -> &str {
        self.name.unwrap_or("embedded")
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        let mut statements = self.statements.lock();
        statements.push(statement.text.clone());
        if !statement.text.starts_with("SELECT") {
            return Err(StatementError::failed("42601", "syntax"));
        }
        if statement.text == "SELECT password" {
            let rows = vec![vec![Value::Text("column-4711".into())]];
            return Ok(Rows { columns: vec!["password".into()], rows, ..Rows::default() });
        }
        let count = Value::Integer(statements.len() as i64);
        let row = vec![count, Value::Float(f64::NAN), Value::Bytes(Bytes::from_static(&[255]))];
        Ok(Rows { rows: vec![row], ..Rows::default() })
    }
}

pub(crate) fn sql_handler() -> Arc<Handler> {
    load(&runtime(), "sql", HandlerConfig { grant: vec!["sql:embedded".into()], ..HandlerConfig::default() })
}

#[test]
fn recorded_arrays_keep_their_elements_and_other_values_their_format() {
    use sprag_runtime::recording::Scalar;
    let array = Value::Array(vec![Value::Date("2026-01-31".into()), Value::Null, Value::Bytes(vec![255].into())]);
    for value in [array, Value::Array(Vec::new())] {
        let stored = serde_json::to_string(&Scalar::from(&value)).unwrap();
        assert_eq!(serde_json::from_str::<Scalar>(&stored).unwrap().to_sql(), Some(value));
    }
    assert_eq!(serde_json::to_string(&Scalar::from(&Value::Integer(1))).unwrap(), r#"{"type":"integer","value":"1"}"#);
}

#[tokio::test]
async fn server_settings_replay_and_a_recording_without_them_gets_the_defaults() {
    struct Tokyo;

    #[async_trait]
    impl RunSql for Tokyo {
        fn database(&self) -> &str {
            "embedded"
        }

        async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
            Ok(match statement.mode {
                Mode::Settings => Rows::settings([("TimeZone", "Asia/Tokyo")]),
                _ => Rows::settings([("catalog", r#"{"setters": ["set_tenant"]}"#)]),
            })
        }
    }

    let handler = load(&runtime(), "query", query_config());
    let with_sql = |body| RunInput { sql: Some(Arc::new(Tokyo)), ..input(body) };
    // The guest fails before its reply, for which the message has no address.
    let body = "connect\nfail on purpose";
    let recording = record(&handler, with_sql(body)).await;
    assert!(recording.contains("Asia/Tokyo"), "{recording}");
    assert_reproduced(&replay(&handler, &recording, body).await);

    // In an old recording, the driver has its own query.
    let query = serde_json::to_string(sprag_core::sql_catalog::QUERY).unwrap();
    assert!(recording.contains(&query), "{recording}");
    let older = recording.replace(&query, r#""SELECT own\n--sprag:cache""#);
    let report = replay(&handler, &older, "fail-with-catalog").await;
    assert_eq!((&*report.after.detail, report.unrecorded.len()), ("catalog: false set_tenant", 0));

    let without = record(&handler, with_sql("fail on purpose")).await;
    assert_reproduced(&replay(&handler, &without, body).await);
}

#[tokio::test]
async fn sql_refusals_replay() {
    struct Failing(StatementError);

    #[async_trait]
    impl RunSql for Failing {
        fn database(&self) -> &str {
            "embedded"
        }

        async fn statement(&self, _: Statement) -> Result<Rows, StatementError> {
            Err(self.0.clone())
        }
    }

    let handler = load(&runtime(), "query", query_config());
    for (error, kind) in [
        (StatementError::TooMuch("too many rows (limits.sql_rows)".into()), "sql-too-much"),
        (StatementError::TooMuch("too many bytes (limits.sql_bytes)".into()), "sql-too-much"),
        (StatementError::Refused("a handler cannot commit".into()), "sql-refused"),
        (StatementError::failed("57014", "too slow (limits.sql_time)"), "timeout"),
    ] {
        let sql: Arc<dyn RunSql> = Arc::new(Failing(error));
        for body in ["sql embedded SELECT n", "driver SELECT n"] {
            let recording = record(&handler, RunInput { sql: Some(Arc::clone(&sql)), ..input(body) }).await;
            let report = replay(&handler, &recording, body).await;
            assert_reproduced(&report);
            assert!(report.after.detail.starts_with(kind), "{body}: {}", report.after);
        }
    }
}

fn query_config() -> HandlerConfig {
    let grant = ["state", "sql:embedded", "http:api.invalid"].map(String::from).into();
    HandlerConfig { grant, ..HandlerConfig::named("query") }
}

#[tokio::test]
async fn an_upload_is_refused_another_database_unless_its_address_comes_from_a_secret() {
    struct Store;

    #[async_trait]
    impl RunSql for Store {
        fn database(&self) -> &str {
            "embedded"
        }

        async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
            match statement.mode {
                Mode::Settings => Ok(Rows::default_settings()),
                _ => Err(StatementError::Refused("there are no catalogs".into())),
            }
        }
    }

    let config = Some([("key".to_owned(), "topsecret".to_owned())].into());
    let settings = HandlerConfig { config, secret_keys: ["key".into()].into(), ..query_config() };
    let bytes = component("query");
    let deployed = runtime().load(&bytes, untimed(settings), |_| {}).unwrap();
    let body = "connect reports.invalid:5432/shop\nfail own error";
    let recording = record(&deployed, RunInput { sql: Some(Arc::new(Store)), ..input(body) }).await;
    assert_reproduced(&replay(&deployed, &recording, body).await);

    let upload = Sandbox::load(&deployed, bytes).await.unwrap();
    let report = upload.replay(request(&recording, body)).await.unwrap();
    assert_reproduced(&report);
    assert!(report.after.detail.starts_with("sql-refused"), "{}", report.after);
    let from_secret = format!("connect {}\nfail own error", stand_in("key", "topsecret"));
    assert_eq!(upload.replay(request(&recording, &from_secret)).await.unwrap().after.detail, "own: error");
}

#[tokio::test]
async fn sql_results_replay_in_order_and_new_statements_are_reported() {
    let (handler, body) = (sql_handler(), "SELECT n\nSELECT n\nINSRT");
    let recording = record(&handler, RunInput { sql: Some(Arc::new(FakeDatabase::default())), ..input(body) }).await;
    let same = replay(&handler, &recording, body).await;
    assert_reproduced(&same);
    assert_eq!(same.logs[3].text, "[[Value::Integer(2), Value::Float(NaN), Value::Bytes([255])]]");

    let fixed = replay(&handler, &recording, "SELECT n\nINSERT").await;
    assert_eq!((fixed.verdict, fixed.conclusive), (Verdict::Fixed, false));
    assert_eq!(differences(&fixed)[1..], ["sql SELECT n + ()", "sql INSERT + ()"]);
    assert_eq!(fixed.unrecorded, ["SQL INSERT (assumed to affect one row and return none)"]);
}

#[tokio::test]
async fn savepoints_need_no_recording_and_rolled_back_statements_are_no_effects() {
    let handler = sql_handler();
    let input = RunInput { sql: Some(Arc::new(FakeDatabase::default())), ..input("SELECT n") };
    let recording = record(&handler, input).await;
    assert_reproduced(&replay(&handler, &recording, "SAVEPOINT a\nSELECT n\nRELEASE a").await);
    let undone = replay(&handler, &recording, "SAVEPOINT a\nSELECT n\nROLLBACK TO a").await;
    assert_eq!(differences(&undone), ["sql SELECT n - ()"]);
    assert_eq!(replay(&handler, &recording, "SELECT n\nRELEASE a").await.verdict, Verdict::Broken);
}

#[tokio::test]
async fn the_name_embedded_reaches_another_store_only_with_its_grant() {
    for (grant, statements) in [("sql:main", 1), ("sql:embedded", 0)] {
        let handler = load(&runtime(), "sql", HandlerConfig { grant: vec![grant.into()], ..HandlerConfig::default() });
        let database = Arc::new(FakeDatabase { name: Some("main"), ..FakeDatabase::default() });
        record(&handler, RunInput { sql: Some(database.clone()), ..input("SELECT n") }).await;
        assert_eq!(database.statements.lock().len(), statements, "{grant}");
    }
}

#[tokio::test]
async fn http_replays_without_a_request() {
    let server = Server::start().await;
    let handler = http::handler(&[server.grant("127.0.0.1")]);
    let post = |path, body| format!("post {} {body}", server.url(path));
    for path in ["/length", "/busy", "/bytes/100000", "/nonsense"] {
        let recording = record(&handler, input(&post(path, "one"))).await;
        assert_reproduced(&replay(&handler, &recording, &post(path, "one")).await);
        for (body, note) in [(post(path, "two"), "(got the old response)"), (post("/text", "one"), "(not sent)")] {
            let unrecorded = replay(&handler, &recording, &body).await.unrecorded;
            assert!(matches!(&unrecorded[..], [only] if only.ends_with(note)), "{body}: {unrecorded:?}");
        }
    }
    let large = post("/bytes/300000", "");
    let report = replay(&handler, &record(&handler, input(&large)).await, &large).await;
    assert!(report.truncated && report.unrecorded[0].starts_with("HTTP response body of"), "{:?}", report.unrecorded);
    assert_eq!(server.got().len(), 5);
}

#[tokio::test]
async fn a_failure_at_an_unrecorded_request_is_told_from_the_recorded_failure() {
    let server = Server::start().await;
    let handler = http::handler(&[server.grant("127.0.0.1")]);
    let (new, busy) = (server.url("/text"), server.url("/busy"));
    for (recorded, replayed, verdict, stopped_at) in [
        ("unknown".to_owned(), format!("get {new}"), Verdict::GetsFurther, Some(format!("GET {new}"))),
        (format!("success {busy}"), format!("get {new}"), Verdict::Diverges, Some(format!("GET {new}"))),
        (format!("success {busy}"), format!("success {busy}"), Verdict::StillFails, None),
        (format!("get {busy}"), format!("get {new}"), Verdict::Broken, Some(format!("GET {new}"))),
    ] {
        let report = replay(&handler, &record(&handler, input(&recorded)).await, &replayed).await;
        assert_eq!((report.verdict, report.stopped_at), (verdict, stopped_at), "{recorded}, {replayed}");
    }

    // The recorded failure is the one that the missing response causes, apart from its numbers.
    let (recording, body) = (record(&handler, input("unknown")).await, format!("get {new}"));
    let mut same = request(&recording, &body);
    same.recording.result = replay(&handler, &recording, &body).await.after;
    same.recording.result.detail += "12\n  at another line";
    assert_eq!(Sandbox::new(&handler).unwrap().replay(same).await.unwrap().verdict, Verdict::StillFails);
}

#[tokio::test]
async fn stubs_replace_a_recorded_response_only_on_the_current_state() {
    let server = Server::start().await;
    let handler = http::handler(&[server.grant("127.0.0.1")]);
    let post = |path, body| format!("post {} {body}", server.url(path));
    let (recording, sandbox) = (record(&handler, input(&post("/busy", "1"))).await, Sandbox::new(&handler).unwrap());
    let stubs = Stubs::parse("[[http]]\nurl = '*'\nbody = 'stub'").unwrap();
    for (body, is_current, is_stubbed) in
        [(post("/busy", "1"), false, false), (post("/text", "1"), false, true), (post("/busy", "2"), true, true)]
    {
        let replay = Replay { current_state: is_current.then(|| Map::of(&[]) as _), ..request(&recording, &body) };
        let (report, _) = sandbox.replay_with_stubs(replay, stubs.fork()).await.unwrap();
        assert_eq!((report.after.detail == "200 stub", report.stubbed.len() == 1), (is_stubbed, is_stubbed), "{body}");
        assert!(report.conclusive, "{report:?}");
    }
    assert_eq!(server.got().len(), 1);
}

#[tokio::test]
async fn a_stub_cannot_test_for_a_secret_in_a_url() {
    let secrets = [("key", "topsecret"), ("hook", "http://pay.invalid/hooks/hidden")];
    let settings = HandlerConfig {
        config: Some(secrets.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        secret_keys: ["key".into(), "hook".into()].into(),
        ..http::with(&["http:pay.invalid:80".into()], Limits { time: HOUR, ..Limits::default() })
    };
    let handler = load(&runtime(), "http", settings);
    let (recording, sandbox) = (record(&handler, input("unknown")).await, Sandbox::new(&handler).unwrap());
    for (pattern, matches) in [("*tops*", false), ("*hid*", false), ("http://pay.invalid/*?k=*", true)] {
        let stubs = Stubs::parse(&format!("[[http]]\nurl = '{pattern}'")).unwrap();
        let replay = request(&recording, "get http://pay.invalid/hooks/hidden?k=topsecret");
        let (report, _) = sandbox.replay_with_stubs(replay, stubs).await.unwrap();
        assert_eq!(report.stubbed.len(), usize::from(matches), "{pattern}: {report:?}");
        assert!(!format!("{:?} {:?}", report.stubbed, report.stopped_at).contains("topsecret"));
    }
}

#[tokio::test]
async fn credentials_are_not_recorded_even_when_echoed() {
    let server = Server::start().await;
    let handler = http::handler(&[server.grant("127.0.0.1")]);
    let echo = server.url("/echo");
    for body in [
        format!("header {echo} Authorization=Bearer token-4711"),
        format!("header {echo} X-Api-Key=key-4711"),
        format!("header {echo} Cookie=a=first-4711; b=second-4711"),
        format!("post {echo} user=ann&client_secret=form-4711"),
        format!("get {}", server.url("/login")),
        format!("get {echo}?api_key=query-4711"),
        format!("get {echo}?code={}-4711&page=2", "a".repeat(40)),
        format!("header {echo} Referer=https://files.example/a?sv=1&sig=signed-4711"),
        format!(r#"post {echo} {{"link": "https://files.example/a?sv=1\u0026sig=signed-4711"}}"#),
    ] {
        let recording = record(&handler, input(&body)).await;
        assert!(recording.contains("REDACTED") && !recording.contains("-4711"), "{recording}");
        let report = Report { documents: Vec::new(), ..replay(&handler, &recording, &body).await };
        assert!(!format!("{report:?}").contains("-4711"), "{report:?}");
        assert_reproduced(&report);
    }
}

#[tokio::test]
async fn configuration_values_are_replaced_and_uploads_never_get_secrets() {
    let values = [
        ("key", "p@ss \"w/rd\""),
        ("account", r#"{"inner": "nested-secret"}"#),
        ("bus", "Endpoint=sb://bus.example/;SharedAccessKey=c2hhcmVk="),
        ("db", "postgres://ann:hunter%212@db.example/shop"),
        ("limit", "100000"),
        ("marks", "a b/c!d*(e)~'+é"),
    ];
    let values = Some(values.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
    let settings = HandlerConfig { config: values, secret_keys: ["key".into()].into(), ..config("probe") };
    let probe = load(&runtime(), "probe", settings);
    // The encodings are those of Python's json, urllib.parse and base64 modules, and of Node's encodeURIComponent.
    for (stored, placeholder) in [
        ("p@ss \"w/rd\"", "[config:key]"),
        (r#"p@ss \"w/rd\""#, "[config:key|json]"),
        ("p%40ss%20%22w%2Frd%22", "[config:key|url]"),
        ("p%40ss+%22w%2Frd%22", "[config:key|form]"),
        ("cEBzcyAidy9yZCI=", "[config:key|base64]="),
        ("a%20b%2Fc!d*(e)~'%2B%C3%A9", "[config:marks|url-component]"),
        ("a%20b/c%21d%2A%28e%29~%27%2B%C3%A9", "[config:marks|url-path]"),
        ("nested-secret", "[config:account#1]"),
        ("c2hhcmVk=", "[config:bus#1]"),
        ("hunter!2", "[config:db#1]"),
        ("100000", "100000"),
        ("[config:key]", "[config:]key]"),
    ] {
        let recording = record(&probe, RunInput { state: Map::of(&[("a", stored)]), ..input("get a") }).await;
        // The probe's result repeats what it has read. No run reads a result, so it names a secret without its
        // encoding, and needs no escape.
        let detail = match placeholder {
            "[config:key|json]" | "[config:key|url]" | "[config:key|form]" | "[config:]key]" => "[config:key]",
            "[config:key|base64]=" => "[config:key]=",
            other => other,
        };
        let count = |text: &str| recording.matches(&format!("\"{text}\"")).count();
        let each = if detail == placeholder { 2 } else { 1 };
        assert_eq!([count(placeholder), count(detail)], [each, each], "{recording}");
        let report = replay(&probe, &recording, "get a").await;
        assert_reproduced(&report);
        assert_eq!(report.after.detail, detail);
    }

    let state = Map::of(&[("a", "p@ss \"w/rd\"")]);
    let recording = record(&probe, RunInput { state, ..input("get a") }).await;
    let upload = Sandbox::load(&probe, guest("probe")).await.unwrap();
    let report = upload.replay(request(&recording, "get a")).await.unwrap();
    assert!(report.differences.is_empty() && !report.conclusive, "{report:?}");
    let plain = record(&probe, input("ok")).await;
    assert!(upload.replay(request(&plain, "config limit")).await.unwrap().conclusive);
    for body in ["config key", "config-all"] {
        let report = upload.replay(request(&plain, body)).await.unwrap();
        assert_eq!(report.unrecorded, ["config key (an upload gets a placeholder)"]);
    }
    assert_eq!(upload.replay(request(&recording, "state ~a=redacted-key>b")).await.unwrap().after.detail, "true");
    assert_eq!(stand_in("pin", "1234"), "redacted-pin");
    assert_eq!(stand_in("url", "https://ann:pw@pay.example/hook/x"), "https://pay.example/redacted-url");
    assert_eq!(stand_in("url", "http://pay.example:8080/"), "http://pay.example:8080/");
}

#[tokio::test]
async fn credentials_in_state_and_sql_are_not_recorded() {
    let state = Map::of(&[("a", r#"{"access_token":"field-4711"}"#), ("token", "value-4711")]);
    let probe = probe();
    for (handler, body) in [(&probe, "get a"), (&probe, "get token"), (&sql_handler(), "SELECT password")] {
        let input = RunInput { state: state.clone(), sql: Some(Arc::new(FakeDatabase::default())), ..input(body) };
        let recording = record(handler, input).await;
        assert!(!recording.contains("-4711"), "{recording}");
        assert_eq!(replay(handler, &recording, body).await.unrecorded, ["credentials in state or SQL (got REDACTED)"]);
    }
}

#[tokio::test]
async fn a_changed_setting_in_an_input_is_inconclusive() {
    let [old, new] = ["europe", "america"].map(|region| {
        let values = Some([("region".to_owned(), region.to_owned())].into());
        load(&runtime(), "probe", HandlerConfig { config: values, ..config("probe") })
    });
    for (stored, conclusive) in [("europe", false), ("africa", true)] {
        let recording = record(&old, RunInput { state: Map::of(&[("a", stored)]), ..input("get a") }).await;
        assert_reproduced(&replay(&old, &recording, "get a").await);
        assert_eq!(replay(&new, &recording, "get a").await.conclusive, conclusive);
    }
}

#[tokio::test]
async fn dropping_an_event_type_breaks_its_events() {
    let probe = probe();
    let mut request = Replay { message: Arc::default(), ..request(&record(&probe, input("ok")).await, "ok") };
    request.recording.context.event_type = "Dropped".into();
    let report = Sandbox::load(&probe, guest("probe")).await.unwrap().replay(request).await.unwrap();
    assert!(report.verdict == Verdict::Broken && report.after.detail.contains("Dropped"), "{report:?}");
}

#[tokio::test]
async fn a_replay_leaves_files_instances_and_the_log_untouched() {
    let (log, directory) = (log(), tempfile::tempdir().unwrap());
    let folders = vec![Folder { path: directory.path().into(), guest: "/data".into(), write: true }];
    let files = load(&runtime(), "wasi", HandlerConfig { folders, ..HandlerConfig::default() });
    let recording = record(&files, input("write first")).await;
    assert!(!replay(&files, &recording, "write second").await.conclusive);
    assert!(directory.path().join("first").exists() && !directory.path().join("second").exists());
    assert_eq!(replay(&files, &recording, "stdout replayed").await.logs[0].text, "replayed");
    assert!(log.lines_with("replayed").is_empty());

    let pooled = load(&runtime(), "probe", HandlerConfig { isolation: Isolation::Pooled, ..config("probe") });
    let (recording, sandbox) = (record(&pooled, input("runs")).await, Sandbox::new(&pooled).unwrap());
    for _ in 0..2 {
        assert_eq!(sandbox.replay(request(&recording, "runs")).await.unwrap().after.detail, "1");
    }
    assert_eq!(said(&pooled, input("runs")).await, "2");
}

#[tokio::test]
async fn a_stored_recording_of_version_1_replays() {
    let stored = json!({
        "version": 1, "handler": "wasi", "digest": "", "truncated": false,
        "context": {
            "endpoint": "billing", "source_entity": "orders", "source": "m", "event_id": "m", "event_type": "wasi",
            "attempt": 1, "enqueued_at": 0, "finished_at": 0, "max_body": 0
        },
        "result": {"status": "failed", "detail": "trap"},
        "seed": vec![0; 32], "wall_clock": [86_400_000_000_000_u64], "monotonic_clock": [],
        "reads": [["a", {"base64": "/w=="}]], "scans": [], "sql": [], "http": [], "writes": [], "published": []
    })
    .to_string();
    let wasi = wasi();
    assert_eq!(replay(&wasi, &stored, "time").await.after.detail, "86400");
    // RFC 8439, appendix A.1, test vector 2, as a little-endian number.
    assert_eq!(replay(&wasi, &stored, "random").await.after.detail, "7a385155bee7079f");
    assert!(matches!(Recording::decode(br#"{"version": 2}"#), Err(DecodeError::Version(2))));
    assert!(matches!(Recording::decode(&stored.as_bytes()[..99]), Err(DecodeError::Damaged(_))));
}

/// Every run after the first, recorded or replayed, gets a restored instance.
async fn clocks_and_randomness_replay(language: &str, code: &str) {
    // Shared with the SDK conformance tests, because an interpreter takes long to compile.
    let cache_dir = shared_cache();
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 1, ..RuntimeConfig::default() });
    let file = format!("{}/../../guests/out/conformance-{language}.wasm", env!("CARGO_MANIFEST_DIR"));
    let limits = Limits { time: HOUR, ..Limits::default() };
    let settings = HandlerConfig { config: Some([].into()), ..http::with(&["http:unused.invalid".into()], limits) };
    let handler = runtime.unwrap().load(&std::fs::read(file).unwrap(), settings, |_| {}).unwrap();
    let body = json!({"steps": [{"op": "eval", "code": code}], "report": "reports"}).to_string();
    let (sandbox, mut seeds) = (Sandbox::new(&handler).unwrap(), Vec::new());
    for _ in 0..3 {
        let request = request(&record(&handler, input(&body)).await, &body);
        let seed = request.recording.seed.unwrap();
        assert!(!seeds.contains(&seed));
        seeds.push(seed);
        let report = sandbox.replay(request).await.unwrap();
        assert_reproduced(&report);
        assert_eq!(report.effects[1].published.len(), 1, "{}", report.after);
    }
}

#[tokio::test]
async fn javascript_clocks_and_randomness_replay() {
    let code = "return [Date.now(), performance.now(), Math.random(), crypto.randomUUID()]";
    clocks_and_randomness_replay("javascript", code).await;
}

#[tokio::test]
async fn python_clocks_and_randomness_replay() {
    let code = "import random, time, uuid\nreturn [time.time(), time.monotonic(), random.random(), uuid.uuid4().hex]";
    clocks_and_randomness_replay("python", code).await;
}
