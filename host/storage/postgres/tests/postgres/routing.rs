//! Declaring, sending and routing on the PostgreSQL engine, compared with the embedded engine.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod deletion;
mod pending_input;
mod sequences;
mod staged;
mod unmatched;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use sprag_core::{
    effect::{Commit, Effect},
    ids::SequenceNumber,
    message::{Body, Message, MessageType, Value, property},
    run::Version,
    time::Timestamp,
};
use sprag_engine::{CommitError, Decided, Engine, Inbound, Ingress, POSITIONS, PositionWrite, Rejection};
use sprag_entities::{EntitySpec, EntityStatus, FilterSpec, RuleSpec};
use sprag_postgres::PostgresEngine;
use sprag_store::{Outbox, Store, Try};
use sprag_testkit::{
    databases::{Client, Database, migrated_database},
    store::sample,
};
use sprag_transport::{
    EntityMonitor as _, Error, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Part, Peeked,
    ReceivingTransport, Settlement,
};

use crate::support::{options, shop, until};

const HOUR: Duration = Duration::from_secs(3_600);

async fn host(database: &Database, specs: Vec<EntitySpec>) -> PostgresEngine {
    let engine = PostgresEngine::open(options(database.url())).await.unwrap();
    engine.declare(specs).await.unwrap();
    engine
}

struct Engines {
    embedded: sprag_embedded::Engine,
    postgres: PostgresEngine,
    database: Database,
    _directory: tempfile::TempDir,
}

impl Engines {
    async fn new(specs: Vec<EntitySpec>) -> Self {
        let (database, directory) = (migrated_database().await, tempfile::tempdir().unwrap());
        let embedded = sprag_embedded::Engine::open(sprag_embedded::Options::new(directory.path())).unwrap();
        embedded.declare(specs.clone()).await.unwrap();
        Self { embedded, postgres: host(&database, specs).await, database, _directory: directory }
    }

    /// Returns whether both accepted the declaration.
    async fn declare(&self, spec: EntitySpec) -> bool {
        let expected = self.embedded.declare(vec![spec.clone()]).await.map_err(|error| error.to_string());
        assert_eq!(self.postgres.declare(vec![spec]).await.map_err(|error| error.to_string()), expected);
        expected.is_ok()
    }

    fn both(&self) -> [&dyn ReceivingTransport; 2] {
        [&self.embedded, &self.postgres]
    }

    async fn send(&self, to: &str, messages: Vec<Message>) {
        let outcome = |result: Result<Vec<SequenceNumber>, Error>| format!("{:?}", result.map(|numbers| numbers.len()));
        let expected = outcome(self.embedded.send(&to.into(), messages.clone()).await);
        assert_eq!(outcome(self.postgres.send(&to.into(), messages).await), expected, "sending to {to}");
    }

    async fn wait_for(&self, entity: &str, part: Part, expected: &[&str]) {
        for engine in self.both() {
            until(&format!("{entity} has {expected:?}"), async || ids(engine, entity, part).await == expected).await;
        }
    }

    /// Returns the dead-letter reasons.
    async fn assert_same_contents(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        for place in self.embedded.names().await.unwrap().iter().flat_map(|name| self.embedded.places(name)) {
            let contents = async |engine: &dyn ReceivingTransport| {
                let found = peek(engine, place.entity.as_str(), place.part).await.into_iter();
                let without_time = |message| Message { first_stored_at: None, ..message };
                Vec::from_iter(
                    found.map(|it| (without_time(it.message), it.dead_letter_reason, it.dead_letter_description)),
                )
            };
            let expected = contents(&self.embedded).await;
            assert_eq!(contents(&self.postgres).await, expected, "{place:?}");
            reasons.extend(expected.into_iter().filter_map(|it| it.1));
        }
        reasons.sort();
        reasons.dedup();
        reasons
    }
}

async fn peek(engine: &dyn ReceivingTransport, entity: &str, part: Part) -> Vec<Peeked> {
    engine.peek(&entity.into(), part, None, SequenceNumber(0), 10_000).await.unwrap()
}

async fn ids(engine: &dyn ReceivingTransport, entity: &str, part: Part) -> Vec<String> {
    peek(engine, entity, part).await.into_iter().map(|it| it.message.message_id.unwrap().to_string()).collect()
}

