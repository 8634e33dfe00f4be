//! PostgreSQL that goes away, comes back, answers late or not at all, or lets nobody in, while the real process works (A31, A52, A57, P22).
//!
//! What counts is in the books that the handler keeps in the database (see `sprag_tests::flow`): each message once, in order, none lost, none
//! dead. The host is never restarted here: it has to recover by itself.

use std::time::{Duration, Instant};

use serde_json::json;
use sprag_testkit::databases::{PASSWORD, Server, Setup, migrated_database};
use sprag_tests::{
    flow::{self, CONFIG, Ending, Load, place, progress, runtime, set_url, settle, settle_after_outage},
    host::{Ended, Host, PATIENCE, Place, pass, until},
    proxy::{Proxy, Slowness},
    random::is_soak,
};

/// What the host writes once a second while an endpoint's store fails.
const FAILS: &str = "store unavailable; message processing";
/// The most failed calls to the store in each second of an outage. A loop without a backoff makes thousands.
const ERRORS_PER_SECOND: f64 = 50.0;

/// Lines that may be written in this time of outage: one a second for each endpoint and each of three who look by themselves (the relay, the
/// purge, the resolver of dead letters), and a few at once when it begins and ends.
fn lines_in(time: Duration) -> usize {
    20 + 5 * (time.as_secs() as usize + 1)
}

/// Completed events are not outage noise: a whole batch can commit between the first count and the server's stop.
fn lines(host: &Host) -> usize {
    host.log().lines().filter(|line| !line.ends_with("outcome=\"completed\"")).count()
}

fn failures(host: &Host) -> usize {
    host.log().matches(FAILS).count()
}

/// No text of any kind shows a password.
#[track_caller]
fn has_no_secret(texts: &[&str]) {
    for text in texts {
        assert!(!text.contains(PASSWORD) && !text.contains("other-secret"), "a password is shown: {text}");
    }
}

/// A52, P22: whichever way the server goes, and however often, with messages coming all the time.
#[test]
fn a_server_that_goes_and_comes_under_load() {
    let runtime = runtime();
    let server = Server::start(Setup::default());
    let place = place(CONFIG, &server.url("postgres"));
    let mut host = place.run();
    let load = Load::default();
    std::thread::scope(|scope| {
        let _ending = Ending(&load);
        let (api, sending) = (host.api(), &load);
        scope.spawn(move || sending.run(&api));
        for round in 0..sprag_testkit::soak_rounds(3, 30) {
            {
                let client = runtime.block_on(server.client("postgres"));
                progress(&runtime, &client, 24);
            }
            let (began, written, failed) = (Instant::now(), lines(&host), failures(&host));
            let errors = host.metric("sprag_store_errors_total");
            match round % 3 {
                0 => server.stop(),
                1 => server.kill(),
                _ => server.stop_in_order(),
            }
            until("the outage is noticed", PATIENCE, || (failures(&host) > failed).then_some(()));
            if round == 0 {
                // Long enough that one line per try would be many, and so would what the tries cost.
                pass(Duration::from_secs(2));
                let errors = host.metric("sprag_store_errors_total") - errors;
                let elapsed = began.elapsed();
                eprintln!("{errors} failed calls in {elapsed:?}");
                assert!(errors <= ERRORS_PER_SECOND * elapsed.as_secs_f64());
            }
            let (more, most) = (lines(&host) - written, lines_in(began.elapsed()));
            assert!(more <= most, "{more} lines in {:?}, {most} at most\n{}", began.elapsed(), host.log());
            until("the host is not ready", PATIENCE, || host.api().get("/readyz").ok().filter(|it| it.status == 503));
            server.start_again();
        }
    });
    let client = runtime.block_on(server.client("postgres"));
    settle_after_outage(&runtime, &client, &host);
    flow::check(&runtime, &client, &host, load.rounds());
    assert!(host.ended().is_none(), "it is the same process");
    assert_eq!(host.stop(), Some(0));
}

