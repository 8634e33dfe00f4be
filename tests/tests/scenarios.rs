//! `sprag test` in the real process.

use std::{fs, path::Path, process::Command};

use sprag_tests::{
    host::{Ended, Place},
    random::is_soak,
};

const CONFIG: &str = r#"
[[queue]]
name = "q"
requires_session = true

[[endpoint]]
name = "e"
source = { queue = "q" }
inbox = { mode = "record" }
retry = { base = "1h", max = "1h", attempts = 2, jitter = "full" }

[handler.h]
limits.time = "1h"
grant = ["state", "http:api.invalid"]
config = { token = "env:UNSET_TOKEN" }
"#;

/// A step that sends a command to the conformance handler.
fn step(body: &str) -> String {
    format!("[[step]]\nsend = {{ type = 'Conformance', session = 's', body = {{ {body} }} }}\n")
}

/// Runs the scenarios, which are saved as `0.toml`, `1.toml` and so on.
fn run(config: &str, scenarios: &[String]) -> (Ended, Place) {
    let place = Place::new(config, &[("conformance-rust", "h")]);
    fs::create_dir(place.path().join("scenarios")).expect("a directory");
    for (index, text) in scenarios.iter().enumerate() {
        fs::write(place.path().join(format!("scenarios/{index}.toml")), text).expect("a file");
    }
    (place.sprag(&["test", "--junit", "out/report.xml"]), place)
}

fn sample(name: &str, options: &[&str]) -> Ended {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../samples").join(name);
    let mut command = Place::of(&directory).command(&[&["test", "--no-build"], options].concat());
    let config = fs::read_to_string(directory.join("sprag.toml")).expect("a configuration");
    for handler in config.lines().filter_map(|line| line.strip_prefix("[handler.")?.strip_suffix(']')) {
        command.env(format!("SPRAG_HANDLER__{}__LIMITS__TIME", handler.to_uppercase()), "1h");
    }
    Ended::of(command)
}

#[track_caller]
fn assert_fails(ended: &Ended, expected: &str) {
    assert!(ended.code == Some(1) && ended.stdout.contains(expected), "{expected}\n{}{}", ended.stdout, ended.stderr);
}

#[test]
fn a_random_idempotency_key_is_caught_reproducibly() {
    let ended = sample("payment", &[]);
    assert_fails(&ended, "random-key.toml: the effects differ with a crash in step 1, before the commit of charge");
    assert_fails(&ended, "extra:   HTTP POST https://payments.example.com/charges with Idempotency-Key: ");
    assert_fails(&ended, "1 passed, 1 failed");
    assert_fails(&ended, sample("payment", &["--filter", "random"]).stdout.trim_end_matches("0 passed, 1 failed\n"));
    sample("payment", &["--no-faults"]).done();
}

#[test]
fn retries_backoffs_and_expiry_follow_virtual_time_to_the_millisecond() {
    let around_an_hour = |before: &str, after: &str| {
        format!("advance = '3599999ms'\nexpect.{before}\n[[step]]\nadvance = '1ms'\nexpect.{after}\n")
    };
    let attempts = |count: u32| format!("events = [{{ outcome = 'failed', attempts = {count} }}]");
    let retry = step("end = { as = 'failed', kind = 'k', text = 't' }") + &around_an_hour(&attempts(1), &attempts(2));
    let expiry = step("steps = [{ op = 'state-set', key = 'k', value = 'v', ttl = 3600000 }]")
        + &around_an_hour("state.e.k = 'v'", "absent.e = ['k']");
    let backoff = "[[http]]\nurl = '*'\nstatus = 503\ntimes = 2\n[[http]]\nurl = '*'\nbody = {}\n".to_owned()
        + &step("steps = [{ op = 'http-json', url = 'https://api.invalid/' }]")
        + "advance = '1499ms'\nexpect.http = [{}, {}]\nexpect.events = [{ outcome = 'pending' }]\n\
           [[step]]\nadvance = '1ms'\nexpect.events = [{ outcome = 'completed' }]";
    run(CONFIG, &[retry, expiry, backoff]).0.done();
}

