//! On PostgreSQL a call does not wait for the disk, so a crash of the server can lose it while its caller waits.

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use sprag_api::{Error, call::OpenCall, shared::SharedState};
use sprag_core::run::End;
use sprag_endpoints::recent_erasures::RecentErasure;
use sprag_testkit::databases::Client;
use sprag_transport::Part;

use super::{answer, effects, start, try_call};
use crate::{
    bench::on_bench,
    world::{Bench, SOURCE, Setup, World, event, until},
};

on_bench! { postgres_engine PostgresEngine in core:
    only_a_call_to_an_unclaimed_session_skips_the_flush
    only_a_lost_call_is_sent_again
    an_erased_call_is_not_sent_again_after_a_reconnection
}

/// Saves the setting with which each message's transaction commits.
const WATCH: &str = "CREATE TABLE commits (seq bigint, setting text); \
    CREATE FUNCTION save() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
        INSERT INTO commits VALUES (NEW.seq, current_setting('synchronous_commit')); RETURN NULL; END $$; \
    CREATE CONSTRAINT TRIGGER save AFTER INSERT ON sprag_message INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION save()";

struct Fixture {
    world: World,
    client: Client,
}

impl Fixture {
    /// No handler is loaded yet, so messages queue up. Returns once the host's calls skip the flush.
    async fn start(bench: Bench) -> Self {
        let world = start(bench, Setup { ready: false, ..Setup::default() }, |_, _| ready(End::Done)).await;
        let client = world.database().client().await;
        let fixture = Self { world, client };
        fixture.execute(WATCH).await;
        until("the host listens for notifications", async || {
            fixture.call("probe").await;
            !fixture.was_flushed().await
        })
        .await;
        fixture.execute("DELETE FROM sprag_message").await;
        fixture
    }

    async fn execute(&self, sql: &str) {
        self.client.batch_execute(sql).await.expect("the statement is valid");
    }

    /// The event has the session's name.
    async fn call(&self, session: &str) -> Box<dyn OpenCall> {
        try_call(&self.world, event(session, session)).await.expect("the call is accepted")
    }

    /// Whether the commit of the newest message has waited for the disk.
    async fn was_flushed(&self) -> bool {
        let sql = "SELECT setting <> 'off' FROM commits ORDER BY seq DESC LIMIT 1";
        self.client.query_one(sql, &[]).await.expect("a message has been sent").get(0)
    }

    /// Ends the host's server processes, as a crash does.
    async fn end_connections(&self) {
        let sql = "SELECT array_agg(pid) FROM pg_stat_activity WHERE datname = current_database() \
            AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
        let pids: Vec<i32> = self.client.query_one(sql, &[]).await.expect("the query is valid").get(0);
        let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = ANY ($1)";
        until("the processes have ended", async || {
            self.client.execute(terminate, &[&pids]).await.expect("they have the test's user") == 0
        })
        .await;
    }
}

async fn only_a_call_to_an_unclaimed_session_skips_the_flush(bench: Bench) {
    let fixture = Fixture::start(bench).await;
    fixture.call("s").await;
    assert!(!fixture.was_flushed().await);
    fixture.world.send(vec![event("s", "sent")]).await;
    assert!(fixture.was_flushed().await);
    fixture.execute("UPDATE sprag_lane SET token = 1").await;
    fixture.call("s").await;
    assert!(fixture.was_flushed().await, "that claim would outlive the call");
    fixture.world.end().await;
}

async fn only_a_lost_call_is_sent_again(bench: Bench) {
    let fixture = Fixture::start(bench).await;
    let world = &fixture.world;
    let erased = fixture.call("erased").await;
    fixture.execute("DELETE FROM sprag_message").await;
    erased.sync().await.expect("the database has not crashed");
    assert!(world.peek(SOURCE, Part::Active).await.is_empty());

    let mut kept = fixture.call("kept").await;
    let mut lost = fixture.call("lost").await;
    // After a crash, another message can get the lost one's number.
    world.send(vec![event("other", "other")]).await;
    let lose = "WITH lost AS (DELETE FROM sprag_message WHERE session = 'lost' RETURNING seq) SELECT seq FROM lost";
    let sequence: i64 = fixture.client.query_one(lose, &[]).await.expect("the call is queued").get(0);
    fixture.execute(&format!("UPDATE sprag_message SET seq = {sequence} WHERE session = 'other'")).await;
    fixture.execute("UPDATE sprag_lane SET head = 0").await;
    fixture.end_connections().await;
    for call in [&kept, &lost, &lost] {
        until("the host has reconnected", async || call.sync().await.is_ok()).await;
    }
    let queued = "SELECT string_agg(session, ' ' ORDER BY seq) FROM sprag_message";
    let queued: String = fixture.client.query_one(queued, &[]).await.expect("the query is valid").get(0);
    assert_eq!(queued, "kept other lost");

    world.script.set_ready(true);
    for (session, call) in [("kept", &mut kept), ("lost", &mut lost)] {
        assert_eq!(answer(&mut **call).await, "run 1");
        assert_eq!(effects(world, session).await, [1]);
    }
    fixture.world.end().await;
}

async fn an_erased_call_is_not_sent_again_after_a_reconnection(bench: Bench) {
    let fixture = Fixture::start(bench).await;
    let erased = fixture.call("erased").await;
    let lost = fixture.call("lost").await;
    fixture.execute("DELETE FROM sprag_message").await;
    let slow_clock = sprag_clock::now().before(Duration::from_secs(600));
    let erasure = RecentErasure::new(&BTreeSet::from(["erased".into()]), &[], slow_clock);
    let shared = SharedState::new(Arc::clone(&fixture.world.endpoint.records.it));
    erasure.announce(&shared).await.expect("the database is up");
    fixture.end_connections().await;

    until("the erased call is refused", async || matches!(erased.sync().await, Err(Error::Conflict(_)))).await;
    until("the lost call is sent again", async || lost.sync().await.is_ok()).await;
    let queued = fixture.world.peek(SOURCE, Part::Active).await;
    let sessions = Vec::from_iter(queued.iter().map(|it| it.message.session_id.clone()));
    assert_eq!(sessions, [Some("lost".into())]);
    fixture.world.end().await;
}
