//! The worker, whole: from a message on a queue to its outcome, with scripted handlers instead of components.
//!
//! [`world`] is the fixture. Every scenario named in a `on_every_bench!` list runs on three benches: in memory, where effects happen one after
//! another, on the embedded engine, where a commit is one transaction, and over AMQP with a broker that is somewhere else; those of an `on_every_store!` list also with stores on
//! PostgreSQL and SQL Server. Nothing waits for a time to pass; everything waits for what must come, and gives up after 20 s.

mod accounting;
mod actions;
mod asking;
mod batching;
mod bench;
mod blocking;
mod collisions;
mod crash;
mod crash_table;
mod databases;
mod dead_letters;
mod ends;
mod events;
mod exchange;
mod far;
mod handoff;
mod identity;
mod intake;
mod lease;
mod no_host;
mod order;
mod outage;
mod outgoing;
mod parking;
mod plain;
mod progress;
mod purging;
mod records;
mod relay;
mod resubmission;
mod retries;
mod scale;
mod script;
mod size;
mod sql;
mod stopping;
mod timers;
mod tracking;
mod unreadable;
mod upkeep;
#[allow(dead_code, unreachable_pub, reason = "only how long it is matters here")]
#[path = "../../../azure/servicebus/tests/support/way.rs"]
mod way;
mod world;
