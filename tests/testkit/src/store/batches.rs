//! Batched calls, fencing, and concurrent writes that a store may put in one transaction.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    effect::{Fence, HistoryKind, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{EventId, MessageId},
    outcome::Outcome,
    run::Version,
};
use sprag_store::{Error, Question, Written, query::Page, rules};

use super::{
    Subject,
    sample::{
        ask, changes, decision, endpoint, is_recorded, line, only, outcome, purge_at, put, record, saw, sends, stored,
        text, value, wait_for_clock, write,
    },
};

pub fn success(id: &str) -> StoreWrite {
    StoreWrite {
        record: vec![id.into()],
        decision: Some(decision(id, Outcome::Completed)),
        outcome: Some(outcome(id, Outcome::Completed)),
        claims_event: true,
        history: Some(line(id, HistoryKind::Run)),
        ..sends(&[("payments", Some("s"), id)])
    }
}

/// A success that found `read` absent and sets `written`.
pub fn stateful(id: &str, read: &str, written: &str) -> StoreWrite {
    let mut write = success(id);
    (write.unit.reads, write.unit.writes) = (vec![saw(read, Version(0))], vec![put(written, id)]);
    write
}

async fn take_fence(store: &Subject, session: &str) -> Fence {
    Fence { session: session.into(), token: store.fence(&endpoint(), &session.into()).await.expect("a token") }
}

fn fenced(fence: &Fence, write: StoreWrite) -> StoreWrite {
    StoreWrite { fence: Some(fence.clone()), ..write }
}

async fn sent(store: &Subject) -> Vec<MessageId> {
    let rows = store.outbox(&Page { after: None, limit: 1_000 }).await.expect("the outbox").items;
    rows.into_iter().filter_map(|row| row.message_id).collect()
}

async fn assert_unwritten(store: &Subject, id: &str) {
    assert_eq!(ask(store, &endpoint(), id, None).await, Default::default(), "{id}");
    assert!(!sent(store).await.contains(&id.into()), "{id}");
}

pub async fn a_batch_is_written_checked_and_forgotten_in_order(store: &Subject) {
    let (endpoint, ids) = (&endpoint(), Vec::from_iter((0..600).map(|n| MessageId::from(format!("m{n}")))));
    let mut batch: Vec<_> = ids[..100].iter().map(|id| success(id.as_str())).collect();
    batch[0] = stateful("m0", "k", "k");
    store.write_all(endpoint, batch).await.expect("the batch commits");
    store.write_all(endpoint, vec![]).await.expect("an empty batch commits");
    assert_eq!((value(store, "k").await, &sent(store).await[..]), (text("m0"), &ids[..100]));
    let mut events = store.events(&Default::default(), &Page::default()).await.expect("the events").items;
    events.sort_by_key(|row| row.ordinal);
    assert_eq!(Vec::from_iter(events.into_iter().filter_map(|row| row.outcome.message_id)), ids[..100]);

    store.decisions_done(endpoint, &ids[40..]).await.expect("unknown ids are ignored");
    let event_id = &EventId::from("");
    let question =
        |id| Question { endpoint, message_id: Some(id), source_id: None, event_id, inbox: true, outcome: false };
    let answers = store.check_all(ids.iter().rev().map(question).collect()).await.expect("the answers");
    let found: Vec<_> = answers.iter().rev().map(|answer| (answer.own_recorded, answer.decision.is_some())).collect();
    assert_eq!(found, Vec::from_iter((0..600).map(|n| (n < 100, n < 40))));
}

pub async fn a_refused_write_refuses_its_batch(store: &Subject) {
    write(store, StoreWrite { decision: success("decided").decision, ..changes(vec![put("set", "x")], vec![]) }).await;
    write(store, only(OutcomeWrite { source_id: Some("other".into()), ..outcome("taken", Outcome::Failed) })).await;
    write(store, record(&["recorded"])).await;
    let mut cases = vec![("k", success("decided")), ("k", success("taken")), ("set", success("new"))];
    if !store.has_separate_inbox() {
        cases.push(("k", StoreWrite { decision: None, ..success("recorded") }));
    }
    for (read, middle) in cases {
        let result = store.write_all(&endpoint(), vec![stateful("a", read, "k"), middle.clone(), success("z")]).await;
        assert!(matches!(result, Err(Error::StateConflict)), "{:?}: {result:?}", middle.record);
        assert_unwritten(store, "a").await;
        assert_unwritten(store, "z").await;
        assert_eq!(value(store, "k").await, None);
    }
}