async fn count(client: &Client, from: &str) -> i64 {
    client.query_one(&format!("SELECT count(*) FROM {from}"), &[]).await.unwrap().get(0)
}

fn message(id: &str, session: Option<&str>) -> Message {
    Message { message_id: Some(id.into()), session_id: session.map(Into::into), ..Message::default() }
}

fn from_now(millis: i64) -> Option<Timestamp> {
    Some(Timestamp(millis).after(SystemTime::UNIX_EPOCH.elapsed().unwrap()))
}

fn queue(name: &str) -> EntitySpec {
    EntitySpec::queue(name)
}

fn subscription(name: &str) -> EntitySpec {
    EntitySpec::subscription(&"topic".into(), name, FilterSpec::All)
}

fn forwarding(spec: EntitySpec, to: &str) -> EntitySpec {
    EntitySpec { forward_to: Some(to.into()), ..spec }
}

fn deduplicating(spec: EntitySpec) -> EntitySpec {
    EntitySpec { duplicate_detection: Some(HOUR), ..spec }
}

#[tokio::test]
async fn both_engines_route_random_sends_alike() {
    let rule = |name, filter: &str| RuleSpec::new(name, FilterSpec::Sql(filter.into()));
    let rules = vec![
        rule("b", "n > 3").with_action("SET n = n * 2"),
        rule("a", "n > 6").with_action("REMOVE n"),
        rule("c", "n = 7"),
    ];
    let mut specs = vec![
        deduplicating(EntitySpec::topic("topic")),
        deduplicating(EntitySpec::topic("unheard")),
        deduplicating(queue("unique")),
        EntitySpec { max_message_size: 200, ..queue("small").with_sessions() },
        EntitySpec { max_size: Some(1_500), ..queue("limited") },
        EntitySpec { status: EntityStatus::SendDisabled, ..queue("closed") },
        EntitySpec { rules, ..subscription("rules") },
        subscription("sessions").with_sessions(),
        forwarding(queue("hop0"), "topic"),
    ];
    specs.extend(["unique", "small", "limited", "closed"].map(|to| forwarding(subscription(to), to)));
    specs.extend((1..4).map(|n| forwarding(queue(&format!("hop{n}")), &format!("hop{}", n - 1))));
    let engines = Engines::new(specs).await;
    let targets =
        ["topic", "TOPIC", "unheard", "unique", "small", "limited", "closed", "hop0", "hop3", "topic/rules", "none"];
    let mut seed = sprag_testkit::seed().unwrap_or(20);
    let mut below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % limit
    };
    for _ in 0..150 {
        let batch = Vec::from_iter((0..below(4)).map(|_| Message {
            body: Body::Data(vec![0; below(250)].into()),
            properties: [("n".into(), Value::Long(below(10) as i64))].into(),
            scheduled_for: [None, None, None, from_now(-3_600_000), Some(Timestamp(i64::MAX - 1))][below(5)],
            time_to_live: [None, Some(HOUR)][below(2)],
            ..message(&below(80).to_string(), [None, Some("a"), Some("é")][below(3)])
        }));
        engines.send(targets[below(targets.len())], batch).await;
    }
    let reasons = [
        "MaxTransferHopCountExceeded",
        "MessageSizeExceeded",
        "MessagingEntityDisabled",
        "QuotaExceeded",
        "Session ID is null",
    ];
    let found = engines.assert_same_contents().await;
    assert!(found == reasons || sprag_testkit::seed().is_some(), "the default seed must reach every reason: {found:?}");
}

#[tokio::test]
async fn messages_become_due_and_expire_without_a_receiver() {
    let short = |name| EntitySpec { default_ttl: Some(Duration::from_millis(20)), ..queue(name) };
    let kept = |name| EntitySpec { dead_letter_on_expiry: true, ..short(name) };
    let moved = EntitySpec { forward_dead_letters_to: Some("end".into()), ..kept("moved") };
    let specs = vec![
        short("dropped"),
        kept("kept").with_sessions(),
        moved,
        queue("end"),
        EntitySpec::topic("topic"),
        subscription("all"),
    ];
    let engines = Engines::new(specs).await;
    for to in ["dropped", "kept", "moved", "topic"] {
        let later = Message { scheduled_for: from_now(300), ..message("later", Some("s")) };
        engines.send(to, vec![message("now", Some("s")), later]).await;
    }
    for (entity, part) in [("kept", Part::DeadLetters), ("end", Part::Active), ("topic/all", Part::Active)] {
        engines.wait_for(entity, part, &["now", "later"]).await;
    }
    for part in [Part::Scheduled, Part::Active, Part::DeadLetters] {
        engines.wait_for("dropped", part, &[]).await;
    }
    assert_eq!(engines.assert_same_contents().await, ["TTLExpiredException"]);
    assert_eq!(count(&engines.database.client().await, "sprag_lane WHERE entity BETWEEN 1 AND 3").await, 0);
}

