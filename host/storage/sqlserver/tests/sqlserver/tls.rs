//! Encryption, asked for and not (A56). The certificate in `tests/tls` is for `localhost`, from an authority that nobody knows.

use std::path::{Path, PathBuf};

use sprag_sqlserver::{OpenError, Options, SqlServerStore};
use sprag_store::{Written, prelude::*};
use sprag_testkit::databases::tds::{Encryption, Fake, LoginPolicy};

use crate::support::{ask, options, shop, success};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/tls").join(name)
}

fn pem(name: &str) -> String {
    std::fs::read_to_string(file(name)).expect("a fixture")
}

#[tokio::test(flavor = "multi_thread")]
async fn each_setting_checks_what_it_says() {
    let fake = Fake::start_with_tls(&pem("server.pem"), &pem("server-key.pem")).await;
    for (settings, root, host, taken) in [
        ("encrypt=false", None, "localhost", true),
        ("encrypt=true&trust_cert=true", None, "localhost", true),
        ("encrypt=true&trust_cert=true", None, "127.0.0.1", true),
        ("encrypt=true", None, "localhost", false),
        ("", None, "localhost", false),
        ("encrypt=true", Some("root.pem"), "localhost", true),
        ("encrypt=true", Some("root.pem"), "127.0.0.1", false),
        ("encrypt=true&hostNameInCertificate=localhost", Some("root.pem"), "127.0.0.1", true),
        ("encrypt=true", Some("other-root.pem"), "localhost", false),
    ] {
        let what = format!("{settings:?} at {host} with {root:?}");
        let url = fake.url_with(settings).replace("@localhost:", &format!("@{host}:"));
        let options = Options { pool_size: 2, extra_roots: root.map(file).into_iter().collect(), ..options(&url) };
        match (SqlServerStore::open(options).await, taken) {
            (Ok(store), true) => {
                // Long enough for records of TLS and packets of TDS to fall apart.
                let long = "x".repeat(100_000);
                let event = sprag_testkit::store::sample::failed(&what, "kind", &long);
                store.write(&shop(), sprag_testkit::store::sample::only(event)).await.expect("a write is taken");
                let found = store.find_events(&what).await.expect("events are found");
                assert_eq!(
                    found[0].outcome.error.as_ref().map(|error| error.text.len()),
                    Some(found_length(&long)),
                    "{what}"
                );
                assert_eq!(store.write(&shop(), success(&what)).await.expect("a write is taken"), Written::Done);
                assert!(ask(&store, &what).await.expect("a check answers").own_recorded, "{what}");
            }
            (Err(OpenError::Tls { problem, .. }), false) => {
                assert!(problem.contains("certificate"), "{what}: {problem}");
            }
            (result, _) => panic!("{what}: {result:?}"),
        }
    }
}

/// A57. The certificate's time was January of 2020.
#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_named() {
    let fake = Fake::start_with_tls(&pem("expired.pem"), &pem("server-key.pem")).await;
    let options = Options { extra_roots: vec![file("expired.pem")], ..options(&fake.url_with("encrypt=true")) };
    match SqlServerStore::open(options).await {
        Err(OpenError::Tls { problem, .. }) => assert!(problem.contains("expired"), "{problem}"),
        other => panic!("{other:?}"),
    }
}

fn found_length(text: &str) -> usize {
    sprag_core::outcome::Failure::new("kind", text).text.len()
}

/// A56: encryption that is asked for and not to be had ends the matter; nothing is sent without it.
#[tokio::test(flavor = "multi_thread")]
async fn there_is_no_way_back_to_plain_text() {
    let fake = Fake::start().await;
    for settings in ["encrypt=true&trust_cert=true", "encrypt=true", "trust_cert=true"] {
        match SqlServerStore::open(options(&fake.url_with(settings))).await {
            Err(OpenError::Tls { problem, .. }) => assert!(problem.contains("Encrypt"), "{problem}"),
            other => panic!("{settings}: {other:?}"),
        }
    }
    assert!(fake.sent().is_empty(), "nobody has logged in");
}

/// The expectations are SqlClient's, from Microsoft's "Encryption and certificate validation".
#[tokio::test]
async fn encrypt_has_the_meaning_that_it_has_in_ado_net() {
    let fake = Fake::start_with_tls(&pem("server.pem"), &pem("server-key.pem")).await;
    for (settings, force_encryption, expected) in [
        ("encrypt=false", false, Some(Encryption::Login)),
        ("encrypt=false", true, None),
        ("encrypt=optional&trust_cert=true", true, Some(Encryption::Session)),
        ("encrypt=strict&ca=../../../tests/tls/root.pem", false, Some(Encryption::Strict)),
        ("encrypt=strict&trust_cert=true", false, None),
        ("encrypt=disable", false, Some(Encryption::None)),
        ("encrypt=disable", true, None),
    ] {
        fake.set_policy(LoginPolicy { force_encryption, ..LoginPolicy::default() });
        let result = SqlServerStore::warnings(&options(&fake.url_with(settings))).await;
        assert_eq!(result.is_ok(), expected.is_some(), "{settings}: {result:?}");
        assert_eq!(fake.last_login().map(|(_, encryption)| encryption), expected, "{settings}");
    }
}

#[tokio::test]
async fn a_redirect_verifies_the_name_of_the_node() {
    let gateway = Fake::start_with_tls(&pem("server.pem"), &pem("server-key.pem")).await;
    let node = Fake::start_with_tls(&pem("node.pem"), &pem("server-key.pem")).await;
    let routed = r"127.0.0.1\instance".to_owned();
    gateway.set_policy(LoginPolicy { redirect: Some((routed.clone(), node.port())), ..LoginPolicy::default() });
    let url = gateway
        .url_with("ca=../../../tests/tls/root.pem&ca=../../../tests/tls/node.pem")
        .replace(gateway.database().name(), node.database().name());
    SqlServerStore::warnings(&options(&url)).await.unwrap();
    assert_eq!(node.last_login(), Some((routed, Encryption::Session)));
    let pinned = SqlServerStore::warnings(&options(&format!("{url}&HostNameInCertificate=localhost"))).await;
    assert!(matches!(pinned, Err(OpenError::Tls { .. })), "{pinned:?}");
}

#[tokio::test]
async fn unverifiable_certificates_can_be_trusted_and_are_explained() {
    for (certificate, advice) in [("version-1.pem", "X.509 version 1"), ("self-signed-ca.pem", "CA:FALSE")] {
        let fake = Fake::start_with_tls(&pem(certificate), &pem("server-key.pem")).await;
        SqlServerStore::warnings(&options(&fake.url_with("trust_cert=true"))).await.unwrap();
        let verifying = options(&fake.url_with(&format!("ca=../../../tests/tls/{certificate}")));
        let error = SqlServerStore::warnings(&verifying).await.unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[tokio::test]
async fn a_trusted_server_must_still_own_its_key() {
    let fake = Fake::start_with_tls(&pem("other-root.pem"), &pem("server-key.pem")).await;
    let error = SqlServerStore::warnings(&options(&fake.url_with("trust_cert=true"))).await.unwrap_err();
    assert!(error.to_string().contains("BadSignature"), "{error}");
}
