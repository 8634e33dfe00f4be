//! The worker, whole: from a message on a queue to its outcome, with scripted handlers instead of components.
//!
//! [`world`] is the fixture. Scenarios in an `on_every_bench!` list run in memory and over AMQP, where effects are
//! applied one after another, and on the embedded and PostgreSQL engines, where a commit is one transaction. Those in
//! an `on_every_store!` list also run with separate PostgreSQL and SQL Server stores.
//!
//! Tests in memory run on Tokio's paused clock. The others must pass however slowly they run: they wait for conditions,
//! and their locks and leases last until the test expires them.

mod accounting;
mod actions;
mod asking;
mod batching;
mod bench;
mod blocking;
mod budget;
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
mod observed;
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
mod waiting;
#[allow(dead_code, unreachable_pub, reason = "only how long it is matters here")]
#[path = "../../../azure/servicebus/tests/support/way.rs"]
mod way;
mod world;
