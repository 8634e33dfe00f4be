//! Which losses of a connection count as the death of a host. Each host is an engine with its own proxy.
//!
//! No lease expires during a test. To show that a host keeps its locks, another host dies later and loses its own.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::{EntityName, LeaseOwner},
    message::Message,
};
use sprag_embedded::EntitySpec;
use sprag_engine::{Claim, Error, Ingress};
use sprag_postgres::{Options, PostgresEngine};
use sprag_store::{Try, lease::Leased, membership::Membership, prelude::*};
use sprag_testkit::{
    databases::{Client, Database, PgBouncer, migrated_database},
    store::sample::{self, endpoint},
    wait::{ENDLESS, HANG_GUARD, until},
};
use sprag_tests::{
    flow,
    proxy::{Proxy, Slowness},
};
use sprag_transport::MessageSender as _;
use tokio::runtime::Runtime;

const HOUR: Duration = Duration::from_secs(3_600);

fn queue() -> EntityName {
    "orders".into()
}

struct Member {
    engine: PostgresEngine,
    membership: Membership,
}

impl Member {
    async fn join(url: &str) -> Self {
        let options = Options { statement_timeout: ENDLESS, connect_timeout: ENDLESS, ..Options::new(url) };
        let engine = PostgresEngine::open(options).await.unwrap();
        let spec = EntitySpec { lock_duration: HANG_GUARD * 5, ..EntitySpec::queue(queue().as_str()) };
        engine.declare(vec![spec.with_sessions()]).await.unwrap();
        Self { membership: engine.join().await, engine }
    }

    /// Sends a message to a new session, and claims it.
    async fn hold(&self, session: &str) -> Arc<dyn Claim> {
        let message = Message { session_id: Some(session.into()), ..sample::message(session) };
        self.engine.send(&queue(), vec![message]).await.unwrap();
        self.expect_session(session).await
    }

    /// Asserts that this is the next session that becomes free, and the only one.
    async fn expect_session(&self, session: &str) -> Arc<dyn Claim> {
        let mut claims = self.engine.endpoint(endpoint(), queue()).claim(10, HANG_GUARD).await.unwrap();
        assert_eq!(Vec::from_iter(claims.iter().map(|claim| claim.session().unwrap().as_str())), [session]);
        claims.remove(0)
    }

    async fn take_inbox_lease(&self, id: &str) -> Leased {
        let owner = LeaseOwner::from(format!("machine/1/{}/1", self.membership.id().tag()));
        self.engine.store().leases().unwrap().acquire(&endpoint(), &id.into(), &owner, HOUR).await.unwrap()
    }

    async fn claim_outbox(&self) -> Vec<i64> {
        let rows = self.engine.store().outbox_claim(&[endpoint()], Try::First, 10, HOUR).await.unwrap();
        rows.iter().map(|row| row.id).collect()
    }

    fn knows_as_dead(&self, other: &Self) -> bool {
        self.membership.is_dead(&other.membership.id().to_string())
    }
}

struct Fixture {
    client: Client,
    database: Database,
    runtime: Runtime,
}

impl Fixture {
    fn new() -> Self {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        Self { client: runtime.block_on(database.client()), database, runtime }
    }

    fn join(&self) -> (Member, Proxy) {
        let (proxy, url) = Proxy::for_database(&self.runtime, self.database.url(), Slowness::default());
        (self.runtime.block_on(Member::join(&url)), proxy)
    }

    async fn count(&self, rows: &str) -> i64 {
        self.client.query_one(&format!("SELECT count(*) FROM {rows}"), &[]).await.unwrap().get(0)
    }

    async fn is_registered(&self, member: &Member) -> bool {
        let number = member.membership.id().number;
        self.count(&format!("sprag_host WHERE number = {number} AND died_at IS NULL")).await == 1
    }

