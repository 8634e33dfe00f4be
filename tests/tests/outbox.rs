//! Messages of handlers whose store is PostgreSQL, on their way through the outbox, while the process is killed at the places that matter (A20,
//! A21): between the commit and the send, between the send and its mark, and while the broker refuses.

use std::fs;

use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow::{self, CONFIG, Client, SESSIONS, execute as sql, number, place, runtime, settle},
    host::{Host, PATIENCE, until},
};
use tokio::runtime::Runtime;

/// The advisory lock under which a host claims rows (`host/storage/postgres/src/outbox.rs`): who holds it keeps all relays waiting.
const CLAIM_LOCK: i64 = 0x73_70_72_61_67_00_00_02;
/// A lock of the test's own, for a trigger.
const MARK_LOCK: i64 = 77;

fn prepare(runtime: &Runtime) -> (Database, Client) {
    let database = runtime.block_on(migrated_database());
    let client = runtime.block_on(database.client());
    (database, client)
}

fn rows(runtime: &Runtime, client: &Client) -> i64 {
    number(runtime, client, "SELECT count(*) FROM sprag_outbox")
}

/// Kills the host, and has the server forget what it had asked: a statement under way would still be carried out.
fn kill(runtime: &Runtime, client: &Client, host: Host) {
    host.kill();
    // Of this database only: other tests use the server, too.
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()";
    sql(runtime, client, end);
    let others =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'sprag'";
    until("its connections have ended", PATIENCE, || (number(runtime, client, others) == 0).then_some(()));
}

/// A20, between the commit and the send: what has been committed leaves when it can, once and in order, however many hosts died over it.
#[test]
fn killed_between_the_commit_and_the_send() {
    let runtime = runtime();
    let (database, client) = prepare(&runtime);
    let place = place(CONFIG, database.url());
    sql(&runtime, &client, &format!("SELECT pg_advisory_lock({CLAIM_LOCK})"));
    for round in 0..2 {
        let host = place.run();
        flow::send(&host, 2 * round..2 * round + 2);
        let waiting = i64::try_from(2 * (round + 1) * SESSIONS).expect("a count");
        until("all messages wait", PATIENCE, || (rows(&runtime, &client) == waiting).then_some(()));
        kill(&runtime, &client, host);
        assert_eq!(rows(&runtime, &client), waiting, "what was committed is there");
    }
    let host = place.run();
    assert_eq!(flow::books(&runtime, &client, "tally"), flow::Books::new(), "nothing has left");
    sql(&runtime, &client, "SELECT pg_advisory_unlock_all()");
    settle(&host);
    flow::check(&runtime, &client, &host, 4);
    assert_eq!(host.stop(), Some(0));
}

/// A20, between the send and its mark: the row is sent again under the id that it had, by which the receiver knows it.
#[test]
fn killed_between_the_send_and_its_mark() {
    let runtime = runtime();
    let (database, client) = prepare(&runtime);
    let place = place(CONFIG, database.url());
    let trigger = "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ \
                   BEGIN PERFORM pg_advisory_xact_lock(MARK_LOCK); RETURN NULL; END $$; \
                   CREATE TRIGGER wait BEFORE DELETE ON sprag_outbox FOR EACH STATEMENT EXECUTE FUNCTION wait()";
    sql(&runtime, &client, &trigger.replace("MARK_LOCK", &MARK_LOCK.to_string()));
    let of_tally = |kind: &str| {
        let sql = "SELECT count(*) FROM sprag_history h JOIN sprag_event e ON e.hash = h.event WHERE e.endpoint = 'tally' AND h.kind = 'KIND'";
        number(&runtime, &client, &sql.replace("KIND", kind))
    };
    for round in 0..2 {
        let seen = of_tally("run") + of_tally("duplicate");
        sql(&runtime, &client, &format!("SELECT pg_advisory_lock({MARK_LOCK})"));
        let host = place.run();
        flow::send(&host, round..round + 1);
        until("a message was sent and is not marked", PATIENCE, || {
            (of_tally("run") + of_tally("duplicate") > seen).then_some(())
        });
        let all = i64::try_from((round + 1) * SESSIONS).expect("a count");
        until("all have run", PATIENCE, || {
            let done = "SELECT count(*) FROM sprag_inbox WHERE endpoint = 'work'";
            (number(&runtime, &client, done) == all).then_some(())
        });
        kill(&runtime, &client, host);
        assert_eq!(rows(&runtime, &client), all, "none was marked");
        sql(&runtime, &client, "SELECT pg_advisory_unlock_all()");
        // As if the dead host's half minute had passed.
        sql(&runtime, &client, "UPDATE sprag_outbox SET claimed_until = 0");
    }
    let host = place.run();
    settle(&host);
    assert!(of_tally("duplicate") >= 2, "each host but the first sent one that had been sent");
    flow::check(&runtime, &client, &host, 2);
    assert_eq!(host.stop(), Some(0));
}

