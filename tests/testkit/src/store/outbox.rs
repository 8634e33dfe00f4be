//! Claims, leases and order of outgoing messages (P33, A20 to A22).

use std::{collections::HashSet, sync::Arc, time::Duration};

use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    message::{Body, Message},
    run::{Outgoing, UnitOfWork},
    time::Timestamp,
};

use super::{
    Subject,
    sample::{self, sends, write},
};
use sprag_store::{
    ClaimFilter, Destinations, OutboxRow, Try,
    query::{OutboxSize, Page},
};

const LONG: Duration = crate::wait::ENDLESS;
const SHORT: Duration = Duration::from_millis(10);

async fn claim_for(store: &Subject, which: Try, max: u32, lease: Duration) -> Vec<OutboxRow> {
    let rows = store.outbox_claim(&[sample::endpoint()], which, max, lease).await.expect("a claim answers");
    assert!(rows.len() <= max as usize);
    assert!(rows.iter().all(|row| (row.tries > 0) == (which == Try::Again)));
    rows
}

/// Rows that were never tried, and behind them those that have failed.
async fn claim(store: &Subject, max: u32, lease: Duration) -> Vec<OutboxRow> {
    let mut rows = claim_for(store, Try::First, max, lease).await;
    rows.extend(claim_for(store, Try::Again, max - rows.len() as u32, lease).await);
    rows
}

/// Notes that a row has failed `tries` times. It is due after the pause; none: never.
async fn failed(store: &Subject, row: &OutboxRow, tries: u32, again: Option<Duration>) {
    store.outbox_failed(&[row.id], "no such queue", tries, again).await.expect("it is noted");
}

fn ids(rows: &[OutboxRow]) -> Vec<&str> {
    rows.iter().map(|row| row.message.message_id.as_ref().expect("rules send ids").as_str()).collect()
}

async fn sent(store: &Subject, rows: &[OutboxRow]) {
    store.outbox_sent(&rows.iter().map(|row| row.id).collect::<Vec<_>>()).await.expect("it is noted");
}

/// Waits until the database's clock is past `lease`.
async fn let_lapse(lease: Duration) {
    tokio::time::sleep(lease + Duration::from_millis(20)).await;
}

/// P33, case 136: per session in the order of writing; a claimed or sent row is not given again.
pub async fn rows_leave_in_order_and_are_claimed_once(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2")])).await;
    write(store, sends(&[("q", Some("s"), "3")])).await;
    let rows = claim(store, 100, LONG).await;
    assert_eq!(ids(&rows), ["1", "2", "3"]);
    assert!(rows.iter().all(|row| row.tries == 0 && row.endpoint == sample::endpoint() && row.entity.as_str() == "q"));
    assert_eq!(claim(store, 100, LONG).await, []);
    sent(store, &rows[..2]).await;
    assert_eq!(
        store.outbox(&Page::default()).await.expect("the outbox").items.len(),
        1,
        "a row stays until it is sent"
    );
    sent(store, &rows).await;
    assert_eq!(store.outbox(&Page::default()).await.expect("the outbox").items, []);
    write(store, sends(&[("q", Some("s"), "4")])).await;
    assert_eq!(ids(&claim(store, 1, LONG).await), ["4"]);
}

/// P33: what a relay claimed and did not send is sent by another one, under the same id.
pub async fn a_lapsed_claim_is_given_again(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", None, "2")])).await;
    let first = claim(store, 10, SHORT).await;
    assert_eq!(first.len(), 2);
    let_lapse(SHORT).await;
    let second = claim(store, 10, LONG).await;
    assert_eq!(
        second.iter().map(|row| &row.message).collect::<Vec<_>>(),
        first.iter().map(|row| &row.message).collect::<Vec<_>>()
    );
}

/// What a relay gives back is given again at once, with its order and its tries.
pub async fn a_released_claim_is_given_again(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2"), ("q", None, "3")])).await;
    let first = claim(store, 10, LONG).await;
    let rows: Vec<i64> = first[1..].iter().map(|row| row.id).collect();
    store.outbox_release(&rows).await.expect("it is noted");
    assert_eq!(ids(&claim(store, 10, LONG).await), ["3"], "2 waits for 1");
    sent(store, &first[..1]).await;
    let second = claim(store, 10, LONG).await;
    assert_eq!((ids(&second), second[0].tries), (vec!["2"], 0));
    store.outbox_release(&[]).await.expect("nothing to give back is no error");
}