    /// The server processes that hold the member's lock.
    async fn backends(&self, member: &Member) -> Vec<i32> {
        let sql = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid::bigint << 32 | objid::bigint = $1";
        let rows = self.client.query(sql, &[&member.membership.id().number]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    /// Lets a further host die, and asserts that `observer` gets its session and no other.
    fn assert_only_a_marker_moves(&self, observer: &Member) {
        let (marker, proxy) = self.join();
        self.runtime.block_on(async {
            let _held = marker.hold("marker").await;
            proxy.sever();
            let _taken = observer.expect_session("marker").await;
            assert_eq!(self.count("sprag_host WHERE died_at IS NOT NULL").await, 1);
        });
    }
}

#[test]
fn a_dead_host_loses_all_that_it_held_and_nothing_else() {
    let fixture = Fixture::new();
    let (victim, proxy) = fixture.join();
    let (survivor, _proxy) = fixture.join();
    fixture.runtime.block_on(async {
        let stale = victim.hold("victim").await;
        let _own = survivor.hold("survivor").await;
        let _feed = Ingress::acquire(&victim.engine, &queue()).await.unwrap().unwrap();
        assert_eq!(victim.take_inbox_lease("victim").await, Leased::Acquired);
        assert_eq!(survivor.take_inbox_lease("survivor").await, Leased::Acquired);
        let rows = "INSERT INTO sprag_outbox (endpoint, entity, created_at, header, body) \
            SELECT $1, 'elsewhere', 0, header, body FROM sprag_message";
        fixture.client.execute(rows, &[&endpoint().as_str()]).await.unwrap();
        let claimed = victim.claim_outbox().await;
        // A host that has no number has since claimed the second row, and holds a session.
        let claim = "UPDATE sprag_outbox SET claimed_until = claimed_until + 1 WHERE id = $1";
        fixture.client.execute(claim, &[&claimed[1]]).await.unwrap();
        let _old = victim.hold("old").await;
        fixture.client.batch_execute("UPDATE sprag_lane SET token = -7 WHERE lane LIKE '%old'").await.unwrap();

        proxy.sever();
        let taken = survivor.expect_session("victim").await;
        assert_eq!(taken.fetch(1).await.unwrap()[0].delivery_count, 2);
        until("the death is known", async || survivor.knows_as_dead(&victim)).await;
        assert!(Ingress::acquire(&survivor.engine, &queue()).await.unwrap().is_some());
        assert_eq!(survivor.take_inbox_lease("victim").await, Leased::Acquired);
        assert_eq!(fixture.count("sprag_lease WHERE expires_at = 0").await, 0);
        assert_eq!(survivor.claim_outbox().await, claimed[..1]);

        // It was only disconnected after all. Its old lock is fenced, and it is a member again.
        proxy.silence(false);
        until("the old lock is refused", async || matches!(stale.renew().await, Err(Error::LockLost))).await;
        until("the host registers again", async || fixture.is_registered(&victim).await).await;
        until("it counts as alive", async || !survivor.knows_as_dead(&victim)).await;
    });
}

#[test]
fn a_host_keeps_its_locks_while_it_is_cut_off_or_has_a_connection() {
    let fixture = Fixture::new();
    let (observer, _proxy) = fixture.join();
    let (cut_off, silent) = fixture.join();
    let (half_open, frozen) = fixture.join();
    let _held = fixture.runtime.block_on(async {
        let held = [cut_off.hold("cut-off").await, half_open.hold("half-open").await];
        for member in [&cut_off, &half_open] {
            until("two connections hold the lock", async || fixture.backends(member).await.len() >= 2).await;
        }
        // The server loses one connection of a host that cannot replace it.
        silent.silence(true);
        let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = ANY ($1) \
            AND query LIKE '%sprag_host%'";
        assert!(fixture.client.execute(terminate, &[&fixture.backends(&cut_off).await]).await.unwrap() > 0);

        // The other host's connections stop carrying responses, so it would not learn that they have been closed.
        let stuck = fixture.backends(&half_open).await;
        frozen.freeze();
        let has_new = async || fixture.backends(&half_open).await.iter().any(|pid| !stuck.contains(pid));
        until("a new connection takes the lock", has_new).await;
        let terminate = "SELECT pg_terminate_backend(pid) FROM unnest($1::int[]) pid";
        fixture.client.execute(terminate, &[&stuck]).await.unwrap();
        held
    });
    fixture.assert_only_a_marker_moves(&observer);
}

#[test]
fn an_outage_of_all_connections_excuses_a_host_that_returns_late() {
    let fixture = Fixture::new();
    let (early, early_proxy) = fixture.join();
    let (late, late_proxy) = fixture.join();
    let held = fixture.runtime.block_on(async {
        let held = late.hold("late").await;
        early_proxy.sever();
        late_proxy.sever();
        until("the connections are gone", async || fixture.backends(&late).await.is_empty()).await;
        early_proxy.silence(false);
        until("the absent host is excused", async || !fixture.is_registered(&late).await).await;
        // Each attempt uses up one of the pool's closed connections.
        until("the pool works", async || early.engine.store().now().await.is_ok()).await;
        held
    });
    fixture.assert_only_a_marker_moves(&early);
    fixture.runtime.block_on(async {
        late_proxy.silence(false);
        until("the host registers again", async || fixture.is_registered(&late).await).await;
        until("its lock is still valid", async || held.renew().await.is_ok()).await;
    });
}

#[test]
fn a_session_pooler_shows_whether_a_host_is_alive() {
    let fixture = Fixture::new();
    let pooler = PgBouncer::start(&fixture.database, "pool_mode = session");
    fixture.runtime.block_on(async {
        let member = Member::join(&pooler.url()).await;
        assert!(fixture.is_registered(&member).await);
    });
}
