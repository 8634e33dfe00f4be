//! The inline engine under `simulate`: timers on virtual time, crashes, and handlers' SQL.

use std::time::Duration;

use sprag_clock::{Instant, now, simulate};
use sprag_core::{message::Message, sql::Statement};
use sprag_embedded::{EntitySpec, client::Mode};
use sprag_store::{Error, Records as _, Sql as _};
use sprag_testkit::store::sample;
use sprag_transport::{EntityMonitor as _, MessageReceiver as _, MessageSender as _};

use crate::support::{futures_poll, message, open_inline};

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn schedules_and_locks_follow_virtual_time() {
    simulate(1, async {
        let (dir, queue, start) = (tempfile::tempdir().unwrap(), "q".into(), Instant::now());
        let (engine, spec) = (open_inline(dir.path()), EntitySpec::queue("q"));
        let lock = spec.lock_duration;
        engine.declare(vec![spec]).await.unwrap();
        engine.send(&queue, vec![Message { scheduled_for: Some(now().after(HOUR)), ..message("m") }]).await.unwrap();
        for (count, elapsed) in [(1, HOUR), (2, HOUR + lock)] {
            let deliveries = engine.receive(&queue, 1, 2 * HOUR).await.unwrap();
            assert_eq!((deliveries[0].delivery_count, start.elapsed()), (count, elapsed));
        }
    });
}

#[test]
fn receivers_run_while_a_backlog_expires() {
    simulate(1, async {
        let (dir, queue) = (tempfile::tempdir().unwrap(), "q".into());
        let engine = open_inline(dir.path());
        engine.declare(vec![EntitySpec { dead_letter_on_expiry: true, ..EntitySpec::queue("q") }]).await.unwrap();
        let backlog = (0..2_000).map(|n| Message { time_to_live: Some(HOUR), ..message(&n.to_string()) });
        engine.send(&queue, backlog.collect()).await.unwrap();
        let active = || engine.entity(&queue).unwrap().counts.active;

        let dead_letters = engine.source(&"q/$DeadLetterQueue".into()).unwrap();
        assert_eq!(dead_letters.receive(1, 2 * HOUR, Mode::PeekLock).await.unwrap().len(), 1);
        assert!(active() > 0, "one tick expired the whole backlog");
        tokio::time::sleep(HOUR).await;
        assert_eq!(active(), 0);
    });
}

#[test]
fn a_crash_loses_queued_commands_and_locks_and_keeps_commits() {
    simulate(1, async {
        let (dir, queue) = (tempfile::tempdir().unwrap(), "q".into());
        let engine = open_inline(dir.path());
        engine.declare(vec![EntitySpec::queue("q")]).await.unwrap();
        engine.send(&queue, vec![message("committed")]).await.unwrap();
        assert_eq!(engine.receive(&queue, 1, HOUR).await.unwrap().len(), 1);
        let mut queued = engine.send(&queue, vec![message("queued")]);
        assert!(futures_poll(&mut queued).await.is_none());
        engine.crash();

        let reopened = open_inline(dir.path());
        assert!(queued.await.is_err());
        assert_eq!(reopened.describe(&queue).await.unwrap().active, 1);
        let deliveries = reopened.receive(&queue, 9, Duration::ZERO).await.unwrap();
        assert_eq!(deliveries[0].message.message_id, Some("committed".into()));
    });
}

#[test]
fn a_run_holds_the_writer_until_its_time_limit() {
    simulate(1, async {
        let (dir, endpoint, start) = (tempfile::tempdir().unwrap(), sample::endpoint(), Instant::now());
        let engine = open_inline(dir.path());
        let id = engine.begin(&endpoint).await.unwrap();
        let create = Statement { time: HOUR, ..sample::statement("CREATE TABLE note (text)", vec![]) };
        engine.statement(id, create.clone()).await.unwrap();
        engine.write(&endpoint, sample::record(&["other"])).await.unwrap();
        assert_eq!(start.elapsed(), HOUR);
        let mut late = sample::record(&["late"]);
        late.unit.transaction = Some(id);
        assert!(matches!(engine.write(&endpoint, late).await, Err(Error::Refused(_))));

        // A crash rolls an open run back, so the table can be created each time.
        engine.statement(engine.begin(&endpoint).await.unwrap(), create.clone()).await.unwrap();
        engine.crash();
        let engine = open_inline(dir.path());
        engine.statement(engine.begin(&endpoint).await.unwrap(), create).await.unwrap();
    });
}
