use std::{num::NonZeroU32, os::unix::fs::PermissionsExt as _, path::PathBuf, time::Duration};

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use sprag_api::time::Time;
use sprag_core::{ids::EndpointName, time::Timestamp};

use super::{Grant, TokenError, Tokens, credentials::Credentials, upgrade};
use crate::access::{Access, Origin, Role};

fn grant(role: Role, endpoint: Option<EndpointName>) -> Grant {
    Grant { role, endpoint, entities: Vec::new(), handler: None, rate: None }
}

fn tokens(file: Option<PathBuf>) -> Tokens {
    Tokens::open("own", "root", file).expect("a file that can be read")
}

#[test]
fn only_the_exact_host_token_is_accepted() {
    let tokens = tokens(None);
    assert_eq!(
        tokens.authenticate("own").map(|access| (access.role, access.is_host_token())),
        Some((Role::Owner, true))
    );
    for other in ["", "ow", "own ", "Own"] {
        assert_eq!(tokens.authenticate(other), None, "{other:?}");
    }
}

#[test]
fn tokens_outlive_the_process_and_only_their_hashes_are_kept() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("data/tokens.json");
    let first = tokens(Some(path.clone()));
    let (token, line) =
        first.create("ann", grant(Role::Operator, Some("billing".into())), None, "root").expect("a new token");
    let text = std::fs::read_to_string(&path).expect("written");
    assert!(!text.contains(&token) && !text.contains(token.trim_start_matches("sprag-")), "{text}");
    assert_eq!(std::fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
    let second = tokens(Some(path.clone()));
    let access = second.authenticate(&token).expect("known");
    assert_eq!((access.name.as_str(), access.role, access.is_host_token()), ("ann", Role::Operator, false));
    assert_eq!(second.list(), [line]);
    assert_eq!(second.revoke("ann").expect("written"), Some(Vec::new()));
    assert_eq!(second.revoke("ann").expect("nothing to write"), None);
    assert_eq!(second.authenticate(&token), None);
    assert_eq!(tokens(Some(path)).list(), []);
}

#[test]
fn roles_entities_and_rates_are_stored() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("tokens.json");
    let first = tokens(Some(path.clone()));
    let app = Grant { entities: vec!["orders".into()], ..grant(Role::App, None) };
    let (secret, _) = first.create("shop", app, None, "root").unwrap();
    first.create("ci", Grant { rate: NonZeroU32::new(5), ..grant(Role::Owner, None) }, None, "root").unwrap();
    let (deployer, _) = first.create("release", grant(Role::Deployer, None), None, "root").unwrap();
    let second = tokens(Some(path));
    assert_eq!(second.list(), first.list());
    assert_eq!(second.authenticate(&deployer).map(|access| access.role), Some(Role::Deployer));
    assert_eq!(second.authenticate(&secret).map(|access| (access.role, access.rate)), Some((Role::App, None)));
}

#[test]
fn a_file_of_release_0_6_0_is_refused_until_it_is_converted() {
    let old = |hashed: &str, role: &str, endpoint: Option<&str>, created_by: &str| {
        serde_json::json!({
            "sha256": HEXLOWER.encode(&Sha256::digest(hashed)), "name": hashed.trim_start_matches('\0'), "role": role,
            "endpoint": endpoint, "created_at": Time(Timestamp(0)), "created_by": created_by, "expires_at": null,
        })
    };
    let app = r#"root sprag-extension={"entities":["orders"],"rate":null}"#;
    let stored = [
        old("\0sprag-app-1", "reader", Some("(application token)"), app),
        old("sprag-2", "reader", None, r#"root sprag-role=deployer sprag-extension={"entities":[],"rate":5}"#),
        old("sprag-3", "operator", Some("billing"), "root"),
    ];
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("tokens.json");
    std::fs::write(&path, serde_json::to_vec(&stored).unwrap()).unwrap();
    let refusal = Tokens::open("own", "root", Some(path.clone())).err().unwrap().to_string();
    assert!(refusal.contains("sprag upgrade"), "{refusal}");

    for _ in 0..2 {
        upgrade::convert_file(&path).unwrap();
        let tokens = tokens(Some(path.clone()));
        let found = ["sprag-app-1", "sprag-2", "sprag-3"].map(|secret| {
            let Access { role, endpoint, entities, rate, .. } = tokens.authenticate(secret).unwrap();
            (role, endpoint, entities, rate)
        });
        let expected = [
            (Role::App, None, vec!["orders".into()], None),
            (Role::Deployer, None, vec![], NonZeroU32::new(5)),
            (Role::Operator, Some("billing".into()), vec![], Role::Operator.default_rate()),
        ];
        assert_eq!(found, expected);
        assert!(tokens.list().iter().all(|line| line.created_by == "root"));
    }
}

#[test]
fn names_are_unique_and_plain() {
    let tokens = tokens(None);
    tokens.create("ann", grant(Role::Reader, None), None, "root").expect("a new token");
    assert!(matches!(tokens.create("ann", grant(Role::Owner, None), None, "root"), Err(TokenError::Exists(_))));
    for name in ["", "a b", "a\n", "é", &"a".repeat(65)] {
        assert!(
            matches!(tokens.create(name, grant(Role::Reader, None), None, "root"), Err(TokenError::Name(_))),
            "{name:?}"
        );
    }
}

#[test]
fn a_token_expires() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("tokens.json");
    let (token, _) = tokens(Some(path.clone()))
        .create("ann", grant(Role::Reader, None), Some(Duration::from_secs(60)), "root")
        .expect("a new token");
    assert!(tokens(Some(path.clone())).authenticate(&token).is_some());
    let _much_later = sprag_clock::VirtualClock::stopped(Timestamp(i64::MAX), 0).inject();
    assert_eq!(tokens(Some(path)).authenticate(&token), None);
}

