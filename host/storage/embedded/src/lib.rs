//! The embedded engine: a durable broker, the inbox, handler state, outbox and tracking in one SQLite file, so that a step of the worker is
//! one transaction.
//!
//! Start reading at [`Engine`]. It is three things at once: a [`sprag_transport::Transport`] (`broker`, `session`), what network clients need beyond that (`client`, `admin`), a [`sprag_store::Store`]
//! (`store`, `tracking`, `listings`) and a [`sprag_engine::Engine`] for each endpoint (`claim`, `commit`).
//! Under them: one `writer` thread that commits what waits together, the `index` in memory that knows who is next, and the rows (`messages`,
//! `schema`).
//!
//! *Invariant:* what somebody was told is done is in the file; the index knows only what is in the file; nobody but the writer writes.

mod actions;
mod admin;
mod backup;
mod broker;
mod cache;
mod calls;
mod capacity;
mod claim;
pub mod client;
mod codes;
mod commit;
mod counters;
mod engine;
mod error;
mod guarded_send;
mod idle;
mod index;
mod ingress;
mod inventory;
mod known;
mod leases;
mod listings;
mod lock;
mod messages;
mod meter;
mod migrations;
mod options;
mod outbox;
mod peek;
mod posts;
mod purge;
mod route;
mod schema;
mod session;
mod shared;
mod sql;
mod state;
mod stats;
mod store;
mod tier;
mod tracking;
mod writer;

use sprag_entities as entity;
// The rows' bytes are the same in every store that keeps them.
use sprag_store::{codec, decision};

pub use admin::{EntityCounts, EntityView, RuleView};
pub use backup::{Beside, Present, RestoreError, restore};
pub use capacity::{Capacity, Usage};
pub use engine::{Engine, FILE};
pub use inventory::read_inventory;
pub use meter::{Meter, Operation, OperationCount, Throttled};
pub use options::{OpenError, Options};
pub use schema::VERSION as SCHEMA_VERSION;
pub use sprag_entities::{
    Correlation, DEAD_LETTER_SUFFIX, DEFAULT_RULE, DUPLICATE_WINDOWS, DeclareError, EntityKind, EntitySpec,
    EntityStatus, FilterError, FilterSpec, FilterValue, MAX_HOPS, MAX_MESSAGE_ID, MAX_MESSAGE_SIZE, MAX_SESSION_ID,
    RuleSpec, SqlText, StoredEntity, TRANSFER_DEAD_LETTER_SUFFIX,
};
pub use stats::Stats;
pub use tier::Tier;
