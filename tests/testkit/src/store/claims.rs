//! Different messages that claim one event id never share a row.

use std::sync::Arc;

use sprag_core::{
    effect::{HistoryKind, OutcomeGuard, OutcomeWrite, StoreWrite},
    outcome::Outcome,
};

use super::{
    Subject,
    sample::{endpoint, is_recorded, line, only, outcome, write},
};
use sprag_store::{Error, EventOwner, Question};

fn claim(event: &str, source: &str, session: Option<&str>, result: Outcome) -> StoreWrite {
    let row =
        OutcomeWrite { source_id: Some(source.into()), session: session.map(Into::into), ..outcome(event, result) };
    StoreWrite { claims_event: true, history: Some(line(event, HistoryKind::Run)), ..only(row) }
}

async fn owner(store: &Subject, event: &str) -> Option<EventOwner> {
    let (endpoint, event_id) = (&endpoint(), &event.into());
    let question = Question { endpoint, message_id: None, source_id: None, event_id, inbox: false, outcome: true };
    store.check(question).await.expect("the check succeeds").owner
}

pub async fn a_taken_event_id_refuses_the_whole_write(store: &Subject) {
    for (event, result) in [("m", Outcome::Failed), ("pending", Outcome::Pending), ("done", Outcome::Completed)] {
        assert_eq!(owner(store, event).await, None);
        write(store, claim(event, "m", Some("s"), result)).await;
        for (source, session) in [("M", Some("s")), ("m ", Some("s")), ("m", Some("s ")), ("m", None)] {
            for guard in [OutcomeGuard::Newer, OutcomeGuard::IfAbsent, OutcomeGuard::Resubmitted] {
                let mut late =
                    StoreWrite { record: vec!["late".into()], ..claim(event, source, session, Outcome::Completed) };
                late.outcome = late.outcome.map(|row| OutcomeWrite { guard, ..row });
                let refused = store.write(&endpoint(), late).await;
                assert!(matches!(refused, Err(Error::EventChanged)), "{event} {source:?} {session:?}: {refused:?}");
            }
        }
        let first = EventOwner {
            source_id: Some("m".into()),
            session: Some("s".into()),
            event_type: "order-placed".into(),
            payload_digest: None,
        };
        assert_eq!(owner(store, event).await, Some(first));
        assert!(!is_recorded(store, &endpoint(), "late").await);
        assert_eq!(store.history(&endpoint(), &event.into()).await.expect("the history").len(), 1);
        write(store, claim(event, "m", Some("s"), Outcome::Completed)).await;
    }
}

pub async fn a_row_without_a_source_id_can_be_claimed(store: &Subject) {
    write(store, only(OutcomeWrite { source_id: None, ..outcome("e", Outcome::Pending) })).await;
    write(store, claim("e", "m", None, Outcome::Failed)).await;
    assert_eq!(owner(store, "e").await.and_then(|owner| owner.source_id), Some("m".into()));
}

pub async fn concurrent_claims_have_one_winner(store: &Subject) {
    race(&[Arc::clone(store), Arc::clone(store)]).await;
}

/// Both hosts claim many events at once, so that winning and losing writes share batches.
pub async fn race(hosts: &[Subject; 2]) {
    let start = |event: &str, host: usize| {
        let (store, write) = (Arc::clone(&hosts[host]), claim(event, &format!("m{host}"), None, Outcome::Failed));
        tokio::spawn(async move { store.write(&endpoint(), write).await })
    };
    let events = (0..30).map(|n| format!("e{n}"));
    let races: Vec<_> = events.map(|event| (start(&event, 0), start(&event, 1), event)).collect();
    for (first, second, event) in races {
        let winner = match (first.await.expect("no panic"), second.await.expect("no panic")) {
            (Ok(_), Err(Error::EventChanged)) => "m0",
            (Err(Error::EventChanged), Ok(_)) => "m1",
            other => panic!("{event}: {other:?}"),
        };
        assert_eq!(owner(&hosts[0], &event).await.and_then(|owner| owner.source_id), Some(winner.into()));
    }
}