pub async fn only_the_newest_token_writes(store: &Subject) {
    let (old, new) = (take_fence(store, "s").await, take_fence(store, "s").await);
    assert!(new.token > old.token);
    take_fence(store, "s ").await;
    store.fence(&"other".into(), &"s".into()).await.expect("a token");
    for fence in [&old, &Fence { session: "never claimed".into(), token: new.token }] {
        for late in [stateful("m", "k", "k"), record(&["m"])] {
            assert!(matches!(store.write(&endpoint(), fenced(fence, late)).await, Err(Error::Fenced)));
        }
        let batch = vec![fenced(fence, success("n")), success("m")];
        assert!(matches!(store.write_all(&endpoint(), batch).await, Err(Error::Fenced)));
        assert_unwritten(store, "m").await;
    }
    assert_eq!(write(store, fenced(&new, stateful("m", "k", "k"))).await, Written::Done);
    store.write_all(&endpoint(), ["n", "o"].map(|id| fenced(&new, success(id))).into()).await.expect("it commits");
    assert!(matches!(store.write(&endpoint(), fenced(&old, success("m"))).await, Err(Error::Fenced)));
}

pub async fn a_purged_fence_never_becomes_valid_again(store: &Subject) {
    let old = take_fence(store, "s").await;
    let (issued, hour) = (store.now().await.expect("the time"), Duration::from_secs(3_600));
    assert_eq!(purge_at(store, issued.after(rules::FENCE_RETENTION - hour)).await, 0);
    assert_eq!(purge_at(store, issued.after(rules::FENCE_RETENTION + hour)).await, 1);
    assert!(matches!(store.write(&endpoint(), fenced(&old, success("m"))).await, Err(Error::Fenced)));
    wait_for_clock(store, issued.after(Duration::from_millis(1))).await;
    assert!(take_fence(store, "s").await.token > old.token);
}

pub async fn concurrent_batches_and_fences_are_serializable(store: &Subject) {
    race(&[Arc::clone(store), Arc::clone(store)]).await;
}

/// Many races at once, so that winners and losers share transactions.
pub async fn race(hosts: &[Subject; 2]) {
    let mut races = tokio::task::JoinSet::new();
    for n in 0..16 {
        let (first, second) = (Arc::clone(&hosts[n % 2]), Arc::clone(&hosts[1 - n % 2]));
        races.spawn(async move {
            let (endpoint, [a, b, late, session]) = (&endpoint(), ["a", "b", "late", "s"].map(|it| format!("{it}{n}")));
            // Write skew: each batch reads the key that the other writes.
            let batch = |own: &str, other: &str| vec![stateful(own, other, own), success(&format!("{own}+"))];
            let (winner, loser) =
                match tokio::join!(first.write_all(endpoint, batch(&a, &b)), second.write_all(endpoint, batch(&b, &a)))
                {
                    (Ok(()), Err(Error::StateConflict)) => (&a, &b),
                    (Err(Error::StateConflict), Ok(())) => (&b, &a),
                    other => panic!("{other:?}"),
                };
            assert_eq!((value(&first, winner).await, value(&first, loser).await), (text(winner), None));
            assert!(is_recorded(&first, endpoint, &format!("{winner}+")).await);
            assert_unwritten(&first, &format!("{loser}+")).await;

            let (one, other) = tokio::join!(take_fence(&first, &session), take_fence(&second, &session));
            assert_ne!(one.token, other.token);
            let newest = Fence { token: one.token.max(other.token), ..one };
            let successor = async {
                take_fence(&second, &session).await;
                stored(&second, &late).await.is_some()
            };
            // Whatever the predecessor commits, its successor sees from the start.
            let race = tokio::join!(first.write(endpoint, fenced(&newest, success(&late))), successor);
            assert!(matches!(race, (Ok(Written::Done), true) | (Err(Error::Fenced), false)), "{race:?}");
        });
    }
    races.join_all().await;
}

