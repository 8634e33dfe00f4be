//! Entra ID in the real process, against a fake managed identity endpoint on loopback.

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    sync::Arc,
    time::UNIX_EPOCH,
};

use axum::{
    Json, Router,
    extract::Query,
    http::{HeaderMap, Method, StatusCode, Uri},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sprag_servicebus::{Credential, TokenSource as _};
use sprag_testkit::databases::{
    PASSWORD, Server, Setup, USER,
    tds::{Fake, LoginPolicy},
};
use sprag_tests::{
    flow,
    host::{Host, LOOPBACK_IDENTITY, PATIENCE, Place, until},
};
use tokio::runtime::Runtime;

const TOKEN: &str = "header.claims.signature";
const CERTIFICATE: &str = include_str!("../tls/node.pem");
const KEY: &str = include_str!("../tls/server-key.pem");
const CONFIG: &str = r#"
host = { console = "127.0.0.1:0" }
queue = [{ name = "work", requires_session = true }]
endpoint = [{ name = "work", source = { queue = "work" }, inbox = { mode = "record", store = "main" } }]
store.main = { kind = "KIND", url = "file:database.txt", credential = "managed-identity", ca_files = ["ca.pem"] }
handler.noop.limits.time = "1h"
"#;

fn serve(runtime: &Runtime, router: Router) -> String {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("a bound socket"));
    runtime.spawn(axum::serve(listener, router).into_future());
    url
}

#[derive(Default)]
struct IdentityState {
    /// `None` denies requests.
    token: Option<String>,
    resources: BTreeSet<String>,
}

/// The token endpoint of App Service and Container Apps.
struct FakeIdentity {
    url: String,
    state: Arc<Mutex<IdentityState>>,
}

impl FakeIdentity {
    fn start(runtime: &Runtime, token: Option<&str>) -> Self {
        let state = Arc::new(Mutex::new(IdentityState { token: token.map(str::to_owned), ..Default::default() }));
        let shared = Arc::clone(&state);
        let issue = move |Query(query): Query<HashMap<String, String>>, headers: HeaderMap| async move {
            let mut state = shared.lock();
            state.resources.insert(query["resource"].clone());
            let token = state.token.as_ref().filter(|_| headers["x-identity-header"] == "local");
            // Too soon for the client to cache the token.
            let expires = (UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs() + 290).to_string();
            let body = json!({ "access_token": token, "expires_on": expires, "token_type": "Bearer", "resource": "" });
            token.map(|_| Json(body)).ok_or(StatusCode::BAD_REQUEST)
        };
        Self { url: serve(runtime, Router::new().fallback(issue)), state }
    }

    fn spawn(&self, place: &Place) -> Host {
        place.spawn_with(
            &["run"],
            [("IDENTITY_ENDPOINT", self.url.as_str()), ("IDENTITY_HEADER", "local"), ("SPRAG_LOG", "debug")],
        )
    }

    /// Starts a host and processes one message with a token for `resource`.
    fn process(&self, place: &Place, resource: &str) -> Host {
        let mut host = self.spawn(place);
        host.ready();
        send(&host, "first");
        host.outcome("first", "completed");
        let state = self.state.lock();
        assert_eq!(state.resources, [resource.to_owned()].into());
        assert!(!host.log().contains(state.token.as_deref().expect("a token")));
        host
    }
}

fn send(host: &Host, id: &str) {
    host.send("work", &[json!({ "id": id, "session": "s", "type": "noop", "body": {} })]);
}

fn with_store(kind: &str, url: &str) -> Place {
    let place = Place::new(&CONFIG.replace("KIND", kind), &[("test-noop", "noop")]);
    flow::set_url(&place, url);
    fs::write(place.path().join("ca.pem"), CERTIFICATE).expect("a writable directory");
    place
}

#[test]
fn postgres_reconnects_with_a_new_token() {
    let runtime = flow::runtime();
    let server = Server::start(Setup {
        settings: vec![("ssl".into(), "on".into())],
        files: vec![("server.crt".into(), CERTIFICATE.into()), ("server.key".into(), KEY.into())],
        ..Setup::default()
    });
    let identity = FakeIdentity::start(&runtime, Some(PASSWORD));
    let place = with_store(
        "postgres",
        &server.url("postgres").replace(&format!(":{PASSWORD}"), "").replace("?sslmode=prefer", ""),
    );
    let host = identity.process(&place, "https://ossrdbms-aad.database.windows.net");

    identity.state.lock().token = None;
    runtime.block_on(async {
        server.client("postgres").await.batch_execute(&format!("ALTER ROLE {USER} PASSWORD '{TOKEN}'")).await.unwrap();
    });
    server.stop_in_order();
    server.start_again();
    send(&host, "second");
    until("the cause is reported", PATIENCE, || {
        let listing = host.api().get("/api/inbox?endpoint=work").unwrap();
        format!("{listing:?}{}", host.log()).contains("Entra ID rejected").then_some(())
    });
    identity.state.lock().token = Some(TOKEN.to_owned());
    host.outcome("second", "completed");
}

