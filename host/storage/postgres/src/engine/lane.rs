//! The keys of `sprag_lane`, and the parts of `sprag_message`.

use std::sync::{
    LazyLock,
    atomic::{AtomicI64, Ordering},
};

use sprag_core::ids::SessionId;

pub(super) mod part {
    pub(crate) const ACTIVE: i16 = 0;
    pub(crate) const SCHEDULED: i16 = 1;
    pub(crate) const PARKED: i16 = 2;
    pub(crate) const DEAD: i16 = 3;
    pub(crate) const TRANSFER: i16 = 4;
}

/// Selects columns of the lane `q.lane`. An open snapshot keeps an index entry for each version of the row, and the
/// current one is usually the last. The planner scans backwards for a range, but not for an equality.
macro_rules! select_lane {
    ($columns:literal) => {
        concat!("SELECT ", $columns, " FROM sprag_lane WHERE lane BETWEEN q.lane AND q.lane ORDER BY lane DESC LIMIT 1")
    };
}
pub(super) use select_lane;

/// The entity's id in four big-endian bytes, then the session id. The lanes of an entity sort by session id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Lane(pub(super) Vec<u8>);

impl Lane {
    pub(super) fn session(entity: i32, session: &SessionId) -> Self {
        Self([&entity.to_be_bytes(), session.as_str().as_bytes()].concat())
    }

    /// The lane that the connector of a queue leases. Its state is the token of the last holder that reported a
    /// watermark, and then that watermark, each in eight big-endian bytes.
    pub(super) fn feed(queue: i32) -> Self {
        Self::session(0, &format!("feed:{queue}").into())
    }

    /// A new lane for one message. The byte 255 does not occur in UTF-8, so no session has this key.
    pub(super) fn single(entity: i32) -> Self {
        Self([&Self::single_prefix(entity)[..], &unique().to_be_bytes()].concat())
    }

    pub(super) fn single_prefix(entity: i32) -> Vec<u8> {
        [&entity.to_be_bytes()[..], &[255]].concat()
    }

    pub(super) fn entity(&self) -> i32 {
        self.0.first_chunk().map_or(0, |id| i32::from_be_bytes(*id))
    }

    pub(super) fn session_id(&self) -> Option<SessionId> {
        str::from_utf8(self.0.get(4..)?).ok().map(SessionId::from)
    }
}

/// A host's fencing tokens count up from its random number, and this many identify it. Later ones still fence.
///
/// A database sequence would not do: claims are not flushed to disk, so it could repeat a value after a crash or failover.
pub(super) const TOKENS_PER_HOST: i64 = 1 << 40;

/// An increasing number from a random start.
pub(super) fn unique() -> i64 {
    static NEXT: LazyLock<AtomicI64> =
        LazyLock::new(|| getrandom::u64().expect("the system provides random numbers").cast_signed().into());
    NEXT.fetch_add(1, Ordering::Relaxed)
}
