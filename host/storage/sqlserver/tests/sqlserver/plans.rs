//! The work that statements cause on the server. Query plans are PostgreSQL's, without incremental sort.

use std::{collections::BTreeSet, time::Duration};

use sprag_core::{effect::OutcomeWrite, outcome::Outcome};
use sprag_store::{
    Retention,
    prelude::*,
    query::{EventFilter, InboxFilter, Page},
};
use sprag_testkit::store::sample::{at, changes, message, only, outcome, put};

use crate::support::{fake, shop};

#[tokio::test]
async fn a_page_reads_a_bounded_number_of_rows() {
    let (store, fake) = fake().await;
    store.write(&shop(), changes(vec![put("k", "v")], vec![])).await.unwrap();
    let fill = r#"CREATE TEMP TABLE numbers AS SELECT n, n::text::bytea AS k, sha256(n::text::bytea) AS h
            FROM generate_series(1, 10000) n;
        INSERT INTO sprag.event (hash, endpoint, event_id, event_type, outcome, attempts, enqueued_at, noted_at, id_key)
            SELECT h, 'e', n, 't', 'completed', 1, 0, n / 3, h FROM numbers;
        INSERT INTO nimbus."InboxMessages" SELECT h, 'e', n, to_timestamp(86400 + n / 3) FROM numbers;
        INSERT INTO sprag.state (hash, endpoint_key, key_start, state_key, content)
            SELECT h, endpoint_key, k, k, '' FROM numbers, sprag.state;
        ANALYZE sprag.event, sprag.state, nimbus."InboxMessages""#;
    fake.database().client().await.batch_execute(fill).await.unwrap();
    fake.query_plans();
    let (mut events, mut inbox) = (None, None);
    for _ in 0..2 {
        events = store.events(&EventFilter::default(), &Page { after: events, limit: 10 }).await.unwrap().next;
        inbox = store.inbox(&InboxFilter::default(), &Page { after: inbox, limit: 10 }).await.unwrap().next;
        assert!(events.is_some() && inbox.is_some());
    }
    assert_eq!(store.state_scan(&shop(), "", Some("2"), 10).await.unwrap().len(), 10);
    let plans = fake.query_plans().join("\n");
    let counts = plans.split("rows=").chain(plans.split("by Filter: "));
    let largest = counts.filter_map(|text| text.split_whitespace().next()?.parse::<f64>().ok()).fold(0.0, f64::max);
    assert!((10.0..100.0).contains(&largest), "{plans}");
}

#[tokio::test]
async fn nulls_do_not_change_a_statements_declaration() {
    let (store, fake) = fake().await;
    fake.sent();
    for n in 0..4 {
        let (keep, session) = ((n % 2 == 0).then(|| Box::new(message("m"))), (n < 2).then(|| "s".into()));
        store
            .write(&shop(), only(OutcomeWrite { keep, session, ..outcome(&n.to_string(), Outcome::Failed) }))
            .await
            .unwrap();
    }
    let declarations: BTreeSet<_> = fake.sent().into_iter().filter_map(|sent| sent.types).collect();
    assert_eq!(declarations.len(), 1, "{declarations:?}");
}

#[tokio::test]
async fn a_long_history_is_purged_below_the_lock_escalation_threshold() {
    let (store, fake) = fake().await;
    store.write(&shop(), only(outcome("e", Outcome::Completed))).await.unwrap();
    let client = fake.database().client().await;
    let fill = "INSERT INTO sprag.history (event, kind, noted_at, attempt) \
        SELECT hash, 'duplicate', 0, 0 FROM sprag.event, generate_series(1, 5000); ANALYZE sprag.history";
    client.batch_execute(fill).await.unwrap();
    let keep = Retention { now: at(86_400), bodies: Duration::ZERO, outcomes: Duration::ZERO, audit: Duration::ZERO };
    assert_eq!(store.purge_tracking(&keep, 10).await.unwrap(), 1);
    assert_eq!(fake.sent().iter().filter(|sent| sent.text.starts_with("DELETE FROM [sprag].[history]")).count(), 3);
    assert_eq!(client.execute("SELECT 1 FROM sprag.history", &[]).await.unwrap(), 0);
}
