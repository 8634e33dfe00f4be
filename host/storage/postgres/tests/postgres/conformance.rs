//! The suite that every store passes.

use std::sync::Arc;

use sprag_store::inbox::InboxOf;
use sprag_testkit::databases::Database;

use crate::support::fresh;

sprag_testkit::store_conformance!(fresh, flavor = "multi_thread");
sprag_testkit::lease_conformance!(fresh, flavor = "multi_thread");

mod as_an_inbox {
    use super::*;

    async fn fresh() -> (Arc<InboxOf>, Database) {
        let (store, database) = super::fresh().await;
        (Arc::new(InboxOf::new(store)), database)
    }

    mod variants {
        sprag_testkit::inbox_conformance!(super::fresh, flavor = "multi_thread");
    }
}
