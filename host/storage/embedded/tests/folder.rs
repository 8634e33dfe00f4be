//! What is found in the data folder: an older file, a newer one, none that is readable.

use std::{path::Path, time::Duration};

use sprag_core::{
    effect::{LeaseEnd, LeaseEnding, StoreWrite},
    ids::SequenceNumber,
    message::Message,
    time::Timestamp,
};
use sprag_embedded::{Engine, EntitySpec, FILE, OpenError, Options, Present, RestoreError, SCHEMA_VERSION};
use sprag_store::{lease::Leased, prelude::*};
use sprag_transport::{EntityMonitor as _, MessageBrowser as _, MessageSender as _, Part};

use crate::support::engine;

fn open(dir: &std::path::Path) -> Result<Engine, OpenError> {
    Engine::open(Options::new(dir))
}

/// Opens a file that an older release has left.
async fn open_upgraded(dir: &std::path::Path) -> Engine {
    crate::support::upgrade(dir).await;
    open(dir).expect("an upgraded file opens")
}

fn refused(dir: &std::path::Path) -> String {
    open(dir).err().expect("it cannot be opened").to_string()
}

/// A file of version 1, made from the frozen text, opens and keeps what it holds. A new version adds its own fixture; this one stays.
#[tokio::test]
async fn a_file_of_version_1_is_brought_forward() {
    let dir = tempfile::tempdir().unwrap();
    {
        let connection = rusqlite::Connection::open(dir.path().join(FILE)).unwrap();
        connection.execute_batch(include_str!("fixtures/schema_v1.sql")).unwrap();
    }
    let engine = open_upgraded(dir.path()).await;
    let peeked =
        engine.peek(&"orders".into(), Part::Active, None, sprag_core::ids::SequenceNumber(0), 10).await.unwrap();
    assert_eq!(peeked.len(), 1);
    assert_eq!(peeked[0].message.message_id.as_ref().unwrap().as_str(), "m1");
    let sent = engine.send(&"orders".into(), vec![Default::default()]).await.unwrap();
    assert!(sent[0] > peeked[0].sequence);
    engine.close().await;
    drop(engine);
    let connection = rusqlite::Connection::open(dir.path().join(FILE)).unwrap();
    let version: i64 = connection.pragma_query_value(None, "user_version", |row| row.get(0)).unwrap();
    assert_eq!(version, SCHEMA_VERSION);
}

/// What migrations make of the first version is what a fresh file has.
#[tokio::test]
async fn an_old_file_ends_as_a_fresh_one_begins() {
    let tables = |dir: &std::path::Path| {
        drop(open(dir).unwrap());
        let connection = rusqlite::Connection::open(dir.join(FILE)).unwrap();
        let mut statement =
            connection.prepare("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY name").unwrap();
        let tables: Vec<String> = statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
        tables
    };
    let (old, fresh) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let connection = rusqlite::Connection::open(old.path().join(FILE)).unwrap();
    connection.execute_batch(include_str!("fixtures/schema_v1.sql")).unwrap();
    drop(connection);
    crate::support::upgrade(old.path()).await;
    assert_eq!(tables(old.path()), tables(fresh.path()));
}

