//! Messages that are committed and not yet sent, and the claims of the relays that send them (P33).

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use sprag_core::{
    ids::{EndpointName, EntityName, EventId, MessageId, SessionId},
    message::Message,
    time::Timestamp,
};
use sprag_macros::async_trait;

use crate::{
    error::Error,
    paging::{Listing, Page},
};

/// [`Outbox::outbox_size`] counts at least this many rows: the oldest, and the poison rows with the most attempts.
pub const OUTBOX_COUNTED: u32 = 10_000;

/// A row that a relay has claimed.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxRow {
    pub id: i64,
    pub endpoint: EndpointName,
    pub entity: EntityName,
    pub message: Message,
    pub created_at: Timestamp,
    /// Failed attempts so far, as passed to [`Outbox::outbox_failed`].
    pub tries: u32,
}

#[derive(Debug, Clone, PartialEq)]
pub struct OutboxListRow {
    pub id: i64,
    pub endpoint: EndpointName,
    pub entity: EntityName,
    pub message_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub created_at: Timestamp,
    pub tries: u32,
    pub error: Option<String>,
    pub poison: bool,
    pub event_id: Option<EventId>,
}

/// An endpoint's rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OutboxSize {
    /// Rows that a relay will send.
    pub waiting: u64,
    /// Rows that wait for an operator.
    pub poison: u64,
}

/// New and failed rows are claimed separately, so that failing rows do not delay new ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Try {
    First,
    Again,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimFilter {
    pub destinations: Destinations,
    /// The claim ends with the row that reaches this many bytes, so a larger row is still claimed.
    pub bytes: u32,
    /// For [`Try::First`]: no row is claimed while an earlier one for its destination is claimed or failing,
    /// whatever their sessions. A poison row still holds back only its session.
    pub is_ordered: bool,
}

impl ClaimFilter {
    pub const ALL: Self = Self { destinations: Destinations::Except(Vec::new()), bytes: u32::MAX, is_ordered: false };
}

/// Splits the destination `prod:orders` into its broker's prefix `prod:` and the entity.
pub fn split_destination(destination: &str) -> Option<(&str, &str)> {
    Some(destination.split_at(destination.find(':')? + 1))
}

/// Whether `names` has the destination or its broker's prefix.
pub fn has_destination(names: &BTreeSet<EntityName>, destination: &EntityName) -> bool {
    names.contains(destination)
        || split_destination(destination.as_str()).is_some_and(|(prefix, _)| names.contains(prefix))
}

/// Order holds per destination, so no row overtakes one that is left out. A broker's [prefix](split_destination) stands
/// for all of its entities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destinations {
    Only(Vec<EntityName>),
    Except(Vec<EntityName>),
}

impl Destinations {
    /// The listed names, and whether they are the included ones.
    pub fn names(&self) -> (&[EntityName], bool) {
        match self {
            Self::Only(names) => (names, true),
            Self::Except(names) => (names, false),
        }
    }

    pub fn includes(&self, entity: &str) -> bool {
        let (names, are_included) = self.names();
        let prefix = split_destination(entity).map(|(prefix, _)| prefix);
        names.iter().any(|name| name.as_str() == entity || Some(name.as_str()) == prefix) == are_included
    }
}

/// The rule of [`Outbox::outbox_claim`], for a store that reads its rows one by one in order.
pub struct ClaimSelector<'a> {
    which: Try,
    destinations: &'a Destinations,
    rows_left: u32,
    bytes_left: usize,
    /// The lanes (entity and session) that have had a row, and those whose later rows must wait.
    seen: HashSet<(String, String)>,
    blocked: HashSet<(String, String)>,
    /// `None` unless the claim [is ordered](ClaimFilter::is_ordered).
    blocked_entities: Option<HashSet<String>>,
}

impl<'a> ClaimSelector<'a> {
    pub fn new(which: Try, max: u32, filter: &'a ClaimFilter) -> Self {
        let (seen, blocked) = Default::default();
        let (destinations, bytes_left) = (&filter.destinations, filter.bytes as usize);
        let blocked_entities = (filter.is_ordered && which == Try::First).then(HashSet::new);
        Self { which, destinations, rows_left: max, bytes_left, seen, blocked, blocked_entities }
    }

    pub fn is_full(&self) -> bool {
        self.rows_left == 0 || self.bytes_left == 0
    }

    /// Whether to claim the next row. A row is due unless it is claimed, backing off or poison.
    pub fn select(
        &mut self,
        entity: &str,
        session: Option<&str>,
        is_due: bool,
        is_poison: bool,
        tries: u32,
        bytes: usize,
    ) -> bool {
        if let Some(blocked) = &mut self.blocked_entities {
            if blocked.contains(entity) {
                return false;
            }
            if !is_poison && (!is_due || tries > 0) {
                blocked.insert(entity.to_owned());
            }
        }
        let lane = session.map(|session| (entity.to_owned(), session.to_owned()));
        if !self.destinations.includes(entity) || lane.as_ref().is_some_and(|lane| self.blocked.contains(lane)) {
            return false;
        }
        let has_failed = tries > 0;
        let is_oldest = lane.as_ref().is_none_or(|lane| self.seen.insert(lane.clone()));
        if !is_due || has_failed {
            self.blocked.extend(lane);
        }
        let is_selected = is_due && has_failed == (self.which == Try::Again) && (is_oldest || !has_failed);
        if is_selected {
            self.rows_left -= 1;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
        }
        is_selected
    }
}

#[async_trait]
pub trait Outbox: Send + Sync + 'static {
    /// Claims due rows for one relay until `lease` has passed. It takes only rows of `endpoints`, because hosts that
    /// share a store may serve different ones.
    ///
    /// Rows of one entity and session come in the order of writing, and none behind a row that is claimed, failing or
    /// poison. A row that has failed is claimed only as the oldest of them. Rows without a session never wait.
    async fn outbox_claim(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
    ) -> Result<Vec<OutboxRow>, Error> {
        self.outbox_claim_filtered(endpoints, which, max, lease, &ClaimFilter::ALL).await
    }

    /// Like [`Self::outbox_claim`], for some destinations and up to a size.
    async fn outbox_claim_filtered(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
        filter: &ClaimFilter,
    ) -> Result<Vec<OutboxRow>, Error>;

    async fn outbox_sent(&self, ids: &[i64]) -> Result<(), Error>;

    /// Makes the rows' claims last for `lease` from now. Claims that have expired or ended stay so.
    async fn outbox_extend(&self, ids: &[i64], lease: Duration) -> Result<(), Error>;

    /// Ends claims on rows that were not sent. Call it only while they last: later the rows may be another relay's.
    async fn outbox_release(&self, ids: &[i64]) -> Result<(), Error>;

    /// Ends claims on rows that have now failed `tries` times. They are due after `again`, by the store's clock. With
    /// `None` they become poison and wait for an operator.
    async fn outbox_failed(&self, ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> Result<(), Error>;

    /// Discards a poison row or makes it due again. Returns false if there is no such row.
    async fn outbox_resolve(&self, id: i64, discard: bool) -> Result<bool, Error>;

    /// Leaves out endpoints without rows. To stay cheap, it may stop counting at [`OUTBOX_COUNTED`] rows.
    async fn outbox_size(&self) -> Result<Vec<(EndpointName, OutboxSize)>, Error>;

    /// Oldest first. The id of any row is a valid cursor.
    async fn outbox(&self, page: &Page) -> Result<Listing<OutboxListRow>, Error>;
}