#[test]
fn duplicates_expose_an_endpoint_without_an_inbox() {
    let set = |value: &str| step(&format!("steps = [{{ op = 'state-set', key = 'k', value = '{value}' }}]"));
    let publish = "steps = [{ op = 'publish', entity = 'out', event_type = 'Out' }]";
    let scenarios = [set("old") + &set("new"), step(publish)];
    let config = format!("{CONFIG}[[queue]]\nname = 'out'");
    run(&config, &scenarios).0.done();
    let (ended, _) = run(&config.replace("inbox = { mode = \"record\" }", "inbox = false"), &scenarios);
    assert_fails(&ended, "extra:   state of e: k = \"old\"");
    assert_fails(&ended, "a duplicate of Conformance to q after step 1\n        2 times instead of 1: published");
}

#[test]
fn a_production_configuration_needs_no_secrets_or_servers() {
    let source = "source = { topic = 'sales', subscription = 'e', filter = 'n > 1', transport = 'bus' }\nstore = 'db'";
    let config = CONFIG.replace("source = { queue = \"q\" }", source)
        + "[servicebus.bus]\nconnection = 'env:UNSET_BUS'\n[store.db]\nkind = 'postgres'\nurl = 'file:missing'";
    let read = "report = 'undeclared', steps = [{ op = 'config-get', key = 'token' }, { op = 'state-get', key = 'k' }]";
    let send = |n: u32| step(read).replace("send = {", &format!("send = {{ to = 'sales', headers.n = {n},"));
    let scenario = format!(
        "given.state.e.k = 'v'\n{}expect.published = []\n{}\
         expect.published = [{{ to = 'undeclared', body.results = ['env:UNSET_TOKEN', {{ ok = 'v' }}] }}]",
        send(1),
        send(2)
    );
    let (ended, place) = run(&config, &[scenario]);
    ended.done();
    assert!(!place.path().join(".sprag").exists());
}

