//! The deployment routes: access, the framing of uploads, and their limits.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use serde_json::json;
use sprag_tests::host::{PATIENCE, guest};

use super::{Client, Fixture, text};

const MIB: usize = 1 << 20;

/// Sends a deployment with its own framing headers, and returns the raw response.
fn post_raw(client: &Client, query: &str, headers: &str, body: &str) -> String {
    let address = client.address.trim_start_matches("http://");
    let token = client.headers["authorization"].to_str().unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("Host: {address}\r\nAuthorization: {token}\r\nConnection: close\r\n{headers}");
    stream.write_all(format!("POST /api/deployments?{query} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn a_malformed_deployment_is_refused_with_its_cause() {
    let fixture = Fixture::empty();
    let deployer = fixture.owner.create_token("ci", "deployer", None);
    let long = format!("handlers={}", "a".repeat(251));
    for (query, cause) in [
        ("", "missing field `handlers`"),
        ("handlers=", "invalid handler name"),
        ("handlers=a,&sizes=2,2", "invalid handler name"),
        ("handlers=..%2Fa", "invalid handler name"),
        ("handlers=a%2Fb", "invalid handler name"),
        ("handlers=a%00", "invalid handler name"),
        (&long, "invalid handler name"),
        ("handlers=a,a&sizes=2,2", "names \"a\" twice"),
        ("handlers=a&handlers=b", "duplicate field"),
        ("handlers=a,b", "one number for each name"),
        ("handlers=a&sizes=2,2", "one number for each name"),
        ("handlers=a&sizes=-4", "not a byte count"),
        ("handlers=a,b&sizes=2,1", "adds up to 3 bytes, but the body has 4"),
        ("handlers=a,b&sizes=2,3", "adds up to 5 bytes, but the body has 4"),
        ("handlers=a&canary=0", "not a percentage"),
        ("handlers=a&canary=NaN", "not a percentage"),
        ("handlers=a&force=yes", "force: "),
        ("handlers=a&forse=true", "unknown field `forse`"),
    ] {
        deployer.request("POST", &format!("/api/deployments?{query}"), b"text").assert_problem(400, "SPR0213", cause);
    }
    for query in ["shadow=true&canary=10", "sample=2.5", "force=true"] {
        let response = deployer.request("POST", &format!("/api/deployments?handlers=probe&{query}"), b"text");
        response.assert_problem(400, "SPR0204", "");
    }

    // A client that waits for `100 Continue` is refused without sending anything.
    for (query, length, cause) in [
        ("handlers=a".to_owned(), 256 * MIB + 1, "the limit is 256 MiB"),
        (format!("handlers=a,b&sizes=1,{}", usize::MAX), 4, "the limit is 256 MiB"),
        (format!("handlers=a,b,c&sizes=1,{0},{0}", 256 * MIB), 512 * MIB + 1, "at most 512 MiB"),
    ] {
        let response = post_raw(&deployer, &query, &format!("Expect: 100-continue\r\nContent-Length: {length}"), "");
        assert!(response.starts_with("HTTP/1.1 413") && response.contains(cause), "{query}: {response}");
    }
    for (sizes, status, cause) in [("2,3", "400", "the body has 4"), ("2,1", "413", "limit of 3 bytes")] {
        let query = format!("handlers=a,b&sizes={sizes}");
        let response = post_raw(&deployer, &query, "Transfer-Encoding: chunked", "4\r\ntext\r\n0\r\n\r\n");
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(cause), "{response}");
    }

    // An idempotency key does not bring back the general limit, and a refusal reaches a client that is still sending.
    let large = vec![0; 33 * MIB];
    let upload = |client: &Client| client.request("POST", "/api/deployments?handlers=a&sizes=1", &large);
    upload(&deployer.with("idempotency-key", "k")).assert_problem(400, "SPR0213", "adds up to 1 bytes");
    upload(&deployer).assert_problem(400, "SPR0213", "adds up to 1 bytes");
    let operator = fixture.owner.create_token("ann", "operator", None);
    upload(&operator.with("idempotency-key", "k")).assert_problem(403, "SPR0219", "deployer");
    assert!(fixture.owner.items("/api/audit?verb=deploy").is_empty());
}

#[test]
fn a_deployer_uploads_several_components_once() {
    let fixture = Fixture::empty();
    let token = fixture.place.sprag(&["token", "create", "ci", "--role", "deployer", "--json"]).done().json();
    let deployer = fixture.owner.with_token(&token["token"]);
    assert_eq!(deployer.get("/api/me").expect(200)["role"], "deployer");
    // An empty custom section named `v` gives a component another digest.
    let read = |name| [fs::read(guest(name)).unwrap(), vec![0, 2, 1, b'v']].concat();
    let (probe, ledger) = (read("test-probe"), read("test-ledger"));
    let sizes = [probe.len(), ledger.len()];
    let path = format!("/api/deployments?handlers=probe,ledger&sizes={},{}&label=a%26b&reason=r", sizes[0], sizes[1]);
    let body = [probe, ledger].concat();
    let deploy = || deployer.with("idempotency-key", "release").request("POST", &path, &body).expect(200);
    assert_eq!(deploy(), deploy());
    for (name, size) in ["probe", "ledger"].into_iter().zip(sizes) {
        let newest = &deployer.get(&format!("/api/handlers/{name}/history")).expect(200)["versions"][0];
        let found = json!([newest["size"], newest["label"], newest["by"], newest["state"]]);
        assert_eq!(found, json!([size, "a&b", "ci", "live"]), "{name}");
    }
    let audit = fixture.owner.items("/api/audit?verb=deploy");
    assert!(!audit.is_empty() && audit.iter().all(|it| it["by"] == "ci" && text(&it["reason"]).contains('r')));
}

#[test]
fn a_token_for_one_endpoint_cannot_reach_versions() {
    let fixture = Fixture::empty();
    let billing = fixture.owner.create_token("bob", "owner", Some("billing"));
    for (method, path) in [
        ("POST", "deployments?handlers=probe"),
        ("POST", "handlers/probe/rollback"),
        ("POST", "handlers/probe/promote"),
        ("GET", "handlers/probe/history"),
        ("GET", "handlers/probe/shadow"),
    ] {
        billing.request(method, &format!("/api/{path}"), b"").assert_problem(403, "SPR0219", "billing");
    }
    let restricted = json!({ "name": "ci", "role": "deployer", "endpoint": "billing" });
    fixture.owner.post("/api/tokens", restricted).assert_problem(400, "SPR0213", "cannot be restricted");
}
