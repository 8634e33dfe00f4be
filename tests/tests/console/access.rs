//! Authentication, roles, endpoint restrictions and sign-in links.

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, until};

use super::{Client, FUTURE, Fixture, Response, message, operations, text};

const ROLES: [&str; 4] = ["reader", "operator", "deployer", "owner"];

/// The roles that an operation's description names. Each of them is sufficient.
fn documented_roles(operation: &Value) -> Vec<&'static str> {
    let all = ROLES.into_iter().chain(["service"]);
    let roles = Vec::from_iter(all.filter(|role| text(&operation["description"]).contains(role)));
    assert!(!roles.is_empty(), "no role is documented: {operation}");
    roles
}

#[test]
fn every_route_requires_a_token_and_its_documented_role() {
    let fixture = Fixture::empty();
    let anonymous = fixture.owner.anonymous();
    let clients = ROLES.map(|role| fixture.owner.create_token(role, role, None));
    let document = anonymous.get("/api/openapi.json").expect(200);
    for (method, path, operation) in operations(&document).filter(|(.., it)| it["security"] != json!([])) {
        let segments: Vec<_> = path.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
        // Requests without a token are rate-limited.
        let request = |client: &Client| {
            let attempt = || Some(client.request(&method, &segments.join("/"), b"")).filter(|it| it.status != 429);
            until("the rate limit admits the request", PATIENCE, attempt)
        };
        request(&anonymous).assert_problem(401, "SPR0210", "Authorization");
        let documented = documented_roles(operation);
        for (role, response) in ROLES.into_iter().zip(clients.iter().map(request)) {
            if role != "owner" && !documented.contains(&role) && !documented.contains(&"reader") {
                response.assert_problem(403, "SPR0219", documented[0]);
                continue;
            }
            let is_routed = response.status != 405 && !text(&response.body["detail"]).contains("no route matches");
            assert!(is_routed && ![401, 403].contains(&response.status), "{response:?}");
        }
    }

    // The document and the checks come from one table, so a wrong role would be in both.
    let with_role = |role: &str| -> Vec<_> {
        let matching = operations(&document).filter(|(.., it)| text(&it["description"]).contains(role));
        matching.map(|(method, path, _)| format!("{method} {path}")).collect()
    };
    let (readers, owners) = (with_role("reader"), with_role("owner"));
    assert_eq!(
        Vec::from_iter(readers.iter().filter(|it| !it.starts_with("GET"))),
        ["POST /api/event-lookups", "POST /api/outcomes", "POST /api/session/end"]
    );
    for route in ["GET /api/events", "GET /api/me", "GET /api/parked/{id}/check"] {
        assert!(readers.iter().any(|it| it == route), "{route}");
    }
    let posts = ["backup", "entities/delete", "inbox/purge", "links", "replay/component", "storage/purge", "tokens"];
    let others = ["GET /api/backup", "GET /api/tokens", "DELETE /api/tokens/{name}"].map(str::to_owned);
    for route in posts.map(|path| format!("POST /api/{path}")).iter().chain(&others) {
        assert!(owners.contains(route), "{route}");
    }

    let mut deployers = with_role("deployer");
    deployers.sort();
    let expected = [
        "GET /api/handlers/{name}/shadow",
        "POST /api/deployments",
        "POST /api/handlers/{name}/promote",
        "POST /api/handlers/{name}/rollback",
    ];
    assert_eq!(deployers, expected);
    assert_eq!(Vec::from_iter(with_role("operator").into_iter().filter(|it| deployers.contains(it))), expected[..1]);
    assert!(readers.iter().any(|it| it == "GET /api/handlers/{name}/history"));

    let [reader, operator, deployer, owner] = &clients;
    fixture.host.send("orders", &[message("e", "s", "Order", "never")]);
    fixture.host.outcome("e", "failed");
    let export = |client: &Client, unmasked: bool| client.post("/api/events/e/export", json!({ "unmasked": unmasked }));
    export(reader, false).assert_problem(403, "SPR0219", "operator");
    export(deployer, false).assert_problem(403, "SPR0219", "operator");
    export(operator, false).expect(200);
    export(operator, true).assert_problem(403, "SPR0219", "owner");
    export(owner, true).expect(200);
}

