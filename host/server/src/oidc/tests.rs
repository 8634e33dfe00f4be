//! A fake issuer: its keys are made here, and it serves them over HTTP. `tests/oidc/run` has a real one.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use parking_lot::Mutex;
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use serde_json::json;

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000);

struct Key {
    id: String,
    pair: EcdsaKeyPair,
}

impl Key {
    fn new(id: &str) -> Self {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document.as_ref(), &random);
        Self { id: id.to_owned(), pair: pair.expect("a key") }
    }

    fn public(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        json!({ "kty": "EC", "crv": "P-256", "use": "sig", "kid": self.id, "x": BASE64.encode(&point[1..33]), "y": BASE64.encode(&point[33..]) })
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_as(&json!({ "alg": "ES256", "kid": self.id }), claims)
    }

    fn sign_as(&self, header: &Value, claims: &Value) -> String {
        let message = message(header, claims);
        let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes()).expect("signed");
        format!("{message}.{}", BASE64.encode(signature))
    }
}

fn message(header: &Value, claims: &Value) -> String {
    format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()))
}

#[derive(Default)]
struct Served {
    documents: BTreeMap<String, Value>,
    asked: usize,
}

struct FakeIssuer {
    url: String,
    served: Arc<Mutex<Served>>,
}

impl FakeIssuer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let served = Arc::new(Mutex::new(Served::default()));
        let serving = Arc::clone(&served);
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut connection = connection.expect("a connection");
                let mut lines = BufReader::new(&connection).lines().map_while(Result::ok);
                let first = lines.next().unwrap_or_default();
                lines.take_while(|line| !line.is_empty()).for_each(drop);
                let answer = {
                    let mut serving = serving.lock();
                    serving.asked += 1;
                    serving.documents.get(first.split(' ').nth(1).unwrap_or_default()).cloned()
                };
                let (status, body) = answer.map_or(("404 Not Found", String::new()), |it| ("200 OK", it.to_string()));
                let length = body.len();
                let _ = write!(
                    connection,
                    "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
                );
            }
        });
        let issuer = Self { url, served };
        let discovery = json!({ "issuer": issuer.url, "jwks_uri": format!("{}/keys", issuer.url) });
        issuer.serve("/.well-known/openid-configuration", discovery);
        issuer
    }

    fn serve(&self, path: &str, document: Value) {
        self.served.lock().documents.insert(path.to_owned(), document);
    }

    fn has(&self, keys: &[&Key]) {
        self.serve("/keys", json!({ "keys": keys.iter().map(|key| key.public()).collect::<Vec<_>>() }));
    }

    fn asked(&self) -> usize {
        self.served.lock().asked
    }

    fn settings(&self) -> Settings {
        Settings {
            issuer: self.url.clone(),
            audience: vec!["sprag".to_owned()],
            name_claim: "sub".to_owned(),
            role_claim: "realm_access.roles".to_owned(),
            roles: vec![
                (Role::Reader, vec!["staff".to_owned()]),
                (Role::Operator, vec!["ops".to_owned(), "night-shift".to_owned()]),
                (Role::Owner, vec!["admin".to_owned()]),
                (Role::Deployer, vec!["ci".to_owned()]),
            ],
            applications: Vec::new(),
            endpoint_claim: None,
            clock_skew: Duration::from_secs(60),
            authorities: Vec::new(),
        }
    }

    fn provider(&self) -> Provider {
        Provider::new(self.settings()).expect("right settings")
    }

    fn claims(&self) -> Value {
        let now = NOW.0 / 1_000;
        json!({ "iss": self.url, "aud": ["other", "sprag"], "sub": "ann", "exp": now + 300, "realm_access": { "roles": ["staff", "ops"] } })
    }
}

/// The claims with one of them changed; null takes it out.
fn with(claims: &Value, name: &str, value: Value) -> Value {
    let mut changed = claims.clone();
    let object = changed.as_object_mut().expect("an object");
    object.remove(name);
    if !value.is_null() {
        object.insert(name.to_owned(), value);
    }
    changed
}

#[tokio::test]
async fn the_highest_of_the_roles_counts() {
    let (issuer, key) = (FakeIssuer::start(), Key::new("one"));
    issuer.has(&[&key]);
    let provider = issuer.provider();
    let access = provider.whose(&key.sign(&issuer.claims()), NOW).await.expect("it is right");
    assert_eq!((access.name.as_str(), access.role, &access.endpoint), ("oidc:ann", Role::Operator, &None));
    assert!(!access.is_host_token());
    let end = NOW.after(Duration::from_secs(300) + issuer.settings().clock_skew);
    assert_eq!(access.expires_at, Some(end.into()), "what is made with it ends no later");
    for (roles, role) in [
        (json!(["admin", "staff"]), Some(Role::Owner)),
        (json!("staff"), Some(Role::Reader)),
        (json!("openid night-shift"), Some(Role::Operator)),
        (json!(["guests", 3]), None),
        (json!({ "admin": true }), None),
        (json!([]), None),
    ] {
        let claims = with(&issuer.claims(), "realm_access", json!({ "roles": roles }));
        match (provider.whose(&key.sign(&claims), NOW).await, role) {
            (Ok(access), Some(role)) => assert_eq!(access.role, role, "{roles}"),
            (Err(Refused::Role(text)), None) => assert!(text.contains("realm_access.roles"), "{text}"),
            (other, _) => panic!("{roles}: {other:?}"),
        }
    }
    assert_eq!(issuer.asked(), 2, "discovery and keys, once for all of them");
}

