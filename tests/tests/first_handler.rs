//! A new user's first steps: creating, breaking and repairing a handler, and `sprag dev`'s builds.

use std::{
    env, fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use serde_json::Value;
use sprag_tests::host::{Ended, Host, LOOPBACK_IDENTITY, PATIENCE, Place, binary, until};

mod pages;
mod tutorial;
mod without_sdk;

/// The hang guard of a build. It is below nextest's limit, so that a failure names what it waited for.
const BUILD: Duration = Duration::from_secs(150);
/// Any port will do, but for AMQP: `dev` takes the usual one, if it can.
const PORTS: [(&str, &str); 2] =
    [("SPRAG_HOST__CONSOLE", "127.0.0.1:0"), ("SPRAG_EMBEDDED__ADMINISTRATION", "127.0.0.1:0")];

/// Compilers that `./x` has fetched; a bare `cargo test` shares them.
fn tools() -> PathBuf {
    let named = env::var_os("SPRAG_TOOLS").map(PathBuf::from);
    named.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../.work/tools"))
}

/// What somebody types who has the command on the path.
#[track_caller]
fn typed(folder: &Path, script: &str) -> Ended {
    let own = binary().parent().expect("it lies in a folder").display().to_string();
    let mut shell = Command::new("bash");
    shell.args(["-euc", script]).current_dir(folder).env("SPRAG_TOOLS", tools()).envs(LOOPBACK_IDENTITY);
    shell.env("PATH", format!("{own}:{}", env::var("PATH").unwrap_or_default()));
    let output = shell.env_remove("SPRAG_HOST").env_remove("SPRAG_TOKEN").output().expect("there is a shell");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("UTF-8");
    Ended { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }.done()
}

/// Replaces the default address, because the test's host listens on a free port.
fn at_host(script: &str, host: &Host) -> String {
    script.replace("http://127.0.0.1:8080", host.address())
}

fn digest(host: &Host) -> Value {
    host.items("/api/handlers")[0]["digest"].clone()
}

/// All that a handler may import, a compiler's error as it is shown while one saves, and the next version.
#[test]
fn a_handler_in_c() {
    let dir = tempfile::tempdir().expect("a folder");
    typed(dir.path(), "sprag new greet --lang c --with state,sql,config");
    let place = Place::of(&dir.path().join("greet"));
    let tools = tools().display().to_string();
    let variables = PORTS.into_iter().chain([("SPRAG_TOOLS", tools.as_str())]);
    let mut host = place.spawn_with(&["dev", "--build", "--amqp", "off"], variables);
    until("the host is there", PATIENCE, || host.found().then_some(()));
    until("it is built and loaded", BUILD, || (digest_of(&host)? != Value::Null).then_some(()));
    let send = |id: &str| {
        let args =
            ["send", "greet", "--type", "Greeting", "--session", "ada", "--id", id, "--body", r#"{"name":"Ada"}"#];
        place.sprag(&args).done();
    };
    send("c1");
    host.outcome("c1", "completed");

    let source = place.path().join("handler.c");
    let text = fs::read_to_string(&source).expect("the handler");
    fs::write(&source, text.replace("return sprag_done();", "return sprag_done()")).expect("written");
    let line = 1 + text.lines().position(|line| line.contains("return sprag_done();")).expect("the handler's end");
    until("what is wrong is shown", BUILD, || host.log().contains(&format!("\nhandler.c:{line}:")).then_some(()));

    let count = r#"const sprag_value *row = sprag_db_query("embedded", "SELECT $1, 1 + 1", sprag_text(name)).rows[0];
  return sprag_failed("counted", "%s %d and %s", row[0].bytes.data, (int)row[1].integer, sprag_state_get(key));"#;
    let before = digest_of(&host);
    fs::write(&source, text.replace("return sprag_done();", count)).expect("written");
    until("it is built and loaded again", BUILD, || (digest_of(&host) != before).then_some(()));
    send("c2");
    assert_eq!(host.outcome("c2", "failed")["error"]["text"], "Ada 2 and 2");
    assert_eq!(host.stop(), Some(0));
}

/// None while there is no handler.
fn digest_of(host: &Host) -> Option<Value> {
    host.items("/api/handlers").first().map(|handler| handler["digest"].clone())
}

/// A stop does not wait for a compiler, and leaves none behind.
#[test]
fn a_stop_ends_the_compiler() {
    let dir = tempfile::tempdir().expect("a folder");
    let (bin, note) = (dir.path().join("bin"), dir.path().join("compiler"));
    fs::create_dir_all(&bin).expect("a folder");
    fs::write(dir.path().join("handler.py"), "").expect("written");
    // The first thing that a build of Python asks for.
    let python = bin.join("python3");
    let script = format!("#!/bin/sh\nsleep 1000 &\necho $! > {0}.new\nmv {0}.new {0}\nwait\n", note.display());
    fs::write(&python, script).expect("written");
    fs::set_permissions(&python, fs::Permissions::from_mode(0o755)).expect("ours");

    let place = Place::of(dir.path());
    let path = format!("{}:{}", bin.display(), env::var("PATH").unwrap_or_default());
    let tools = dir.path().join("tools").display().to_string();
    let variables = [("PATH", path.as_str()), ("SPRAG_TOOLS", tools.as_str())];
    let mut host = place.spawn_with(&["dev", "--build", "--amqp", "off"], PORTS.into_iter().chain(variables));
    until("the host is there", PATIENCE, || host.found().then_some(()));
    let compiler = until("the compiler runs", PATIENCE, || fs::read_to_string(&note).ok());
    assert_eq!(host.stop(), Some(0));
    // Gone, or dead and not yet fetched by whoever fetches orphans.
    let status = format!("/proc/{}/stat", compiler.trim());
    until("what it had started ends with it", PATIENCE, || match fs::read_to_string(&status) {
        Ok(status) => status.contains(") Z ").then_some(()),
        Err(_) => Some(()),
    });
}

mod variants {
    use super::*;

    #[test]
    fn a_rust_handler_is_built_called_and_repaired() {
        let dir = tempfile::tempdir().expect("a folder");
        typed(
            dir.path(),
            "mkdir -p hello/handlers; cd hello; sprag new greet --lang rust; sprag build greet --out handlers",
        );

        // Somebody else has the port; that is no reason not to run handlers, and A81 wants it seen.
        let _taken = TcpListener::bind("127.0.0.1:5672");
        let place = Place::of(&dir.path().join("hello"));
        let tools = tools().display().to_string();
        let mut host = place.spawn_with(&["dev"], PORTS.into_iter().chain([("SPRAG_TOOLS", tools.as_str())]));
        host.ready();
        let health = host.get("/readyz");
        let amqp = health["checks"].as_array().expect("checks").iter().find(|check| check["name"] == "amqp");
        let amqp = amqp.unwrap_or_else(|| panic!("{health}"));
        assert_eq!((&amqp["ok"], &amqp["needed"]), (&Value::Bool(false), &Value::Bool(false)), "{amqp}");

        let greet = r#"
        sprag send hello --type Greeting --session anna --body '{"name":"Anna"}'
        TOKEN=$(sprag token create web --role app --entity hello)
        curl -H "Authorization: Bearer $TOKEN" --json '{"name":"Anna"}' \
          'http://127.0.0.1:8080/api/call/hello?type=Greeting&session=anna'
    "#;
        let output = typed(place.path(), &at_host(greet, &host)).stdout;
        assert!(output.ends_with(r#"{"greeted":"Anna"}"#), "{output}");
        until("she is greeted", PATIENCE, || {
            (host.items("/api/events?outcome=completed").first()?["session"] == "anna").then_some(())
        });
        let events = typed(place.path(), "sprag events");
        assert!(events.stdout.contains("Greeting") && events.stdout.contains("anna"), "{events:?}");

        let send = |id: &str, name: &str| {
            let body = format!("{{\"name\":\"{name}\"}}");
            place
                .sprag(&["send", "hello", "--type", "Greeting", "--session", "ben", "--id", id, "--body", &body])
                .done();
        };
        send("b1", "");
        host.outcome("b1", "failed");
        send("b2", "Ben");
        host.outcome("b2", "deferred");
        for (verb, shown) in
            [(&["events", "--outcome", "failed"][..], "b1"), (&["sessions", "--blocked"], "ben"), (&["parked"], "b2")]
        {
            let said = place.sprag(verb).done();
            assert!(said.stdout.contains(shown), "{verb:?}: {said:?}");
        }
        let source = place.path().join("greet/src/lib.rs");
        let text = fs::read_to_string(&source).expect("the handler");
        let mended = text.replace("greeting.name.is_empty()", "greeting.name.len() > 1_000");
        assert_ne!(text, mended);
        let before = digest(&host);
        fs::write(&source, mended).expect("written");
        typed(place.path(), "sprag build greet --out handlers");
        until("the host has taken it", PATIENCE, || (digest(&host) != before).then_some(()));
        place.sprag(&["resubmit", "b1"]).done();
        host.outcome("b1", "completed");
        host.outcome("b2", "completed");

        let link = place.sprag(&["console"]).done().stdout;
        let ticket = serde_json::json!({ "ticket": link.trim().split("#ticket=").nth(1).expect("a ticket") });
        let redeem = |key: &str| host.api().post("/api/session", key, &ticket).expect("the host answers").status;
        assert_eq!((redeem("first"), redeem("second")), (200, 401), "good for one browser, once: {link}");
        assert_eq!(host.stop(), Some(0));
    }

    /// Sources lie below `src`, as in `samples/shop`; one that cannot be read keeps nobody from the others.
    #[test]
    fn dev_builds_what_changes() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(dir.path().join("src/broken")).expect("a folder");
        fs::write(dir.path().join("src/broken/package.json"), "{").expect("written");
        typed(dir.path(), "sprag new greet --lang rust --dir src");
        let place = Place::of(dir.path());
        let tools = tools().display().to_string();
        let mut host = place.spawn_with(
            &["dev", "--build", "--amqp", "off"],
            PORTS.into_iter().chain([("SPRAG_TOOLS", tools.as_str())]),
        );
        until("the host is there", PATIENCE, || host.found().then_some(()));
        until("it is built and loaded", BUILD, || (digest_of(&host)? != Value::Null).then_some(()));
        let log = host.log();
        assert!(log.contains("not built") && log.contains("src/broken/package.json"), "{log}");

        let before = digest_of(&host);
        let source = dir.path().join("src/greet/src/lib.rs");
        let text = fs::read_to_string(&source).expect("the handler");
        fs::write(&source, text.replace("Hello", "Good morning")).expect("written");
        until("it is built and loaded again", BUILD, || (digest_of(&host) != before).then_some(()));
        assert_eq!(host.log().matches("not built").count(), 1, "what is wrong is said once\n{}", host.log());
        assert_eq!(host.stop(), Some(0));
    }
}