/// A31, A52: a server that stands still keeps its connections open, and carries out what it was asked once it goes on: what the host gave up
/// may be done afterwards, and counts once all the same.
#[test]
fn a_server_that_stands_still() {
    let runtime = runtime();
    let server = Server::start(Setup::default());
    let place = place(CONFIG, &server.url("postgres"));
    let host = place.run();
    let client = runtime.block_on(server.client("postgres"));
    let load = Load::default();
    std::thread::scope(|scope| {
        let _ending = Ending(&load);
        let (api, sending) = (host.api(), &load);
        scope.spawn(move || sending.run(&api));
        progress(&runtime, &client, 24);
        // Short: nobody notices more than that it takes a while.
        server.freeze();
        pass(Duration::from_millis(500));
        server.thaw();
        progress(&runtime, &client, 24);
        let (began, written, failed) = (Instant::now(), lines(&host), failures(&host));
        server.freeze();
        until("calls are given up", PATIENCE, || (failures(&host) > failed).then_some(()));
        let (more, most) = (lines(&host) - written, lines_in(began.elapsed()));
        assert!(more <= most, "{more} lines in {:?}, {most} at most\n{}", began.elapsed(), host.log());
        server.thaw();
        progress(&runtime, &client, 24);
    });
    settle_after_outage(&runtime, &client, &host);
    flow::check(&runtime, &client, &host, load.rounds());
    assert_eq!(host.stop(), Some(0));
}

/// The verbs on a database that cannot be used: what they end with, and what they say.
#[track_caller]
fn refused(place: &Place, run: i32, says: &[&str]) {
    let (looked, started) = std::thread::scope(|scope| {
        let checking = scope.spawn(|| place.sprag(&["check"]));
        let started = place.sprag(&["run"]);
        (checking.join().expect("the check ran"), started)
    });
    assert_eq!((looked.code, started.code), (Some(1), Some(run)), "{looked:?}\n{started:?}");
    for Ended { stdout, stderr, .. } in [&looked, &started] {
        let text = format!("{stdout}{stderr}");
        for word in says.iter().chain(&["SPR0504", "[store.main]"]) {
            assert!(text.contains(word), "{word:?} is not in: {text}");
        }
        has_no_secret(&[&text]);
    }
    has_no_secret(&[&std::fs::read_to_string(place.path().join("host.log")).unwrap_or_default()]);
}

/// A57: a host does not start without its store, and says which and why: try again (75), or mend the configuration (1).
#[test]
fn a_start_without_the_store() {
    let server = Server::start(Setup::default());
    let url = server.url("postgres");
    let place = place(CONFIG, &url.replace(PASSWORD, "other-secret"));
    refused(&place, 1, &["rejected the login", "28P01"]);
    set_url(&place, &server.url("nowhere"));
    refused(&place, 1, &["has no database", "nowhere"]);
    set_url(&place, &url.replacen("sprag:", "nobody:", 1));
    refused(&place, 1, &["rejected the login", "nobody"]);
    set_url(&place, &url);
    server.stop();
    refused(&place, 75, &["cannot be reached", "127.0.0.1:"]);
    // A port behind which somebody listens and says nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("there is a free port");
    let at = silent.local_addr().expect("it is bound");
    set_url(&place, &format!("postgres://sprag:{PASSWORD}@{at}/postgres?sslmode=disable"));
    refused(&place, 75, &["cannot be reached", &at.to_string()]);
    set_url(&place, &url);
    server.start_again();
    let host = place.run();
    flow::send(&host, 0..1);
    host.outcome(&flow::id(0, 0), "completed");
    has_no_secret(&[&host.log()]);
    assert_eq!(host.stop(), Some(0));
}

/// A57, P22: a password that is wrong for a while is an outage like another, told by its cause; nobody has to start the host again.
#[test]
fn a_password_that_is_wrong_for_a_while() {
    let runtime = runtime();
    let server = Server::start(Setup::default());
    let place = place(CONFIG, &server.url("postgres"));
    let host = place.run();
    let client = runtime.block_on(server.client("postgres"));
    let sql = |text: &str| runtime.block_on(client.batch_execute(text)).expect("it is carried out");
    flow::send(&host, 0..3);
    host.outcome(&flow::id(0, 2), "completed");
    let rounds = if is_soak() { 3 } else { 1 };
    for round in 1..=rounds {
        // An outbox claim that is cut off would hold its rows for the whole 30 s lease.
        settle(&host);
        // Everybody but this client has to come in anew.
        let said = host.log().matches("28P01").count();
        sql("ALTER ROLE sprag PASSWORD 'other-secret'");
        sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'sprag'");
        flow::send(&host, 3 * round..3 * round + 3);
        until("the cause is in the log", PATIENCE, || (host.log().matches("28P01").count() > said).then_some(()));
        sql(&format!("ALTER ROLE sprag PASSWORD '{PASSWORD}'"));
        host.outcome(&flow::id(0, 3 * round + 2), "completed");
    }
    settle(&host);
    flow::check(&runtime, &client, &host, 3 * rounds + 3);
    has_no_secret(&[&host.log()]);
    assert_eq!(host.stop(), Some(0));
}

