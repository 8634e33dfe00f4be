//! A connector's watermark outlasts the process.

use std::time::Duration;

use sprag_core::time::Timestamp;
use sprag_embedded::EntitySpec;
use sprag_engine::Ingress;

use crate::support::{T0, reopen, timed};

#[tokio::test]
async fn a_watermark_is_saved_every_ten_seconds() {
    let (engine, dir, clock) = timed(vec![EntitySpec::queue("q")]).await;
    let feed = Ingress::acquire(&engine, &"q".into()).await.unwrap().unwrap();
    assert_eq!(feed.watermark(), None);
    for seconds in [0, 10, 9] {
        clock.advance(seconds);
        feed.set_watermark(Duration::ZERO).await.unwrap();
    }
    assert_eq!(feed.watermark(), Some(Timestamp(T0 + 19_000)));
    drop(feed);

    let engine = reopen(engine, &dir).await;
    let feed = Ingress::acquire(&engine, &"q".into()).await.unwrap().unwrap();
    assert_eq!(feed.watermark(), Some(Timestamp(T0 + 10_000)));
}