#[tokio::test]
async fn operator_and_deployer_roles_add_up() {
    let (issuer, key) = (FakeIssuer::start(), Key::new("one"));
    issuer.has(&[&key]);
    let provider = Provider::new(issuer.settings()).expect("valid settings");
    for (roles, expected) in [
        ("ops", [true, false, false]),
        ("ci staff", [false, true, false]),
        ("ci ops", [true, true, false]),
        ("admin", [true, true, true]),
    ] {
        let claims = with(&issuer.claims(), "realm_access", json!({ "roles": roles }));
        let access = provider.whose(&key.sign(&claims), NOW).await.expect(roles);
        let granted = [Role::Operator, Role::Deployer, Role::Owner].map(|role| access.require_role(role).is_ok());
        assert_eq!(granted, expected, "{roles}");
    }
}

#[tokio::test]
async fn the_app_role_applies_to_tokens_without_another_role() {
    let (issuer, key) = (FakeIssuer::start(), Key::new("one"));
    issuer.has(&[&key]);
    let applications = [("shop", "orders", 0), ("till", "payments", 50)].map(|(value, entity, rate)| Application {
        values: vec![value.to_owned()],
        entities: vec![entity.into()],
        rate: NonZeroU32::new(rate),
    });
    let endpoint_claim = Some("endpoint".to_owned());
    let provider = Provider::new(Settings { applications: applications.into(), endpoint_claim, ..issuer.settings() });
    let provider = provider.expect("valid settings");
    for (roles, endpoint, role, entities, rate) in [
        ("shop", Value::Null, Role::App, vec!["orders"], 0),
        ("shop till", Value::Null, Role::App, vec!["orders", "payments"], 50),
        ("till staff", json!("*"), Role::Reader, vec![], 200),
    ] {
        let claims = with(&with(&issuer.claims(), "realm_access", json!({ "roles": roles })), "endpoint", endpoint);
        let access = provider.whose(&key.sign(&claims), NOW).await.expect(roles);
        let granted = Vec::from_iter(access.entities.iter().map(EntityName::as_str));
        assert_eq!((access.role, granted, access.rate), (role, entities, NonZeroU32::new(rate)), "{roles}");
    }
}

#[tokio::test]
async fn whatever_is_not_right_is_refused() {
    let (issuer, key, stranger) = (FakeIssuer::start(), Key::new("one"), Key::new("one"));
    issuer.has(&[&key]);
    let provider = issuer.provider();
    let claims = issuer.claims();
    let now = NOW.0 / 1_000;
    let right = key.sign(&claims);
    // Everybody has the public key: a token that is "signed" with it proves nothing.
    let confused = {
        let message = message(&json!({ "alg": "HS256", "kid": "one" }), &claims);
        let secret = hmac::Key::new(hmac::HMAC_SHA256, key.pair.public_key().as_ref());
        format!("{message}.{}", BASE64.encode(hmac::sign(&secret, message.as_bytes())))
    };
    let unsigned = message(&json!({ "alg": "none" }), &claims);
    let tampered = {
        let signature = right.rsplit('.').next().expect("three parts");
        let claims = with(&claims, "realm_access", json!({ "roles": ["admin"] }));
        format!("{}.{signature}", message(&json!({ "alg": "ES256", "kid": "one" }), &claims))
    };
    for (what, token, expected) in [
        ("none", format!("{unsigned}."), "not a signed JWT"),
        (
            "none, with another's signature",
            format!("{unsigned}.{}", right.rsplit('.').next().expect("three parts")),
            "not a signed JWT",
        ),
        ("the public key as a secret", confused, "not a signed JWT"),
        ("another algorithm", key.sign_as(&json!({ "alg": "ES384", "kid": "one" }), &claims), "for ES384"),
        ("tampered with", tampered, "invalid signature"),
        ("a stranger's key", stranger.sign(&claims), "invalid signature"),
        (
            "its own key",
            stranger.sign_as(&json!({ "alg": "ES256", "kid": "two", "jwk": stranger.public() }), &claims),
            "has no key \"two\"",
        ),
        (
            "an extension that must be understood",
            key.sign_as(&json!({ "alg": "ES256", "kid": "one", "crit": ["x"], "x": 1 }), &claims),
            "not a signed JWT",
        ),
        ("expired", key.sign(&with(&claims, "exp", json!(now - 61))), "has expired"),
        ("without an end", key.sign(&with(&claims, "exp", Value::Null)), "no valid `exp`"),
        ("an end that is no time", key.sign(&with(&claims, "exp", json!("2099"))), "no valid `exp`"),
        ("not yet", key.sign(&with(&claims, "nbf", json!(now + 120))), "not valid yet"),
        ("a beginning that is no time", key.sign(&with(&claims, "nbf", json!("now"))), "no valid `nbf`"),
        ("another audience", key.sign(&with(&claims, "aud", json!("shop"))), "another audience"),
        ("no audience", key.sign(&with(&claims, "aud", Value::Null)), "no valid `aud`"),
        ("another issuer", key.sign(&with(&claims, "iss", json!("https://evil.example"))), "another issuer"),
        (
            "an issuer with a slash more",
            key.sign(&with(&claims, "iss", json!(format!("{}/", issuer.url)))),
            "another issuer",
        ),
        ("no issuer", key.sign(&with(&claims, "iss", Value::Null)), "no valid `iss`"),
        ("too long", format!("{right}{}", "A".repeat(LONGEST)), "exceeds 16 KiB"),
        ("no token", "a.b.c".to_owned(), "not a signed JWT"),
    ] {
        match provider.whose(&token, NOW).await {
            Err(Refused::Token(text)) => assert!(text.contains(expected), "{what}: {text}"),
            other => panic!("{what}: {other:?}"),
        }
    }
    for name in [json!(null), json!(""), json!("Ann Smith"), json!(7), json!("a\nb"), json!("x".repeat(257))] {
        let refused = provider.whose(&key.sign(&with(&claims, "sub", name.clone())), NOW).await;
        assert!(matches!(refused, Err(Refused::Role(text)) if text.contains("`sub`")), "{name}");
    }
    assert!(provider.whose(&right, NOW).await.is_ok(), "and the right one is right still");
    let within = with(&with(&claims, "exp", json!(now - 30)), "nbf", json!(now + 30));
    assert!(provider.whose(&key.sign(&within), NOW).await.is_ok(), "clocks may differ a little");
}

