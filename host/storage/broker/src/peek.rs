//! Reads the rows of messages that a peek has selected from the index.

use std::sync::Arc;

use sprag_core::ids::SessionId;

use crate::{
    error::ReadFailure,
    index::Index,
    messages::{self, MessageRow},
    shared::Shared,
};

/// Returns up to `max` messages from sequence number `from` on, each with the details that `select` gave it.
///
/// `select(index, from, max)` lists at most `max` candidates, or all of them. A candidate can be settled before its row
/// is read. Later ones then take its place, because callers take a short page for the end of the queue.
pub(crate) async fn read_page<T: Send + 'static>(
    shared: &Arc<Shared>,
    session: Option<&SessionId>,
    mut from: i64,
    max: usize,
    select: impl Fn(&Index, i64, usize) -> Vec<(i64, T)>,
) -> Result<Vec<(i64, T, MessageRow)>, ReadFailure> {
    let mut page = Vec::new();
    while page.len() < max {
        let wanted = max - page.len();
        let candidates = shared.with_index(|index| select(index, from, wanted));
        let cut_after = candidates.iter().map(|(seq, _)| *seq).max().filter(|_| candidates.len() == wanted);
        let session = session.cloned();
        let read = shared.read_long(move |connection| {
            for (seq, details) in candidates {
                if page.len() == max {
                    break;
                }
                let row = messages::read_row(connection, seq)?;
                let row = row.filter(|row| session.is_none() || row.message.session_id == session);
                page.extend(row.map(|row| (seq, details, row)));
            }
            Ok(page)
        });
        page = read.await?;
        let Some(last) = cut_after else { break };
        from = last + 1;
    }
    Ok(page)
}
