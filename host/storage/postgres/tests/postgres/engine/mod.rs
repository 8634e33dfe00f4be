//! Fixtures for the PostgreSQL engine. Each `PostgresEngine` on a database stands for one host.

mod browsing;
mod callers;
mod conformance;
mod hosts;
mod local_claims;
mod optimistic;
mod polling;
mod statements;

use std::{sync::Arc, time::Duration};

use sprag_core::{
    effect::{Commit, Effect, StoreWrite},
    ids::SequenceNumber,
    message::{Delivery, Message},
};
use sprag_engine::{Claim, CommitError, Decided, Written};
use sprag_entities::EntitySpec;
use sprag_postgres::{Options, PostgresEngine};
use sprag_testkit::{
    databases::{Client, Database, migrated_database},
    store::sample,
};
use sprag_transport::{MessageBrowser as _, MessageSender as _, Part, Peeked};

use crate::support::{options, shop, success};

/// A queue with sessions.
const ORDERS: &str = "orders";
/// A queue without sessions, to which [`success`] publishes.
const PAYMENTS: &str = "payments";
const DEADLINE: Duration = sprag_testkit::wait::HANG_GUARD;

fn entities() -> Vec<EntitySpec> {
    // Leases outlast the hang guard. Tests end them by changing the row.
    let queue = |name| EntitySpec { lock_duration: Duration::from_secs(300), ..EntitySpec::queue(name) };
    vec![queue(ORDERS).with_sessions(), queue(PAYMENTS)]
}

pub(crate) async fn open(options: Options) -> PostgresEngine {
    let engine = PostgresEngine::open(options).await.expect("the engine opens");
    engine.declare(entities()).await.expect("the entities are valid");
    engine
}

async fn two_hosts() -> (PostgresEngine, PostgresEngine, Database) {
    let database = migrated_database().await;
    let (first, second) = tokio::join!(open(options(database.url())), open(options(database.url())));
    (first, second, database)
}

fn message(session: &str, id: &str) -> Message {
    Message { session_id: Some(session.into()), ..sample::message(id) }
}

pub(crate) fn id(delivery: &Delivery) -> &str {
    delivery.message.message_id.as_ref().expect("tests send ids").as_str()
}

fn ids(peeked: &[Peeked]) -> Vec<&str> {
    peeked.iter().map(|it| it.message.message_id.as_ref().expect("tests send ids").as_str()).collect()
}

pub(crate) async fn send(host: &PostgresEngine, session: &str, id: &str) {
    host.send(&ORDERS.into(), vec![message(session, id)]).await.expect("the message is accepted");
}

async fn peek(host: &PostgresEngine, entity: &str, part: Part) -> Vec<Peeked> {
    host.peek(&entity.into(), part, None, SequenceNumber(0), usize::MAX).await.expect("peeking works")
}

/// Claims the next session and fetches its first message.
pub(crate) async fn claim(host: &PostgresEngine) -> (Arc<dyn Claim>, Delivery) {
    let mut claims = host.endpoint(shop(), ORDERS.into()).claim(1, DEADLINE).await.expect("claiming works");
    let claim = claims.pop().expect("a session is ready");
    let delivery = claim.fetch(1).await.expect("fetching works").pop().expect("the session has a message");
    (claim, delivery)
}

async fn commit(claim: &dyn Claim, delivery: &Delivery, write: StoreWrite) -> Result<Written, CommitError> {
    let commit = Commit { endpoint: shop(), effects: vec![Effect::Store(Box::new(write)), Effect::Complete] };
    let decided = Decided { delivery: delivery.clone(), message_id: delivery.message.message_id.clone(), commit };
    Ok(claim.commit(vec![decided]).await?.written)
}

async fn complete(claim: &dyn Claim, delivery: &Delivery) -> Result<Written, CommitError> {
    commit(claim, delivery, success(id(delivery))).await
}

async fn count(client: &Client, rows: &str) -> i64 {
    client.query_one(&format!("SELECT count(*) FROM {rows}"), &[]).await.expect("the query is valid").get(0)
}

async fn assert_consistent(client: &Client) {
    let miscounted = "(SELECT FROM (SELECT entity, part, messages, bytes FROM sprag_depth \
        UNION ALL SELECT entity, part, -1, -size FROM sprag_message) parts \
        GROUP BY entity, part HAVING sum(messages) <> 0 OR sum(bytes) <> 0) wrong";
    assert_eq!(count(client, miscounted).await, 0, "depth counters differ from the rows");
    let stranded = "sprag_message m LEFT JOIN sprag_lane l USING (lane) \
        WHERE part = 0 AND (l.ready_at IS NULL OR m.seq < l.head) OR part = 2 AND l.lane IS NULL";
    assert_eq!(count(client, stranded).await, 0, "messages that no claim would find");
}