#[tokio::test]
async fn expiry_fences_a_holder_whose_lease_has_ended() {
    let database = migrated_database().await;
    let (engine, name) = (host(&database, vec![queue("q").with_sessions()]).await, "q".into());
    engine.send(&name, vec![message("held", Some("a")), message("free", Some("b"))]).await.unwrap();
    let session = engine.accept(&name, &"a".into(), HOUR).await.unwrap();
    let (delivery, client) = (session.receive(HOUR).await.unwrap().unwrap(), database.client().await);
    client.batch_execute("UPDATE sprag_message SET expires_at = 0").await.unwrap();
    until("only the free message expires", async || ids(&engine, "q", Part::Active).await == ["held"]).await;
    client.batch_execute("UPDATE sprag_lane SET ready_at = 0 WHERE entity = 1").await.unwrap();
    until("the held message expires", async || ids(&engine, "q", Part::Active).await.is_empty()).await;
    assert!(matches!(session.settle(delivery.lock, Settlement::Complete).await, Err(Error::LockLost)));
}

#[tokio::test]
async fn redeclaring_keeps_or_forwards_the_backlog() {
    let source =
        EntitySpec { dead_letter_on_expiry: true, default_ttl: Some(Duration::from_millis(1)), ..queue("source") };
    let engines = Engines::new(vec![source, queue("end"), queue("dead")]).await;
    engines.send("source", vec![message("x", None)]).await;
    engines.wait_for("source", Part::DeadLetters, &["x"]).await;
    assert!(engines.declare(queue("source")).await);
    engines.send("source", vec![message("a", None), message("b", None)]).await;
    for invalid in [
        queue("source").with_sessions(),
        EntitySpec::topic("Source"),
        forwarding(queue("end"), "none"),
        subscription("s"),
    ] {
        assert!(!engines.declare(invalid).await);
    }
    let source = EntitySpec { forward_dead_letters_to: Some("dead".into()), ..forwarding(queue("SOURCE"), "end") };
    assert!(engines.declare(source).await);
    assert!(!engines.declare(forwarding(queue("end"), "source")).await);
    engines.wait_for("end", Part::Active, &["a", "b"]).await;
    engines.wait_for("dead", Part::Active, &["x"]).await;
    engines.assert_same_contents().await;
    assert!(engines.declare(queue("source").with_sessions()).await);
}

#[tokio::test]
async fn hosts_share_declarations_and_duplicate_records() {
    let database = migrated_database().await;
    let start = |name| host(&database, vec![deduplicating(EntitySpec::topic("topic")), subscription(name)]);
    let hosts = join_all(["a", "b", "c"].map(start)).await;
    let send = async |host: &PostgresEngine| host.send(&"topic".into(), vec![message("once", None)]).await.unwrap();
    let numbers = join_all(hosts.iter().cycle().take(12).map(send)).await;
    assert!(numbers.iter().all(|it| *it == numbers[0]), "{numbers:?}");
    for name in ["topic/a", "topic/b", "topic/c"] {
        assert_eq!(ids(&hosts[0], name, Part::Active).await, ["once"]);
    }
    for name in ["d", "e", "f"] {
        hosts[0].declare(vec![subscription(name)]).await.unwrap();
        hosts[1].send(&"topic".into(), vec![message(name, None)]).await.unwrap();
        assert_eq!(ids(&hosts[0], &format!("topic/{name}"), Part::Active).await, [name]);
    }

    let client = database.client().await;
    client
        .batch_execute("UPDATE sprag_seen SET expires_at = 0; UPDATE sprag_depth SET backend = -backend")
        .await
        .unwrap();
    assert_ne!(send(&hosts[0]).await, numbers[0], "the window has passed");
    let cleaner = host(&database, Vec::new()).await;
    until("old records are purged", async || count(&client, "sprag_seen").await == 1).await;
    // An earlier host's first clean-up can have folded before the update, and purged after it.
    until("the counts are folded", async || count(&client, "sprag_depth WHERE backend < 0").await == 0).await;
    assert_eq!(cleaner.describe(&"topic/a".into()).await.unwrap().active, 5);
}

