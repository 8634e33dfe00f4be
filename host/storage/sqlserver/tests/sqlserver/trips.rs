//! What a call costs, what is sent, and texts that a column cannot hold as they are.

use sprag_core::{effect::OutcomeWrite, outcome::Outcome};
use sprag_store::{
    Written,
    prelude::*,
    query::{EVENTS_READ, Page},
};
use sprag_testkit::{
    databases::suite,
    store::{
        listings,
        sample::{changes, line, only, outcome, put, record},
    },
};

use crate::support::{ask, fake, fresh, shop, success, until_blocking};

/// Spec 4: a check is one statement, and so one round trip. A write's are few, whatever it holds.
#[tokio::test(flavor = "multi_thread")]
async fn calls_are_few_round_trips() {
    let (store, fake) = fake().await;
    store.write(&shop(), success("m")).await.unwrap();
    fake.sent();
    for _ in 0..10 {
        assert!(ask(&store, "m").await.unwrap().own_recorded);
    }
    assert_eq!(fake.sent().len(), 10);
    let whole = sprag_core::effect::StoreWrite {
        history: Some(line("n", sprag_core::effect::HistoryKind::Run)),
        ..success("n")
    };
    store.write(&shop(), whole).await.unwrap();
    let sent: Vec<_> = fake.sent().into_iter().map(|sent| sent.text.chars().take(24).collect::<String>()).collect();
    assert_eq!(
        sent,
        [
            "BEGIN TRANSACTION",
            "INSERT INTO [sprag].[deci",
            "INSERT INTO [nimbus].[In",
            "UPDATE e SET message_id ",
            "COMMIT TRANSACTION"
        ]
        .map(|text| text.chars().take(24).collect::<String>()),
        "the decision, the record, everything else"
    );
}

/// The server compiles every text that it has not seen: batches of any size have few.
#[tokio::test]
async fn batches_of_any_size_have_few_texts() {
    let (store, fake) = fake().await;
    for size in 1..=40 {
        let ids: Vec<String> = (0..size).map(|n| format!("m-{size}-{n}")).collect();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        assert_eq!(store.write(&shop(), record(&ids)).await.unwrap(), Written::Done);
        assert!(ask(&store, ids[size - 1]).await.unwrap().own_recorded);
    }
    assert_eq!(store.inbox_size(&shop()).await.unwrap(), (1..=40).sum::<u64>(), "and nothing else is written");
    let inserts = fake.sent().into_iter().filter(|sent| sent.text.starts_with("INSERT INTO [nimbus]"));
    let texts: std::collections::BTreeSet<_> = inserts.map(|sent| (sent.text, sent.types)).collect();
    assert_eq!(texts.len(), 7, "1, 2, 4, ... 64 rows");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_character_is_kept() {
    let (store, _server) = fresh().await;
    suite::every_character_is_kept(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_texts_are_kept() {
    let (store, _server) = fresh().await;
    suite::long_texts_are_kept(&store).await;
}

mod variants {
    use super::*;

    /// Spec 4: calls that wait together share round trips; no statement has more values than a server takes (2,100), and all of them are bound.
    #[tokio::test]
    async fn who_waits_together_shares_a_round_trip() {
        let (store, fake) = fake().await;
        let client = fake.database().client().await;
        let hold = r#"BEGIN; LOCK TABLE nimbus."InboxMessages" IN ACCESS EXCLUSIVE MODE"#;

        client.batch_execute(hold).await.unwrap();
        let calls: Vec<_> = (0..300)
            .map(|n| {
                let store = store.clone();
                tokio::spawn(async move { store.write(&shop(), success(&format!("m-{n}"))).await.unwrap() })
            })
            .collect();
        until_blocking(&client).await;
        fake.sent();
        client.batch_execute("ROLLBACK").await.unwrap();
        for call in calls {
            assert_eq!(call.await.unwrap(), Written::Done);
        }
        let sent = fake.sent();
        let commits = sent.iter().filter(|sent| sent.text.starts_with("COMMIT")).count();
        assert!(commits <= 5, "{commits} transactions for 300 writes");
        let widest = sent.iter().filter_map(|sent| sent.types.as_ref().map(Vec::len)).max().unwrap_or_default();
        assert!((500..=2_100).contains(&widest), "{widest} values");
        assert_eq!(store.outbox(&Page { after: None, limit: 1_000 }).await.unwrap().items.len(), 300);

        client.batch_execute(hold).await.unwrap();
        let calls: Vec<_> = (0..300)
            .map(|n| {
                let store = store.clone();
                tokio::spawn(async move { ask(&store, &format!("m-{}", n * 2)).await.unwrap().own_recorded })
            })
            .collect();
        until_blocking(&client).await;
        client.batch_execute("ROLLBACK").await.unwrap();
        for (n, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await.unwrap(), n * 2 < 300, "each has its own answer");
        }
        let sent = fake.sent();
        assert!(sent.len() <= 5, "{} statements for 300 checks", sent.len());
        for sent in sent {
            assert!(!sent.text.contains("0x") && !sent.text.contains("m-"), "no value stands in a text: {}", sent.text);
        }
    }

    /// A55, and U+0000: every text comes back, whatever its length and wherever a packet ends.
    #[tokio::test(flavor = "multi_thread")]
    async fn texts_of_every_length_are_kept() {
        let (store, _server) = fresh().await;
        for length in [0, 1, 3_999, 4_000, 4_001, 4_107, 7_999, 8_001, 22_895, 1_000_000] {
            let id = format!("of-{length}");
            let value = "ü".repeat(length);
            store.write(&shop(), changes(vec![put(&id, &value)], vec![])).await.unwrap();
            let found = store.state_get(&shop(), &id).await.unwrap().unwrap();
            assert_eq!(found.value.len(), value.len(), "{length}");
            assert!(found.value == value.as_bytes(), "{length}");
            let event = OutcomeWrite { reason: Some("ä😀".repeat(length / 2)), ..outcome(&id, Outcome::Failed) };
            store.write(&shop(), only(event.clone())).await.unwrap();
            assert!(store.find_events(&id).await.unwrap()[0].outcome == event, "{length}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_search_goes_on_in_parts() {
        let (store, fake) = fake().await;
        let fill = format!(
            "INSERT INTO sprag.event (hash, endpoint, event_id, event_type, outcome, error_kind, error_text, attempts, enqueued_at, noted_at, id_key) \
             SELECT sha256(n::text::bytea), 'shop', 'e-' || n, 't', CASE n WHEN 7 THEN 'failed' ELSE 'completed' END, CASE n WHEN 7 THEN 'trap' END, \
             CASE n WHEN 7 THEN 'boom' END, 1, 0, n, sha256(n::text::bytea) FROM generate_series(1, {}) n; ANALYZE sprag.event",
            3 * EVENTS_READ
        );
        fake.database().client().await.batch_execute(&fill).await.unwrap();
        listings::a_search_goes_on_in_parts(&*store).await;
    }
}
