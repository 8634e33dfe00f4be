//! `state::session`, on the test host.

use std::time::{Duration, UNIX_EPOCH};

use sprag_handler::state::{self, Entry};
use sprag_handler::testing::TestHost;
use sprag_handler::workflow::{Context, Error, Workflow};
use sprag_handler::{Failure, Handler, Message, Success};

struct Sessions;

impl Handler for Sessions {
    const EVENT_TYPES: &[&str] = &["Count", "Change", "Scan"];
    const WORKFLOWS: &[Workflow] = &[Workflow::new("Flow", &count_in_and_outside_a_step)];

    fn handle(message: Message) -> Result<Success, Failure> {
        match message.event_type.as_str() {
            "Count" => count(message.text().unwrap())?,
            "Change" => change()?,
            _ => scan()?,
        }
        Ok(Success::Done)
    }
}

fn count(key: &str) -> Result<(), Failure> {
    let count: u32 = state::session::get_json(key)?.unwrap_or(0);
    state::session::set_json(key, &(count + 1))
}

fn change() -> Result<(), Failure> {
    assert!(!state::session::compare_and_set("a", Some(b"0"), Some(b"2"))?);
    assert!(state::session::compare_and_set("a", Some(b"1"), Some(b"3"))?);
    assert_eq!(state::session::get("a")?, Some(b"3".to_vec()));
    state::session::delete("b")?;
    state::session::set_with_ttl("c", b"", Duration::from_secs(1))?;
    state::session::set_json_with_ttl("d", &1, Duration::from_secs(1))?;
    Ok(state::session::set("e", b"5")?)
}

fn scan() -> Result<(), Failure> {
    let keys = |entries: Vec<Entry>| Vec::from_iter(entries.into_iter().map(|entry| entry.key));
    assert_eq!(keys(state::session::scan_page("", None, 2)?), ["b/0000", "b/0001"]);
    assert_eq!(keys(state::session::scan_page("", Some("b/0999"), 3)?), ["b/1000", "c"]);
    let all_pages = keys(state::session::scan("b/")?);
    assert_eq!((all_pages.len(), all_pages[1000].as_str()), (1001, "b/1000"));
    Ok(())
}

async fn count_in_and_outside_a_step(w: Context, _: Message) -> Result<(), Error> {
    w.step("count", |_key| count("n")).await?;
    Ok(count("n")?)
}

fn deliver(host: &mut TestHost, event_type: &str, session_id: Option<&str>, body: &str) -> Result<Success, Failure> {
    host.deliver(Message { session_id: session_id.map(str::to_owned), ..Message::new(event_type, body) }).result
}

#[test]
fn each_session_has_its_own_keys_under_its_escaped_id() {
    let mut host = TestHost::new::<Sessions>();
    host.state.session("a/b").set_json("n", &10);
    for session_id in ["a", "a/b", "a%2Fb", "a"] {
        deliver(&mut host, "Count", Some(session_id), "n").unwrap();
    }
    let stored = Vec::from_iter(host.state.iter().map(|(key, value)| (key.as_str(), value.as_slice())));
    assert_eq!(stored, [("$session/a%252Fb/n", &b"1"[..]), ("$session/a%2Fb/n", b"11"), ("$session/a/n", b"2")]);
    assert_eq!(host.state.session("a").get_json("n"), Some(2));
}

#[test]
fn keys_can_be_swapped_deleted_and_given_a_time_to_live() {
    let mut host = TestHost::new::<Sessions>();
    host.now = Some(UNIX_EPOCH);
    host.state.session("s").insert("a", "1");
    host.state.session("s").insert("b", "1");
    deliver(&mut host, "Change", Some("s"), "").unwrap();
    assert_eq!(host.state.session("s").keys(), ["a", "c", "d", "e"]);
    host.advance(Duration::from_secs(1));
    let mut session = host.state.session("s");
    assert_eq!((session.get("a"), session.remove("e")), (Some(b"3".to_vec()), Some(b"5".to_vec())));
    assert_eq!(session.keys(), ["a"]);
}

#[test]
fn a_scan_pages_through_one_session() {
    let mut host = TestHost::new::<Sessions>();
    for index in 0..=1000 {
        host.state.session("a").insert(&format!("b/{index:04}"), "");
    }
    host.state.session("a").insert("c", "");
    host.state.session("a/b").insert("x", "");
    host.state.session("ab").insert("y", "");
    host.state.set_json("shared", &1);
    let result = deliver(&mut host, "Scan", Some("a"), "");
    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn a_missing_session_an_empty_key_and_a_long_key_fail_the_run() {
    let mut host = TestHost::new::<Sessions>();
    deliver(&mut host, "Count", Some("s"), &"k".repeat(1013)).unwrap();
    for (event_type, session_id, key, text) in [
        ("Count", None, "n", "send it with a session id"),
        ("Scan", None, "", "send it with a session id"),
        ("Count", Some("s"), "", "the key is empty"),
        ("Count", Some("s"), &"é".repeat(507), "the key has 1014 bytes and its session's prefix 11"),
    ] {
        let result = deliver(&mut host, event_type, session_id, key);
        assert!(
            matches!(&result, Err(Failure::Failed(it)) if it.kind == "state-invalid" && it.text.contains(text)),
            "{result:?}"
        );
    }
}

#[test]
fn a_workflow_can_use_it_only_in_a_step() {
    let mut host = TestHost::new::<Sessions>();
    let result = deliver(&mut host, "Flow", Some("s"), "");
    assert!(matches!(&result, Err(Failure::Failed(it)) if it.kind == "needs-step"), "{result:?}");
    assert_eq!(host.state.session("s").get_json("n"), Some(1));
}