#[test]
fn problems_name_their_line_in_the_output_and_in_junit() {
    let with = |line: &str| step("") + line;
    let failures = [
        (with("expect.state.e.k = 1"), "3: wrong value of \"k\""),
        (with("expect.absent.e = ['k']\n[given.state.e]\nk = 1"), "3: wrong value of \"k\""),
        (with("expect.published = [{ to = 'q' }]"), "3: wrong published messages"),
        (with("expect.events = [{}, {}]"), "3: no other event"),
        (with("expect.http = [{}]"), "3: wrong HTTP requests"),
        (with("expect.timers = ['t']"), "3: wrong timers"),
        (with("expect.sql = [{ query = 'SELECT 1', rows = [[2]] }]"), "3: wrong rows"),
        (with("expect.events = [{ outcome = 'failed' }]"), "3: no event of this step matches"),
        (step(r#"end = { as = 'failed', kind = 'k', text = "<&]]>\u001b" }"#), "1: an event did not complete"),
        (step("steps = [{ op = 'http-json', url = 'https://api.invalid/' }]"), "1: no [[http]] stub matches GET"),
    ];
    let errors = [
        (String::new(), "1: the scenario sends nothing"),
        (with("advance = 'open"), "3: invalid literal string"),
        (with("advance = '101y'"), "3: \"101y\" is longer"),
        (with("[[step]]\nsend = [{}]"), "4: invalid type: sequence, expected one message"),
        (with("advance = 5"), "3: 5 is not a duration"),
        (with("expect.publish = []"), "3: unknown field `publish`"),
        (with("expect.events = [\n{ typ = 'A' }]"), "4: unknown field `typ`"),
        (with("expect.events = [{ outcome = 'done' }]"), "3: unknown outcome `done`"),
        (with("expect.absent.x = ['k']"), "3: unknown endpoint `x`"),
        (with("[[step]]\nsend.to = 'x'"), "4: unknown queue or topic `x`"),
        (with("[given]\nconfig.x.a = 1"), "4: unknown handler `x`"),
        (with("[given]\nsql = ['DELETE FROM x']"), "4: no such table"),
        (with("[[http]]\nurl = '*'\nstatus = 1"), "3: `status` must be"),
    ];
    let (scenarios, expected): (Vec<_>, Vec<_>) = failures.into_iter().chain(errors).unzip();
    let (ended, place) = run(CONFIG, &scenarios);
    for (index, text) in expected.iter().enumerate() {
        assert_fails(&ended, &format!("scenarios/{index}.toml:{text}"));
    }
    assert!(!ended.stdout.contains('\u{1b}'));

    let script = "import xml.etree.ElementTree as E; r = E.parse('out/report.xml').getroot(); \
        print(r.get('failures'), len(r.findall('*/*/failure')), r.get('errors'), '<&]]>' in ''.join(r.itertext()))";
    let parsed = Command::new("python3").args(["-c", script]).current_dir(place.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&parsed.stdout), "10 10 13 True\n", "{parsed:?}");
}

#[test]
fn a_rate_follows_virtual_time_with_duplicates_and_crashes() {
    let config = CONFIG.replace("[handler.h]", "rate = \"2/m\"\n[handler.h]");
    let completed = |id: u32| format!("expect.events = [{{ id = 'step-{id}', outcome = 'completed' }}]\n");
    let publishes = step("then = 'done'");
    let scenario = format!("{publishes}{}{publishes}advance = '29999ms'\n", completed(1));
    let (early, _place) = run(&config, &[format!("{scenario}{}", completed(2))]);
    assert_fails(&early, "step-2");
    let (ended, _place) = run(&config, &[format!("{scenario}[[step]]\nadvance = '1ms'\n{}", completed(2))]);
    assert!(ended.done().stdout.ends_with("1 passed, 0 failed\n"));
}

#[test]
fn a_no_break_space_in_a_scenario_is_named() {
    let (ended, _place) = run(CONFIG, &[step("").replace("send = ", "send =\u{a0}")]);
    assert_fails(&ended, "0.toml:2: ");
    assert_fails(&ended, "the line contains U+00A0, no-break space");
}

#[test]
fn routing_keys_are_set_and_checked() {
    let config = r#"
        host = { control_key = "env:UNSET_KEY" }
        servicebus.prod = { connection = "env:UNSET_CONNECTION" }
        handler.h = { limits.time = "1h", grant = ["state", "http:api.invalid"], config.token = "none" }
        [[endpoint]]
        name = "billing"
        source = { topology = "nimbus", transport = "prod" }
        single_host = true
        inbox = { mode = "record" }
        routing_keys = [{ types = ["Conformance", "Invoice"], from = "$.Instance", accept = ["01"] }]
    "#;
    let publish = r#"{ op = 'publish', entity = 'billing', event_type = 'Invoice', body = '{"Instance":"07"}' }"#;
    let scenario = [
        &step("Instance = '02', steps = []"),
        "expect.events = [{ id = 'step-1', outcome = 'dead-lettered' }]\n",
        &step(&format!("Instance = '01', steps = [{publish}]")),
        "expect.events = [{ type = 'Invoice', outcome = 'unsupported' }]\n",
        "expect.published = [{ type = 'Invoice', headers = { RoutingKey = '07' } }]\n",
    ];
    let (ended, _place) = run(config, &[scenario.concat()]);
    assert!(ended.done().stdout.ends_with("1 passed, 0 failed\n"));
}

mod builds {
    use super::*;

    /// Only the soak adds duplicates and crashes to the shop.
    #[test]
    fn the_shop_and_the_bank_pass_their_scenarios() {
        let options: &[&str] = if is_soak() { &[] } else { &["--no-faults"] };
        assert!(sample("shop", options).done().stdout.ends_with("4 passed, 0 failed\n"));
        assert!(sample("bank", &[]).done().stdout.ends_with("2 passed, 0 failed\n"));
    }
}