#[test]
fn azure_sql_reconnects_with_a_new_token() {
    let runtime = flow::runtime();
    let fake = runtime.block_on(Fake::start_with_tls(CERTIFICATE, KEY));
    // A real token spans several packets.
    let token = TOKEN.repeat(200);
    let identity = FakeIdentity::start(&runtime, Some(&token));
    fake.set_policy(LoginPolicy { token: Some(token), ..LoginPolicy::default() });
    let portal = format!(
        "Server=tcp:127.0.0.1,{};Initial Catalog={};Encrypt=True;TrustServerCertificate=False;\
         Connection Timeout=30;Authentication=\"Active Directory Default\";",
        fake.port(),
        fake.database().name()
    );
    let place = with_store("sqlserver", &portal);
    let host = identity.process(&place, "https://database.windows.net/");

    fake.go_down();
    identity.state.lock().token = Some(TOKEN.to_owned());
    fake.set_policy(LoginPolicy { token: Some(TOKEN.to_owned()), ..LoginPolicy::default() });
    fake.come_up();
    send(&host, "second");
    host.outcome("second", "completed");
}

#[test]
fn cosmos_requests_carry_the_token() {
    let runtime = flow::runtime();
    let account = |method: Method, uri: Uri, headers: HeaderMap| async move {
        match uri.path() {
            _ if headers["authorization"] != format!("type%3Daad%26ver%3D1.0%26sig%3D{TOKEN}") => {
                Err(StatusCode::UNAUTHORIZED)
            }
            "/" => Ok(Json(json!({ "userConsistencyPolicy": { "defaultConsistencyLevel": "Strong" } }))),
            "/dbs/MessageDatabase/colls/inbox" => Ok(Json(json!({ "partitionKey": { "paths": ["/id"] } }))),
            _ if method == Method::POST => Ok(Json(json!({}))),
            _ => Err(StatusCode::NOT_FOUND),
        }
    };
    let place = with_store("cosmos", &serve(&runtime, Router::new().fallback(account)));
    FakeIdentity::start(&runtime, Some(TOKEN)).process(&place, "https://127.0.0.1");
}

#[test]
fn service_bus_links_are_authorised_with_the_token() {
    let runtime = flow::runtime();
    let broker = r#"
        host = { console = "127.0.0.1:0" }
        embedded = { listen = "127.0.0.1:0", administration = "127.0.0.1:0", keys = [{ name = "k", key = "file:key" }] }
        queue = [{ name = "work", requires_session = true }, { name = "work.deferred", requires_session = true }]
    "#;
    let broker = Place::new(broker, &[]);
    fs::write(broker.path().join("key"), TOKEN).unwrap();
    let _running = broker.run();
    let addresses: Value = serde_json::from_slice(&fs::read(broker.path().join(".sprag/host.json")).unwrap()).unwrap();
    let namespace = format!("sb://{}/", addresses["amqp"].as_str().unwrap());
    let port = addresses["administration"].as_str().unwrap().rsplit(':').next().unwrap();
    let client = r#"
        host = { console = "127.0.0.1:0", control_key = "file:key" }
        servicebus.a = { connection = "file:connection", credential = "managed-identity", administration_port = PORT }
        endpoint = [{ name = "work", source = { queue = "work", transport = "a" }, inbox = false, single_host = true }]
        handler.noop.limits.time = "1h"
    "#;
    let client = Place::new(&client.replace("PORT", port), &[("test-noop", "noop")]);
    fs::write(client.path().join("connection"), format!("Endpoint={namespace};UseDevelopmentEmulator=true")).unwrap();
    fs::write(client.path().join("key"), "the key that signs control messages").unwrap();
    // Tokens are opaque to the client, so the fake issues the only kind that this broker can verify.
    let token = runtime.block_on(Credential::Key { name: "k".into(), key: TOKEN.into() }.token(&namespace)).unwrap();
    FakeIdentity::start(&runtime, Some(&token.text)).process(&client, "https://servicebus.azure.net");
}

#[test]
fn unusable_credentials_stop_the_host() {
    let runtime = flow::runtime();
    let identity = FakeIdentity::start(&runtime, None);
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (kind, url, code, expected) in [
        ("postgres", "postgres://app@SERVER/d", 1, "Entra ID rejected"),
        ("sqlserver", "mssql://SERVER/d", 1, "Entra ID rejected"),
        ("cosmos", "AccountEndpoint=http://SERVER/", 1, "Entra ID rejected"),
        ("postgres", "postgres://app@SERVER/d?sslmode=prefer", 78, "requires TLS"),
        ("postgres", "postgres://app:password@SERVER/d", 78, "remove one"),
        ("sqlserver", "mssql://SERVER/d?encrypt=false", 78, "requires Encrypt"),
        ("sqlserver", "mssql://client-id@SERVER/d", 78, "AZURE_CLIENT_ID"),
        ("cosmos", "AccountEndpoint=http://SERVER/;AccountKey=a2V5", 78, "remove one"),
    ] {
        let place = with_store(kind, &url.replace("SERVER", &unused.local_addr().unwrap().to_string()));
        let mut host = identity.spawn(&place);
        assert_eq!(host.wait(PATIENCE).code(), Some(code), "{url}: {}", host.log());
        assert!(host.log().contains(expected), "{url}: {}", host.log());
    }
}

#[test]
fn test_hosts_get_a_loopback_identity_endpoint() {
    let command = Place::new("", &[]).command(&["run"]);
    let script = include_str!("../scripts/identity.sh");
    for (name, value) in LOOPBACK_IDENTITY {
        assert!(command.get_envs().any(|pair| pair == (name.as_ref(), Some(value.as_ref()))), "{name}");
        assert!(script.contains(&format!(" {name}={value}")), "{name}");
    }
}
