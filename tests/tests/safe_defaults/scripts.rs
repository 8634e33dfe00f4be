//! JavaScript and Python handlers do what their code says, or fail and say why.

use std::{fs, path::Path};

use serde_json::{Value, json};
use sprag_tests::host::{Ended, Place};

fn config(settings: &str) -> String {
    let grants = "grant = ['state', 'http:api.invalid']\nconfig = {}\nlimits.time = '1h'";
    format!("host.console = '127.0.0.1:0'\nendpoint = [{{ name = 'work' }}]\n[handler.work]\n{grants}\n{settings}")
}

fn configure(place: &Place, settings: &str) {
    fs::write(place.path().join("sprag.toml"), config(settings)).expect("a writable directory");
}

fn invoke(place: &Place, body: &Value) -> Value {
    place.sprag(&["invoke", "work", "--type", "Conformance", "--body", &body.to_string(), "--json"]).json()
}

#[track_caller]
fn assert_refused(run: &Value, name: &str, text: &str) {
    let detail = run["result"]["detail"].as_str().unwrap_or_default();
    let is_explained = detail.contains(text) && detail.contains(&format!("ignore_refusals = [{name:?}]"));
    assert!(detail.starts_with("refused: ") && is_explained, "{run}");
}

#[track_caller]
fn assert_load_refused(checked: Ended, name: &str, text: &str) {
    let output = checked.stdout + &checked.stderr;
    let is_explained = output.contains(text) && output.contains(&format!("ignore_refusals = [{name:?}]"));
    assert!(checked.code != Some(0) && is_explained, "{output}");
}

/// Sends each piece of code, and returns how its event has ended.
fn run_all(place: &Place, commands: &[Value], outcome: &str) -> Vec<Value> {
    let host = place.run();
    let events = commands.iter().enumerate().map(|(index, command)| {
        let id = format!("{outcome}-{index}");
        let message = json!({ "id": id, "session": id, "type": "Conformance", "body": command.to_string() });
        host.send("work", &[message]);
        host.outcome(&id, outcome)
    });
    let events = events.collect();
    assert!(!host.log().contains("LATE") && !host.log().contains("missing?"), "{}", host.log());
    assert_eq!(host.items("/api/state?endpoint=work"), [] as [Value; 0]);
    events
}

/// Each piece of code leaves a timer behind. Those in `effects` come with the effect that the failure names.
fn check_timers(component: &str, wrap: fn(&str) -> Value, effects: &[(&str, &str)], harmless: &[&str]) {
    let refused = Vec::from_iter(effects.iter().map(|(code, _)| wrap(code)));
    let place = Place::new(&config(""), &[(component, "work")]);
    for (event, (code, effect)) in run_all(&place, &refused, "failed").iter().zip(effects) {
        let text = event.to_string();
        assert!(text.contains(effect) && text.contains(r#"ignore_refusals = [\"timer\"]"#), "{code}: {text}");
    }
    run_all(&place, &Vec::from_iter(harmless.iter().map(|code| wrap(code))), "completed");

    let place = Place::new(&config("ignore_refusals = ['timer']"), &[(component, "work")]);
    run_all(&place, &refused, "completed");
}

#[test]
fn a_javascript_timer_that_would_have_an_effect_fails_the_run() {
    fn wrap(code: &str) -> Value {
        let helpers = "const save = () => state.set('a', 'b');
            const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay));";
        json!({ "steps": [{ "op": "eval", "code": format!("{helpers} {code}; return null") }] })
    }
    let effects = [
        ("setTimeout(() => sprag.publish({ entity: 'work', eventType: 'T' }), 50)", "would publish a message"),
        ("setTimeout(() => sprag.cancelTimer('a'), 50)", "a timer of 50 ms"),
        ("setInterval(save, 3600000)", "would write state"),
        ("setTimeout(() => { try { save() } catch {} }, 50)", "would write state"),
        ("setTimeout(() => state.get('a') ?? save(), 50)", "would write state"),
        ("setTimeout(() => http.get('https://api.invalid/'), 50)", "would send a request"),
        ("sleep(50).then(() => sleep(0)).then(() => sleep(9000)).then(save)", "a timer of 9000 ms"),
        ("(async () => { for (;;) await sleep(5) })(); setTimeout(save, 60000)", "a timer of 60000 ms"),
        ("let ticks = 0; setInterval(() => ++ticks > 1 && save(), 50)", "would write state"),
    ];
    let harmless = [
        "Promise.race([null, new Promise((_, reject) => setTimeout(reject, 5000, new Error('LATE')))])",
        "setTimeout(() => { console.error('LATE'); sprag.log.error('LATE'); throw new Error('LATE') }, 50)",
        "clearTimeout(setTimeout(save, 50))",
        "const late = setTimeout(save, 5000); setTimeout(() => clearTimeout(late), 50)",
        "(async () => { for (;;) await sleep(5) })()",
        "let ticks = 0; setInterval(() => ++ticks, 50)",
    ];
    check_timers("conformance-javascript", wrap, &effects, &harmless);
}

