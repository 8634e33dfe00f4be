//! Reads the rows of messages that a peek has selected from the index.

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::ids::SessionId;
use sprag_transport::{Error, PAGE_BYTES};

use crate::{
    index::{Index, Place, Slot},
    messages::{self, MessageRow},
    shared::Shared,
};

/// Returns up to `max` messages from sequence number `from` on. The page ends with the message that reaches
/// [`PAGE_BYTES`]. Delivery counts are current in the slots, but not in the rows.
///
/// `select(index, from, max)` lists at most `max` candidates, or all of them. A candidate can be settled before its row
/// is read. Later ones then take its place, because callers take an empty page for the end of the queue.
pub(crate) async fn read_page(
    shared: &Arc<Shared>,
    session: Option<&SessionId>,
    mut from: i64,
    max: usize,
    select: impl Fn(&Index, i64, usize) -> Vec<(Slot, Place)>,
) -> Result<Vec<(Slot, Place, MessageRow)>, Error> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < max && bytes < PAGE_BYTES {
        let wanted = max - page.len();
        let candidates = select(&shared.index.lock(), from, wanted);
        let cut_after = candidates.iter().map(|(slot, _)| slot.seq).max().filter(|_| candidates.len() == wanted);
        let session = session.cloned();
        let read = shared.read_long(move |connection| {
            // Parked messages are listed in parking order, but a page must not skip a sequence number.
            let mut candidates: Vec<_> = candidates.into_iter().enumerate().collect();
            candidates.sort_by_key(|(_, (slot, _))| slot.seq);
            let mut rows = BTreeMap::new();
            for (position, (slot, place)) in candidates {
                if rows.len() == wanted || bytes >= PAGE_BYTES {
                    break;
                }
                let row = messages::read_row(connection, slot.seq)?;
                if let Some(row) = row.filter(|row| session.is_none() || row.message.session_id == session) {
                    bytes += row.size as usize;
                    rows.insert(position, (slot, place, row));
                }
            }
            page.extend(rows.into_values());
            Ok((page, bytes))
        });
        (page, bytes) = read.await?;
        let Some(last) = cut_after else { break };
        from = last + 1;
    }
    Ok(page)
}