/// P33: a row is sent by one host at a time.
pub async fn concurrent_claims_share_no_row(store: &Subject) {
    let rows: Vec<String> = (0..60).map(|n| format!("m-{n}")).collect();
    write(store, sends(&rows.iter().map(|id| ("q", None, id.as_str())).collect::<Vec<_>>())).await;
    let tasks: Vec<_> = (0..6)
        .map(|_| {
            let store = Arc::clone(store);
            tokio::spawn(async move { claim(&store, 10, LONG).await })
        })
        .collect();
    let mut seen = HashSet::new();
    for task in tasks {
        for row in task.await.expect("no task panics") {
            assert!(seen.insert(row.id), "row {} was given twice", row.id);
        }
    }
    assert_eq!(seen.len(), 60, "what is due is given");
}

/// P33: while a relay holds the oldest of a session, no other one gets a later one of it; other sessions and entities go.
pub async fn a_claimed_session_waits_and_others_go(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2"), ("q", Some("t"), "3"), ("r", Some("s"), "4")]))
        .await;
    let first = claim(store, 1, LONG).await;
    assert_eq!(ids(&first), ["1"]);
    assert_eq!(ids(&claim(store, 10, LONG).await), ["3", "4"]);
    assert_eq!(claim(store, 10, LONG).await, []);
    sent(store, &first).await;
    assert_eq!(ids(&claim(store, 10, LONG).await), ["2"]);
}

/// Case 132: a failed row is not given before its time, holds the later ones of its session, and comes alone.
pub async fn a_failed_row_backs_off_and_holds_its_session(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2"), ("q", Some("t"), "3")])).await;
    let rows = claim(store, 10, SHORT).await;
    assert_eq!(rows.len(), 3);
    failed(store, &rows[0], 1, Some(Duration::MAX)).await;
    sent(store, &rows[2..]).await;
    let_lapse(SHORT).await;
    assert_eq!(ids(&claim(store, 10, LONG).await), [""; 0], "2 waits for 1, and 1 for its time");
    failed(store, &rows[0], 2, Some(SHORT)).await;
    let_lapse(SHORT).await;
    let again = claim(store, 10, LONG).await;
    assert_eq!(ids(&again), ["1"], "while it is failing, the oldest comes alone");
    assert_eq!(again[0].tries, 2);
    sent(store, &again).await;
    assert_eq!(ids(&claim(store, 10, LONG).await), ["2"]);
}

/// Spec 5: a poison row is never given, holds its session, and goes on or away when an operator says so.
pub async fn a_poison_row_waits_for_an_operator(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2"), ("q", Some("s"), "3")])).await;
    let rows = claim(store, 10, SHORT).await;
    failed(store, &rows[0], 10, None).await;
    let_lapse(SHORT).await;
    assert_eq!(claim(store, 10, LONG).await, []);
    assert!(store.outbox_resolve(rows[0].id, false).await.expect("an answer"), "it is let go on");
    let again = claim(store, 10, SHORT).await;
    assert_eq!(ids(&again)[0], "1");
    failed(store, &again[0], 11, None).await;
    assert!(store.outbox_resolve(again[0].id, true).await.expect("an answer"), "it is dropped");
    assert!(!store.outbox_resolve(again[0].id, true).await.expect("an answer"), "it is gone");
    assert!(!store.outbox_resolve(i64::MAX, false).await.expect("an answer"), "it was never there");
    let_lapse(SHORT).await;
    assert_eq!(ids(&claim(store, 10, LONG).await), ["2", "3"]);
}