/// Handles one message as the worker does, and returns how many published messages the commit delivered.
async fn publish(endpoint: Arc<dyn Engine>, messages: &[(&str, Option<&str>, &str)]) -> Result<u64, CommitError> {
    let claim = endpoint.claim(1, HOUR).await.unwrap().remove(0);
    let delivery = claim.fetch(1).await.unwrap().remove(0);
    let effects = vec![Effect::Store(Box::new(sample::sends(messages))), Effect::Complete];
    let batch = vec![Decided { delivery, message_id: None, commit: Commit { endpoint: shop(), effects } }];
    let committed = match claim.commit(batch.clone()).await {
        Err(CommitError::StateConflict) => claim.commit(batch).await,
        result => result,
    };
    committed.map(|it| it.sent)
}

#[tokio::test]
async fn published_messages_do_not_overtake_the_outbox() {
    let engines =
        Engines::new(vec![queue("in"), EntitySpec { status: EntityStatus::SendDisabled, ..queue("out") }]).await;
    engines.send("in", vec![message("trigger", None); 3]).await;
    engines.embedded.set_external(["exchange".into()].into());
    engines.postgres.set_external(["exchange".into()].into());
    let endpoints =
        |host: &PostgresEngine| [engines.embedded.endpoint(shop(), "in".into()), host.endpoint(shop(), "in".into())];
    for endpoint in endpoints(&engines.postgres) {
        assert_eq!(publish(endpoint, &[("exchange", None, "x"), ("out", Some("a"), "a1")]).await.unwrap(), 0);
    }
    assert!(engines.declare(queue("out")).await);
    for endpoint in endpoints(&host(&engines.database, Vec::new()).await) {
        assert_eq!(publish(endpoint.clone(), &[("out", Some("a"), "a2"), ("out", Some("b"), "b1")]).await.unwrap(), 1);
        assert!(matches!(publish(endpoint, &[("none", None, "n")]).await, Err(CommitError::Refused(_))));
    }
    engines.wait_for("out", Part::Active, &["b1"]).await;
    for store in [&engines.embedded as &dyn Outbox, &engines.postgres.store()] {
        let rows = store.outbox_claim(&[shop()], Try::First, 10, HOUR).await.unwrap();
        assert_eq!(
            Vec::from_iter(rows.into_iter().map(|it| it.message.message_id.unwrap().to_string())),
            ["x", "a1", "a2"]
        );
    }
}

#[tokio::test]
async fn a_batch_and_its_position_are_stored_together_or_not_at_all() {
    let engines = Engines::new(vec![queue("q").with_sessions()]).await;
    let exercise = async |engine: &dyn Ingress, store: &dyn Store| {
        let feed = engine.acquire(&"q".into()).await.unwrap().unwrap();
        let write = async |id: &'static str, version| {
            let batch = vec![Inbound { message: message(id, Some("s")).into(), rejection: None }];
            feed.store_with_position(batch, PositionWrite { key: "log".into(), version, value: id.into() }).await
        };
        let stored = async || store.state_get(&POSITIONS.into(), "log").await.unwrap().unwrap();
        assert!(write("first", Version::default()).await.unwrap());
        assert!(!write("repeated", Version::default()).await.unwrap());
        assert!(write("second", stored().await.version).await.unwrap());
        feed.release().await.unwrap();
        assert!(matches!(write("fenced", stored().await.version).await, Err(Error::LockLost)));
        assert_eq!(stored().await.value, "second");
    };
    exercise(&engines.embedded, &engines.embedded).await;
    exercise(&engines.postgres, &engines.postgres.store()).await;
    for engine in engines.both() {
        assert_eq!(ids(engine, "q", Part::Active).await, ["first", "second"]);
    }
}