#[test]
fn a_link_works_once() {
    let tokens = tokens(None);
    let (ticket, link) = tokens.ticket(&tokens.host_access());
    assert_eq!(tokens.exchange("another"), None);
    let (token, access) = tokens.exchange(&ticket).expect("the first time");
    assert_eq!(tokens.exchange(&ticket), None, "the second time");
    assert_eq!((access.name.as_str(), access.role, access.link.as_ref()), ("root", Role::Owner, Some(&link)));
    assert!(!access.is_host_token(), "a browser session is rate limited");
    assert_eq!(tokens.authenticate(&token), Some(access));
    assert_eq!(tokens.list(), [], "a browser session is not listed");
    assert_eq!(tokens.authenticate(&ticket), None, "a ticket is no token");
    assert!(!ticket.contains(&link), "the link's name is no part of its secret");
}

/// Otherwise an owner whose token is revoked could continue as the host itself.
#[test]
fn a_browser_session_has_its_creators_access_and_ends_with_their_token() {
    let tokens = tokens(None);
    let (ann, _) = tokens.create("ann", grant(Role::Owner, Some("billing".into())), None, "root").expect("a new token");
    let ann = tokens.authenticate(&ann).expect("known");
    let browser = |creator: &Access| tokens.exchange(&tokens.ticket(creator).0).expect("a link that was not used");
    let (first, access) = browser(&ann);
    assert_eq!((access.name.as_str(), access.role, &access.endpoint), ("ann", Role::Owner, &ann.endpoint));
    let (second, _) = browser(&access);
    let (unused, _) = tokens.ticket(&access);
    assert!(tokens.authenticate(&first).is_some() && tokens.authenticate(&second).is_some());
    assert!(tokens.revoke("ann").expect("in memory").is_some());
    // A new token with the same name does not revive them.
    tokens.create("ann", grant(Role::Owner, None), None, "root").expect("a new token");
    assert_eq!((tokens.authenticate(&first), tokens.authenticate(&second)), (None, None));
    assert_eq!(tokens.exchange(&unused), None, "an unused link ends too");
}

#[test]
fn a_browser_session_expires_no_later_than_its_creators_token() {
    let _clock = sprag_clock::VirtualClock::stopped(sprag_clock::now(), 0).inject();
    let tokens = tokens(None);
    let ends = |creator: &Access| tokens.exchange(&tokens.ticket(creator).0).expect("not used").1.expires_at;
    let hours = |hours: u64| Some(Time(sprag_clock::now().after(Duration::from_secs(hours * 3_600))));
    // A provider's token for an hour, a long-lived token, and one that never expires.
    for (creator_expiry, expected) in [(hours(1), hours(1)), (hours(24 * 90), hours(12)), (None, hours(12))] {
        let creator = Access { expires_at: creator_expiry, origin: Origin::Provider, ..tokens.host_access() };
        assert_eq!(ends(&creator), expected);
    }
}

#[test]
fn an_invalid_file_is_an_error() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("tokens.json");
    std::fs::write(&path, "[{\"sha256\": \"12\"}]").expect("written");
    assert!(Tokens::open("own", "root", Some(path)).is_err());
}

#[test]
fn a_token_for_one_endpoint_sees_no_other() {
    let own = tokens(None).host_access();
    let access = Access { name: "ann".to_owned(), role: Role::Operator, endpoint: Some("a".into()), ..own };
    assert_eq!(access.scope_endpoint(None).expect("its own"), Some("a".into()));
    assert_eq!(access.scope_endpoint(Some("a".into())).expect("its own"), Some("a".into()));
    assert!(access.scope_endpoint(Some("b".into())).is_err() && access.require_unrestricted("the outbox").is_err());
    assert!(access.can_see(Some(&"a".into())) && !access.can_see(Some(&"b".into())) && !access.can_see(None));
    assert!(access.require_role(Role::Operator).is_ok() && access.require_role(Role::Owner).is_err());
}

#[test]
fn shared_sessions_keep_their_released_field_names() {
    let host = tokens(None);
    let (_, credentials) = host.draft(Credentials::default(), |draft| {
        let (token, _) = draft.create("ann", grant(Role::Owner, None), None, "root").expect("a new token");
        draft.ticket(&draft.authenticate(&token).expect("known"))
    });
    let stored = serde_json::to_value(&credentials).expect("JSON");
    assert!(stored["entries"][0]["hash"].is_array());
    assert_eq!(stored["tickets"][0]["access"]["ground"]["Kept"], stored["entries"][0]["hash"]);
}