/// Every stored outcome, guard and order of attempts, with and without descriptive fields.
pub async fn outcomes_are_replaced_as_the_rules_say(store: &Subject) {
    let mut cases = Vec::new();
    for before in Outcome::ALL {
        for guard in [OutcomeGuard::Newer, OutcomeGuard::IfAbsent, OutcomeGuard::Resubmitted] {
            for (attempts, is_blank) in [(0, false), (1, true), (2, false)] {
                let old = outcome(&format!("{before:?} {guard:?} {attempts}"), before);
                let full = OutcomeWrite { handler: Some("new".into()), event_type: "new".into(), ..old.clone() };
                let new = if is_blank { OutcomeWrite::pending(old.event_id.clone(), old.at) } else { full };
                let reason = Some("replaced".to_owned());
                cases.push((old, OutcomeWrite { outcome: Outcome::Failed, guard, attempts, reason, ..new }));
            }
        }
    }
    let (old, new) = cases.iter().cloned().map(|(old, new)| (only(old), only(new))).unzip();
    for batch in [old, new] {
        store.write_all(&endpoint(), batch).await.expect("the batch commits");
    }
    let rows = store.events(&Default::default(), &Page::default()).await.expect("the events").items;
    for (old, new) in cases {
        let is_replaced = rules::may_replace(Some((old.outcome, old.attempts)), &new);
        let expected = if is_replaced { rules::merge_outcome(new, &old) } else { old };
        let found = rows.iter().map(|row| &row.outcome).find(|row| row.event_id == expected.event_id);
        assert_eq!(found, Some(&OutcomeWrite { guard: OutcomeGuard::Newer, ..expected }));
    }
}

pub async fn events_are_taken_as_the_rules_say(store: &Subject) {
    let (m, n, s) = (Some("m"), Some("n"), Some("s"));
    let owners = [(None, None, None), (m, None, None), (m, s, None), (m, s, Some(1)), (m, s, Some(-1)), (n, s, None)];
    for (old, new) in owners.into_iter().flat_map(|old| owners.map(|new| (old, new))) {
        let row = |(source, session, payload_digest): (Option<&str>, Option<&str>, Option<i64>)| OutcomeWrite {
            payload_digest,
            source_id: source.map(Into::into),
            session: session.map(Into::into),
            ..outcome(&format!("{old:?} {new:?}"), Outcome::Failed)
        };
        write(store, only(row(old))).await;
        let result = store.write(&endpoint(), StoreWrite { claims_event: true, ..only(row(new)) }).await;
        let both = (rules::is_event_taken(&(&row(old)).into(), &row(new)), result);
        assert!(matches!(both, (true, Err(Error::EventChanged)) | (false, Ok(_))), "{old:?} {new:?}: {both:?}");
    }
}

/// For the stores that several hosts can share.
pub async fn open_claims_are_counted([one, other]: &[Subject; 2]) {
    let (endpoint, session) = (endpoint(), "s".into());
    let open = async |store: &Subject| store.open_claim(&endpoint, &session).await.expect("a token");
    let close = async |store: &Subject| store.close_claim(&endpoint, &session).await.expect("closed");
    close(one).await;
    assert_eq!([open(one).await.unclosed, open(other).await.unclosed], [0, 1]);
    assert_eq!(one.open_claim(&endpoint, &"t".into()).await.expect("a token").unclosed, 0);
    let newest = open(one).await;
    assert_eq!(newest.unclosed, 2);
    tokio::join!(close(one), close(other));
    let fence = Fence { session: "s".into(), token: newest.token };
    assert_eq!(write(one, fenced(&fence, success("m"))).await, Written::Done, "closing keeps the token valid");
    assert_eq!(open(other).await.unclosed, 1);
    assert!(matches!(one.write(&endpoint, fenced(&fence, success("n"))).await, Err(Error::Fenced)));
    tokio::join!(close(one), close(one), close(one));
    assert_eq!([open(one).await.unclosed, open(one).await.unclosed], [0, 1], "the count stops at zero");
    for _ in 0..130 {
        open(one).await;
    }
    let last = open(one).await;
    assert!(last.unclosed >= 100 && last.token > newest.token, "{last:?}");
}
