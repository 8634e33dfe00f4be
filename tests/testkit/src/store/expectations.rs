//! A write takes effect only if its event is still as it was when the write was decided.

use std::sync::Arc;

use sprag_core::{
    effect::{ExpectedEvent, HistoryKind, OutcomeGuard, OutcomeWrite, StoreWrite},
    outcome::Outcome,
};
use sprag_store::{Error, Written};

use super::{
    Subject,
    sample::{endpoint, is_recorded, line, only, outcome, write},
};

const FAILED_ONCE: ExpectedEvent = ExpectedEvent::Decided { outcome: Outcome::Failed, attempts: 1 };

/// A decision that no guard would hold back.
fn decision(event: &str, expects: Option<ExpectedEvent>, result: Outcome, attempts: u32) -> StoreWrite {
    let row = OutcomeWrite { guard: OutcomeGuard::Resubmitted, attempts, ..outcome(event, result) };
    StoreWrite { expects, history: Some(line(event, HistoryKind::Run)), ..only(row) }
}

pub async fn a_changed_event_refuses_the_whole_write(store: &Subject) {
    let cases = [
        (None, ExpectedEvent::Undecided, true),
        (Some((Outcome::Pending, 1)), ExpectedEvent::Undecided, true),
        (Some((Outcome::Failed, 1)), ExpectedEvent::Undecided, false),
        (Some((Outcome::Failed, 1)), FAILED_ONCE, true),
        (Some((Outcome::Failed, 2)), FAILED_ONCE, false),
        (Some((Outcome::Skipped, 1)), FAILED_ONCE, false),
        (Some((Outcome::Pending, 1)), FAILED_ONCE, false),
        // The event has been erased.
        (None, FAILED_ONCE, false),
    ];
    for (number, (stored, expected, is_accepted)) in cases.into_iter().enumerate() {
        let event = format!("e{number}");
        if let Some((result, attempts)) = stored {
            write(store, decision(&event, None, result, attempts)).await;
        }
        let record = format!("m{number}");
        let success = decision(&event, Some(expected), Outcome::Completed, 3);
        let result = store.write(&endpoint(), StoreWrite { record: vec![record.as_str().into()], ..success }).await;
        let case = format!("{stored:?} {expected:?}: {result:?}");
        assert!(
            matches!((is_accepted, &result), (true, Ok(Written::Done)) | (false, Err(Error::EventChanged))),
            "{case}"
        );
        assert_eq!(is_recorded(store, &endpoint(), &record).await, is_accepted, "{case}");
        let history = store.history(&endpoint(), &event.as_str().into()).await.expect("the history");
        assert_eq!(history.len(), usize::from(stored.is_some()) + usize::from(is_accepted), "{case}");
    }
}

pub async fn a_recorded_first_delivery_is_only_a_duplicate(store: &Subject) {
    let success =
        |expects| StoreWrite { record: vec!["m".into()], ..decision("e", Some(expects), Outcome::Completed, 1) };
    write(store, success(ExpectedEvent::Undecided)).await;
    let copy = store.write(&endpoint(), success(ExpectedEvent::Undecided)).await;
    assert!(matches!(copy, Ok(Written::AlreadyDecided)), "{copy:?}");
    let retry = store.write(&endpoint(), success(FAILED_ONCE)).await;
    assert!(matches!(retry, Err(Error::EventChanged)), "{retry:?}");
}

pub async fn concurrent_writes_to_an_event_have_one_winner(store: &Subject) {
    let mut races = Vec::new();
    for number in 0..20 {
        let event = format!("e{number}");
        let expected = if number % 2 == 0 { ExpectedEvent::Undecided } else { FAILED_ONCE };
        if expected == FAILED_ONCE {
            write(store, decision(&event, None, Outcome::Failed, 1)).await;
        }
        races.push([Outcome::Completed, Outcome::Skipped].map(|result| decision(&event, Some(expected), result, 2)));
    }
    let start = |write| {
        let store = Arc::clone(store);
        tokio::spawn(async move { store.write(&endpoint(), write).await })
    };
    let races: Vec<_> = races.into_iter().map(|writes| writes.map(start)).collect();
    for [first, second] in races {
        let results = [first.await.expect("no panic"), second.await.expect("no panic")];
        assert!(
            matches!(results, [Ok(_), Err(Error::EventChanged)] | [Err(Error::EventChanged), Ok(_)]),
            "{results:?}"
        );
    }
}