/// A topic with subscriptions as version 1 wrote them: their filters become rules, and a declaration as before changes nothing.
#[tokio::test]
async fn filters_of_version_1_become_rules() {
    use sprag_embedded::{Correlation, DEFAULT_RULE, EntitySpec, FilterSpec};
    let dir = tempfile::tempdir().unwrap();
    let connection = rusqlite::Connection::open(dir.path().join(FILE)).unwrap();
    connection.execute_batch(include_str!("fixtures/schema_v1.sql")).unwrap();
    let old = |name: &str, kind: &str| {
        let spec = format!(
            r#"{{"name":"{name}","kind":{kind},"requires_session":false,"lock_duration":{{"secs":30,"nanos":0}},"max_delivery_count":10,"default_ttl":null,"dead_letter_on_expiry":false,"duplicate_detection":null,"max_message_size":1048576,"max_size":null}}"#
        );
        connection.execute("INSERT INTO entity (name, spec) VALUES (?1, ?2)", [name, &spec]).unwrap();
    };
    old("shop", r#""topic""#);
    old("shop/all", r#"{"subscription":"all"}"#);
    old("shop/orders", r#"{"subscription":{"sql":"EventTypeId LIKE 'Order%'"}}"#);
    old(
        "shop/gold",
        r#"{"subscription":{"correlation":{"message_id":null,"session_id":null,"subject":null,"content_type":null,"correlation_id":null,"to":null,"reply_to":null,"reply_to_session_id":null,"properties":{"tier":"gold"}}}}"#,
    );
    drop(connection);
    let engine = open_upgraded(dir.path()).await;
    let filter = |name: &str| {
        let rules = engine.rules(&name.into()).unwrap();
        assert_eq!((rules.len(), rules[0].spec.name.as_str()), (1, DEFAULT_RULE), "{name}");
        rules[0].spec.filter.clone()
    };
    let gold = Correlation { properties: [("tier".to_owned(), "gold".into())].into(), ..Correlation::default() };
    let gold = FilterSpec::Correlation(Box::new(gold));
    let orders = FilterSpec::Sql("EventTypeId LIKE 'Order%'".into());
    assert_eq!(
        [filter("shop/all"), filter("shop/orders"), filter("shop/gold")],
        [FilterSpec::All, orders.clone(), gold.clone()]
    );
    let before = engine.entity(&"shop/gold".into()).unwrap();
    assert!(before.created_at.0 > 0);
    let topic = "shop".into();
    let subscription = |name: &str, filter: &FilterSpec| EntitySpec::subscription(&topic, name, filter.clone());
    engine
        .declare(vec![EntitySpec::topic("shop"), subscription("gold", &gold), subscription("orders", &orders)])
        .await
        .unwrap();
    assert_eq!(engine.entity(&"shop/gold".into()).unwrap(), before);
}

/// A newer file is refused and left as it is.
#[test]
fn a_newer_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let version = || {
        let connection = rusqlite::Connection::open(dir.path().join(FILE)).unwrap();
        connection.pragma_query_value(None, "user_version", |row| row.get::<_, i64>(0)).unwrap()
    };
    {
        let connection = rusqlite::Connection::open(dir.path().join(FILE)).unwrap();
        connection.pragma_update(None, "user_version", SCHEMA_VERSION + 1).unwrap();
    }
    let error = refused(dir.path());
    assert!(error.contains(&format!("version {}", SCHEMA_VERSION + 1)) && error.contains("newer sprag"), "{error}");
    assert_eq!(version(), SCHEMA_VERSION + 1);
}

#[tokio::test]
async fn an_older_file_is_only_read_until_its_upgrade_is_complete() {
    use sprag_embedded::{StateReader, StoppedEngine, Upgrade};
    use sprag_store::prelude::*;
    let (dir, restored) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = dir.path().join(FILE);
    let contents = [include_str!("fixtures/backup_v7.sql"), "DROP TABLE sprag_carried"].concat();
    rusqlite::Connection::open(&file).unwrap().execute_batch(&contents).unwrap();
    let before = std::fs::read(&file).unwrap();
    let assert_outdated = |dir: &std::path::Path, version: i64| {
        assert!(matches!(open(dir), Err(OpenError::Older { found, .. }) if found == version));
        assert!(matches!(StoppedEngine::open(dir, &[]), Err(OpenError::Older { .. })));
        assert_eq!(StateReader::open(dir).unwrap().unwrap().outdated_version().unwrap(), Some(version));
    };
    assert_outdated(dir.path(), 7);
    let reader = StateReader::open(dir.path()).unwrap().unwrap();
    assert_eq!(reader.endpoints().unwrap(), ["q".into()]);
    assert_eq!(reader.state_get(&"q".into(), "k").await.unwrap().unwrap().value, "v");
    drop(reader);

    let upgrade = Upgrade::lock(Options::new(dir.path())).unwrap();
    assert!(matches!(open(dir.path()), Err(OpenError::Held { .. })));
    let copy = dir.path().join("copy.db");
    upgrade.back_up(&copy, &[]).unwrap();
    assert!(std::fs::read(&file).unwrap() == before);
    upgrade.migrate().unwrap().close().await;
    assert_outdated(dir.path(), SCHEMA_VERSION);
    let oldest_reader = "SELECT value FROM counter WHERE name = 'readable_from'";
    let oldest_reader = rusqlite::Connection::open(&file).unwrap().query_row(oldest_reader, [], |row| row.get(0));
    assert_eq!(oldest_reader, Ok(SCHEMA_VERSION));
    open_upgraded(dir.path()).await;

    let backup = std::fs::File::open(&copy).unwrap();
    sprag_embedded::restore(backup, &copy, restored.path(), Present::Kept, Timestamp(1), |_| Ok(()), |_| Ok(()))
        .unwrap();
    assert_outdated(restored.path(), 7);
}

/// The lock goes with the engine, and a second engine in the same process meets it as well.
#[test]
fn the_lock_goes_with_the_engine() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    assert!(matches!(open(dir.path()), Err(OpenError::Held { .. })));
    let clone = first.clone();
    drop(first);
    assert!(matches!(open(dir.path()), Err(OpenError::Held { .. })));
    drop(clone);
    drop(open(dir.path()).unwrap());
}

/// ADR 2: what a process had in hand is in nobody's hand when it has ended; a handoff waits for its settlement all the same (P26).
#[tokio::test]
async fn leases_of_the_last_process_are_void() {
    let dir = tempfile::tempdir().unwrap();
    let (endpoint, hour) = ("e".into(), Duration::from_secs(3_600));
    let acquire = async |engine: &Engine, id: &str, owner: &str| {
        let leases = engine.leases().unwrap();
        leases.acquire(&endpoint, &id.into(), &owner.into(), hour).await.unwrap()
    };
    let engine = open(dir.path()).unwrap();
    for id in ["held", "off"] {
        assert_eq!(acquire(&engine, id, "a").await, Leased::Acquired);
    }
    let end = LeaseEnd { id: "off".into(), owner: Some("a".into()), how: LeaseEnding::HandedOff };
    engine.write(&endpoint, StoreWrite { lease: Some(end), ..StoreWrite::default() }).await.unwrap();
    engine.close().await;
    drop(engine);
    let engine = open(dir.path()).unwrap();
    assert_eq!(acquire(&engine, "held", "b").await, Leased::Acquired);
    assert_eq!(acquire(&engine, "off", "b").await, Leased::HandedOff);
}

async fn engine_with(id: &str) -> (Engine, tempfile::TempDir) {
    let (engine, dir) = engine(vec![EntitySpec::queue("q")]).await;
    engine
        .send(&"q".into(), vec![Message { message_id: Some(id.into()), ..Message::default() }])
        .await
        .expect("it is taken");
    (engine, dir)
}

/// What leaves the folder is a whole backup and takes no room in it; what it replaces elsewhere is put aside, and only for one that is good.
#[tokio::test]
async fn a_copy_leaves_nothing_behind_and_replaces_an_engine() {
    let ids = async |dir: &Path| {
        let peeked = open(dir).unwrap().peek(&"q".into(), Part::Active, None, SequenceNumber(0), 10).await.unwrap();
        peeked.iter().map(|one| one.message.message_id.as_ref().unwrap().as_str().to_owned()).collect::<Vec<_>>()
    };
    let (engine, dir) = engine_with("new").await;
    // As from a process that was killed meanwhile.
    let leaving = dir.path().join("engine.leaving");
    std::fs::write(&leaving, "half").unwrap();
    assert!(engine.copy(Vec::new()).await.unwrap_err().to_string().contains("another"));
    engine.close().await;
    drop(engine);
    let engine = open(dir.path()).unwrap();
    assert!(!leaving.exists());
    let mut copy = engine.copy(Vec::new()).await.unwrap();
    assert!(!leaving.exists());

    let (replaced, other) = engine_with("old").await;
    replaced.close().await;
    drop(replaced);
    std::fs::write(other.path().join("key"), "old").unwrap();
    // As the folder of a service's own user, for tests that may make it one.
    let _ = std::os::unix::fs::chown(other.path(), Some(65_534), Some(65_534));
    let restore = |from: &mut dyn std::io::Read| {
        let present = Present::SetAside(&["key", "nothing"]);
        sprag_embedded::restore(from, "copy".as_ref(), other.path(), present, Timestamp(1), |_| Ok(()), |_| Ok(()))
    };
    assert!(matches!(restore(&mut &b"text"[..]), Err(RestoreError::NoBackup { .. })));
    assert!(other.path().join("key").exists(), "it was no backup, so all is as it was");
    let aside = restore(&mut copy).unwrap().expect("there was one");
    assert_eq!(std::fs::read(aside.join("key")).unwrap(), b"old");
    assert!(!other.path().join("key").exists());
    let owner = |path: &Path| std::os::unix::fs::MetadataExt::uid(&std::fs::metadata(path).unwrap());
    for name in [FILE, "engine.lock"] {
        assert_eq!(owner(&other.path().join(name)), owner(other.path()), "{name}");
    }
    assert_eq!((ids(other.path()).await, ids(&aside).await), (vec!["new".to_owned()], vec!["old".to_owned()]));
}

/// The fixture is a dump of a backup made by a binary with schema 7: "done" set the key "k", "failed" blocks its
/// session, "parked" is behind it, and "later" is scheduled.
#[tokio::test]
async fn a_file_and_a_backup_of_version_7_are_migrated() {
    use sprag_core::run::StateWrite;
    use sprag_store::prelude::*;
    let (in_place, restored) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = in_place.path().join(FILE);
    let execute = |sql| rusqlite::Connection::open(&file).unwrap().execute_batch(sql).unwrap();
    execute(include_str!("fixtures/backup_v7.sql"));
    let backup = std::fs::File::open(&file).unwrap();
    sprag_embedded::restore(backup, &file, restored.path(), Present::Kept, Timestamp(1), |_| Ok(()), |_| Ok(()))
        .unwrap();
    execute("DROP TABLE sprag_carried");
    for dir in [in_place, restored] {
        let (engine, endpoint) = (open_upgraded(dir.path()).await, "q".into());
        let entry = engine.state_get(&endpoint, "k").await.unwrap().unwrap();
        assert_eq!((&entry.value[..], entry.expires_at), (&b"v"[..], None));
        let inbox = engine.inbox(&Default::default(), &Default::default()).await.unwrap().items;
        assert_eq!(inbox.iter().map(|row| row.message_id.as_str()).collect::<Vec<_>>(), ["done"]);
        assert!(engine.kept_message(&endpoint, &"failed".into()).await.unwrap().is_some());
        assert_eq!(engine.recording(&endpoint, &"failed".into()).await.unwrap(), None);
        assert_eq!(engine.describe(&"q".into()).await.unwrap().parked, 1);
        assert!(engine.cancel_scheduled_id(&"q".into(), &"later".into()).await.unwrap());

        let token = engine.fence(&endpoint, &"s".into()).await.unwrap();
        let mut write = StoreWrite::default();
        write.unit.writes.push(StateWrite {
            key: "k".into(),
            value: Some("w".into()),
            ttl: Some(Duration::from_secs(3_600)),
        });
        engine.write(&endpoint, write).await.unwrap();
        let engine = crate::support::reopen(engine, &dir).await;
        let changed = engine.state_get(&endpoint, "k").await.unwrap().unwrap();
        assert!(changed.version.0 > entry.version.0 && changed.expires_at.is_some());
        assert!(engine.fence(&endpoint, &"s".into()).await.unwrap() > token);
    }
}

mod services {
    use super::*;

    /// One clear error each, which names the path.
    #[test]
    fn a_folder_that_cannot_be_used_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "not a folder").unwrap();
        let error = refused(&file);
        assert!(error.contains("file") && error.contains("data directory"), "{error}");

        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join(FILE), "this is text and not a database, and it is long enough to be one".repeat(100))
            .unwrap();
        let error = refused(&data);
        assert!(error.contains(FILE) && error.contains("not a database"), "{error}");

        // Root may write where it is forbidden; a read-only mount holds for everybody.
        let fixed = dir.path().join("fixed");
        std::fs::create_dir(&fixed).unwrap();
        let mounted = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", "ro", "tmpfs"])
            .arg(&fixed)
            .status()
            .unwrap();
        assert!(mounted.success(), "the test of a read-only folder needs the right to mount a tmpfs (run it as root)");
        let error = open(&fixed).err().map(|error| error.to_string());
        assert!(std::process::Command::new("umount").arg(&fixed).status().unwrap().success());
        let error = error.expect("it is read-only");
        assert!(error.contains("fixed") && error.to_lowercase().contains("read-only"), "{error}");
    }
}
