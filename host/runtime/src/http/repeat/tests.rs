use std::{cell::Cell, pin::pin};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Response,
    header::{ETAG, HeaderValue},
};
use sprag_core::sql::{Mode, Rows, Statement, Value};
use tokio::time::{sleep, timeout};
use wasmtime_wasi_http::Error;

use super::*;
use crate::memo::{QueryKey, RunMemos};

const LATENCY: Duration = Duration::from_secs(60);
const BUDGET: usize = 1 << 20;
/// The server never gets the body of this request.
const REFUSED: &str = "refused";

/// A delivery, and a server that echoes each body and adds a trailer.
struct Fixture {
    memos: RunMemos,
    clock: Arc<RunClock>,
    sent: Cell<u32>,
}

fn body(bytes: Bytes) -> WasiBody {
    Full::new(bytes).map_err(Error::from).boxed_unsync()
}

impl Fixture {
    fn new() -> Self {
        Self { memos: RunMemos::default(), clock: RunClock::start(LATENCY), sent: Cell::new(0) }
    }

    fn begin_run(&self) -> Arc<Memo> {
        self.memos.begin((None, 1), BUDGET)
    }

    async fn post(&self, run: &Arc<Memo>, text: &str) -> Result<WasiBody, Error> {
        let server = |request: Request<WasiBody>| async {
            self.sent.set(self.sent.get() + 1);
            if text == REFUSED {
                return Err(Error::ConnectionRefused);
            }
            let echo = body(request.into_body().collect().await?.to_bytes());
            sleep(LATENCY).await;
            let trailers = async { Some(Ok(HeaderMap::from_iter([(ETAG, HeaderValue::from_static("1"))]))) };
            let worker: Worker = Box::new(async { Ok(()) });
            Ok((Response::new(echo.with_trailers(trailers).boxed_unsync()), worker))
        };
        let request = Request::new(body(text.to_owned().into()));
        Ok(send_once(Some(Arc::clone(run)), Arc::clone(&self.clock), None, request, server).await?.0.into_body())
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_request_is_sent_only_after_a_restart_with_a_new_seed() {
    let fixture = Fixture::new();
    for (number, seed, text, diverges) in
        [(1, 1, "old", false), (2, 1, "new", true), (3, 3, "new", false), (4, 3, "new", false)]
    {
        let run = fixture.begin_run();
        assert_eq!(run.seed([number; 32]), [seed; 32]);
        let time = run.wall_clock(Duration::from_secs(number.into()));
        fixture.post(&run, &format!("{time:?}")).await.unwrap();
        assert_eq!(fixture.post(&run, text).await.is_err(), diverges);
        assert_eq!(fixture.memos.take_divergence(), diverges);
        assert_eq!(run.take_difference(), number == 3, "only this run sends a changed request");
    }
    assert_eq!(fixture.sent.get(), 3, "the request with the time is sent once");
}

/// The result of a drawn query with one parameter, which is `fresh` unless the memo has one.
fn draw(run: &Memo, parameter: i64, fresh: &str) -> String {
    let key = QueryKey::of(&Statement {
        text: "SELECT random() * $1".to_owned(),
        parameters: vec![Value::Integer(parameter)],
        mode: Mode::Typed,
        max_rows: 1,
        max_bytes: usize::MAX,
        time: LATENCY,
        run_time: LATENCY,
        in_savepoint: false,
        finds_indirect_writes: false,
    });
    let rows = run.repeat_draw(key).unwrap_or_else(|| {
        let rows = Rows { rows: vec![vec![Value::Text(fresh.to_owned())]], is_drawn: true, ..Rows::default() };
        run.keep_draw(key, &rows);
        rows
    });
    rows.rows[0][0].to_literal().unwrap().into_owned()
}

#[tokio::test(start_paused = true)]
async fn drawn_results_are_repeated_in_order_up_to_the_last_request() {
    let fixture = Fixture::new();
    let run = fixture.begin_run();
    assert_eq!([draw(&run, 1, "a"), draw(&run, 2, "b"), draw(&run, 1, "c")], ["a", "b", "c"]);
    fixture.post(&run, "abc").await.unwrap();
    draw(&run, 1, "after");

    // A repeat that is stopped early loses none of them.
    assert_eq!(draw(&fixture.begin_run(), 1, "new"), "a");
    let run = fixture.begin_run();
    assert_eq!([2, 1, 3, 1, 1].map(|parameter| draw(&run, parameter, "new")), ["b", "a", "new", "c", "new"]);
}

#[tokio::test(start_paused = true)]
async fn a_changed_request_is_sent_only_after_a_restart_with_new_drawn_results() {
    let fixture = Fixture::new();
    for (fresh, key, amount, diverges) in
        [("a", "a", 1, false), ("b", "a", 2, true), ("c", "c", 2, false), ("d", "c", 2, false)]
    {
        let run = fixture.begin_run();
        assert_eq!(draw(&run, 1, fresh), key);
        assert_eq!(fixture.post(&run, &format!("{key} {amount}")).await.is_err(), diverges);
        assert_eq!(fixture.memos.take_divergence(), diverges);
    }
    assert_eq!(fixture.sent.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn drawn_results_share_the_budget_and_return_it_when_they_are_dropped() {
    let fixture = Fixture::new();
    let large = "x".repeat(BUDGET * 2 / 3);
    let run = fixture.begin_run();
    fixture.post(&run, "first").await.unwrap();
    draw(&run, 1, &large);

    let run = fixture.begin_run();
    draw(&run, 1, &large);
    fixture.post(&run, "first").await.unwrap();
    draw(&run, 2, &large);
    assert!(fixture.memos.are_repeatable(), "no request depends on the lost result");
    fixture.post(&run, "second").await.unwrap();
    assert!(!fixture.memos.are_repeatable());

    let run = fixture.begin_run();
    assert_eq!([1, 2].map(|parameter| draw(&run, parameter, "new") == large), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_is_sent_again_only_if_the_repeat_waits_longer() {
    let fixture = Fixture::new();
    for (patience, sent) in [(LATENCY / 2, 1), (LATENCY / 2, 1), (LATENCY * 2, 2), (LATENCY * 2, 2)] {
        let run = fixture.begin_run();
        let is_answered = matches!(timeout(patience, fixture.post(&run, "slow")).await, Ok(Ok(_)));
        assert_eq!((is_answered, fixture.sent.get()), (patience > LATENCY, sent));
        assert!(fixture.memos.are_repeatable());
        sleep(LATENCY * 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_before_the_body_was_sent_is_replayed() {
    let fixture = Fixture::new();
    for _ in 0..2 {
        assert!(matches!(fixture.post(&fixture.begin_run(), REFUSED).await, Err(Error::ConnectionRefused)));
    }
    assert_eq!(fixture.sent.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_replayed_with_its_trailers_unless_it_exceeds_the_budget() {
    for (length, sent) in [(BUDGET, 1), (BUDGET + 1, 2)] {
        let fixture = Fixture::new();
        let text = String::from_iter(('a'..='z').cycle().take(length));
        for _ in 0..2 {
            let read = fixture.post(&fixture.begin_run(), &text).await.unwrap().collect().await.unwrap();
            assert_eq!(read.trailers().unwrap()[ETAG], "1");
            assert!(read.to_bytes() == text);
        }
        assert_eq!(fixture.sent.get(), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_partly_read_stream_is_replayed_up_to_that_point_and_then_fails() {
    let fixture = Fixture::new();
    let mut stream = fixture.post(&fixture.begin_run(), "part").await.unwrap();
    stream.frame().await.unwrap().unwrap();
    assert!(!fixture.memos.are_repeatable(), "the run may read on");
    drop(stream);

    let mut stream = fixture.post(&fixture.begin_run(), "part").await.unwrap();
    assert_eq!(stream.frame().await.unwrap().unwrap().into_data().unwrap(), "part");
    assert!(timeout(Duration::from_millis(100), stream.frame()).await.is_err(), "reading ahead is no error");
    assert!(matches!(stream.frame().await, Some(Err(Error::HttpResponseIncomplete))));
    assert_eq!(fixture.sent.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_replayed_stream_renews_a_steps_time_for_work() {
    let mut fixture = Fixture::new();
    let text = "x".repeat(100_000);
    fixture.post(&fixture.begin_run(), &text).await.unwrap().collect().await.unwrap();

    fixture.clock = RunClock::start_step(LATENCY, None);
    let mut stream = fixture.post(&fixture.begin_run(), &text).await.unwrap();
    let step = pin!(async {
        while stream.frame().await.is_some() {
            fixture.clock.call_store(LATENCY, sleep(LATENCY / 2)).await;
        }
    });
    assert_eq!(fixture.clock.drive(step).await, Some(()));
}

#[tokio::test(start_paused = true)]
async fn a_deadline_over_two_requests_cancels_the_second_in_each_run() {
    let fixture = Fixture::new();
    for _ in 0..3 {
        let run = fixture.begin_run();
        let both = async { (fixture.post(&run, "first").await, fixture.post(&run, "second").await) };
        assert!(timeout(LATENCY + LATENCY / 4, both).await.is_err());
    }
    assert_eq!(fixture.sent.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_open_request_is_sent_again_at_once_only_if_a_conflict_has_stopped_its_run() {
    for (was_stopped, sent) in [(true, 1), (false, 0)] {
        let fixture = Fixture::new();
        let run = fixture.begin_run();
        let end_run = |_request| async {
            run.end_run(was_stopped);
            Err(Error::ConnectionTerminated)
        };
        let request = Request::new(body("open".into()));
        assert!(send_once(Some(Arc::clone(&run)), Arc::clone(&fixture.clock), None, request, end_run).await.is_err());
        assert!(timeout(CANCELLATION_MARGIN / 2, fixture.post(&fixture.begin_run(), "open")).await.is_err());
        assert_eq!(fixture.sent.get(), sent);
    }
}
