//! The interface between [`crate::SqlStore`] and a kind of server.
//!
//! [`dialect_items`] lists the statements and functions that every dialect defines. To add one, add a line there and
//! define it under the same path in `sprag-postgres` and `sprag-sqlserver`. Statements of the same name take the same
//! parameters and return the same columns.

use types::*;

/// The types that the interface names. A dialect imports them where it calls [`implement_dialect`].
pub mod types {
    pub use std::time::Duration;

    pub use sprag_core::{
        ids::{EndpointName, LeaseOwner, MessageId},
        outcome::Outcome,
        time::Timestamp,
    };
    pub use sprag_macros::async_trait;
    pub use sprag_store::{
        Answer, ClaimFilter, EventPurge, NewAction, Retention, Try,
        lease::Leased,
        query::{AuditFilter, EventFilter, FailureGroup, GroupPage, InboxFilter, Page, RecordingScope},
    };

    pub use crate::common::{
        check::Asked,
        fault::Fault,
        plan::{KeyRead, Locked, Plan},
        row::{Parameter, Position, Row},
        write::{Key, OutgoingRow, Prepared},
    };
}

/// Passes the interface to the macro `$apply`. Each entry is `name in the store = path in the dialect`.
#[macro_export]
macro_rules! dialect_items {
    ($apply:ident) => {
        $crate::$apply! {
            statements {
                now = driver::NOW;
                forget_decisions = batch::FORGET_DECISIONS;
                renew_lease = leases::RENEW;
                release_lease = leases::RELEASE;
                outbox_sent = outbox::SENT;
                outbox_extend = outbox::EXTEND;
                outbox_release = outbox::RELEASE;
                outbox_failed = outbox::FAILED;
                outbox_retry = outbox::LET_GO;
                outbox_discard = outbox::DROP;
                find_actions = actions::FIND;
                newest_action = actions::NEWEST;
                actions_of_keys = actions::OF_KEYS;
                action_counts = actions::COUNTS;
                same_audit = actions::SAME_AUDIT;
                small_messages = actions::SMALL_MESSAGES;
                actions_of_audit = actions::OF_AUDIT;
                actions_after = actions::ACCEPTED_AFTER;
                open_actions = actions::OPEN;
                open_in_snapshot = actions::OPEN_IN_SNAPSHOT;
                tracked_events = actions::TRACKED_EVENTS;
                keep_original = actions::KEEP_ORIGINAL;
                add_audit = actions::AUDIT;
                history = listings::HISTORY;
                kept_message = listings::KEPT;
                original_message = listings::ORIGINAL;
                recording = listings::RECORDING;
                blocked_sessions = failures::BLOCKED;
                list_outbox = listings::OUTBOX;
                outbox_size = listings::OUTBOX_SIZE;
                actions_of_session = purge::ACTIONS_OF_SESSION;
                erase_actions = purge::ERASE_ACTIONS;
                erase_events = purge::ERASE_EVENTS;
                erase_outbox = purge::ERASE_OUTBOX;
                erase_recordings = purge::ERASE_RECORDINGS;
            }
            /// Runs the [`Statements`]. `execute` returns the number of changed rows.
            trait Driver {
                rows = driver::rows(text: &str, parameters: Vec<Parameter>) -> Vec<Row>;
                execute = driver::execute(text: &str, parameters: Vec<Parameter>) -> u64;
            }
            /// The statements on the path of a message.
            trait MessagePath {
                check = check::check(asked: &[&Asked]) -> Vec<Result<Answer, Fault>>;
                take_fences = fences::take(keys: &[&Key]) -> Vec<Row>;
                close_claims = fences::close(keys: &[&Key]) -> ();
                acquire_lease = leases::acquire(
                    endpoint: EndpointName, id: MessageId, owner: LeaseOwner, time: Duration
                ) -> Leased;
                get_state = state::get(reads: &[KeyRead<'_>]) -> Vec<Row>;
                scan_state = state::scan(
                    endpoint: &EndpointName, prefix: &str, after: Option<&str>, limit: u32
                ) -> Vec<Row>;
                lock = batch::lock(writes: &[&Prepared], begin: bool) -> Locked;
                commit = batch::commit(plan: &Plan<'_>) -> ();
                claim_outbox = outbox::claim(
                    endpoints: &[EndpointName], which: Try, max: u32, lease: Duration, filter: &ClaimFilter
                ) -> Vec<Row>;
            }
            /// Operators' actions, and purges.
            trait Maintenance {
                begin_actions = actions::begin() -> ();
                insert_actions = actions::insert(new: &[(&NewAction, &Key)], at: Timestamp, audit: i64) -> Vec<i64>;
                open_in_sessions = actions::open_in_sessions(sessions: &[&str]) -> Vec<Row>;
                events_of_keys = actions::events(keys: Vec<Key>) -> Vec<Row>;
                add_to_outbox = batch::leave(outgoing: &[&OutgoingRow]) -> ();
                purge_inbox = purge::inbox(endpoint: EndpointName, before: Timestamp, limit: u32) -> u32;
                purge_tracking = purge::tracking(keep: Retention, limit: u32) -> u32;
                purge_events = purge::selected(request: EventPurge, limit: u32) -> u32;
            }
            /// Operators' listings.
            trait Listings {
                reach = listings::reach(filter: &EventFilter, after: Option<&Position>) -> Option<Timestamp>;
                newest_events = listings::newest_first(
                    filter: &EventFilter, after: Option<&Position>, limit: i64
                ) -> Vec<Row>;
                find_events = listings::find_events(id: &str) -> Vec<Row>;
                may_have_uncompleted = listings::may_have_uncompleted(sessions: &[&str]) -> Vec<bool>;
                failure_groups = failures::alike(filter: &EventFilter, outcomes: &[Outcome]) -> Vec<Row>;
                list_inbox = listings::inbox(
                    filter: &InboxFilter, page: &Page, after: Position
                ) -> (Vec<Row>, Vec<Row>);
                inbox_size = listings::inbox_size(endpoint: EndpointName) -> u64;
                recordings = erasure_reads::recordings(scope: RecordingScope, after: Position, limit: i64) -> Vec<Row>;
                find_call_records = erasure_reads::call_records(
                    endpoint: EndpointName, owners: &[String]
                ) -> Option<Vec<String>>;
                list_audit = listings::audit(filter: AuditFilter, below: i64, limit: i64) -> Vec<Row>;
            }
        }
    };
}

/// Declares [`Statements`] and the traits.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_items {
    (
        statements { $($statement:ident = $_module:ident::$_constant:ident;)* }
        $($(#[$doc:meta])* trait $trait:ident {
            $($method:ident = $_in:ident::$_function:ident($($argument:ident: $type:ty),*) -> $ok:ty;)*
        })*
    ) => {
        /// The statements that need no code of their own in a dialect.
        pub struct Statements {
            $(pub $statement: &'static str,)*
        }

        $($(#[$doc])*
        #[async_trait]
        pub trait $trait {
            $(async fn $method(&mut self, $($argument: $type),*) -> Result<$ok, Fault>;)*
        })*
    };
}
dialect_items!(declare_items);

/// Defines `STATEMENTS`, and implements the traits for the caller's `Lease` by passing `lease.connection()` to each
/// function. The caller's `Connections` shows its `peer()` as `Debug`. Call it as `dialect_items!(implement_dialect)`.
#[macro_export]
macro_rules! implement_dialect {
    (
        statements { $($statement:ident = $module:ident::$constant:ident;)* }
        $($(#[$doc:meta])* trait $trait:ident {
            $($method:ident = $in:ident::$function:ident($($argument:ident: $type:ty),*) -> $ok:ty;)*
        })*
    ) => {
        const STATEMENTS: $crate::sql_store::dialect::Statements =
            $crate::sql_store::dialect::Statements { $($statement: $module::$constant,)* };

        impl std::fmt::Debug for Connections {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(self.peer(), f)
            }
        }

        $(#[async_trait]
        impl $crate::sql_store::dialect::$trait for Lease {
            $(async fn $method(&mut self, $($argument: $type),*) -> Result<$ok, Fault> {
                $in::$function(self.connection(), $($argument),*).await
            })*
        })*
    };
}

/// The longest id prefix, in bytes, that every dialect can filter by. SQL Server searches for 4,000 characters at most.
pub const LONGEST_PREFIX: usize = 1_000;

/// A dialect's statements, and the differences that the store has to know.
pub struct Dialect {
    pub statements: Statements,
    /// Lease owners are compared by hash, because the server's text comparison ignores trailing spaces.
    pub hashes_lease_owners: bool,
    /// The server reports a lost race for a decision as an error that may be retried.
    pub lost_race_is_error: bool,
    /// Within a millisecond, events are listed by descending key.
    pub event_keys_descend: bool,
    /// The resolution of the inbox table's time column.
    pub inbox_ticks_per_millisecond: i64,
}

/// A pooled connection. Dropping it without [`Self::recycle`] closes it.
#[async_trait]
pub trait Connection: Driver + MessagePath + Maintenance + Listings + Send {
    fn dialect(&self) -> &'static Dialect;

    /// Commits writes that only record ids. `None`: the dialect has no faster way than a transaction, and did nothing.
    async fn record(&mut self, _writes: &[&Prepared]) -> Result<Option<Locked>, Fault> {
        Ok(None)
    }

    /// Commits the writes in one round trip, if all are new and their reads hold. False: nothing was written.
    async fn commit_optimistically(&mut self, _writes: &[&Prepared]) -> Result<bool, Fault> {
        Ok(false)
    }

    /// At least the groups of the page. `None`: the dialect has no stored counts that answer the filter.
    async fn counted_groups(
        &mut self,
        _filter: &EventFilter,
        _page: &GroupPage,
    ) -> Result<Option<Vec<FailureGroup>>, Fault> {
        Ok(None)
    }

    /// Like [`Listings::newest_events`], through an index of groups. `None`: the dialect has no complete index.
    async fn group_events(
        &mut self,
        _filter: &EventFilter,
        _after: Option<&Position>,
        _limit: i64,
    ) -> Result<Option<Vec<Row>>, Fault> {
        Ok(None)
    }

    async fn commit_transaction(&mut self) -> Result<(), Fault>;

    async fn roll_back(&mut self) -> Result<(), Fault>;

    /// Returns the connection to its pool.
    fn recycle(self: Box<Self>);
}
