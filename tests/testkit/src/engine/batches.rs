//! Rules for batches, prefetching and fencing. An engine may fetch fewer messages than the limit.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use sprag_core::{
    effect::{Effect, StoreWrite},
    message::Delivery,
    outcome::Outcome,
    run::Version,
};
use sprag_engine::{Claim, CommitError, Decided, Written};

use super::{commits::decided, decide, next, release, try_claim};
use crate::{
    store::sample,
    transport::{Bench, EVENTUALLY, Locked, SOON, assert_deliveries, id_of},
};

const LIMIT: usize = 16;
const SHORT: &str = "sessions-short";

pub(crate) fn completed(delivery: &Delivery, write: StoreWrite) -> Decided {
    decide(delivery, decided(id_of(delivery), Outcome::Completed, write, vec![Effect::Complete]))
}

pub(crate) fn recorded(delivery: &Delivery) -> Decided {
    completed(delivery, sample::record(&[id_of(delivery)]))
}

async fn fill(bench: &Bench, source: &str, count: usize) -> Vec<String> {
    let ids: Vec<_> = (0..count).map(|n| n.to_string()).collect();
    bench.send(source, Some("s"), &ids.iter().map(String::as_str).collect::<Vec<_>>()).await;
    ids
}

async fn fetch(claim: &dyn Claim) -> Vec<Delivery> {
    let batch = claim.fetch(LIMIT).await.expect("fetching works");
    assert!(batch.len() <= LIMIT);
    batch
}

/// Commits the rest of the session, releases it, and returns the batches.
async fn drain(claim: &dyn Claim) -> Vec<Vec<Delivery>> {
    let mut batches = Vec::new();
    loop {
        let batch = fetch(claim).await;
        if batch.is_empty() {
            release(claim).await;
            return batches;
        }
        let committed = claim.commit(batch.iter().map(recorded).collect()).await.expect("it commits");
        assert_eq!(committed.written, Written::Done);
        batches.push(batch);
    }
}

/// Claims the session and commits the messages before `id`. Returns that message, with its successors possibly fetched.
async fn reach(bench: &Bench, source: &str, id: &str) -> Locked<(Arc<dyn Claim>, Delivery)> {
    let claim = try_claim(&*(bench.engine)(bench, source.into())).await?;
    loop {
        for delivery in claim.fetch(LIMIT).await? {
            if id_of(&delivery) == id {
                return Ok((claim, delivery));
            }
            assert!(id_of(&delivery) < id, "{delivery:?} overtook {id}");
            claim.commit(vec![recorded(&delivery)]).await?;
        }
    }
}

pub async fn a_backlog_is_committed_in_order_and_in_batches(bench: &Bench) {
    let ids = fill(bench, "sessions", 100).await;
    let batches = drain(&*bench.claim("sessions").await).await;
    assert_eq!(batches.iter().flatten().map(id_of).collect::<Vec<_>>(), ids);
    assert!(batches.len() < ids.len(), "no fetch returned several messages");
    bench.nothing_offered("sessions").await;
    for id in &ids {
        let answer = sample::ask(&bench.store, &sample::endpoint(), id, None).await;
        assert!(answer.own_recorded && answer.decision.is_none(), "{id}: {answer:?}");
    }
}

pub async fn a_batch_is_written_whole_or_not_at_all(bench: &Bench) {
    fill(bench, "sessions", 50).await;
    let claim = bench.claim("sessions").await;
    let mut batch = fetch(&*claim).await;
    while let [single] = &*batch {
        claim.commit(vec![recorded(single)]).await.expect("it commits");
        batch = fetch(&*claim).await;
    }
    let [first, second, ..] = &*batch else { panic!("no fetch returned several messages") };
    sample::write(&bench.store, sample::changes(vec![sample::put("stock", "7")], vec![])).await;
    let stale = sample::changes(vec![], vec![sample::saw("stock", Version(0))]);
    let misdirected = sample::sends(&[("nowhere", None, "out")]);
    for pair in [[completed(first, stale), recorded(second)], [recorded(first), completed(second, misdirected)]] {
        let result = claim.commit(pair.into()).await;
        assert!(matches!(result, Err(CommitError::StateConflict)), "{result:?}");
        bench.is_unknown(id_of(first)).await;
        bench.is_unknown(id_of(second)).await;
    }
    for delivery in &batch {
        assert_eq!(claim.commit(vec![recorded(delivery)]).await.expect("it is still fetched").written, Written::Done);
    }
    drain(&*claim).await;
    bench.nothing_offered("sessions").await;
}

