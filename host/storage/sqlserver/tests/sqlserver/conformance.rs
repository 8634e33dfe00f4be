//! The suite that every store passes.

use std::sync::Arc;

use sprag_store::inbox::InboxOf;

use crate::support::{Server, fresh};

sprag_testkit::store_conformance!(fresh, flavor = "multi_thread");
sprag_testkit::lease_conformance!(fresh, flavor = "multi_thread");

mod as_an_inbox {
    use super::*;

    async fn fresh() -> (Arc<InboxOf>, Server) {
        let (store, server) = super::fresh().await;
        (Arc::new(InboxOf::new(store)), server)
    }

    sprag_testkit::inbox_conformance!(fresh, flavor = "multi_thread");
}
