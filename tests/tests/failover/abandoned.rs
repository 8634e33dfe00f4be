//! A host falls silent within a request, where no timeout of the server applies. Another host ends its transaction.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::time::Duration;

use sprag_core::{
    effect::{Commit, Effect, Fence, StoreWrite},
    message::Message as QueueMessage,
    sql::Value,
};
use sprag_engine::Decided;
use sprag_postgres::{Options, PostgresEngine, PostgresStore};
use sprag_sql::SqlStore;
use sprag_store::{Try, Written, prelude::*};
use sprag_testkit::{
    databases::{Client, Database, connect, migrated_database},
    store::sample::{self, endpoint, record, statement},
    wait::{ENDLESS, HANG_GUARD, guarded, until},
};
use sprag_tests::{
    flow,
    proxy::{Cut, Message, Proxy},
};
use sprag_transport::MessageSender as _;
use tokio::runtime::Runtime;

const QUEUE: &str = "orders";
const IDLE_LIMIT: Duration = Duration::from_secs(3);

struct Fixture {
    /// Leads the victim to the database.
    proxy: Proxy,
    victim: Options,
    survivor: Options,
    client: Client,
    database: Database,
}

impl Fixture {
    fn new(runtime: &Runtime) -> Self {
        let database = runtime.block_on(migrated_database());
        let (role, client) = runtime.block_on(async { (database.role().await, database.client().await) });
        flow::execute(runtime, &client, &format!("CREATE TABLE ledger (n int UNIQUE); GRANT ALL ON ledger TO {role}"));
        let (proxy, url) = Proxy::for_postgres_url(runtime, database.url());
        let options = |url: &str| Options {
            statement_timeout: ENDLESS,
            connect_timeout: ENDLESS,
            idle_limit: Some(IDLE_LIMIT),
            sql_role: Some(role.clone()),
            ..Options::new(url)
        };
        Self { proxy, victim: options(&url), survivor: options(database.url()), client, database }
    }

    /// Runs `work` until the cut has stopped it and its backend waits for the rest of the request.
    async fn cut(&self, statement: &'static str, message: Message, work: impl Future) {
        self.proxy.silence_after(Cut { statement, message });
        tokio::select! {
            _ = work => panic!("the work ended without reaching {statement}"),
            () = until("the cut is reached", async || self.proxy.is_silent()) => {}
        }
        let sql = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND xact_start IS NOT NULL \
            AND wait_event = 'ClientRead' AND strpos(query, $1) > 0";
        until("the backend waits", async || self.client.execute(sql, &[&statement]).await.unwrap() > 0).await;
    }
}

async fn open_engine(options: &Options) -> PostgresEngine {
    let engine = PostgresEngine::open(options.clone()).await.expect("open the engine");
    let queue =
        sprag_embedded::EntitySpec { lock_duration: HANG_GUARD * 5, ..sprag_embedded::EntitySpec::queue(QUEUE) };
    engine.declare(vec![queue.with_sessions()]).await.expect("declare the queue");
    engine
}

async fn send(engine: &PostgresEngine, id: &str) {
    let message = QueueMessage { session_id: Some("s".into()), ..sample::message(id) };
    engine.send(&QUEUE.into(), vec![message]).await.expect("send a message");
}

/// Processes the next message with a handler that inserts a row, and returns the message's id.
async fn process(engine: &PostgresEngine, client: &Client) -> String {
    let claim = engine.endpoint(endpoint(), QUEUE.into()).claim(1, HANG_GUARD).await.unwrap().pop();
    let claim = claim.expect("a session is claimed");
    let delivery = claim.fetch(1).await.unwrap().remove(0);
    // The lease expires during the run. It stays valid until another host reclaims it.
    client.batch_execute(flow::EXPIRE_LEASES).await.unwrap();
    let write = insert_row(&engine.store()).await;
    let commit = Commit { endpoint: endpoint(), effects: vec![Effect::Store(Box::new(write)), Effect::Complete] };
    let message_id = delivery.message.message_id.clone();
    let committed = claim.commit(vec![Decided { delivery, message_id: message_id.clone(), commit }]).await;
    assert_eq!(committed.unwrap().written, Written::Done);
    message_id.unwrap().as_str().to_owned()
}

async fn insert_row(store: &SqlStore) -> StoreWrite {
    let (sql, mut write) = (store.sql().unwrap(), record(&["m"]));
    let transaction = sql.begin(&endpoint()).await.unwrap();
    let insert = statement("INSERT INTO ledger VALUES (1)", Vec::<Value>::new());
    sql.statement(transaction, sprag_core::sql::Statement { time: HANG_GUARD, ..insert }).await.unwrap();
    write.unit.transaction = Some(transaction);
    write
}

