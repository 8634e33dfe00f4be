//! Everything durable that is not a message in a queue, behind one small trait per table or group of tables.
//!
//! Start reading at [`Store`]. [`memory::MemoryStore`] is the smallest implementation. Every implementation passes
//! `sprag_testkit::store`, and takes its decisions from [`rules`] and its paging from [`query`].
//!
//! Some modules build on those traits: `membership` and `shared` (what hosts tell each other), `jobs` (resumable bulk
//! work), `failures` (groups of failed events), `workflows` (their index) and `snapshot` (what a query reads).
//!
//! *Invariant:* this crate knows no transport, no runtime and no loop.

mod actions;
pub mod calls;
pub mod codec;
pub mod components;
pub mod decision;
mod erase;
mod error;
mod events;
mod failures;
mod fences;
pub mod inbox;
mod inbox_records;
pub mod jobs;
pub mod lease;
pub mod membership;
pub mod memory;
mod outbox;
mod paging;
mod pauses;
mod purge;
pub mod race;
pub mod read_set;
mod records;
pub mod rules;
pub mod run_history;
pub mod shared;
pub mod snapshot;
pub mod sql;
mod state;
pub mod survey;
pub mod workflows;
pub mod wrapper;

pub use actions::{AcceptedBatch, ActionCounts, ActionRefused, ActionTarget, Actions, KeyedAction, NewAction};
pub use erase::Erase;
pub use error::Error;
pub use events::Events;
pub use fences::{ENDPOINT_FENCE_KEY, Fences, OpenedClaim};
pub use inbox_records::InboxRecords;
pub use outbox::{
    ClaimFilter, ClaimSelector, Destinations, Outbox, OutboxRow, Try, has_destination, split_destination,
};
pub use pauses::{Paused, Pauses};
pub use purge::{EventPurge, Purge, Retention};
pub use records::{Question, Records, Written};
pub use sprag_core::machine::{Answer, EventOwner, StoredOutcome};
pub use sql::{Sql, Suspension};
pub use state::{State, Versioned};
pub use workflows::WorkflowIndex;

/// All parts of a store. A call that has started runs to its end even if the caller stops waiting.
pub trait Store:
    Records + Fences + State + InboxRecords + Events + Actions + Outbox + Pauses + Purge + Erase + WorkflowIndex
{
}

impl<T: Records + Fences + State + InboxRecords + Events + Actions + Outbox + Pauses + Purge + Erase + WorkflowIndex>
    Store for T
{
}

/// Brings the methods of every part of [`Store`] into scope, for code that holds a concrete store.
pub mod prelude {
    pub use crate::{
        Actions as _, Erase as _, Events as _, Fences as _, InboxRecords as _, Outbox as _, Pauses as _, Purge as _,
        Records as _, State as _, WorkflowIndex as _,
    };
}

/// Rows, filters and paging of the listings.
pub mod query {
    pub use crate::{
        actions::{AuditEntry, AuditFilter, AuditRow},
        erase::{RecordingRow, RecordingScope},
        events::{EVENTS_READ, EventFilter, EventRow},
        failures::{FailureGroup, FailureGroups, GroupPage},
        inbox_records::{InboxFilter, InboxRow, LeaseRow},
        outbox::{OUTBOX_COUNTED, OutboxListRow, OutboxSize},
        paging::{Condition, Listing, Page},
    };
}
