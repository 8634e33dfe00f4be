//! The grant `http:*`. Every handler here runs on a [`FakeNetwork`], so no address in this file is contacted.

use std::sync::Arc;

use serde_json::json;
use sprag_http::{
    address::is_public,
    connect::Connector,
    proxy::{Proxy, Settings},
};
use sprag_runtime::Handler;

use crate::{
    fake_network::{CERTIFICATE, FakeNetwork, PROXY},
    http::{Server, certificate},
    restore::{conformance_ignoring, results},
};

/// The first and the last address of each block.
const SPECIAL_IPV4: &str = "
    0.0.0.0 0.255.255.255  10.0.0.0 10.255.255.255  100.64.0.0 100.127.255.255  127.0.0.0 127.255.255.255
    169.254.0.0 169.254.255.255  172.16.0.0 172.31.255.255  192.0.0.0 192.0.0.255  192.0.2.0 192.0.2.255
    192.31.196.0 192.31.196.255  192.52.193.0 192.52.193.255  192.88.99.0 192.88.99.255  192.168.0.0 192.168.255.255
    192.175.48.0 192.175.48.255  198.18.0.0 198.19.255.255  198.51.100.0 198.51.100.255  203.0.113.0 203.0.113.255
    224.0.0.0 255.255.255.255  168.63.129.16 168.63.129.16";

#[test]
fn ipv4_blocks_are_refused_in_each_form_and_their_neighbours_are_public() {
    let check = |bits: u32, expected: bool| {
        let address = std::net::Ipv4Addr::from_bits(bits);
        for prefix in ["", "::ffff:", "64:ff9b::"] {
            assert_eq!(is_public(format!("{prefix}{address}").parse().unwrap()), expected, "{prefix}{address}");
        }
        // IPv4-compatible, translated, local NAT64, Teredo and 6to4 addresses are never public.
        for prefix in ["::", "::ffff:0:", "64:ff9b:1::", "2001::"] {
            assert!(!is_public(format!("{prefix}{address}").parse().unwrap()), "{prefix}{address}");
        }
        assert!(!is_public(format!("2002:{:x}:{:x}::1", bits >> 16, bits & 0xffff).parse().unwrap()));
    };
    let parse = |text: &str| text.parse::<std::net::Ipv4Addr>().unwrap().to_bits();
    for block in Vec::from_iter(SPECIAL_IPV4.split_whitespace().map(parse)).chunks(2) {
        for inside in [block[0], block[0].midpoint(block[1]), block[1]] {
            check(inside, false);
        }
        for neighbour in [block[0].checked_sub(1), block[1].checked_add(1)].into_iter().flatten() {
            check(neighbour, true);
        }
    }
}

#[test]
fn only_global_unicast_ipv6_is_public() {
    let special = ":: ::1 100::1 100:0:0:1::1 1fff:ffff:: 2001:1::1 2001:2::1 2001:1ff:ffff:: 2001:db8:ffff::1
        2620:4f:8000::1 3fff:fff::1 4000:: 5f00::1 fc00:: fd00:ec2::254 fd20:ce::254 fe80::1 fec0::1 ff0e::1";
    let public = "2001:200:: 2001:db7:ffff:: 2001:db9:: 2003:: 2620:4f:7fff:: 2620:4f:8001:: 2c0f::1";
    for (addresses, expected) in [(special, false), (public, true)] {
        for address in addresses.split_whitespace() {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        }
    }
}

struct Fixture {
    handler: Arc<Handler>,
    network: FakeNetwork,
}

impl Fixture {
    async fn new(language: &str, grants: &[&str], proxies: Settings) -> Self {
        let server = Server::start().await;
        let mut grants = Vec::from_iter(grants.iter().map(ToString::to_string));
        grants.push(server.grant("127.0.0.1"));
        let network = FakeNetwork::default();
        network.set_record("hooks.example", &["11.0.0.1"]);
        network.set_record("internal.example", &["10.0.0.7"]);
        let connector = Connector::with_network(&[certificate(CERTIFICATE)], proxies, Arc::new(network.clone()));
        // An ungranted port, and a special address behind a granted name, would otherwise fail the run.
        let handler = conformance_ignoring(language, &grants, &["http:*"]).with_connector(connector.unwrap()).unwrap();
        let fixture = Self { handler, network };
        // If the fake were not in use, the test would end here, having contacted only its own server.
        assert!(fixture.post(&server.url("/text")).await.starts_with("200: connect 127.0.0.1:"));
        assert!(server.got().is_empty());
        fixture
    }

    /// Returns the status or the error, and the network's events.
    async fn post(&self, url: &str) -> String {
        let output = results(&self.handler, json!([{"op": "http", "method": "POST", "url": url, "headers": {}}])).await;
        let outcome = output[0]["error"].as_str().map_or_else(|| output[0]["status"].to_string(), str::to_owned);
        format!("{outcome}: {}", self.network.take_events())
    }
}

