//! Rotation of secrets and certificates.

use std::{
    fs,
    process::{Command, Stdio},
    sync::Arc,
};

use serde_json::Value;
use sprag_cosmos::{self as cosmos, CosmosInbox};
use sprag_sql::UrlSource;
use sprag_sqlserver::{self as sqlserver, SqlServerStore};
use sprag_testkit::{
    databases as test_server,
    databases::{COSMOS_KEY, PASSWORD, Server, Setup, USER, tds},
};
use sprag_tests::{
    collector,
    host::{Host, PATIENCE, Place, until},
    receiver::{Receiver, SECRET},
};

use super::{CONFIG, message, wait_for_health, wait_for_log};

const RELOADED: &str = "secrets and certificates reloaded";
const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
keys = [{ name = "hosts", key = "file:key" }]
"#;

fn write(place: &Place, name: &str, text: &str) {
    fs::write(place.path().join(name), text).unwrap();
}

/// Sends SIGHUP and waits for a new log entry with this text.
fn reload(host: &Host, expected: &str) {
    let start = host.log().len();
    host.signal(libc::SIGHUP).unwrap();
    until(expected, PATIENCE, || host.log()[start..].contains(expected).then_some(()));
}

/// Starts a host and returns it with the log record that lists its addresses.
fn start_broker(place: &Place) -> (Host, Value) {
    write(place, "key", "first-secret");
    let mut host = place.spawn(&["run", "--log", "json"]);
    host.ready();
    wait_for_log(&host, "host ready");
    let record = serde_json::from_str(host.log().lines().find(|line| line.contains("host ready")).unwrap()).unwrap();
    (host, record)
}

fn process(host: &Host, id: &str) {
    host.send("work", &[message(id, "probe", "ok")]);
    host.outcome(id, "completed");
}

#[test]
fn a_rotated_postgres_password_is_used_on_reconnect() {
    let server = Server::start(Setup::default());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let admin = runtime.block_on(server.client("postgres"));
    let execute = |sql: &str| runtime.block_on(admin.batch_execute(sql)).unwrap();
    let disconnect = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity \
                      WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    let config =
        CONFIG.replace("concurrency = 32", "store = 'main'") + "[store.main]\nkind = 'postgres'\nurl = 'file:url'";
    let place = Place::new(&config, &[("test-probe", "probe")]);
    write(&place, "url", &server.url("postgres"));
    let host = place.run();

    write(&place, "url", &server.url("template1"));
    reload(&host, "changing the server or database of [store.main] requires a restart");
    execute(disconnect);
    process(&host, "same-database");

    write(&place, "url", &server.url("postgres").replace(PASSWORD, "second-secret"));
    reload(&host, "28P01");
    execute(disconnect);
    process(&host, "old-password");

    execute(&format!("ALTER ROLE {USER} PASSWORD 'second-secret'"));
    execute(disconnect);
    process(&host, "new-password");

    fs::remove_file(place.path().join("url")).unwrap();
    execute(disconnect);
    process(&host, "no-file");
    assert!(!host.log().contains("second-secret") && !host.log().contains(PASSWORD));
}