pub async fn a_failing_message_uses_no_deliveries_of_its_successors(bench: &Bench) {
    fill(bench, "sessions", 5).await;
    for counts in [false, true, true, false] {
        let (claim, delivery) = reach(bench, "sessions", "1").await.expect("the claim stays valid");
        claim.put_back(&delivery, counts).await.expect("it is put back");
        release(&*claim).await;
    }
    let rest = drain(&*bench.claim("sessions").await).await.concat();
    let counts: Vec<_> = rest.iter().map(|it| (id_of(it), it.delivery_count)).collect();
    assert_eq!(counts, [("1", 3), ("2", 1), ("3", 1), ("4", 1)]);
}

pub async fn expired_locks_cost_a_prefetched_message_one_delivery_at_most(bench: &Bench) {
    fill(bench, SHORT, 4).await;
    let mut expired = 0;
    for _ in 0..2 {
        let (_held, more) = bench.under_short_lock(SHORT, async || reach(bench, SHORT, "1").await).await;
        expired += more;
        bench.let_locks_lapse(SHORT).await;
    }
    let mut deliveries = None;
    let finish = async || {
        if deliveries.is_none() {
            let (claim, delivery) = reach(bench, SHORT, "1").await?;
            deliveries = Some(delivery.delivery_count);
            claim.commit(vec![recorded(&delivery)]).await?;
            claim.release(Duration::ZERO).await?;
        }
        reach(bench, SHORT, "2").await
    };
    let ((_claim, successor), more) = bench.under_short_lock(SHORT, finish).await;
    assert_deliveries(deliveries.expect("the message was reached"), 3, expired + more);
    assert!(successor.delivery_count <= 2 + expired + more, "{successor:?}");
}

pub async fn a_superseded_claim_cannot_commit(bench: &Bench) {
    fill(bench, SHORT, 1).await;
    let ((old, delivery), _) = bench.under_short_lock(SHORT, async || bench.hold(SHORT).await).await;
    bench.let_locks_lapse(SHORT).await;
    let succeed = async || {
        let (new, again) = bench.hold(SHORT).await?;
        let result = old.commit(vec![recorded(&delivery)]).await;
        assert!(matches!(result, Err(CommitError::LockLost)), "{result:?}");
        Ok(new.commit(vec![recorded(&again)]).await?.written)
    };
    // A successor whose own lock expired may have written the record already.
    let (written, expired) = bench.under_short_lock(SHORT, succeed).await;
    assert!(written == Written::Done || expired > 0, "{written:?}");
}

pub async fn an_id_can_be_reused_at_once_without_an_inbox(bench: &Bench) {
    bench.send("sessions", Some("s"), &["m"; 3]).await;
    let claim = bench.claim("sessions").await;
    for value in ["1", "2", "3"] {
        let write = sample::changes(vec![sample::put("k", value)], vec![]);
        claim.commit(vec![completed(&next(&*claim).await, write)]).await.expect("it commits");
        assert_eq!(sample::ask(&bench.store, &sample::endpoint(), "m", None).await.decision, None);
        assert_eq!(sample::value(&bench.store, "k").await, sample::text(value));
    }
}

pub async fn claims_respect_the_capacity_and_a_suspension(bench: &Bench) {
    for source in ["sessions", "plain"] {
        let engine = (bench.engine)(bench, source.into());
        assert!(engine.claim(5, SOON).await.expect("claiming works").is_empty());
        for id in (0..8).map(|n| n.to_string()) {
            bench.send(source, (source == "sessions").then_some(&id), &[&id]).await;
        }
        let mut claims = Vec::new();
        while claims.len() < 4 {
            let more = engine.claim(5 - claims.len(), EVENTUALLY).await.expect("claiming works");
            assert!((1..=5 - claims.len()).contains(&more.len()));
            claims.extend(more);
        }
        engine.suspend().await;
        while claims.len() < 8 {
            claims.push(bench.claim(source).await);
        }
        let mut seen = BTreeSet::new();
        for claim in &claims {
            let delivery = next(&**claim).await;
            assert!(delivery.delivery_count == 1 && seen.insert(delivery.sequence), "{delivery:?}");
        }
    }
}
