//! The parts of `TestHost` that the comparison with the runtime cannot cover.
#![cfg(all(feature = "http", feature = "state"))]

mod relay;
mod session_state;
mod workflows;

use std::time::{Duration, UNIX_EPOCH};

use sprag_handler::testing::{Response, TestHost};
use sprag_handler::{Content, Failure, Handler, Message, Outgoing, Success, context, http, set_timer, state};

struct Reminders;

impl Handler for Reminders {
    const EVENT_TYPES: &[&str] = &["Due"];

    fn handle(message: Message) -> Result<Success, Failure> {
        state::set("last", &message.body)?;
        assert!(!message.body.is_empty(), "empty body");
        let delay = Duration::from_secs(http::get("https://api.test/delay").send()?.json()?);
        Outgoing::new("reminders", "Remind").schedule(context::now() + delay)?;
        Ok(Success::Done)
    }
}

#[test]
fn the_clock_can_be_frozen() {
    let mut host = TestHost::new::<Reminders>();
    host.now = Some(UNIX_EPOCH);
    host.http(|_| Ok(Response::new(200).json(&60)));
    assert_eq!(host.deliver(Message::new("Due", "1")).published[0].at, Some(UNIX_EPOCH + Duration::from_secs(60)));
}

#[test]
fn a_panic_or_a_missing_stub_fails_the_run_and_commits_nothing() {
    let mut host = TestHost::new::<Reminders>();
    for (body, kind, text) in [("", "trap", "empty body"), ("1", "http-denied", "no http stub")] {
        let run = host.deliver(Message::new("Due", body));
        assert!(
            matches!(&run.result, Err(Failure::Failed(it)) if it.kind == kind && it.text.contains(text)),
            "{run:?}"
        );
        assert!(host.state.is_empty());
    }
}

#[test]
#[should_panic = "wrong request"]
fn a_panic_in_a_stub_fails_the_test() {
    let mut host = TestHost::new::<Reminders>();
    host.http(|_| panic!("wrong request"));
    host.deliver(Message::new("Due", "1"));
}

#[test]
fn advancing_the_clock_fires_recurring_timers_and_expires_keys() {
    struct Ticker;
    impl Handler for Ticker {
        const EVENT_TYPES: &[&str] = &["Tick"];

        fn handle(message: Message) -> Result<Success, Failure> {
            state::set_with_ttl(&message.enqueued_at.to_string(), b"", Duration::from_millis(1500))?;
            set_timer("tick", Duration::from_secs(1), Content::new("Tick"))?;
            Ok(Success::Done)
        }
    }
    let mut host = TestHost::new::<Ticker>();
    host.now = Some(UNIX_EPOCH);
    host.deliver(Message::new("Tick", ""));
    assert!(host.timers.is_empty(), "a timer needs a session");
    host.deliver(Message { session_id: Some("s".into()), ..Message::new("Tick", "") });
    assert_eq!(host.advance(Duration::from_millis(2500)).len(), 2);
    assert_eq!(Vec::from_iter(host.state.keys()), ["2000"]);
    assert_eq!(host.timers[0].message.at, Some(UNIX_EPOCH + Duration::from_secs(3)));
}

#[test]
fn a_timer_under_a_second_recurs_only_32_times() {
    struct Ticker;

    impl Handler for Ticker {
        const EVENT_TYPES: &[&str] = &["Tick"];

        fn handle(message: Message) -> Result<Success, Failure> {
            let delay: u64 = message.json()?;
            set_timer("tick", Duration::from_millis(delay), Content::new("Tick").json(&delay)?)?;
            Ok(Success::Done)
        }
    }
    for (delay, runs, failures) in [("999", 32, 1), ("1000", 40, 0)] {
        let mut host = TestHost::new::<Ticker>();
        host.now = Some(UNIX_EPOCH);
        let start = Message { session_id: Some("s".into()), ..Message::new("Tick", delay) };
        host.deliver(start.clone());
        let fired = host.advance(Duration::from_secs(40));
        assert_eq!((fired.len(), fired.iter().filter(|run| run.result.is_err()).count()), (runs, failures));
        assert!(host.deliver(start).result.is_ok());
    }
}

