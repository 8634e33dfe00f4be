//! Erasing a session's records.

use std::time::Duration;

use sprag_core::{
    action::ActionKind,
    call::{self, Record, Reply, Ticket},
    effect::{HistoryKind, OutcomeWrite, StoreWrite},
    ids::{ActionId, EventId},
    outcome::Outcome,
    session_keys,
};
use sprag_store::{
    NewAction, Try,
    query::{AuditEntry, Page, RecordingScope},
};

use super::{
    Subject,
    sample::{at, changes, endpoint, is_recorded, line, message, outcome, record, write},
};

/// Creates an open action, and its control message in the outbox.
async fn create_action(store: &Subject, session: &str, event: &str) -> ActionId {
    let request = NewAction {
        kind: ActionKind::Skip,
        endpoint: endpoint(),
        event_id: Some(event.into()),
        session: Some(session.into()),
        reason: None,
        by: "ada".into(),
        idempotency_key: Some(event.into()),
        is_edit: false,
        newest_seen: ActionId(i64::MAX),
        control: sprag_core::message::Message { session_id: Some(session.into()), ..message(event) },
        source: "orders".into(),
    };
    let (by, verb, target) = ("ada".into(), "skip".into(), event.into());
    let entry = AuditEntry { at: at(1), by, verb, endpoint: None, target, reason: None, count: 1 };
    store.create_actions(vec![request], entry).await.expect("the store works").remove(0).expect("it is accepted")
}

/// The two sessions differ only in a trailing space, which SQL Server ignores in comparisons.
pub async fn events_actions_and_unclaimed_outbox_rows_are_erased(store: &Subject) {
    let mut actions = Vec::new();
    for (session, id) in [("s", "erased"), ("s ", "kept")] {
        let keep = Some(Box::new(message(id)));
        let outcome = Some(OutcomeWrite { session: Some(session.into()), keep, ..outcome(id, Outcome::Completed) });
        let history = Some(line(id, HistoryKind::Run));
        write(store, StoreWrite { outcome, history, recording: Some("inputs".into()), ..record(&[id]) }).await;
        actions.push(create_action(store, session, id).await);
    }

    store.erase_recordings(&endpoint(), &["erased".into(), "unknown".into()]).await.expect("erased");
    for (id, remains) in [("erased", false), ("kept", true)] {
        assert_eq!(store.recording(&endpoint(), &id.into()).await.expect("read").is_some(), remains, "{id}");
        assert!(store.kept_message(&endpoint(), &id.into()).await.expect("read").is_some(), "{id}");
    }

    assert_eq!(store.erase_actions(&"s".into(), &["elsewhere".into()]).await.expect("erased"), 0);
    for (endpoints, expected) in [(vec![], 1), (vec![endpoint()], 1), (vec!["elsewhere".into()], 0)] {
        assert_eq!(store.count_actions(&"s".into(), &endpoints).await.expect("counted"), expected);
    }
    for expected in [1, 0] {
        assert_eq!(store.erase_actions(&"s".into(), &[]).await.expect("erased"), expected);
        store.erase_events(&endpoint(), &["erased".into(), "unknown".into()]).await.expect("erased");
    }
    for ((id, remains), action) in [("erased", false), ("kept", true)].into_iter().zip(actions) {
        let event = EventId::from(id);
        let found = [
            !store.find_events(id).await.expect("read").is_empty(),
            !store.history(&endpoint(), &event).await.expect("read").is_empty(),
            store.kept_message(&endpoint(), &event).await.expect("read").is_some(),
            store.action(action).await.expect("read").is_some(),
            store.action_of_key(id).await.expect("read").is_some(),
        ];
        assert_eq!(found, [remains; 5], "{id}");
        assert!(is_recorded(store, &endpoint(), id).await, "{id}");
    }

    let rows = async || store.outbox(&Page::default()).await.expect("read").items.iter().map(|it| it.id).collect();
    let all: Vec<i64> = rows().await;
    let claimed = store.outbox_claim(&[endpoint()], Try::First, 1, Duration::from_secs(3_600)).await.expect("claimed");
    assert_eq!(store.erase_outbox(&all).await.expect("erased"), 1);
    assert_eq!(rows().await, vec![claimed[0].id]);
}

pub async fn recordings_and_call_records_are_found(store: &Subject) {
    for (id, recording) in [("a", Some("1")), ("b", None), ("c", Some("3")), ("d", Some("4"))] {
        let keep = Some(Box::new(message(id)));
        let outcome = Some(OutcomeWrite { session: Some("s".into()), keep, ..outcome(id, Outcome::Completed) });
        write(store, StoreWrite { outcome, recording: recording.map(Into::into), ..record(&[id]) }).await;
    }
    let mut found = Vec::new();
    let mut page = Page { after: None, limit: 1 };
    loop {
        let listing = store.recordings(RecordingScope::All, &page).await.expect("read");
        for row in listing.items {
            assert_eq!((row.endpoint, row.session), (endpoint(), Some("s".into())));
            found.push(format!("{}={}", row.event_id, String::from_utf8_lossy(&row.recording)));
        }
        page.after = listing.next;
        if page.after.is_none() {
            break;
        }
    }
    found.sort();
    assert_eq!(found, ["a=1", "c=3", "d=4"]);

    // These own sessions resemble the other one, or its escaped forms.
    let pairs = [(None, "x"), (Some("x"), "xy"), (Some("x"), "x/y"), (Some("x%2Fy"), "x/y"), (Some("\\n"), "\n")];
    for (index, (own, other)) in pairs.into_iter().enumerate() {
        let id = format!("cross-{index}");
        let keys = [own.unwrap_or("none"), other].map(|session| session_keys::prefix(&session.into()) + "key");
        let recording = Some(format!(r#"{{"version":1,"reads":{keys:?}}}"#).into());
        let session = own.map(Into::into);
        let keep = Some(Box::new(sprag_core::message::Message { session_id: session.clone(), ..message(&id) }));
        let outcome = Some(OutcomeWrite { session, keep, ..outcome(&id, Outcome::Completed) });
        write(store, StoreWrite { outcome, recording, ..record(&[&id]) }).await;
    }
    // The earlier recordings count too, because their format is unknown.
    let listing = store.recordings(RecordingScope::CrossSession, &Page::default()).await.expect("read");
    assert_eq!(listing.items.len(), found.len() + pairs.len());

    // Stores find the owner by the field names in the encoded record, which ids and replies can also contain.
    let odd = "é\0\\,\"session\":\"x\",\"progress\":";
    let long = "s".repeat(3_000);
    let fingerprint = "0123456789abcdef";
    for (id, session) in [("plain", Some("replaced")), ("plain", None), ("odd", Some(odd)), ("long", Some(&*long))] {
        let mut stored = Record::new(Ticket { fingerprint, nonce: "n", id }, odd.into(), None);
        stored.session = session.map(Into::into);
        stored.reply = Some(Reply { body: [b"\xff", odd.as_bytes()].concat().into(), ..Reply::default() });
        write(store, changes(vec![stored.to_write(call::key(id), Duration::from_secs(3_600))], Vec::new())).await;
    }
    for (owner, id) in [(fingerprint, Some("plain")), (odd, Some("odd")), (&*long, Some("long")), ("replaced", None)] {
        if let Some(keys) = store.find_call_records(&endpoint(), &[owner.to_owned()]).await.expect("read") {
            assert_eq!(keys, Vec::from_iter(id.map(call::key)), "{owner:?}");
        }
    }
}