/// A21, case 132: a broker that takes nothing more, and a kill: what was not sent is still there and is sent later, in the order of its session.
/// A row that cannot be sent holds up its own session only, an operator sees it, and lets it go on or drops it.
#[test]
fn what_the_broker_refused_is_sent_later_or_dropped() {
    let runtime = runtime();
    let (database, client) = prepare(&runtime);
    let place = place(CONFIG, database.url());
    let host = place.run();
    flow::send(&host, 0..4);
    settle(&host);
    host.kill();

    let closed = CONFIG.replace("name = \"tally\"\nrequires", "name = \"tally\"\nstatus = \"send-disabled\"\nrequires");
    assert_ne!(closed, CONFIG);
    fs::write(place.path().join("sprag.toml"), closed).expect("the folder can be written");
    let host = place.run();
    flow::send(&host, 4..8);
    let waiting = i64::try_from(4 * SESSIONS).expect("a count");
    until("all messages wait", PATIENCE, || (rows(&runtime, &client) == waiting).then_some(()));
    until("each session's first was refused", PATIENCE, || {
        (number(&runtime, &client, "SELECT count(*) FROM sprag_outbox WHERE tries > 0") >= 6).then_some(())
    });
    // As if they had been refused for minutes: the tenth refusal is the last.
    let first = |session: &str| format!("(SELECT min(id) FROM sprag_outbox WHERE session = '{session}')");
    let at_once = "UPDATE sprag_outbox SET tries = 9, again_at = 0 WHERE id IN";
    sql(&runtime, &client, &format!("{at_once} ({}, {})", first("s0"), first("s1")));
    let poison = "SELECT count(*) FROM sprag_outbox WHERE again_at IS NULL";
    until("two wait for an operator", PATIENCE, || (number(&runtime, &client, poison) == 2).then_some(()));
    assert_eq!(
        number(&runtime, &client, "SELECT count(*) FROM sprag_outbox WHERE tries = 0"),
        waiting - 6,
        "none overtook"
    );
    kill(&runtime, &client, host);
    assert_eq!(rows(&runtime, &client), waiting, "what was not sent is there");

    // As if their pauses had passed.
    sql(&runtime, &client, "UPDATE sprag_outbox SET again_at = 0, claimed_until = 0 WHERE again_at IS NOT NULL");
    fs::write(place.path().join("sprag.toml"), CONFIG).expect("the folder can be written");
    let host = place.run();
    until("the other sessions' have left", PATIENCE, || (rows(&runtime, &client) == 8).then_some(()));
    let listed = host.items("/api/outbox");
    let of = |session: &str| listed.iter().filter(|row| row["session"] == session).collect::<Vec<_>>();
    for session in ["s0", "s1"] {
        let rows = of(session);
        assert_eq!(rows.len(), 4, "{listed:?}");
        assert!(rows[0]["poison"] == true && rows[0]["tries"].as_u64() >= Some(10), "{listed:?}");
        assert!(
            rows[0]["error"].as_str().is_some_and(|error| error.contains("tally")),
            "the cause is shown: {listed:?}"
        );
        assert!(rows[1..].iter().all(|row| row["poison"] == false && row["tries"] == 0), "{listed:?}");
    }
    let id = |session: &str| of(session)[0]["id"].to_string();
    // It shows for as long as it is there, though nothing is tried any more.
    let poison = |count: f64| {
        let line = format!("sprag_outbox_messages{{endpoint=\"work\",kind=\"poison\"}} {count:?}");
        let health = host.get("/readyz");
        let check = health["checks"].as_array()?.iter().find(|check| check["name"] == "outbox work")?;
        let is_so = check["ok"] == (count == 0.0) && host.scrape().text.lines().any(|other| other == line);
        is_so.then_some(())
    };
    until("two are shown", PATIENCE, || poison(2.0));
    let shown = place.sprag(&["outbox"]).done();
    assert!(shown.stdout.contains(&id("s0")) && shown.stdout.contains("tally"), "{shown:?}");
    assert_eq!(host.items("/api/outbox?poison=true").len(), 2);
    place.sprag(&["outbox", "retry", &id("s0"), "--reason", "reopened"]).done();
    place.sprag(&["outbox", "drop", &id("s1")]).done();
    assert_eq!(host.items("/api/audit?verb=outbox-retry")[0]["reason"], "reopened");
    until("none is shown", PATIENCE, || poison(0.0));
    settle(&host);
    flow::check_but(&runtime, &client, &host, 8, &[flow::id(1, 4)]);
    assert_eq!(host.stop(), Some(0));
}
