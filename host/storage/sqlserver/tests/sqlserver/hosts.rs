//! Several hosts on one database.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    effect::{OutcomeWrite, StoreWrite},
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::{Retention, Try, prelude::*};
use sprag_testkit::{
    databases::{suite, tds::Trouble},
    store::{sample, sample::record},
};

use crate::support::{ask, fake, open, options, shop, success, until};

/// P33: a host that stands still in the middle of a claim keeps no other from the outbox. Nothing at the server would end its transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_stands_still_holds_up_no_claim() {
    let (one, fake) = fake().await;
    let other = open(options(&fake.url())).await;
    one.write(&shop(), success("m")).await.unwrap();
    let lease = Duration::from_secs(600);
    // As the server sees it: what it says is taken by nobody, and nothing more comes.
    fake.plan("[gate]", 0, Trouble::Silence);
    let stands_still = tokio::spawn(async move { one.outbox_claim(&[shop()], Try::First, 10, lease).await });
    let client = fake.database().client().await;
    let claimed = "SELECT 1 FROM sprag.outbox WHERE claimed_until > 0";
    until("the claim has taken place", async || !client.query(claimed, &[]).await.unwrap().is_empty()).await;
    assert!(other.outbox_claim(&[shop()], Try::First, 10, lease).await.expect("nobody is in the way").is_empty());
    stands_still.abort();
}

/// A50: rows that somebody else is at are passed over, without a wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_purge_waits_for_nobody() {
    let (store, fake) = fake().await;
    store.write(&shop(), record(&["held", "free"])).await.unwrap();
    let client = fake.database().client().await;
    let hold = r#"BEGIN; SELECT 1 FROM nimbus."InboxMessages" WHERE "MessageId" = 'held' FOR UPDATE"#;
    client.batch_execute(hold).await.unwrap();
    let far = Timestamp(i64::MAX / 2);
    assert_eq!(store.purge_inbox(&shop(), far, 10).await.unwrap(), 1);
    assert!(!ask(&store, "free").await.unwrap().own_recorded);
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(store.purge_inbox(&shop(), far, 10).await.unwrap(), 1);
}

/// P38: what another host changes or makes anew while a purge is at it is not old any more, and stays.
#[tokio::test]
async fn what_changes_during_a_purge_stays() {
    let (store, fake) = fake().await;
    let later = Timestamp(4_000_000_000_000);
    let day = Duration::from_secs(86_400);
    let keep = Retention { now: later, bodies: day, outcomes: day, audit: day };
    let message = Some(Box::new(sample::message("m")));
    let kept = OutcomeWrite { keep: message, ..sample::outcome("e", Outcome::Completed) };
    let all = StoreWrite { outcome: Some(kept), finals: vec!["m".into()], ..success("m") };
    store.write(&shop(), all).await.unwrap();

    // The record has gone and the id has come again.
    let anew = r#"UPDATE nimbus."InboxMessages" SET "CreatedAtUtc" = timestamp '9999-01-01'"#;
    fake.plan("DELETE FROM [nimbus]", 0, Trouble::Meanwhile(anew));
    assert_eq!(store.purge_inbox(&shop(), later, 10).await.unwrap(), 0);
    for (statement, others) in [
        ("DELETE FROM [sprag].[event]", "UPDATE sprag.event SET outcome = 'failed'"),
        ("UPDATE [sprag].[event]", "UPDATE sprag.event SET kept_at = NULL"),
        ("DELETE FROM [sprag].[final]", "UPDATE sprag.final SET noted_at = 9223372036854775807"),
        ("DELETE FROM [sprag].[decision]", "UPDATE sprag.decision SET noted_at = 9223372036854775807"),
    ] {
        fake.plan(statement, 0, Trouble::Meanwhile(others));
    }
    assert_eq!(store.purge_tracking(&keep, 10).await.unwrap(), 0);
    assert!(ask(&store, "m").await.unwrap().own_recorded);
    assert!(store.kept_message(&shop(), &"e".into()).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_race_on_batches_and_fences() {
    let (one, fake) = fake().await;
    sprag_testkit::store::batches::race(&[one, Arc::new(open(options(&fake.url())).await)]).await;
}

mod variants {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn two_hosts_race_on_one_decision() {
        let (one, fake) = fake().await;
        suite::two_hosts_race_on_one_decision([one, Arc::new(open(options(&fake.url())).await)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn records_in_another_order_do_not_fail() {
        let (one, fake) = fake().await;
        suite::records_in_another_order_do_not_fail([one, Arc::new(open(options(&fake.url())).await)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn counters_of_two_hosts_add_up() {
        let (one, fake) = fake().await;
        suite::counters_of_two_hosts_add_up([one, Arc::new(open(options(&fake.url())).await)]).await;
    }

    /// A48, A49 in small: hosts purge and insert at once. Nothing fails, nothing young goes, nothing old stays.
    #[tokio::test(flavor = "multi_thread")]
    async fn hosts_purge_while_others_record() {
        let (one, fake) = fake().await;
        let hosts = [one, Arc::new(open(options(&fake.url())).await)];
        let ids = |kind: &str| -> StoreWrite {
            StoreWrite { record: (0..400).map(|n| format!("{kind}-{n}").into()).collect(), ..StoreWrite::default() }
        };
        hosts[0].write(&shop(), ids("old")).await.unwrap();
        let age = r#"UPDATE nimbus."InboxMessages" SET "CreatedAtUtc" = timestamp '2020-01-01'"#;
        fake.database().client().await.batch_execute(age).await.unwrap();
        let before = Timestamp(1_600_000_000_000);
        let tasks: Vec<_> = hosts
            .iter()
            .enumerate()
            .map(|(n, store)| {
                let (store, young) = (Arc::clone(store), ids(&format!("young-{n}")));
                tokio::spawn(async move {
                    let mut gone = 0;
                    loop {
                        let batch = store.purge_inbox(&shop(), before, 30).await.expect("no purge fails");
                        gone += batch;
                        if batch < 30 {
                            return gone;
                        }
                        store.write(&shop(), young.clone()).await.expect("no record fails");
                    }
                })
            })
            .collect();
        let mut gone = 0;
        for task in tasks {
            gone += task.await.unwrap();
        }
        // A batch is short as well where the rest is in another host's hands.
        gone += hosts[0].purge_inbox(&shop(), before, 1_000).await.unwrap();
        assert_eq!(gone, 400);
        assert!(ask(&hosts[1], "young-0-0").await.unwrap().own_recorded);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hosts_lease_messages_to_themselves() {
        let (one, fake) = fake().await;
        suite::hosts_lease_messages_to_themselves([one, Arc::new(open(options(&fake.url())).await)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn two_hosts_count_open_claims() {
        let (one, fake) = fake().await;
        sprag_testkit::store::batches::open_claims_are_counted(&[one, Arc::new(open(options(&fake.url())).await)])
            .await;
    }
}