#[tokio::test]
async fn a_feed_is_exclusive_and_keeps_invalid_messages() {
    let brief = EntitySpec { lock_duration: Duration::from_secs(1), ..queue("brief") };
    let engines = Engines::new(vec![EntitySpec { max_message_size: 100, ..queue("q").with_sessions() }, brief]).await;
    let large = Message { body: Body::Data(vec![0; 101].into()), ..message("large", Some("s")) };
    let messages =
        [message("a", Some("s")), message("none", None), large, message("nul", Some("\0")), message("b", Some("s"))];
    let mut batch = messages.map(|message| Inbound { message: message.into(), rejection: None }).to_vec();
    let rejection = Some(Rejection { reason: "Unreadable".into(), description: "not JSON".into() });
    batch.push(Inbound { message: message("c", Some("s")).into(), rejection });
    let exercise = async |engine: &dyn Ingress| {
        let acquire = async |name: &str| engine.acquire(&name.into()).await.unwrap();
        let feed = acquire("q").await.unwrap();
        assert!(acquire("q").await.is_none());
        feed.store(batch.clone()).await.unwrap();
        assert_eq!(feed.backlog().await.unwrap(), 3);
        feed.renew().await.unwrap();
        feed.release().await.unwrap();
        assert!(acquire("q").await.is_some());

        let expired = acquire("brief").await.unwrap();
        until("the lease expires", async || acquire("brief").await.is_some()).await;
        assert!(matches!(expired.store(batch.clone()).await, Err(Error::LockLost)));
        assert!(matches!(expired.renew().await, Err(Error::LockLost)));
    };
    tokio::join!(exercise(&engines.embedded), exercise(&engines.postgres));
    let reasons = ["InvalidMessage", "MessageSizeExceeded", "Session ID is null", "Unreadable"];
    assert_eq!(engines.assert_same_contents().await, reasons);

    // No receiver could reach a replayed message without a valid session id.
    for engine in engines.both() {
        let dead = Vec::from_iter(peek(engine, "q", Part::DeadLetters).await.iter().map(|it| it.sequence));
        assert_eq!(engine.replay_dead_letters(&"q".into(), &dead).await.unwrap(), 2);
        assert_eq!(ids(engine, "q", Part::DeadLetters).await, ["none", "nul"]);
        assert_eq!(ids(engine, "q", Part::Active).await, ["a", "large:placeholder", "b", "large", "c"]);
    }
}

#[tokio::test]
async fn a_placeholder_keeps_the_place_of_a_fed_message_that_the_queue_refuses() {
    let engines = Engines::new(vec![EntitySpec { max_message_size: 1_024, ..queue("q").with_sessions() }]).await;
    let sized =
        |id: &'static str, size: usize| Message { body: Body::Data(vec![0; size].into()), ..message(id, Some("s")) };
    let messages = [sized("fits", 950), sized("large", 1_024), sized("line\nbreak", 1), sized("next", 1)];
    let batch = messages.map(|message| Inbound { message: message.into(), rejection: None }).to_vec();
    let store = async |engine: &dyn Ingress| {
        let feed = engine.acquire(&"q".into()).await.unwrap().unwrap();
        feed.store(batch.clone()).await.unwrap();
    };
    store(&engines.embedded).await;
    store(&engines.postgres).await;
    for engine in engines.both() {
        let mut active = ids(engine, "q", Part::Active).await;
        let hashed = active.remove(2);
        assert!(hashed.ends_with(":placeholder") && !hashed.contains('\n'), "{hashed:?}");
        assert_eq!(active, ["fits", "large:placeholder", "next"]);
        assert_eq!(ids(engine, "q", Part::DeadLetters).await, ["large", "line\nbreak"]);
    }
}

#[tokio::test]
async fn sprag_send_delivers_committed_messages_once_and_in_order() {
    let database = migrated_database().await;
    let hosts = join_all([(); 3].map(|()| host(&database, vec![queue("q").with_sessions()]))).await;
    let (slow, client) = (database.client().await, database.client().await);
    let send = |id| format!("SELECT sprag_send('q', 'x', session => 's', id => {id})");
    slow.batch_execute(&format!("BEGIN; {}", send("'slow'"))).await.unwrap();
    client.batch_execute(&format!("BEGIN; {}; ROLLBACK", send("'undone'"))).await.unwrap();
    client.batch_execute(&format!("{} FROM generate_series(1, 1200) n", send("n::text"))).await.unwrap();
    until("an open transaction blocks nothing", async || count(&client, "sprag_staged").await == 0).await;
    slow.batch_execute("COMMIT").await.unwrap();
    until("the late commit is routed", async || count(&client, "sprag_staged").await == 0).await;
    let expected = Vec::from_iter((1..=1_200).map(|n| n.to_string()).chain(["slow".to_owned()]));
    assert_eq!(ids(&hosts[0], "q", Part::Active).await, expected);
}

