//! Pauses, and their compatibility with earlier releases.

use std::time::Duration;

use futures_util::future::try_join_all;
use sprag_core::{ids::EndpointName, run::StateWrite, time::Timestamp};
use sprag_store::{Paused, Retention};

use super::{Subject, sample};

/// Where releases 0.1.0 and 0.2.0 keep the pause of the endpoint `Ærø/orders`, and the bytes that both write.
const RELEASED_ENDPOINT: &str = "\u{1}sprag";
const RELEASED_KEY: &str = "paused/Ærø/orders";
const RELEASED_VALUE: &str = r#"{"by":"Åse","reason":"the \"ledger\" is down\n\u0000","at":1700000000123}"#;

fn released_pause() -> Paused {
    Paused { by: "Åse".to_owned(), reason: "the \"ledger\" is down\n\0".to_owned(), at: Timestamp(1_700_000_000_123) }
}

async fn get(store: &Subject, endpoint: &str) -> Option<Paused> {
    store.pause(&endpoint.into()).await.expect("the pause is read")
}

async fn set(store: &Subject, endpoint: &str, pause: Option<&Paused>) {
    store.set_pause(&endpoint.into(), pause).await.expect("the pause is written");
}

pub async fn a_pause_is_kept_replaced_and_ended(store: &Subject) {
    set(store, "shop", None).await;
    assert_eq!(get(store, "shop").await, None);
    for pause in [released_pause(), Paused { by: "operator".to_owned(), reason: String::new(), at: Timestamp(7) }] {
        set(store, "shop", Some(&pause)).await;
        let (now, zero) = (Timestamp(i64::MAX / 2), Duration::ZERO);
        let keep = Retention { now, bodies: zero, outcomes: zero, audit: zero };
        store.purge_tracking(&keep, 100).await.expect("the purge runs");
        assert_eq!(get(store, "shop").await, Some(pause));
    }
    assert_eq!(store.state_scan(&"shop".into(), "", None, 10).await.expect("the state is read"), []);
    set(store, "shop", None).await;
    assert_eq!(get(store, "shop").await, None);
}

pub async fn each_endpoint_has_its_own_pause(store: &Subject) {
    let longest = "界".repeat(260);
    let names = ["shop", "Shop", "shop ", "shop/a", &longest];
    let pause_of = |name: &str| Paused { reason: name.to_owned(), ..released_pause() };
    for name in names {
        assert_eq!(get(store, name).await, None, "{name:?}");
        set(store, name, Some(&pause_of(name))).await;
    }
    for name in names {
        assert_eq!(get(store, name).await, Some(pause_of(name)));
        set(store, name, None).await;
    }
}

pub async fn concurrent_pauses_leave_one_of_them(store: &Subject) {
    let endpoint = EndpointName::from("shop");
    let pauses: Vec<_> = (0..8).map(|at| Paused { at: Timestamp(at), ..released_pause() }).collect();
    try_join_all(pauses.iter().map(|pause| store.set_pause(&endpoint, Some(pause)))).await.expect("all succeed");
    assert!(get(store, "shop").await.is_some_and(|pause| pauses.contains(&pause)));
}

/// Pauses or resumes as releases 0.1.0 and 0.2.0 do.
async fn set_as_old_host(store: &Subject, key: &str, value: Option<&'static str>) {
    let write = StateWrite { key: key.to_owned(), value: value.map(Into::into), ttl: None };
    store.write(&RELEASED_ENDPOINT.into(), sample::changes(vec![write], vec![])).await.expect("the key is written");
}

async fn get_as_old_host(store: &Subject) -> Option<String> {
    let found = store.state_get(&RELEASED_ENDPOINT.into(), RELEASED_KEY).await.expect("the key is read");
    found.map(|found| String::from_utf8_lossy(&found.value).into_owned())
}

pub async fn old_and_new_hosts_share_pauses(store: &Subject) {
    set_as_old_host(store, RELEASED_KEY, Some(RELEASED_VALUE)).await;
    set_as_old_host(store, "paused/damaged", Some("not JSON")).await;
    let of_handler = StateWrite { key: "paused/running".to_owned(), value: Some(RELEASED_VALUE.into()), ttl: None };
    store.write(&"sprag".into(), sample::changes(vec![of_handler], vec![])).await.expect("the key is written");

    assert_eq!(get(store, "Ærø/orders").await, Some(released_pause()));
    assert!(get(store, "damaged").await.is_some(), "a pause that cannot be decoded still holds");
    assert_eq!(get(store, "running").await, None, "a handler's state is no pause");

    set_as_old_host(store, RELEASED_KEY, None).await;
    assert_eq!(get(store, "Ærø/orders").await, None);

    set_as_old_host(store, RELEASED_KEY, Some(RELEASED_VALUE)).await;
    assert_eq!(get(store, "Ærø/orders").await, Some(released_pause()), "a new host obeys an old host's pause");
    set(store, "Ærø/orders", None).await;
    assert_eq!((get(store, "Ærø/orders").await, get_as_old_host(store).await), (None, None));

    set(store, "Ærø/orders", Some(&released_pause())).await;
    assert_eq!(get_as_old_host(store).await.as_deref(), Some(RELEASED_VALUE), "an old host obeys a new host's pause");
}