#[test]
fn wrong_credentials_are_refused_and_rate_limited() {
    let fixture = Fixture::empty();
    let owner = &fixture.owner;
    let basic = owner.headers["authorization"].to_str().unwrap().replace("Bearer", "Basic");
    for authorization in ["", "Bearer wrong", &basic] {
        // `/metrics` needs a token because the host has `console_names`.
        for path in ["/api/events", "/metrics"] {
            let response = owner.with("authorization", authorization).get(path);
            response.assert_problem(401, "SPR0210", "token");
            assert_eq!(response.header("www-authenticate"), "Bearer");
        }
    }
    owner.anonymous().get("/healthz").expect(200);
    assert_eq!(owner.anonymous().get("/readyz").expect(200)["ready"], true);

    let guesser = owner.with_token(&json!("guess"));
    let limited = (0..10_000).map(|_| guesser.get("/api/events")).find(|it| it.status != 401).expect("a rate limit");
    limited.assert_problem(429, "SPR0218", "too many failed authentication attempts");
    assert!(limited.header("retry-after").parse::<u64>().unwrap() >= 1);
    owner.get("/api/events").expect(200);
}

#[test]
fn an_endpoint_token_is_confined_to_its_endpoint() {
    let fixture = Fixture::populated();
    let owner = &fixture.owner;
    let billing = owner.create_token("bob", "owner", Some("billing"));
    let file = |event: &str| owner.post(&format!("/api/events/{event}/export"), json!({})).expect(200);
    let (own_file, other_file) = (file("dead-1"), file("binary"));

    for listing in "events groups sessions sessions/blocked parked scheduled dead-letters inbox outbox audit endpoints"
        .split(' ')
        .map(|listing| format!("/api/{listing}"))
    {
        let (own, others): (Vec<_>, Vec<_>) =
            owner.items(&listing).into_iter().partition(|item| item["endpoint"] == "billing");
        let visible = billing.items(&listing);
        assert!(!others.is_empty() && visible.iter().all(|item| item["endpoint"] == "billing"), "{listing}");
        assert_eq!(visible.len(), own.len(), "{listing}");
    }
    let overview = until("the overview counts billing's two completed events", PATIENCE, || {
        Some(billing.get("/api/overview").expect(200)).filter(|overview| overview["total"]["completed"] == 2)
    });
    assert_eq!(overview["endpoints"].as_array().unwrap().len(), 1, "{overview}");

    // Links between events do not lead to other endpoints.
    let shipping = owner.create_token("sue", "reader", Some("shipping"));
    let consequence = &owner.items("/api/events?endpoint=shipping&session=carl")[0]["event_id"];
    for (client, event, relation) in [
        (&billing, "twice?endpoint=billing", "/elsewhere"),
        (&billing, "publisher", "/history/0/published/0/events"),
        (&shipping, text(consequence), "/cause/events"),
    ] {
        let path = format!("/api/events/{event}");
        let count = |client: &Client| client.get(&path).expect(200).pointer(relation)?.as_array().map(Vec::len);
        assert_eq!((count(owner), count(client)), (Some(1), Some(0)), "{path}: {relation}");
    }

    let document = owner.get("/api/openapi.json").expect(200);
    let filtered = operations(&document).filter_map(|(method, path, operation)| {
        let parameters = operation["parameters"].as_array()?;
        let applies = parameters.iter().any(|it| it["name"] == "endpoint")
            && !parameters.iter().any(|it| it["in"] == "query" && it["required"] == true);
        (method == "GET" && applies).then(|| format!("{}?endpoint=shipping", path.replace(['{', '}'], "")))
    });
    for path in filtered.chain(["/api/tokens", "/api/backup", "/api/peek?entity=parcels"].map(str::to_owned)) {
        billing.get(&path).assert_problem(403, "SPR0219", "billing");
    }
    for (path, body) in [
        ("events/binary/skip", json!({ "reason": "r", "endpoint": "shipping" })),
        ("events/failed/resubmit", json!({ "to": "shipping" })),
        (&format!("groups/{}/resubmit", fixture.group_of("binary")), json!({})),
        ("sessions/dora/skip", json!({ "reason": "r", "endpoint": "shipping" })),
        ("endpoints/shipping/pause", json!({ "reason": "r" })),
        ("send", json!({ "entity": "parcels", "messages": [message("m", "s", "Parcel", "ok")] })),
        ("dead-letters/replay", json!({ "entity": "parcels", "all": true })),
        ("import", json!({ "file": own_file, "to": "shipping" })),
        ("import", json!({ "file": other_file })),
        ("outbox/1/drop", json!({})),
        ("storage/purge", json!({ "endpoint": "shipping" })),
        ("inbox/purge", json!({ "endpoint": "shipping", "before": FUTURE })),
        ("tokens", json!({ "name": "eve", "role": "owner" })),
        ("backup", json!({ "file": fixture.place.path().join("backup.db") })),
    ] {
        billing.post(&format!("/api/{path}"), body).assert_problem(403, "SPR0219", "billing");
    }
    assert_eq!(billing.post("/api/import", json!({ "file": own_file })).expect(200)["endpoint"], "billing");
    // An import by this token leaves no trace in the history of another endpoint's event.
    let history = || owner.get("/api/events/binary").expect(200)["history"].clone();
    let before = history();
    billing.post("/api/import", json!({ "file": other_file, "to": "billing" })).expect(200);
    assert_eq!(history(), before);
    owner.post("/api/import", json!({ "file": other_file, "to": "billing" })).expect(200);
    assert_ne!(history(), before);
}

