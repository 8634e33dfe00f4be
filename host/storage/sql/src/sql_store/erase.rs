//! Finds the actions and recordings that an erasure has to examine.

use bytes::Bytes;
use sprag_core::ids::{EndpointName, SessionId};
use sprag_store::query::{Listing, Page, RecordingRow, RecordingScope};

use super::{
    link::{Link, sql},
    listings::{cursor, parse_cursor},
};
use crate::common::{
    fault::Fault,
    row::{bytes, number, optional_bytes, optional_text, text},
};

/// The ids of the session's actions at `endpoints`, or at all if that is empty.
pub(super) async fn actions(
    link: &mut Link,
    session: &SessionId,
    endpoints: &[EndpointName],
) -> Result<Vec<i64>, Fault> {
    let mut ids = Vec::new();
    for row in sql!(link.rows(actions_of_session, session.to_string()))? {
        let is_in_scope = endpoints.is_empty() || endpoints.contains(&text(&row, 2)?.into());
        // SQL Server ignores trailing spaces when it compares text.
        if is_in_scope && text(&row, 1)? == session.as_str() {
            ids.push(number(&row, 0)?);
        }
    }
    Ok(ids)
}

/// A dialect also returns events without a recording, so that each statement reads a bounded number of rows.
pub(super) async fn recordings(
    link: &mut Link,
    scope: RecordingScope,
    page: Page,
) -> Result<Listing<RecordingRow>, Fault> {
    let after = page.cursor(parse_cursor)?.unwrap_or((i64::MIN, vec![0; 32]));
    let mut rows = Vec::new();
    for row in link.recordings(scope, after, page.rows_to_read()?).await? {
        rows.push(((number(&row, 0)?, bytes(&row, 1)?.to_vec()), row));
    }
    let listing = page.cut(rows, cursor)?;
    let mut items = Vec::new();
    for row in listing.items {
        let Some(recording) = optional_bytes(&row, 5)? else { continue };
        items.push(RecordingRow {
            endpoint: text(&row, 2)?.into(),
            event_id: text(&row, 3)?.into(),
            session: optional_text(&row, 4)?.map(Into::into),
            recording: Bytes::copy_from_slice(recording),
        });
    }
    Ok(Listing { items, next: listing.next })
}