#[test]
#[should_panic = "run this code through TestHost::deliver"]
fn a_request_outside_a_run_does_not_reach_the_network() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    _ = http::get(format!("http://{}/", listener.local_addr().unwrap())).send();
}

#[test]
#[should_panic = "the test host does not decompress"]
fn a_compressed_stub_fails_the_test() {
    let mut host = TestHost::new::<Reminders>();
    host.http(|_| Ok(Response::new(200).header("Content-Encoding", "gzip").body([0x1f, 0x8b])));
    host.deliver(Message::new("Due", "1"));
}

#[cfg(feature = "sql")]
#[test]
fn typed_sql_passes_arrays_and_checks_column_types() {
    use sprag_handler::{sql, testing::SqlResult, typed_sql::Rows};

    struct Orders;

    impl Handler for Orders {
        const EVENT_TYPES: &[&str] = &["Load"];

        fn handle(_: Message) -> Result<Success, Failure> {
            let rows = sql::database("db").query("SELECT", &[[Some(1), None][..].into(), "30.30".into(), 7.into()])?;
            assert_eq!(rows[0].get::<Vec<Option<i64>>>("ids")?, [Some(1), None]);
            let ambiguous = format!("{:?}", rows[0].get::<String>("total").unwrap_err());
            assert!(ambiguous.contains("sql-column") && ambiguous.contains("several columns"), "{ambiguous}");
            assert_eq!(rows[0].get_at::<String>(1)?, "30.30");
            assert!(rows[0].get_at::<f64>(1).is_err() && rows[0].get::<bool>("missing").is_err());
            assert_eq!(rows[0].get_at::<i64>(2)?, 7);
            assert!(rows[0].get_at::<i64>(3).is_err());
            Ok(Success::Done)
        }
    }

    let mut host = TestHost::new::<Orders>();
    host.sql(|statement| {
        let columns = vec!["ids".to_owned(), "total".to_owned(), "total".to_owned()];
        SqlResult::TypedRows(Rows { columns, rows: vec![statement.typed_parameters.clone()], affected: 1 })
    });
    let result = host.deliver(Message::new("Load", ""));
    assert_eq!(result.statements.len(), 1);
    assert!(result.logs.is_empty());
}

#[test]
fn a_request_has_a_checked_reply_address_and_the_delivery_count_is_settable() {
    struct Requests;

    impl Handler for Requests {
        const EVENT_TYPES: &[&str] = &["Ask"];

        fn handle(message: Message) -> Result<Success, Failure> {
            let request = Outgoing::new("out", "Request").json(&context::delivery_count())?;
            request.clone().publish()?;
            let request = request.reply_to(message.text().unwrap());
            request.clone().publish()?;
            request.reply_to_session("other").schedule(UNIX_EPOCH)?;
            Ok(Success::Done)
        }
    }

    let mut host = TestHost::new::<Requests>();
    host.delivery_count = 3;
    let run = host.deliver(Message { session_id: Some("own".into()), ..Message::new("Ask", "replies") });
    assert_eq!(run.published[0].json::<u32>(), 3);
    let addresses = run.published.iter().map(|it| (it.reply_to.as_deref(), it.reply_to_session_id.as_deref(), it.at));
    let expected =
        [(None, None, None), (Some("replies"), Some("own"), None), (Some("replies"), Some("other"), Some(UNIX_EPOCH))];
    assert_eq!(Vec::from_iter(addresses), expected);
    for address in [" ", "a\nb", "$caller/1", &"a".repeat(261)] {
        let result = host.deliver(Message::new("Ask", address)).result;
        assert!(matches!(&result, Err(Failure::Failed(it)) if it.text.starts_with("a reply-to address")), "{result:?}");
    }
}