#[test]
fn a_sleeping_python_task_that_would_have_an_effect_fails_the_run() {
    fn wrap(code: &str) -> Value {
        let start = "import asyncio\nfrom asyncio import sleep\nsave = lambda: state.set('a', 'b')";
        json!({ "async": format!("{start}\nasync def job():\n {code}\nasyncio.create_task(job())") })
    }
    let effects = [
        ("await sleep(0.05); sprag.publish('work', 'T')", "would publish a message"),
        ("await sleep(60); await sleep(60); save()", "write state"),
        ("asyncio.get_running_loop().call_later(60, save)", "write state"),
        ("try: await asyncio.wait_for(asyncio.Event().wait(), 60)\n except TimeoutError: save()", "write state"),
        ("await sleep(60); http.get('https://api.invalid/')", "would send a request"),
        ("await sleep(60); await asyncio.open_connection('api.invalid', 443)", "would send a request"),
    ];
    let harmless = [
        "await sleep(60); print('LATE', flush=True); log.error('LATE'); raise KeyError('LATE')",
        "while True: await sleep(1)",
        "async with asyncio.timeout(1): await sleep(60); save()",
    ];
    check_timers("conformance-python", wrap, &effects, &harmless);
}

#[test]
fn a_time_zone_other_than_utc_fails_the_load() {
    for component in ["conformance-javascript", "conformance-python"] {
        let place = Place::new(&config("env.TZ = 'Europe/Berlin'"), &[(component, "work")]);
        assert_load_refused(place.sprag(&["check"]), "time-zone", "TZ is not UTC");
        for settings in ["env.TZ = 'Etc/UTC'", "env.TZ = 'Europe/Berlin'\nignore_refusals = ['time-zone']"] {
            configure(&place, settings);
            place.sprag(&["check"]).done();
        }
    }
}

#[test]
fn a_misplaced_option_fails_a_javascript_handler() {
    let calls = [
        "sprag.publish(note, { sessionId: 'a' })",
        "sprag.publish(note, 5000)",
        "sprag.publish({ ...note, delay: 5000 })",
        "sprag.schedule(note, new Date(), { messageId: 'a' })",
        "message.reply({ eventType: 'T' }, { json: 1 })",
        "sprag.setTimer('a', 1, { eventType: 'T' }, { sessionId: 'a' })",
        "sprag.deadLetter('a', 'b', { retryAfter: 1 })",
        "sprag.transient('a', new Error('cause'))",
        "state.compareAndSet('a', undefined, 'b', { ttl: 1 })",
        "state.session.getJson('a', { default: 1 })",
        "state.set('a', 'b', new Map([['ttl', 1]]))",
        "http.post('https://api.invalid/', {}, { headers: {} })",
        "http.post('https://api.invalid/', new URLSearchParams('a=b'))",
        "message.json({ reviver: null })",
    ];
    let wrap = |code: &str| json!({ "steps": [{ "op": "eval", "code": format!("const note = {{ entity: 'work', eventType: 'T' }}; {code}") }] });
    let place = Place::new(&config(""), &[("conformance-javascript", "work")]);
    for (event, call) in run_all(&place, &calls.map(wrap), "failed").iter().zip(calls) {
        assert!(event.to_string().contains("TypeError"), "{call}: {event}");
    }
    let run = invoke(&place, &wrap("[note].forEach(sprag.publish); new Set([note]).forEach(sprag.publish)"));
    assert_eq!(run["published"].as_array().map(Vec::len), Some(2), "{run}");
}