/// A key that is not known makes the issuer be asked, but never more often than every half minute, whoever comes with whatever names.
#[tokio::test(start_paused = true)]
async fn keys_change_and_the_issuer_is_not_flooded() {
    let (issuer, old, new) = (FakeIssuer::start(), Key::new("old"), Key::new("new"));
    issuer.has(&[&old]);
    let provider = issuer.provider();
    let (by_old, by_new) = (old.sign(&issuer.claims()), new.sign(&issuer.claims()));
    assert!(provider.whose(&by_old, NOW).await.is_ok());
    issuer.has(&[&new]);
    for _ in 0..50 {
        assert!(matches!(provider.whose(&by_new, NOW).await, Err(Refused::Token(_))));
    }
    assert_eq!(issuer.asked(), 2);
    tokio::time::advance(Duration::from_secs(31)).await;
    assert!(provider.whose(&by_new, NOW).await.is_ok(), "the new key is found by itself");
    assert_eq!(issuer.asked(), 4);
    assert!(matches!(provider.whose(&by_old, NOW).await, Err(Refused::Token(_))), "and the old one is taken back");
    // An issuer that is down keeps nobody out whose key is known, for a day.
    issuer.served.lock().documents.clear();
    tokio::time::advance(Duration::from_secs(3_600)).await;
    assert!(provider.whose(&by_new, NOW).await.is_ok());
    tokio::time::advance(Duration::from_secs(24 * 3_600)).await;
    match provider.whose(&by_new, NOW).await {
        Err(Refused::Unavailable(text)) => assert!(text.contains("404"), "{text}"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn an_issuer_that_is_another_is_not_believed() {
    let (issuer, key) = (FakeIssuer::start(), Key::new("one"));
    issuer.has(&[&key]);
    issuer.serve(
        "/.well-known/openid-configuration",
        json!({ "issuer": "https://other.example", "jwks_uri": format!("{}/keys", issuer.url) }),
    );
    let error = issuer.provider().look().await.expect_err("another's").to_string();
    assert!(error.contains("https://other.example"), "{error}");
    let refused = issuer.provider().whose(&key.sign(&issuer.claims()), NOW).await;
    assert!(matches!(refused, Err(Refused::Unavailable(_))), "{refused:?}");
}

#[tokio::test]
async fn a_claim_can_name_the_only_endpoint() {
    let (issuer, key) = (FakeIssuer::start(), Key::new("one"));
    issuer.has(&[&key]);
    let of = "https://sprag.example/endpoint";
    let settings = Settings { endpoint_claim: Some(of.to_owned()), ..issuer.settings() };
    let provider = Provider::new(settings).expect("right settings");
    for (claim, endpoint) in [
        (json!("billing"), Some(Some("billing"))),
        (json!(["billing"]), Some(Some("billing"))),
        (json!("*"), Some(None)),
        (json!(["billing", "shipping"]), None),
        (json!(""), None),
        (json!(null), None),
    ] {
        let answer = provider.whose(&key.sign(&with(&issuer.claims(), of, claim.clone())), NOW).await;
        match (answer, endpoint) {
            (Ok(access), Some(endpoint)) => {
                assert_eq!(access.endpoint.as_ref().map(EndpointName::as_str), endpoint, "{claim}")
            }
            (Err(Refused::Role(text)), None) => assert!(text.contains(of), "{text}"),
            (other, _) => panic!("{claim}: {other:?}"),
        }
    }
}
