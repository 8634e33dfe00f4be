//! Application tokens and the application listener, on the embedded and the PostgreSQL engine.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"
console_names = ["console.test"]
applications = "127.0.0.1:0"

[embedded]
listen = "off"
administration = "off"

[[topic]]
name = "orders"
subscriptions = [{ name = "billing", requires_session = false }]

[[queue]]
name = "small"
max_size = "1KiB"

[[queue]]
name = "payroll"
requires_session = false

[[queue]]
name = "front"
forward_to = "payroll"

[[endpoint]]
name = "billing"
source = { topic = "orders", subscription = "billing" }
inbox = false
handlers = ["noop"]
queries = ["Status"]

[[endpoint]]
name = "salaries"
source = { queue = "payroll" }
inbox = false
handlers = ["noop"]
queries = ["Status"]

[[schedule]]
name = "leap"
cron = "0 0 29 2 *"
entity = "payroll"
type = "noop"

[handler.noop]
limits.time = "1h"
"#;
const HANDLERS: [(&str, &str); 1] = [("test-noop", "noop")];
/// The routes that an application may use. Any other route of the OpenAPI document must refuse it.
const OPEN_ROUTES: [&str; 5] = [
    "POST /api/send",
    "POST /api/send/{entity}",
    "POST /api/call/{entity}",
    "GET /api/call/{entity}",
    "POST /api/query/{endpoint}",
];
const MESSAGE: &str = r#"{"type": "noop"}"#;

#[derive(Debug)]
struct Response {
    status: u16,
    retry_after: Option<u64>,
    body: String,
}

struct Client {
    url: String,
    token: String,
}

impl Client {
    /// A client of the listener that `key` names in the host's `host.json`.
    fn new(place: &Place, key: &str, token: &str) -> Self {
        let file: Value =
            serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).expect("host.json")).expect("JSON");
        Self { url: file[key].as_str().expect(key).to_owned(), token: token.to_owned() }
    }

    /// `route` is a method and a path.
    fn request(&self, route: &str, body: &str) -> Response {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let request = ureq::http::Request::builder().method(method).uri(format!("{}{path}", self.url));
        let request =
            request.header("authorization", format!("Bearer {}", self.token)).body(body).expect("a valid request");
        let config = ureq::Agent::config_builder().http_status_as_error(false).allow_non_standard_methods(true);
        let agent = ureq::Agent::from(config.timeout_global(Some(PATIENCE)).proxy(None).build());
        let mut response = agent.run(request).expect(route);
        Response {
            status: response.status().as_u16(),
            retry_after: response
                .headers()
                .get("retry-after")
                .map(|it| it.to_str().expect("ASCII").parse().expect("seconds")),
            body: response.body_mut().read_to_string().expect("a text body"),
        }
    }

    #[track_caller]
    fn expect(&self, route: &str, body: &str, status: u16) -> Response {
        let response = self.request(route, body);
        assert_eq!(response.status, status, "{route} {body}: {response:?}");
        response
    }

    /// Repeats a request, without a pause, until it has this status.
    fn repeat_until(&self, route: &str, body: &str, status: u16) -> Response {
        until(&format!("{route} returns {status}"), PATIENCE, || {
            (0..100).map(|_| self.request(route, body)).find(|response| response.status == status)
        })
    }
}

#[track_caller]
fn create_token(place: &Place, arguments: &str) -> String {
    let arguments = Vec::from_iter(["token", "create"].into_iter().chain(arguments.split(' ')));
    place.sprag(&arguments).done().stdout.trim().to_owned()
}

