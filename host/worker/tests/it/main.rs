//! The worker, whole: from a message on a queue to its outcome, with scripted handlers instead of components.
//!
//! [`world`] is the fixture. Scenarios in an `on_every_bench!` list run in memory and over AMQP, where effects are
//! applied one after another, and on the embedded and PostgreSQL engines, where a commit is one transaction. Those in
//! an `on_every_store!` list also run with separate PostgreSQL and SQL Server stores.
//!
//! Back ends without a database server run on virtual time, and `on_threads!` repeats some scenarios on real time. Tests
//! on real time must pass however slowly they run: they wait for conditions, and their locks and leases last until the
//! test expires them. [`simulation`] runs generated scenarios under faults.

mod accounting;
mod actions;
mod asking;
mod assembly;
mod batching;
mod bench;
mod blocking;
mod capacity;
mod collisions;
mod contention;
mod crash;
mod crash_table;
mod databases;
mod dead_letters;
mod ends;
mod erasure;
mod events;
mod exchange;
mod fake_workflow;
mod far;
mod fetch_size;
mod handoff;
mod identity;
mod intake;
mod jobs;
mod lease;
mod limits;
mod observed;
mod order;
mod outage;
mod outcomes;
mod outgoing;
mod parking;
mod plain;
mod progress;
mod purging;
mod records;
mod relay;
mod resets;
mod resubmission;
mod retries;
mod round_proxy;
mod scale;
mod script;
mod service_jobs;
mod service_leases;
mod session_expiry;
mod size;
mod sql;
mod stopping;
mod store_faults;
mod timers;
mod tracking;
mod unapplied;
mod unreadable;
mod upkeep;
mod waiting;
mod warnings;
mod world;

use self::core::simulation;

#[path = "."]
mod core {
    pub(crate) mod simulation;
    pub(crate) mod workflows;
}