/// A53: a purge that always fails is told at its own pace, disturbs nothing, and does its work once it can.
#[test]
fn a_purge_that_always_fails() {
    let runtime = runtime();
    let database = runtime.block_on(migrated_database());
    let config = CONFIG.replace("mode = \"record\"", "mode = \"record\", cleanup_interval = \"1s\"");
    let place = place(&config, database.url());
    let host = place.run();
    let client = runtime.block_on(database.client());
    let sql = |text: &str| runtime.block_on(client.batch_execute(text)).expect("it is carried out");
    flow::send(&host, 0..4);
    settle(&host);
    flow::check(&runtime, &client, &host, 4);
    let began = Instant::now();
    sql("CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE insufficient_privilege; END $$; \
         CREATE TRIGGER refuse BEFORE DELETE ON sprag_inbox FOR EACH ROW EXECUTE FUNCTION refuse(); \
         UPDATE sprag_inbox SET recorded_at = 0");
    let told = || host.log().matches("could not be purged").count();
    until("both endpoints' purges have failed again and again", PATIENCE, || (told() >= 4).then_some(()));
    let (count, elapsed) = (told(), began.elapsed());
    assert!(count <= 2 * (elapsed.as_secs() as usize + 2), "{count} lines in {elapsed:?}");
    flow::send(&host, 4..8);
    host.outcome(&flow::id(0, 7), "completed");
    assert_eq!(failures(&host), 0, "{}", host.log());
    sql("DROP TRIGGER refuse ON sprag_inbox");
    let old = "SELECT count(*) FROM sprag_inbox WHERE recorded_at = 0";
    until("what is old has gone", PATIENCE, || (flow::number(&runtime, &client, old) == 0).then_some(()));
    settle(&host);
    assert_eq!(flow::number(&runtime, &client, "SELECT count(*) FROM sprag_inbox"), 48, "the others stay");
    assert_eq!(host.stop(), Some(0));
}

/// A stop does not wait for a purge that is at it.
#[test]
fn a_stop_in_the_middle_of_a_purge() {
    let runtime = runtime();
    let database = runtime.block_on(migrated_database());
    let config = CONFIG.replace("mode = \"record\"", "mode = \"record\", cleanup_interval = \"1s\"");
    let place = place(&config, database.url());
    let mut host = place.run();
    let client = runtime.block_on(database.client());
    flow::send(&host, 0..1);
    settle(&host);
    let sql = "SELECT pg_advisory_lock(7); \
               CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_xact_lock(7); RETURN OLD; END $$; \
               CREATE TRIGGER wait BEFORE DELETE ON sprag_inbox FOR EACH ROW EXECUTE FUNCTION wait(); \
               UPDATE sprag_inbox SET recorded_at = 0";
    runtime.block_on(client.batch_execute(sql)).expect("it is carried out");
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
    until("a purge waits", PATIENCE, || (flow::number(&runtime, &client, waiting) > 0).then_some(()));
    let given_up = host.log().matches("could not be purged").count();
    host.signal(libc::SIGTERM).expect("it runs");
    assert_eq!(host.wait(PATIENCE).code(), Some(0));
    assert_eq!(host.log().matches("could not be purged").count(), given_up, "it was left to itself");
}