#[test]
fn a_session_moves_from_a_host_that_is_cut_off_during_its_commit() {
    let runtime = flow::runtime();
    let fixture = Fixture::new(&runtime);
    runtime.block_on(async {
        let victim = open_engine(&fixture.victim).await;
        send(&victim, "m").await;
        fixture.cut("DELETE FROM sprag_message", Message::Bind, process(&victim, &fixture.client)).await;
        assert_eq!(process(&open_engine(&fixture.survivor).await, &fixture.client).await, "m");
    });
}

#[test]
fn a_cut_off_send_is_ended_but_an_application_is_not() {
    let runtime = flow::runtime();
    let fixture = Fixture::new(&runtime);
    let (application_proxy, url) = Proxy::for_postgres_url(&runtime, fixture.database.url());
    runtime.block_on(async {
        let victim = open_engine(&fixture.victim).await;
        // The application looks like a host, and stalls in the same way and for longer.
        let application = connect(&format!("{url}&application_name=sprag")).await;
        application.batch_execute("BEGIN").await.unwrap();
        application_proxy.silence_after(Cut { statement: "sprag_send", message: Message::Execute });
        let sending = tokio::spawn(async move {
            application.execute("SELECT sprag_send('orders', 'body'::text, session => 'other')", &[]).await?;
            application.batch_execute("COMMIT").await
        });
        until("the application stalls", async || application_proxy.is_silent()).await;

        fixture.cut("INSERT INTO sprag_message", Message::Execute, send(&victim, "lost")).await;
        let survivor = open_engine(&fixture.survivor).await;
        guarded("the session accepts messages", send(&survivor, "m")).await;
        assert_eq!(process(&survivor, &fixture.client).await, "m");
        application_proxy.silence(false);
        sending.await.unwrap().expect("the application commits");
    });
}

#[test]
fn a_store_frees_the_fence_of_a_cut_off_host() {
    let runtime = flow::runtime();
    let fixture = Fixture::new(&runtime);
    runtime.block_on(async {
        let (victim, endpoint) = (PostgresStore::open(fixture.victim.clone()).await.unwrap(), endpoint());
        let token = victim.fence(&endpoint, &"s".into()).await.unwrap();
        let write = StoreWrite { fence: Some(Fence { session: "s".into(), token }), ..record(&["m"]) };
        fixture.cut("FROM sprag_fence", Message::Execute, victim.write(&endpoint, write)).await;
        // The survivor's only connection waits for the lock.
        let survivor = Options { pool_size: 1, connect_timeout: IDLE_LIMIT * 3, ..fixture.survivor.clone() };
        let survivor = PostgresStore::open(survivor).await.unwrap();
        assert_eq!(guarded("the fence is free", survivor.fence(&endpoint, &"s".into())).await.unwrap(), token + 1);
    });
}

#[test]
fn a_store_frees_the_outbox_lock_of_a_cut_off_host() {
    let runtime = flow::runtime();
    let fixture = Fixture::new(&runtime);
    runtime.block_on(async {
        let victim = PostgresStore::open(fixture.victim.clone()).await.unwrap();
        victim.write(&endpoint(), sample::sends(&[("payments", None, "m")])).await.unwrap();
        let claim = async |store: &SqlStore| store.outbox_claim(&[endpoint()], Try::First, 1, ENDLESS).await;
        // The server shows only the first kilobyte of a statement.
        fixture.cut("FROM sprag_outbox o CROSS JOIN clock", Message::Execute, claim(&victim)).await;
        let survivor = PostgresStore::open(fixture.survivor.clone()).await.unwrap();
        assert_eq!(guarded("the outbox is free", claim(&survivor)).await.unwrap().len(), 1);
    });
}

/// Between an Execute and its Sync, the backend holds the row, and none of the server's timers runs.
#[test]
fn a_store_frees_the_rows_of_a_cut_off_handler() {
    let runtime = flow::runtime();
    let fixture = Fixture::new(&runtime);
    runtime.block_on(async {
        let victim = Options { statement_timeout: IDLE_LIMIT * 2, ..fixture.victim.clone() };
        let victim = PostgresStore::open(victim).await.unwrap();
        fixture.cut("INSERT INTO ledger", Message::Execute, insert_row(&victim)).await;
        let survivor = PostgresStore::open(fixture.survivor.clone()).await.unwrap();
        assert_eq!(survivor.write(&endpoint(), insert_row(&survivor).await).await.unwrap(), Written::Done);
    });
}

#[test]
fn the_server_probes_the_connections_of_hosts() {
    let runtime = flow::runtime();
    let fixture = Fixture::new(&runtime);
    runtime.block_on(async {
        let store = PostgresStore::open(fixture.survivor.clone()).await.unwrap();
        let sql = store.sql().unwrap();
        let show = "SELECT string_agg(current_setting('tcp_keepalives_' || name), ' ' ORDER BY name) \
            FROM unnest(ARRAY['count', 'idle', 'interval']) AS name";
        let found = sql.statement(sql.begin(&endpoint()).await.unwrap(), statement(show, vec![])).await.unwrap();
        assert_eq!(found.rows, [[Value::Text("3 10 5".to_owned())]]);
    });
}