#[test]
fn openssl_sees_the_reloaded_certificate_on_both_listeners() {
    let tls = "tls = { listen = '127.0.0.1:0', certificate = 'cert.pem', key = 'key.pem' }";
    let place = Place::new(&format!("{BROKER}{tls}"), &[]);
    let openssl = |args: &str| {
        let mut command = Command::new("openssl");
        let output = command.args(args.split(' ')).current_dir(place.path()).stdin(Stdio::null()).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let issue = |name: &str, key: &str| {
        let algorithm = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
        openssl(&format!("req -x509 {algorithm} -nodes -subj /CN={name} -out cert.pem -keyout {key}"));
    };
    issue("first.test", "key.pem");
    let (mut host, addresses) = start_broker(&place);
    let assert_serves = |name: &str| {
        for listener in ["amqps", "administration"] {
            let output = openssl(&format!("s_client -connect {}", addresses[listener].as_str().unwrap()));
            assert!(output.contains(name), "{listener}: {output}");
        }
    };
    issue("mismatched.test", "other.pem");
    reload(&host, "cert.pem cannot be used");
    wait_for_health(&mut host, 200, "cert.pem cannot be used");
    assert_serves("first.test");

    issue("second.test", "key.pem");
    let with_bom = format!("\u{feff}{}", fs::read_to_string(place.path().join("cert.pem")).unwrap());
    write(&place, "cert.pem", &with_bom);
    reload(&host, RELOADED);
    assert_serves("second.test");
    assert_eq!(host.stop(), Some(0));
}

/// The remote broker is a second host, not Azure.
#[test]
fn a_shared_access_key_is_rotated_on_the_broker_and_its_client() {
    let broker_place = Place::new(BROKER, &[]);
    let (broker, addresses) = start_broker(&broker_place);
    let port = addresses["administration"].as_str().unwrap().rsplit(':').next().unwrap();
    let config = format!(
        "[host]\nconsole = '127.0.0.1:0'\ncontrol_key = 'file:control'\n\
         [servicebus.remote]\nconnection = 'file:connection'\nadministration_port = {port}\n\
         [[endpoint]]\nname = 'work'\nsource = {{ queue = 'work', transport = 'remote' }}\ninbox = false\n\
         single_host = true"
    );
    let place = Place::new(&config, &[("test-noop", "noop")]);
    let set_key = |key: &str| {
        let endpoint = format!("Endpoint=sb://{};UseDevelopmentEmulator=true", addresses["amqp"].as_str().unwrap());
        write(&place, "connection", &format!("{endpoint};SharedAccessKeyName=hosts;SharedAccessKey={key}"));
    };
    set_key("first-secret");
    write(&place, "control", "the first control key");
    place.sprag(&["topology", "apply"]).done();
    let host = place.run();

    write(&broker_place, "key", "");
    reload(&broker, "is empty");
    place.sprag(&["topology", "diff"]).done();
    write(&broker_place, "key", "second-secret");
    reload(&broker, RELOADED);
    assert_ne!(place.sprag(&["topology", "diff"]).code, Some(0), "the old key is revoked");
    set_key("second-secret");
    wait_for_log(&host, "Service Bus credentials reloaded");

    set_key("wrong-secret");
    wait_for_log(&host, "does not match the key");
    process(&host, "1");
    write(&place, "control", "the second control key");
    reload(&host, "changing host.control_key requires a restart");
    assert!(!host.log().contains("-secret"));
}

#[test]
fn sighup_reloads_handler_webhook_and_telemetry_secrets() {
    let (webhook, collector) = (Receiver::new(), collector::Receiver::start());
    let config = format!(
        "{}[[webhook]]\nname = 'alerts'\nurl = '{}'\nsecret = 'file:signing'\nsignals = ['completed']\n\
         [telemetry]\notlp = '{}'\nheaders.x-token = 'file:token'",
        CONFIG.replace("config = {}", "config.token = 'file:token'\nisolation = 'pooled'"),
        webhook.url(),
        collector.url()
    );
    let place = Place::new(&config, &[("test-probe", "probe")]);
    write(&place, "signing", &format!("whsec_{}", "A".repeat(32)));
    write(&place, "token", "first");
    let mut host = place.spawn_with(&["run"], [("OTEL_BSP_SCHEDULE_DELAY", "50")]);
    host.ready();
    let token = |id: &str| {
        host.send("work", &[message(id, "probe", "config token")]);
        host.outcome(id, "skipped")["reason"].to_string()
    };
    fs::remove_file(place.path().join("token")).unwrap();
    reload(&host, "cannot read");
    assert!(token("1").contains("first"));

    write(&place, "token", "second");
    write(&place, "signing", SECRET);
    // Without `watch`, a reload must not depend on the handler's file.
    fs::remove_file(place.handler("probe")).unwrap();
    write(&place, "sprag.toml", &config.replace("32\n", "8\n"));
    reload(&host, RELOADED);
    assert!(host.log().contains("sprag.toml has changed; restart"));
    // The old value is too short to be hidden, so only the new one becomes this placeholder.
    assert_eq!(token("2"), r#""[config:token]""#);
    process(&host, "3");
    until("a webhook with a valid signature", PATIENCE, || webhook.taken().pop());
    let header = "x-token: second".to_owned();
    until("spans with the new token", PATIENCE, || collector.received().headers.contains(&header).then_some(()));
    assert_eq!(host.stop(), Some(0));
}

/// Runs against the fake TDS server, whose password is fixed: the store starts with a stale one.
#[tokio::test]
async fn sql_server_connects_with_the_reread_password() {
    let fake = tds::Fake::start().await;
    let url = fake.url();
    let mut options = sqlserver::Options::new(url.replace(PASSWORD, "stale"));
    assert!(matches!(SqlServerStore::open(options.clone()).await, Err(sqlserver::OpenError::Refused { .. })));
    options.url_source = Some(UrlSource(Arc::new(move || Ok(url.clone()))));
    SqlServerStore::open(options).await.expect("the new password is accepted");
}

/// Runs against the fake Cosmos DB server, whose key is fixed: the inbox starts with a stale one.
#[tokio::test]
async fn cosmos_retries_a_refused_request_with_the_reread_key() {
    let fake = test_server::cosmos().await;
    let mut options = fake.options();
    let prefix = format!("AccountEndpoint={};AccountKey=", options.target());
    options.account = cosmos::Account::parse(&format!("{prefix}c3RhbGU=")).unwrap();
    assert!(matches!(CosmosInbox::open(options.clone()).await, Err(cosmos::OpenError::Refused { .. })));
    options.url_source = Some(UrlSource(Arc::new(move || Ok(format!("{prefix}{COSMOS_KEY}")))));
    CosmosInbox::open(options).await.expect("the new key is accepted");
}
