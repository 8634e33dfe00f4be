//! One binary for all of them: each would be linked, and much of it compiled, once more. `tests/tests/tidy.rs` checks that every file is here.

mod support;

mod batches;
mod behaviour;
mod calls;
mod client;
mod counts;
mod crash;
mod entities;
mod erase;
mod failures;
mod folder;
mod idle;
mod inline;
mod sql_access;
mod sql_conformance;
mod sql_plans;
mod store_conformance;
mod transport_conformance;
mod watermark;
mod workflows;
