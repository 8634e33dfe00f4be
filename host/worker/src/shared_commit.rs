//! The bounds of a commit that several messages, or several steps of a workflow, share.

use std::time::Duration;

use sprag_core::run::UnitOfWork;

/// No further run joins a commit that is older or larger.
pub(crate) const MAX_AGE: Duration = Duration::from_millis(250);
pub(crate) const MAX_BYTES: usize = 256 << 10;
/// A run that keeps the others waiting for this long is cancelled, and repeated after their commit.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(1);

pub(crate) fn size(unit: &UnitOfWork) -> usize {
    /// About what a row or message takes apart from its value.
    const OVERHEAD: usize = 256;
    let written = unit.writes.iter().map(|write| write.value.as_ref().map_or(0, |value| value.len()));
    let published = unit.outgoing.iter().map(|outgoing| outgoing.message.body.len());
    written.chain(published).map(|bytes| bytes + OVERHEAD).sum::<usize>() + unit.reads.len() * OVERHEAD
}