mod builds {
    use super::*;

    /// Builds a project with the imports of the conformance handler, whose interpreter is prepared already.
    fn build(parent: &Path, language: &str, file: &str, source: &str) -> Place {
        Place::of(parent).sprag(&["new", "work", "--lang", language, "--with", "state,config,http"]).done();
        let place = Place::of(&parent.join("work"));
        fs::write(place.path().join(file), source).expect("a writable directory");
        configure(&place, "");
        place.sprag(&["build"]).done();
        place
    }

    #[test]
    fn a_date_in_a_locale_that_is_not_included_fails_the_run() {
        let source = "import { handler, publish } from './sprag/index.js';
            const date = new Date('2030-04-03T15:00Z');
            const label = date.toLocaleDateString(process.env.LANGUAGE);
            const formats = {
              date: (tag) => date.toLocaleDateString(tag),
              time: (tag) => date.toLocaleTimeString(tag),
              both: (tag) => date.toLocaleString(tag),
              parts: (tag) => new Intl.DateTimeFormat(tag).formatToParts(date)[0].value,
              probe: (tag) => new Intl.DateTimeFormat(tag).resolvedOptions().locale,
              number: (tag) => (1234.5).toLocaleString(tag),
              included: () => date.toLocaleDateString('de-DE'),
              thai: () => date.toLocaleDateString('th-TH'),
              label: () => label,
            };
            export const { describe, handle } = handler({
              Conformance(message) {
                const [name, tag] = message.json();
                publish({ entity: 'work', eventType: 'T', body: formats[name](tag) });
              },
            });";
        let directory = tempfile::tempdir().unwrap();
        let place = build(directory.path(), "javascript", "handler.js", source);
        let format = |name: &str| invoke(&place, &json!([name, "en-GB"]));
        for name in ["date", "time", "both", "parts"] {
            assert_refused(&format(name), "locale:en-GB", r#""locales": ["en-GB"]"#);
        }
        assert_refused(&format("thai"), "locale:th-TH", "not buddhist");
        for (name, text) in [("included", "3.4.2030"), ("number", "1,234.5"), ("probe", "en")] {
            assert_eq!(format(name)["published"][0]["body"], text);
        }
        configure(&place, "env.LANGUAGE = 'fr-FR'");
        assert_refused(&format("label"), "locale:fr-FR", "handler.js:3");
        configure(&place, "ignore_refusals = ['locale:en-*']");
        assert_eq!(format("date")["published"][0]["body"], "4/3/2030");
    }

    #[test]
    fn random_data_in_the_top_level_of_python_fails_the_load() {
        let source = "import itertools, time, uuid
from sprag import WitWorld, on, publish
PREFIX, NUMBERS = f'{time.time()}-{uuid.uuid4()}', itertools.count()
@on('Conformance')
def create(message):
    publish('work', 'T', body=f'{PREFIX}-{next(NUMBERS)}')
";
        let directory = tempfile::tempdir().unwrap();
        let place = build(directory.path(), "python", "handler.py", source);
        assert_load_refused(place.sprag(&["check"]), "entropy:handler.py", "handler.py:3: top-level code draws random");
        configure(&place, "ignore_refusals = ['entropy:handler.py']");
        assert_eq!(invoke(&place, &json!({}))["result"]["status"], "completed");
    }
}