fn check_routes(place: &Place, host: &Host, token: &str) {
    let app = Client::new(place, "address", token);
    let owner = Client::new(place, "applications", &create_token(place, "admin --role owner --rate 1000000"));
    let stranger = Client::new(place, "applications", "");
    let mut closed = vec!["GET /metrics".to_owned()];
    for (path, operations) in host.get("/api/openapi.json")["paths"].as_object().expect("paths") {
        let routes =
            operations.as_object().expect("methods").keys().map(|method| format!("{} {path}", method.to_uppercase()));
        closed.extend(routes.filter(|route| !OPEN_ROUTES.contains(&route.as_str())));
    }
    assert!(closed.contains(&"POST /api/links".to_owned()) && closed.contains(&"GET /api/live".to_owned()));
    // Both listeners serve this route, but not to an application.
    closed.retain(|route| route != "GET /api/services/{handler}");
    assert!(app.expect("GET /api/services/noop", "", 403).body.contains("has the role app"));
    stranger.expect("GET /api/services/noop", "", 401);
    for route in closed.iter().map(|route| route.replace(['{', '}'], "")) {
        assert!(app.expect(&route, "", 403).body.contains("has the role app"), "{route}");
        owner.expect(&route, "", 404);
        stranger.expect(&route, "", 404);
    }
    for route in ["GET /", "GET /app/app.js", "GET /api/openapi.json", "POST /api/session", "GET /api/send"] {
        owner.expect(route, "", 404);
        stranger.expect(route, "", 404);
    }
    owner.expect("POST /api/send/payroll", MESSAGE, 200);
    stranger.expect("POST /api/send/payroll", MESSAGE, 401);
    stranger.expect("GET /healthz", "", 200);
    assert_eq!(stranger.expect("GET /readyz", "", 200).body, r#"{"ready":true}"#);
    Client::new(place, "address", &create_token(place, "viewer --role reader")).expect("POST /api/send", "{}", 403);
}

fn check_scope(place: &Place, host: &Host, app: &Client) {
    app.expect("POST /api/send/orders", r#"{"type": "noop", "id": "allowed", "reply_to": "small"}"#, 200);
    host.outcome("allowed", "completed");
    let [existing, unknown] = ["payroll", "unknown"]
        .map(|entity| app.expect(&format!("POST /api/send/{entity}"), MESSAGE, 403).body.replace(entity, "ENTITY"));
    assert_eq!(existing, unknown);
    for (entity, reason, message, status) in [
        ("payroll", None, json!({}), 403),
        ("orders/billing", None, json!({}), 403),
        ("small", Some("audited"), json!({}), 403),
        ("small", None, json!({ "reply_to": "payroll" }), 403),
        ("small", None, json!({ "reply_to": "sb://small/payroll" }), 403),
        ("small", None, json!({ "id": "leap@2028-02-29T00:00:00Z" }), 403),
        ("small", None, json!({ "headers": { "SpragSchedule": "leap" } }), 403),
        ("small", None, json!({ "headers": { "SpragIngress": "stripe" } }), 403),
        ("small", None, json!({ "headers": { "SpragActionId": 1 } }), 400),
        ("small", None, json!({ "headers": { "MessageType": "RetryRequest" } }), 400),
    ] {
        let messages = json!([{ "type": "noop" }, message]);
        let request = json!({ "entity": entity, "reason": reason, "messages": messages });
        app.expect("POST /api/send", &request.to_string(), status);
        let query = reason.map_or(String::new(), |reason| format!("?reason={reason}"));
        app.expect(&format!("POST /api/send/{}{query}", entity.replace('/', "%2F")), &messages.to_string(), status);
    }
    assert_eq!(host.items("/api/peek?entity=small"), [] as [Value; 0]);

    let operator = Client::new(place, "address", &create_token(place, "on-call --role operator --endpoint billing"));
    assert!(operator.expect("POST /api/send/orders", MESSAGE, 403).body.contains("--role app --entity orders"));

    // A reply must not take a restricted operator's data to another entity.
    let operator = Client::new(place, "address", &create_token(place, "payer --role operator --endpoint salaries"));
    for (address, status) in [("small", 403), ("sb://payroll/small", 403), ("payroll", 200)] {
        let message = json!({ "type": "noop", "reply_to": address });
        operator.expect("POST /api/send/payroll", &message.to_string(), status);
        let time = "2026-01-01T00:00:00Z";
        let event = json!({
            "event_id": "e", "endpoint": "salaries", "event_type": "noop", "outcome": "failed", "enqueued_at": time,
        });
        let file = json!({ "sprag_event": 1, "exported_at": time, "event": event, "message": { "reply_to": address } });
        operator.expect("POST /api/import", &json!({ "file": file }).to_string(), status);
    }
}

fn check_calls_and_queries(place: &Place, host: &Host, app: &Client) {
    app.expect("POST /api/call/orders?type=noop&id=own&timeout=50s", "", 204);
    app.expect("POST /api/call/orders?type=noop&id=leap@1", "", 403);
    app.expect("GET /api/call/orders?id=own&endpoint=billing", "", 204);
    app.expect("POST /api/query/billing?type=Status", "", 204);
    app.expect("POST /api/query/billing?type=Status&headers=%7B%22SpragIngress%22:%22stripe%22%7D", "", 403);
    for route in [
        "POST /api/query/NAME?type=Status",
        "POST /api/call/NAME?type=noop",
        "POST /api/call/orders?type=noop&endpoint=NAME",
        "GET /api/call/NAME?id=foreign",
        "GET /api/call/orders?id=foreign&endpoint=NAME",
    ] {
        let [entity, endpoint, unknown] = ["payroll", "salaries", "unknown"]
            .map(|name| app.expect(&route.replace("NAME", name), "", 403).body.replace(name, "NAME"));
        assert_eq!([&entity, &endpoint], [&unknown; 2]);
    }

    // Forwarding does not give access to the answers of another entity's endpoint.
    host.api().post("/api/call/payroll?type=noop&timeout=50s", "foreign", &json!({})).expect("a response").ok();
    let front = Client::new(place, "applications", &create_token(place, "front --role app --entity front"));
    for route in ["GET /api/call/front?id=foreign", "POST /api/call/front?type=noop&id=foreign"] {
        let refusal = front.expect(route, "", 400).body;
        assert!(!refusal.contains("payroll") && !refusal.contains("salaries"), "{refusal}");
    }
}

fn check_limits(place: &Place, app: &Client) {
    let message = json!({ "type": "noop", "body": "x".repeat(400) });
    assert_eq!(app.repeat_until("POST /api/send/small", &message.to_string(), 507).retry_after, Some(1));
    let request = json!({ "entity": "small", "messages": [message] });
    assert_eq!(app.expect("POST /api/send", &request.to_string(), 507).retry_after, Some(1));

    let slow = Client::new(place, "applications", &create_token(place, "slow --role app --entity orders --rate 1"));
    let limited = slow.repeat_until("POST /api/send/orders", "", 429);
    assert!(limited.retry_after.is_some() && limited.body.contains("more than 1 requests"), "{limited:?}");

    Client::new(place, "applications", "guess").repeat_until("POST /api/send/orders", MESSAGE, 429);
    app.expect("POST /api/send/orders", MESSAGE, 200);
}

/// Returns a token for `orders` and `small`.
fn check_host(place: &Place, host: &Host) -> String {
    let token = create_token(place, "shop --role app --entity small --entity orders");
    let app = Client::new(place, "applications", &token);
    check_routes(place, host, &token);
    check_scope(place, host, &app);
    check_calls_and_queries(place, host, &app);
    check_limits(place, &app);
    let listed = host.items("/api/tokens").into_iter().map(|it| json!([it["name"], it["entities"], it["rate"]]));
    let expected = json!([
        ["shop", ["orders", "small"], null],
        ["admin", [], 1_000_000],
        ["viewer", [], 200],
        ["on-call", [], 200],
        ["payer", [], 200],
        ["front", ["front"], null],
        ["slow", ["orders"], 1],
    ]);
    assert_eq!(Value::from_iter(listed), expected);
    token
}

#[test]
fn applications_reach_only_their_entities_on_the_embedded_engine() {
    let place = Place::new(CONFIG, &HANDLERS);
    let host = place.run();
    let token = check_host(&place, &host);
    for (arguments, error) in [
        ("--role app", "--entity"),
        ("--role app --entity odrers", r#"there is no entity "odrers""#),
        ("--role operator --entity orders", "only the role app"),
        ("--role reader --rate 0", "`rate` must be 1 to"),
    ] {
        let ended = place.sprag(&Vec::from_iter("token create bad".split(' ').chain(arguments.split(' '))));
        assert!(ended.code != Some(0) && ended.stderr.contains(error), "{ended:?}");
    }
    host.kill();

    // The token outlives its queue, and the error must not list the remaining entities.
    fs::write(place.path().join("sprag.toml"), CONFIG.replace("small", "tiny")).unwrap();
    let _host = place.run();
    place.sprag(&["entities", "delete", "small", "--yes"]).done();
    let app = Client::new(&place, "applications", &token);
    let missing = app.expect("POST /api/send/small", MESSAGE, 404).body;
    assert!(missing.contains("small") && !missing.contains("payroll"), "{missing}");
    app.expect("POST /api/send/payroll", MESSAGE, 403);
    let table = place.sprag(&["token", "list"]).done().stdout;
    assert!(["orders, small", "unlimited", "200/s"].iter().all(|text| table.contains(text)), "{table}");
}

#[test]
fn application_tokens_are_shared_and_cached_on_the_postgresql_engine() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let config = CONFIG.replace("[embedded]\nlisten = \"off\"\nadministration = \"off\"", "");
    let config =
        config.replace("[host]", "[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n[host]\nengine = 'db'");
    let places = [(); 2].map(|()| Place::new(&config, &HANDLERS));
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    let hosts = places.each_ref().map(Place::run);
    let token = check_host(&places[0], &hosts[0]);
    let [first, second] = places.each_ref().map(|place| Client::new(place, "applications", &token));
    second.expect("POST /api/send/orders", MESSAGE, 200);

    // A host that queried the tokens for each request would learn of a revocation before the next one.
    let mut created = 0;
    until("a request is authenticated from the host's copy", PATIENCE, || {
        created += 1;
        let token = create_token(&places[0], &format!("brief-{created} --role app --entity orders"));
        let brief = Client::new(&places[1], "applications", &token);
        brief.expect("POST /api/send/payroll", MESSAGE, 403);
        hosts[0].api().delete(&format!("/api/tokens/brief-{created}")).unwrap().ok();
        (brief.request("POST /api/send/payroll", MESSAGE).status == 403).then_some(())
    });

    places[0].sprag(&["token", "revoke", "shop"]).done();
    let is_refused = |client: &Client| [401, 429].contains(&client.request("POST /api/send/payroll", MESSAGE).status);
    assert!(is_refused(&first));
    until("the revocation reaches the other host", PATIENCE, || is_refused(&second).then_some(()));
}

#[test]
fn the_listener_keeps_its_socket_across_a_reload_and_accepts_any_host_name() {
    let config = CONFIG.replace("applications = \"127.0.0.1:0\"", "");
    let place = Place::new(&config, &HANDLERS);
    let mut host = place.spawn_with(&["dev", "."], [("SPRAG_HOST__APPLICATIONS", "127.0.0.1:0")]);
    host.ready();
    let app = Client::new(&place, "applications", &create_token(&place, "shop --role app --entity orders"));
    until("the address is printed", PATIENCE, || host.log().contains(&app.url).then_some(()));
    fs::write(place.path().join("sprag.toml"), format!("{config}\n[[queue]]\nname = \"added\"\n")).unwrap();
    until("the host restarts", PATIENCE, || (host.log().matches(&app.url).count() == 2).then_some(()));

    let mut stream = TcpStream::connect(app.url.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let headers = format!("Authorization: Bearer {}\r\nContent-Length: {}", app.token, MESSAGE.len());
    write!(stream, "POST /api/send/orders HTTP/1.1\r\nHost: any.test\r\n{headers}\r\n\r\n{MESSAGE}").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    assert_eq!(host.stop(), Some(0));
}