/// What is poison shows for as long as it is there, whoever looks.
pub async fn rows_are_counted_by_endpoint(store: &Subject) {
    let sizes = || async {
        let mut sizes = store.outbox_size().await.expect("an answer");
        sizes.sort_by(|(one, _), (other, _)| one.as_str().cmp(other.as_str()));
        sizes
    };
    let size = |waiting, poison| OutboxSize { waiting, poison };
    assert_eq!(sizes().await, []);
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2"), ("q", None, "3"), ("q", None, "4")])).await;
    let other = EndpointName::from("another");
    store.write(&other, sends(&[("q", None, "5")])).await.expect("it is written");
    let rows = claim(store, 10, LONG).await;
    failed(store, &rows[0], 10, None).await;
    failed(store, &rows[2], 5, Some(LONG)).await;
    assert_eq!(sizes().await, [(other.clone(), size(1, 0)), (sample::endpoint(), size(3, 1))]);
    assert!(store.outbox_resolve(rows[0].id, false).await.expect("an answer"), "it is let go on");
    assert_eq!(sizes().await, [(other.clone(), size(1, 0)), (sample::endpoint(), size(4, 0))]);
    sent(store, &rows).await;
    assert_eq!(sizes().await, [(other, size(1, 0))]);
}

/// P33: hosts that serve different endpoints may share a store; each sends its own.
pub async fn a_relay_gets_rows_of_its_endpoints_only(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1")])).await;
    let other = EndpointName::from("another");
    store.write(&other, sends(&[("q", Some("s"), "2")])).await.expect("it is written");
    let of = |endpoints: Vec<EndpointName>| async move {
        ids(&store.outbox_claim(&endpoints, Try::First, 10, LONG).await.expect("a claim answers"))
            .into_iter()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(of(Vec::new()).await, [""; 0]);
    assert_eq!(of(vec![other.clone()]).await, ["2"], "another endpoint's row does not hold it");
    assert_eq!(of(vec![sample::endpoint(), other]).await, ["1"]);
}

pub async fn a_claim_keeps_to_its_destinations_and_bytes(store: &Subject) {
    let mut rows = sends(&[
        ("a", Some("s"), "1"),
        ("b", Some("s"), "2"),
        ("b", None, "3"),
        ("b", None, "4"),
        ("a", None, "5"),
        ("c", None, "6"),
    ]);
    for outgoing in &mut rows.unit.outgoing {
        outgoing.message.body = Body::Data(vec![0; 10_000].into());
    }
    write(store, rows).await;
    for (destinations, bytes, expected) in [
        (Destinations::Only(vec![]), u32::MAX, &[][..]),
        (Destinations::Except(vec!["a".into()]), 15_000, &["2", "3"]),
        (Destinations::Only(vec!["a".into(), "c".into()]), 1, &["1"]),
        (Destinations::Only(vec!["c".into()]), u32::MAX, &["6"]),
        (Destinations::Except(vec![]), u32::MAX, &["4", "5"]),
    ] {
        let filter = ClaimFilter { destinations, bytes, is_ordered: false };
        let rows = store.outbox_claim_filtered(&[sample::endpoint()], Try::First, 10, LONG, &filter).await;
        assert_eq!(ids(&rows.expect("the claim succeeds")), expected, "{filter:?}");
    }
}

pub async fn an_ordered_claim_waits_for_earlier_rows_of_its_destination(store: &Subject) {
    let filter = ClaimFilter { is_ordered: true, ..ClaimFilter::ALL };
    let endpoints = [sample::endpoint()];
    write(store, sends(&[("q", None, "1"), ("q", None, "2"), ("q", Some("s"), "3"), ("r", None, "4")])).await;
    let first = claim(store, 1, LONG).await;
    let rows = store.outbox_claim_filtered(&endpoints, Try::First, 10, LONG, &filter).await;
    assert_eq!(ids(&rows.expect("the claim succeeds")), ["4"], "the first row is claimed");
    for (again, expected) in [(Some(LONG), &[][..]), (Some(Duration::ZERO), &[]), (None, &["2", "3"])] {
        failed(store, &first[0], 1, again).await;
        let rows = store.outbox_claim_filtered(&endpoints, Try::First, 10, LONG, &filter).await;
        assert_eq!(ids(&rows.expect("the claim succeeds")), expected, "the first row is retried after {again:?}");
    }
}

/// There is no order without a session: one failing message does not hold the others.
pub async fn messages_without_a_session_do_not_wait_for_each_other(store: &Subject) {
    write(store, sends(&[("q", None, "1"), ("q", None, "2"), ("q", None, "3")])).await;
    let first = claim(store, 1, LONG).await;
    failed(store, &first[0], 1, None).await;
    assert_eq!(ids(&claim(store, 10, LONG).await), ["2", "3"]);
}

/// Case 137: a hundred rows that fail and are due again keep no new one waiting, and are not forgotten over new ones.
pub async fn failing_rows_keep_no_new_one_waiting(store: &Subject) {
    let old: Vec<String> = (0..100).map(|n| format!("old-{n}")).collect();
    write(store, sends(&old.iter().map(|id| ("q", None, id.as_str())).collect::<Vec<_>>())).await;
    let rows: Vec<i64> = claim(store, 100, LONG).await.iter().map(|row| row.id).collect();
    store.outbox_failed(&rows, "no such queue", 3, Some(Duration::ZERO)).await.expect("it is noted");
    let_lapse(Duration::ZERO).await;
    write(store, sends(&[("q", None, "new-1"), ("q", Some("s"), "new-2")])).await;
    assert_eq!(ids(&claim_for(store, Try::First, 100, LONG).await), ["new-1", "new-2"]);
    let again = claim_for(store, Try::Again, 100, LONG).await;
    assert_eq!(ids(&again), old);
    assert!(again.iter().all(|row| row.tries == 3));
}

/// P33: a message that has failed does not overtake one that was sent before it and could not be marked.
pub async fn a_failed_row_comes_behind_none(store: &Subject) {
    write(store, sends(&[("q", Some("s"), "1"), ("q", Some("s"), "2")])).await;
    let rows = claim(store, 10, SHORT).await;
    failed(store, &rows[1], 1, Some(Duration::ZERO)).await;
    let_lapse(SHORT).await;
    assert_eq!(claim_for(store, Try::Again, 10, LONG).await, []);
    let first = claim_for(store, Try::First, 10, LONG).await;
    assert_eq!(ids(&first), ["1"]);
    sent(store, &first).await;
    assert_eq!(ids(&claim_for(store, Try::Again, 10, LONG).await), ["2"]);
}

/// P33: it arrives as it was published, whatever it holds.
pub async fn a_message_survives_the_outbox_whole(store: &Subject) {
    let messages: Vec<Message> = sample::every_body()
        .into_iter()
        .map(|(name, body)| Message {
            body,
            scheduled_for: Some(Timestamp(i64::MAX / 4)),
            ..sample::full_message(name)
        })
        .collect();
    let outgoing = messages.iter().map(|message| Outgoing { entity: "q".into(), message: message.clone() }).collect();
    write(store, StoreWrite { unit: UnitOfWork { outgoing, ..UnitOfWork::default() }, ..StoreWrite::default() }).await;
    let rows = claim(store, 100, LONG).await;
    assert_eq!(
        rows.into_iter().map(|row| row.message).collect::<Vec<_>>(),
        messages,
        "scheduled ones leave at once; the entity keeps them"
    );
}

pub async fn a_prefix_selects_all_entities_of_a_broker(store: &Subject) {
    write(store, sends(&[("eu:a", None, "1"), ("eu", None, "2"), ("eu2:a", None, "3"), ("eu:b:c", None, "4")])).await;
    for (destinations, expected) in
        [(Destinations::Only(vec!["eu:".into()]), ["1", "4"]), (Destinations::Except(vec!["eu:".into()]), ["2", "3"])]
    {
        let filter = ClaimFilter { destinations, ..ClaimFilter::ALL };
        let rows = store.outbox_claim_filtered(&[sample::endpoint()], Try::First, 10, LONG, &filter).await;
        let rows = rows.expect("the claim succeeds");
        assert_eq!(ids(&rows), expected, "{filter:?}");
        store.outbox_release(&[rows[0].id, rows[1].id]).await.expect("the release succeeds");
    }
}

/// A shorter lease shows that the renewal has set the time.
pub async fn only_a_current_claim_is_renewed(store: &Subject) {
    write(store, sends(&[("q", None, "1"), ("q", None, "2"), ("q", None, "3")])).await;
    let rows = claim(store, 10, LONG).await;
    store.outbox_release(&[rows[0].id]).await.expect("the release succeeds");
    store.outbox_extend(&[rows[0].id, rows[1].id], LONG).await.expect("the renewal succeeds");
    store.outbox_extend(&[rows[2].id], SHORT).await.expect("the renewal succeeds");
    let_lapse(SHORT).await;
    assert_eq!(ids(&claim(store, 10, LONG).await), ["1", "3"]);
}
