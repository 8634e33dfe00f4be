//! Deleting entities while other hosts use them.

use sprag_core::message::Message;
use sprag_entities::{EntitySpec, FilterSpec, RuleSpec, StoredEntity};
use sprag_postgres::PostgresEngine;
use sprag_testkit::databases::migrated_database;
use sprag_transport::{EntityMonitor as _, Error, MessageReceiver as _, MessageSender as _, Part, Settlement};

use super::{Engines, HOUR, count, from_now, host, ids, message, queue, subscription};
use crate::support::{options, until};

fn summary(inventory: Vec<StoredEntity>) -> Vec<String> {
    inventory.iter().map(|it| format!("{} {}", it.spec.name, it.active)).collect()
}

#[tokio::test]
async fn a_deleted_subscription_is_gone_for_every_host() {
    let database = migrated_database().await;
    let specs = vec![EntitySpec::topic("topic"), subscription("new"), subscription("old").with_sessions()];
    let (first, second) = (host(&database, specs.clone()).await, host(&database, specs.clone()).await);
    let (topic, old, client) = ("topic".into(), "topic/old".into(), database.client().await);
    // More than one batch of the purge.
    let backlog = (0..1_100).map(|n| message(&n.to_string(), Some(&n.to_string())));
    first.send(&topic, backlog.collect()).await.unwrap();
    let session = second.accept(&old, &"7".into(), HOUR).await.unwrap();
    let delivery = session.receive(HOUR).await.unwrap().unwrap();

    first.remove_entity(&"TOPIC/old".into()).await.unwrap();
    second.send(&topic, vec![message("after", Some("s"))]).await.unwrap();
    let rows = "(SELECT entity FROM sprag_message UNION ALL SELECT entity FROM sprag_lane) r WHERE entity = 3";
    until("its rows are purged", async || count(&client, rows).await == 0).await;
    assert!(matches!(session.settle(delivery.lock, Settlement::Complete).await, Err(Error::LockLost)));
    assert!(matches!(second.describe(&old).await, Err(Error::NoSuchEntity(_))));
    assert_eq!(Vec::from_iter(second.names().await.unwrap().iter().map(|it| it.as_str())), ["topic", "topic/new"]);
    let stored = PostgresEngine::read_inventory(&options(database.url())).await.unwrap();
    assert_eq!(summary(stored), ["topic 0", "topic/new 1101"]);

    second.declare(specs).await.unwrap();
    first.send(&topic, vec![message("again", Some("7"))]).await.unwrap();
    assert_eq!(ids(&first, "topic/old", Part::Active).await, ["again"]);
}

#[tokio::test]
async fn a_deleted_topic_takes_its_subscriptions_and_staged_messages() {
    let engines = Engines::new(vec![EntitySpec::topic("topic"), subscription("all"), queue("q")]).await;
    engines.send("topic", vec![message("a", None)]).await;
    assert_eq!(engines.postgres.inventory().await.unwrap(), engines.embedded.inventory());
    let client = engines.database.client().await;
    client.batch_execute("BEGIN; SELECT sprag_send('topic', 'x'), sprag_send('q', 'x', id => 'kept')").await.unwrap();
    engines.embedded.remove_entity(&"topic".into()).await.unwrap();
    engines.postgres.remove_entity(&"topic".into()).await.unwrap();
    assert_eq!(summary(engines.embedded.inventory()), ["q 0"]);
    client.batch_execute("COMMIT").await.unwrap();
    until("both rows are taken", async || count(&client, "sprag_staged").await == 0).await;
    assert_eq!(summary(engines.postgres.inventory().await.unwrap()), ["q 1"]);
    assert_eq!(count(&client, "sprag_message").await, 1);
    let error = client.batch_execute("SELECT sprag_send('topic', 'x')").await.unwrap_err();
    assert!(error.as_db_error().unwrap().message().contains("no queue or topic"), "{error:?}");
}

#[tokio::test]
async fn a_rule_is_removed_with_its_declaration() {
    let with_rules = |names: &[&str]| {
        let rule = |name: &&str| RuleSpec::new(*name, FilterSpec::Sql(format!("sys.MessageId = '{name}'")));
        EntitySpec { rules: names.iter().map(rule).collect(), ..subscription("s") }
    };
    let engines = Engines::new(vec![EntitySpec::topic("topic"), with_rules(&["a", "b"])]).await;
    assert!(engines.declare(with_rules(&["b"])).await);
    engines.send("topic", vec![message("a", None), message("b", None)]).await;
    engines.wait_for("topic/s", Part::Active, &["b"]).await;
}

#[tokio::test]
async fn the_embedded_inventory_tells_declared_entities_from_administered_ones() {
    let directory = tempfile::Builder::new().prefix("a ?#%41").tempdir().unwrap();
    let engine = sprag_embedded::Engine::open(sprag_embedded::Options::new(directory.path())).unwrap();
    engine.declare(vec![queue("declared")]).await.unwrap();
    engine.create_entity(queue("created"), Vec::new()).await.unwrap();
    let later = Message { scheduled_for: from_now(3_600_000), ..message("later", None) };
    engine.send(&"created".into(), vec![message("a", None), message("b", None), later]).await.unwrap();
    let expected = [
        StoredEntity::new(queue("declared"), true),
        StoredEntity { active: 2, scheduled: 1, ..StoredEntity::new(queue("created"), false) },
    ];
    assert_eq!(engine.inventory(), expected);
    assert_eq!(sprag_embedded::read_inventory(directory.path(), |_| true).unwrap(), expected);
    engine.close().await;
    assert_eq!(sprag_embedded::read_inventory(directory.path(), |_| true).unwrap(), expected);
}
