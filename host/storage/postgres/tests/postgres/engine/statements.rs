//! The statements that the server receives on a message's path.

use std::sync::Arc;

use futures_util::future::join_all;
use sprag_core::{effect::StoreWrite, message::Origin};
use sprag_store::Records as _;
use sprag_testkit::{
    databases::{Server, Setup},
    store::{Subject, actions},
};

use super::{claim, open, send};
use crate::support::{fresh, options, shop, success};

/// The calls are all queued before the single-threaded runtime can start any of them.
#[tokio::test]
async fn sessions_share_the_query_for_their_fetch_sizes() {
    let server = Server::start(Setup { settings: vec![("log_statement".into(), "all".into())], ..Setup::default() });
    let (host, mut claims) = (open(options(&server.url("postgres"))).await, Vec::new());
    for (session, messages) in [("b", 1), ("c", 3), ("a", 2)] {
        for n in 0..messages {
            send(&host, session, &format!("{session}{n}")).await;
        }
        claims.push(claim(&host).await.0);
    }
    let sizes = join_all(claims.iter().map(|claim| claim.next_fetch_size(Origin::Main))).await;
    let sizes: Vec<u64> = sizes.into_iter().map(Result::unwrap).collect();
    assert!(sizes[0] > 0 && sizes[1..] == [3 * sizes[0], 2 * sizes[0]], "{sizes:?}");
    assert_eq!(server.log().matches("coalesce(sum(size").count(), 1);
}

#[tokio::test]
async fn the_events_of_a_group_share_their_statements() {
    let server = Server::start(Setup { settings: vec![("log_statement".into(), "all".into())], ..Setup::default() });
    let store: Subject = Arc::new(crate::support::open(&server.url("postgres")).await);
    let events = Vec::from_iter((0..100).map(|n| format!("e{n}")));
    let requests = actions::skips_of_failures(&store, &Vec::from_iter(events.iter().map(String::as_str))).await;
    let before = server.log().len();
    actions::apply_concurrently(&store, requests).await;
    let statements = server.log()[before..].matches("LOG:  execute").count();
    assert!((10..events.len()).contains(&statements), "{statements}");
}

/// Hosts that locked rows in different orders would deadlock.
#[tokio::test]
async fn a_batch_is_inserted_in_key_order_with_generic_plans() {
    let (store, database) = fresh().await;
    let client = database.client().await;
    let record_plans = "CREATE TABLE plans (custom bigint); \
        CREATE FUNCTION record_plans() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO plans \
        SELECT custom_plans FROM pg_prepared_statements WHERE statement LIKE 'INSERT INTO sprag%' \
        AND custom_plans + generic_plans > 0; RETURN NULL; END $$; \
        CREATE TRIGGER record_plans AFTER INSERT ON sprag_event EXECUTE FUNCTION record_plans()";
    client.batch_execute(record_plans).await.unwrap();
    let writes = (0..16).map(|n| StoreWrite { decision: None, ..success(&format!("m-{n}")) });
    store.write_all(&shop(), writes.collect()).await.unwrap();
    for table in ["sprag_inbox", "sprag_event"] {
        let rows = client.query(&format!("SELECT hash FROM {table} ORDER BY ctid"), &[]).await.unwrap();
        let keys: Vec<Vec<u8>> = rows.iter().map(|row| row.get(0)).collect();
        assert!(keys.len() == 16 && keys.is_sorted(), "{table}: {keys:?}");
    }
    let custom_plans: Option<i64> = client.query_one("SELECT max(custom) FROM plans", &[]).await.unwrap().get(0);
    assert_eq!(custom_plans, Some(0));
}