#[tokio::test]
async fn sprag_send_needs_only_execute_and_validates_its_arguments() {
    let database = migrated_database().await;
    let specs = vec![
        queue("q"),
        queue("sessions").with_sessions(),
        EntitySpec { status: EntityStatus::Disabled, ..queue("closed") },
        EntitySpec::topic("topic"),
        EntitySpec { max_size: Some(2), ..subscription("tiny") },
    ];
    let (engine, client, role) = (host(&database, specs).await, database.client().await, database.role().await);
    let call = async |arguments: &str| client.batch_execute(&format!("SELECT sprag_send({arguments})")).await;
    let refuses = async |arguments: &str, expected: &str| {
        let error = call(arguments).await.expect_err(arguments);
        assert!(error.as_db_error().unwrap().message().contains(expected), "{arguments}: {error:?}");
    };
    client.batch_execute(&format!("SET ROLE {role}")).await.unwrap();
    refuses("'q', ''", "permission denied").await;
    client
        .batch_execute(&format!("RESET ROLE; GRANT EXECUTE ON FUNCTION sprag_send TO {role}; SET ROLE {role}"))
        .await
        .unwrap();
    for (arguments, expected) in [
        ("'none', ''", "no queue or topic 'none'"),
        ("'closed', ''", "disabled"),
        ("'topic/tiny', ''", "send to its topic"),
        ("'topic', 'abc'", "'topic/tiny' is full"),
        ("'sessions', ''", "requires a session"),
        ("'q', 1", "type integer"),
        ("'q', repeat('x', 2000000)", "2000000 bytes"),
        ("'q', '', id => ' '", "id is blank"),
        ("'q', '', type => chr(7)", "control characters"),
        ("'q', '', session => repeat('é', 129)", "128 characters"),
        ("'q', '', ttl => '0'", "ttl"),
        ("'q', '', scheduled_for => 'infinity'", "out of range"),
        ("'q', '', properties => '[]'", "JSON object"),
        (r#"'q', '', properties => '{"a": []}'"#, "string, number or boolean"),
    ] {
        refuses(arguments, expected).await;
    }
    let control = MessageType::ALL.into_iter().filter(|it| *it != MessageType::Event);
    for (name, value) in
        control.map(|it| (property::MESSAGE_TYPE, it.name())).chain(property::RESERVED.map(|it| (it, "")))
    {
        refuses(&format!("'q', '', properties => jsonb_build_object('{name}', '{value}')"), "reserved").await;
    }

    let all = r#"'Q', '[1]'::jsonb, type => 'Paid', session => 's', id => 'm', ttl => '1 hour', subject => 'é',
        properties => '{"n": 7, "MessageType": "Mine"}', scheduled_for => '2100-01-01Z'"#;
    for arguments in [all, r"'q', '\x00ff'::bytea", "'q', 'é'", "'q', NULL"] {
        call(arguments).await.unwrap();
    }
    until("all are routed", async || peek(&engine, "q", Part::Active).await.len() == 3).await;
    let bodies = Vec::from_iter(peek(&engine, "q", Part::Active).await.into_iter().map(|it| it.message.body));
    assert_eq!(bodies, [Body::Data(vec![0, 255].into()), Body::Data("é".into()), Body::None]);
    let properties =
        [("n", Value::Long(7)), ("MessageType", Value::string("Mine")), ("EventTypeId", Value::string("Paid"))];
    let expected = Message {
        body: Body::Data("[1]".into()),
        content_type: Some("application/json".into()),
        subject: Some("é".into()),
        time_to_live: Some(HOUR),
        scheduled_for: Some(Timestamp(4_102_444_800_000)),
        properties: properties.map(|(name, value)| (name.into(), value)).into(),
        ..message("m", Some("s"))
    };
    let mut scheduled = peek(&engine, "q", Part::Scheduled).await.remove(0).message;
    assert!(scheduled.first_stored_at.take() > from_now(-3_600_000));
    assert_eq!(scheduled, expected);
}
