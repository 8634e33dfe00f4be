//! The suite that every store passes.
//!
//! An implementation's test file calls [`store_conformance!`](crate::store_conformance) with an async function that makes a fresh, empty store;
//! each rule becomes a test of its own; [`inbox_conformance!`](crate::inbox_conformance) is the same for an inbox by itself. Rules wait with tokio's time, so they run both where it is paused and in real time (where all of them
//! together wait for less than a second).
//!
//! Every rule names the case or protocol rule that it checks. A rule may use [`sample`] and the trait, nothing else.

pub mod actions;
pub mod batches;
pub mod claims;
pub mod components;
pub mod counts;
pub mod erase;
pub mod expectations;
pub mod expiry;
pub mod identity;
pub mod inbox;
pub mod leases;
pub mod listings;
pub mod outbox;
pub mod pauses;
pub mod purge;
pub mod sample;
pub mod sql;
pub mod sql_drivers;
pub mod state;
mod suite;
pub mod workflows;
pub mod writes;

use std::sync::Arc;

use sprag_store::{
    Store,
    query::{Listing, Page},
};

/// What rules take.
pub type Subject = Arc<dyn Store>;

/// Walks a listing to its end, `limit` at a time.
pub(crate) async fn walk<T, F, R>(limit: u32, mut next: F) -> Vec<T>
where
    F: FnMut(Page) -> R,
    R: Future<Output = Result<Listing<T>, sprag_store::Error>>,
{
    let (mut all, mut after) = (Vec::new(), None);
    for _ in 0..10_000 {
        let part = next(Page { after: after.take(), limit }).await.expect("a listing answers");
        assert!(part.items.len() <= limit as usize, "a part is no longer than asked for");
        all.extend(part.items);
        match part.next {
            Some(cursor) => after = Some(cursor),
            None => return all,
        }
    }
    panic!("a listing that does not end");
}
