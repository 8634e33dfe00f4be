//! Queues, topics and subscriptions as both engines see them: settings, validation, filters and routing.
//!
//! Start reading at [`EntitySpec`], then [`Router`]. `transfer` describes a move between engines.
//!
//! *Invariant:* no I/O. An engine stores the copies that the router passes to its [`Sink`].

mod destinations;
mod entity;
mod filter;
mod prepared;
mod route;
mod stored;
pub mod ticks;
mod topology;
pub mod transfer;
mod unmatched;

pub use entity::{
    DEAD_LETTER_SUFFIX, DUPLICATE_WINDOWS, DeclareError, EntityKind, EntitySpec, EntityStatus, MAX_HOPS,
    MAX_MESSAGE_ID, MAX_MESSAGE_SIZE, MAX_RULES, MAX_SESSION_ID, TRANSFER_DEAD_LETTER_SUFFIX, check_session,
};
pub use filter::{Correlation, DEFAULT_RULE, FilterError, FilterSpec, FilterValue, Literal, Rule, RuleSpec, SqlText};
pub use prepared::{Prepared, hash8, name_the_reason};
pub use route::{Placement, Refusal, Router, Sink};
pub use stored::StoredEntity;
pub use topology::{Address, Entity, EntityIndex, Letters, Live, Topology};
pub use unmatched::{Unmatched, UnmatchedLog};
