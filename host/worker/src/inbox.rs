//! Gathers the facts by which duplicate messages are recognised.
//!
//! `sprag_core::machine` decides whether a message is a duplicate, and `sprag_store::inbox` keeps the records. A record
//! is written in the commit of a successful run. `upkeep` purges the expired ones.

pub(crate) mod delayed_duplicates;
pub(crate) mod identify;
pub(crate) mod originals;
pub mod purges;
pub(crate) mod reuse;