#[tokio::test]
async fn no_spelling_of_a_special_address_reaches_the_network() {
    let fixture = Fixture::new("rust", &["http:*:*"], Settings::default()).await;
    let hosts = "127.0.0.1 127.0.0.1. 127.1 2130706433 0x7f000001 0X7F.1 0177.0.0.1 127.000.000.001 0 169.254.169.254
        169.254.43518 100.100.100.200 localhost LOCALHOST. a.localhost [::1] [0:0:0:0:0:0:0:1] [::] [::ffff:10.0.0.7]
        [::FFFF:a9fe:a9fe] [64:ff9b::a00:7] [2002:a00:7::] [fe80::1%25eth0] [fd00:ec2::254] * %31%30.0.0.7 ①⓪.0.0.7
        hooks.example@10.0.0.7 10.0.0.7#@hooks.example";
    for host in hosts.split_whitespace() {
        let outcome = fixture.post(&format!("http://{host}/")).await;
        assert!(outcome == "denied: " || outcome == "invalid: ", "{host}: {outcome}");
    }
    assert_eq!(fixture.post("http://11.0.0.1:8080/").await, "200: connect 11.0.0.1:8080");
    assert_eq!(fixture.post("http://[64:ff9b::b00:1]/").await, "200: connect [64:ff9b::b00:1]:80");
}

#[tokio::test]
async fn a_name_is_resolved_once_and_only_its_public_addresses_are_used() {
    let fixture = Fixture::new("rust", &["http:*"], Settings::default()).await;
    let special = ["127.0.0.1", "10.0.0.7", "169.254.169.254", "::ffff:192.168.0.1", "64:ff9b::a00:7", "fd12::1"];
    fixture.network.set_record("hooks.example", &special);
    assert_eq!(fixture.post("https://hooks.example/").await, "denied: resolve hooks.example");
    fixture.network.set_record("hooks.example", &["10.0.0.7", "11.0.0.1", "::1"]);
    assert_eq!(fixture.post("https://hooks.example/").await, "200: resolve hooks.example, connect 11.0.0.1:443");
    for url in ["http://hooks.example/", "http://hooks.example:443/", "https://hooks.example:8443/"] {
        assert_eq!(fixture.post(url).await, "denied: ", "{url}");
    }
}

#[tokio::test]
async fn named_grants_and_the_public_grant_do_not_widen_each_other() {
    let grants = ["http:*:80", "http:*:81", "http:internal.example:80", "http:10.0.0.7:80"];
    let fixture = Fixture::new("rust", &grants, Settings::default()).await;
    let outcome = fixture.post("http://internal.example/keep").await;
    assert_eq!(outcome, "200: resolve internal.example, connect 10.0.0.7:80");
    assert_eq!(fixture.post("http://10.0.0.7/keep").await, "200: connect 10.0.0.7:80");
    // The pool now has connections to that address.
    fixture.network.set_record("hooks.example", &["10.0.0.7"]);
    assert_eq!(fixture.post("http://hooks.example/").await, "denied: resolve hooks.example");
    assert_eq!(fixture.post("http://internal.example:81/").await, "denied: resolve internal.example");

    let fixture = Fixture::new("rust", &grants, Settings::default()).await;
    fixture.network.set_record("internal.example", &["169.254.169.254"]);
    assert_eq!(fixture.post("http://internal.example/").await, "denied: resolve internal.example");
}

#[tokio::test(start_paused = true)]
async fn a_pooled_connection_keeps_its_address_and_the_next_is_checked_again() {
    let fixture = Fixture::new("rust", &["http:*:80"], Settings::default()).await;
    assert_eq!(fixture.post("http://hooks.example/keep").await, "200: resolve hooks.example, connect 11.0.0.1:80");
    fixture.network.set_record("hooks.example", &["10.0.0.7"]);
    assert_eq!(fixture.post("http://hooks.example/").await, "200: ");
    assert_eq!(fixture.post("http://hooks.example/").await, "denied: resolve hooks.example");
}

#[tokio::test]
async fn a_proxy_gets_the_checked_address_and_tls_verifies_the_name() {
    let fixture = Fixture::new("rust", &["http:*"], Proxy::parse(PROXY).unwrap().into()).await;
    fixture.network.set_record("hooks.example", &["10.0.0.7", "::ffff:11.0.0.1"]);
    fixture.network.set_record("other.example", &["2003::1"]);
    for (host, expected) in [
        ("hooks", "200: resolve hooks.example, connect 10.0.0.1:3128, tunnel 11.0.0.1:443"),
        ("other", "failed: resolve other.example, connect 10.0.0.1:3128, tunnel [2003::1]:443"),
        ("internal", "denied: resolve internal.example"),
        ("unknown", "failed: resolve unknown.example"),
    ] {
        assert_eq!(fixture.post(&format!("https://{host}.example/")).await, expected);
    }

    let fixture = Fixture::new("rust", &["http:*", "http:hooks.example"], Proxy::parse(PROXY).unwrap().into()).await;
    let outcome = fixture.post("https://hooks.example/").await;
    assert_eq!(outcome, "200: resolve hooks.example, connect 10.0.0.1:3128, tunnel hooks.example:443");
}

#[tokio::test]
async fn each_redirect_is_checked() {
    let fixture = Fixture::new("python", &["http:*:80"], Settings::default()).await;
    for (target, expected, events) in [
        ("11.0.0.2", "200", ", connect 11.0.0.2:80"),
        ("internal.example", "DestinationIpProhibited", ", resolve internal.example"),
        ("169.254.169.254", "DestinationIpProhibited", ""),
    ] {
        let code = format!(
            "from urllib.request import urlopen\n\
             try: return urlopen('http://11.0.0.1/redirect/http://{target}/').status\n\
             except Exception as error: return str(error)"
        );
        let outcome = results(&fixture.handler, json!([{"op": "eval", "code": code}])).await.to_string();
        assert!(outcome.contains(expected), "{target}: {outcome}");
        assert_eq!(fixture.network.take_events(), format!("connect 11.0.0.1:80{events}"));
    }
}
