//! The choices and limits of the webhook presets.

use std::time::{SystemTime, UNIX_EPOCH};

use ring::hmac;
use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place};

use super::{HOST, assert_invalid, on_each_engine, write};

const SECRET: &str = "whsec_example";

fn sign(content: &str) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), content.as_bytes());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the response to an accepted request.
fn post(host: &Host, ingress: &str, headers: &[(&str, &str)], body: &str) -> Value {
    let agent = ureq::Agent::config_builder().timeout_global(Some(PATIENCE)).proxy(None).build().new_agent();
    let request = agent.post(format!("{}/ingress/{ingress}", host.address()));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    request.send(body).expect("it is accepted").body_mut().read_json().expect("a JSON response")
}

#[test]
fn a_stripe_ingress_must_state_which_events_it_takes() {
    let ingress = |name: &str, livemode: &str| {
        format!("[[ingress]]\nname = '{name}'\nentity = 'pay'\nverify = 'stripe'\nsecret = 'file:secret'\n{livemode}\n")
    };
    let endpoint = format!("{HOST}endpoint = [{{ name = 'pay' }}]\n");
    let place = Place::new(&(endpoint.clone() + &ingress("stripe", "")), &[("test-noop", "noop")]);
    write(&place, "secret", SECRET);
    for command in ["check", "run"] {
        assert_invalid(&place.sprag(&[command]), "needs `livemode`");
    }

    let cases = [("live", "true", [true, false]), ("test", "false", [false, true]), ("both", "'both'", [true, true])];
    let ingresses = cases.map(|(name, value, _)| ingress(name, &format!("livemode = {value}")));
    write(&place, "sprag.toml", &(endpoint + &ingresses.concat()));
    // An inbox that is shorter than Stripe's 30 days would get a warning.
    assert_eq!(place.sprag(&["check"]).done().stderr, "");
    let host = place.run();
    for (name, _, expected) in cases {
        let is_stored = [true, false].map(|is_live| {
            let object = json!({ "object": { "customer": "cus_7" } });
            let body = json!({ "id": format!("evt_{is_live}"), "type": "paid", "livemode": is_live, "data": object });
            let time = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs();
            let signature = format!("t={time},v1={}", sign(&format!("{time}.{body}")));
            post(&host, name, &[("stripe-signature", &signature)], &body.to_string())["status"] == "accepted"
        });
        assert_eq!(is_stored, expected, "{name}");
    }
}

#[test]
fn githubs_largest_event_passes_every_entity_on_its_route() {
    const LARGEST: usize = 25_000_000;
    let config = "
        queue = [{ name = 'front', forward_to = 'all' }]
        topic = [{ name = 'all', subscriptions = [{ name = 'builds', forward_to = 'builds' }] }]
        endpoint = [{ name = 'builds' }]
        handler.noop.limits.time = '1h'
        ingress = [{ name = 'github', entity = 'front', verify = 'github', secret = 'file:secret' }]";
    let (start, end) = (r#"{"repository": {"id": 7}, "text": ""#, r#""}"#);
    let body = format!("{start}{}{end}", "x".repeat(LARGEST - start.len() - end.len()));
    let signature = format!("sha256={}", sign(&body));
    on_each_engine(config, &[("test-noop", "noop")], |place| {
        write(place, "secret", SECRET);
        assert_eq!(place.sprag(&["check"]).done().stderr, "");
        let host = place.run();
        let headers = [("x-github-event", "push"), ("x-github-delivery", "1"), ("x-hub-signature-256", &signature)];
        post(&host, "github", &headers, &body);
        host.outcome("github:1", "completed");
    });
}
