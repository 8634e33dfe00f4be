//! Queues, topics and sessions in the database of the store, so that one transaction settles a message and commits
//! all of its effects. Any number of hosts share them. `queues.sql` describes the tables.
//!
//! A host claims a lane for a lease on the database's clock (`claim`), reads and settles its messages (`lease`), and
//! proves with the claim's token in each transaction that the lane is still its own (`change`).
//!
//! The modules depend one way. From the bottom: `status`, `catalog`, `routing`, `change` and `calls` build statements;
//! `queues` holds the shared state; `send`, `lease`, `claim`, `commit`, `browse`, `upkeep` and `liveness` work on it;
//! `handle` has [`PostgresEngine`]; the remaining modules implement its traits and public methods.
//!
//! `lane_poll` and `floors` keep idle polls and scans cheap. `volatile` sends calls without a flush, `steps` stores the
//! progress of running steps, and `import` receives another engine's contents after its `review` of handlers' columns.

mod awaited;
mod browse;
mod callers;
mod calls;
mod catalog;
pub(crate) mod change;
mod claim;
mod claimer;
mod commit;
mod declare;
mod erase;
mod floors;
mod grouping;
mod guarded_send;
mod handle;
mod has_messages;
mod import;
mod ingress;
mod inventory;
mod lane;
mod lane_poll;
mod lease;
mod liveness;
mod local_claims;
mod monitor;
mod new_call;
mod next_queued;
mod pending_input;
pub(crate) mod prefetch;
mod queues;
pub(crate) mod read_back;
mod routing;
mod send;
mod send_claim;
mod size;
mod status;
mod steps;
mod stranded;
mod transport;
mod upgrade;
mod upkeep;
mod volatile;
mod wake;

pub use handle::PostgresEngine;
pub use import::{Accepted, Import, ImportPlan, ImportProgress, ImportReport};