/// A51: while a retry waits for its time the host holds no transaction and no lock.
#[test]
fn a_retry_that_waits_holds_nothing() {
    let runtime = runtime();
    let database = runtime.block_on(migrated_database());
    let retry = "retry = { strategy = \"fixed\", base = \"1h\", max = \"1h\", attempts = 2, jitter = \"none\", on = [\"once\"] }\npublish = [\"tally\"]";
    let place = place(&CONFIG.replace("publish = [\"tally\"]", retry), database.url());
    let host = place.run();
    let client = runtime.block_on(database.client());
    host.send("work", &[json!({ "id": "m", "session": "s", "type": "Work", "body": "once" })]);
    host.outcome("m", "failed");
    // The shared advisory locks only identify the host's connections.
    let held = "SELECT count(*) FROM pg_stat_activity a WHERE a.application_name = 'sprag' AND a.datname = current_database() \
                AND (a.xact_start IS NOT NULL OR EXISTS (SELECT 1 FROM pg_locks l WHERE l.pid = a.pid AND l.locktype <> 'virtualxid' \
                AND (l.locktype, l.mode, l.objsubid) <> ('advisory', 'ShareLock', 2)))";
    until("the retry is scheduled", PATIENCE, || host.items("/api/scheduled").pop());
    until("no connection holds anything", PATIENCE, || (flow::number(&runtime, &client, held) == 0).then_some(()));
    assert_eq!(host.stop(), Some(0));
}

mod stress {
    use super::*;

    /// Two hosts that want more connections than the server has: they wait for one another, and no message notices.
    #[test]
    fn more_connections_wanted_than_there_are() {
        const CONNECTIONS: usize = 8;
        let runtime = runtime();
        let setup = Setup { settings: vec![("max_connections".into(), CONNECTIONS.to_string())], ..Setup::default() };
        let server = Server::start(setup);
        let databases = ["one", "two"];
        let admin = runtime.block_on(server.client("postgres"));
        for name in databases {
            runtime.block_on(admin.batch_execute(&format!("CREATE DATABASE {name}"))).expect("it can be made");
        }
        let config = CONFIG.replace("pool = 6", "pool = 16").replace("concurrency = 8", "concurrency = 32");
        let places = databases.map(|name| place(&config, &server.url(name)));
        let clients = databases.map(|name| runtime.block_on(server.client(name)));
        let hosts = [places[0].run(), places[1].run()];
        let loads = [Load::default(), Load::default()];
        let full = || server.log().matches("too many clients").count();
        std::thread::scope(|scope| {
            let _endings = loads.each_ref().map(Ending);
            let apis = hosts.each_ref().map(Host::api);
            for (load, api) in loads.iter().zip(apis) {
                scope.spawn(move || load.run(&api));
            }
            until("the server has no connection left", PATIENCE, || (full() > 0).then_some(()));
            for client in &clients {
                progress(&runtime, client, 24);
            }
        });
        for ((host, client), load) in hosts.iter().zip(&clients).zip(&loads) {
            settle(host);
            flow::check(&runtime, client, host, load.rounds());
            assert_eq!(failures(host), 0, "waiting is no failure\n{}", host.log());
        }
        for host in hosts {
            assert_eq!(host.stop(), Some(0));
        }
    }

    /// A31: connections that stop in the middle of an answer are given up and not used again; everything behind a slow line is done once.
    #[test]
    fn a_line_that_is_slow_and_breaks_off_in_the_middle_of_answers() {
        let runtime = runtime();
        let database = runtime.block_on(migrated_database());
        let slowness = Slowness { delay: Duration::from_millis(4), bytes_per_second: 4 << 20 };
        let (proxy, url) = Proxy::for_database(&runtime, database.url(), slowness);
        let place = place(CONFIG, &url);
        let host = place.run();
        let client = runtime.block_on(database.client());
        let load = Load::default();
        std::thread::scope(|scope| {
            let _ending = Ending(&load);
            let (api, sending) = (host.api(), &load);
            scope.spawn(move || sending.run(&api));
            progress(&runtime, &client, 24);
            let accepted = proxy.accepted();
            proxy.freeze();
            until("connections are stuck in an answer", PATIENCE, || (proxy.stuck() > 0).then_some(()));
            until("calls are given up, and their connections with them", PATIENCE, || {
                (proxy.given_up() > 0 && proxy.given_up() == proxy.stuck()).then_some(())
            });
            progress(&runtime, &client, 24);
            assert!(proxy.accepted() > accepted, "new ones took their place");
        });
        settle_after_outage(&runtime, &client, &host);
        flow::check(&runtime, &client, &host, load.rounds());
        // Other connections may have worked meanwhile.
        assert!(
            failures(&host) > 0 || host.log().contains("store error for one message"),
            "calls that were given up are told"
        );
        assert_eq!(host.stop(), Some(0));
    }
}