fn create_ticket(client: &Client) -> String {
    let link = client.post("/api/links", json!({})).expect(200);
    let (address, ticket) = text(&link["url"]).split_once("#ticket=").unwrap();
    assert!(!address.contains('?'), "a query would be logged: {link}");
    ticket.to_owned()
}

#[test]
fn a_sign_in_link_works_once_and_inherits_its_creators_token() {
    let fixture = Fixture::empty();
    let owner = &fixture.owner;
    let sign_in = |ticket: &str| -> Response { owner.anonymous().post("/api/session", json!({ "ticket": ticket })) };
    let ann = owner.create_token("ann", "owner", Some("billing"));
    let ticket = create_ticket(&ann);
    let browser = owner.with_token(&sign_in(&ticket).expect(200)["token"]);
    sign_in(&ticket).expect(401);
    sign_in("guess").expect(401);

    let me = browser.get("/api/me").expect(200);
    assert_eq!([&me["name"], &me["role"], &me["endpoint"]], ["ann", "owner", "billing"]);
    assert!(me["expires_at"].is_string(), "{me}");
    // One entry for creating the link, and one for using it.
    owner.wait_for_items(&format!("/api/audit?by=ann&target={}", me["link"].as_str().unwrap()), 2);
    browser.post("/api/endpoints/billing/pause", json!({ "reason": "r" })).expect(200);
    assert_eq!(owner.items("/api/audit?verb=endpoint-pause")[0]["by"], "ann");
    browser.post("/api/tokens", json!({ "name": "nightly", "role": "owner" })).expect(403);

    let secret = ann.headers["authorization"].to_str().unwrap().trim_start_matches("Bearer ");
    let tokens = owner.items("/api/tokens");
    assert!(secret.len() > 32 && tokens[0]["name"] == "ann" && !tokens[0].to_string().contains(secret), "{tokens:?}");
    let unused = create_ticket(&browser);
    let revoke = || owner.request("DELETE", "/api/tokens/ann", b"");
    assert_eq!(revoke().expect(200), json!({ "count": 1, "made": [], "audit_error": null }));
    revoke().expect(404);
    for response in [ann.get("/api/me"), browser.get("/api/me"), sign_in(&unused)] {
        response.expect(401);
    }
}
