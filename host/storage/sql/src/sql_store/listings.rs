//! Listings of events and of the inbox. A cursor is the position of the previous page's last row.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use sprag_core::{
    effect::{HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, Published},
    ids::{ActionId, Digest, EndpointName, EventId},
    message::Message,
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    time::Timestamp,
};
use sprag_store::{
    codec, decision,
    query::{EventFilter, EventRow, InboxFilter, InboxRow, LeaseRow, Listing, Page},
};

use super::{
    dialect::LONGEST_PREFIX,
    link::{Link, sql},
};
use crate::common::{
    fault::Fault,
    row::{
        Position, Row, bytes, count, named, number, optional_bytes, optional_number, optional_outcome, optional_text,
        text,
    },
    write::event_key,
};

/// How many rows are read at a time where only part of the filter can be asked of the database.
pub(super) const BATCH: i64 = 1_000;

pub(super) fn parse_cursor(cursor: &str) -> Option<Position> {
    let (at, key) = cursor.split_once(':').filter(|(_, key)| key.len() == 64)?;
    Some((at.parse().ok()?, HEXLOWER_PERMISSIVE.decode(key.as_bytes()).ok()?))
}

pub(super) fn cursor((at, key): &Position) -> String {
    format!("{at}:{}", HEXLOWER.encode(key))
}

pub(super) fn failure(row: &Row, first: usize) -> Result<Option<Failure>, Fault> {
    let (kind, text) = (optional_text(row, first)?, optional_text(row, first + 1)?);
    Ok(kind.map(|kind| Failure { kind, text: text.unwrap_or_default() }))
}

pub(super) fn digest(row: &Row, column: usize) -> Result<Option<Digest>, Fault> {
    let read =
        |bytes: &[u8]| bytes.try_into().map_err(|_| Fault::Unreadable("a digest is not 32 bytes long".to_owned()));
    Ok(optional_bytes(row, column)?.map(read).transpose()?.map(Digest))
}

pub(super) fn read_event(row: &Row) -> Result<EventRow, Fault> {
    let outcome = OutcomeWrite {
        event_id: text(row, 2)?.into(),
        message_id: optional_text(row, 3)?.map(Into::into),
        source_id: optional_text(row, 4)?.map(Into::into),
        session: optional_text(row, 5)?.map(Into::into),
        event_type: text(row, 6)?.into(),
        correlation_id: optional_text(row, 20)?,
        payload_digest: optional_number(row, 21)?,
        outcome: optional_outcome(row, 7)?.unwrap_or(Outcome::Pending),
        guard: OutcomeGuard::default(),
        reason: optional_text(row, 8)?,
        reason_kind: optional_number(row, 22)?.and_then(ReasonKind::from_code),
        error: failure(row, 9)?,
        attempts: count(row, 11)?,
        handler: optional_text(row, 12)?.map(Into::into),
        digest: digest(row, 13)?,
        enqueued_at: Timestamp(number(row, 14)?),
        at: Timestamp(number(row, 15)?),
        keep: None,
    };
    Ok(EventRow {
        endpoint: text(row, 1)?.into(),
        outcome,
        duplicates: count(row, 17)?,
        ordinal: optional_number(row, 19)?.unwrap_or(0),
        has_message: number(row, 16)? == 1,
        open_action: optional_number(row, 18)?.map(ActionId),
    })
}

pub(super) async fn events(link: &mut Link, filter: EventFilter, page: Page) -> Result<Listing<EventRow>, Fault> {
    let limit = page.size()?;
    let mut after = page.cursor(parse_cursor)?;
    if filter.possible_outcomes().is_empty() {
        return Ok(Listing { items: Vec::new(), next: None });
    }
    let reach = link.reach(&filter, after.as_ref()).await?;
    let filter = EventFilter { since: filter.since.max(reach), ..filter };
    let long = filter.id_prefix.as_ref().is_some_and(|prefix| prefix.len() > LONGEST_PREFIX);
    let all_in_sql = filter.error_text.is_none() && filter.group.is_none() && filter.digest.is_none() && !long;
    let batch = if all_in_sql { page.rows_to_read()? } else { BATCH };
    let mut found: Vec<(Position, EventRow)> = Vec::new();
    loop {
        let rows = link.newest_events(&filter, after.as_ref(), batch).await?;
        for row in &rows {
            let place: Position = (number(row, 15)?, bytes(row, 0)?.to_vec());
            let event = read_event(row)?;
            after = Some(place.clone());
            if filter.takes(&event) {
                found.push((place, event));
            }
        }
        if found.len() > limit || (rows.len() as i64) < batch {
            break;
        }
    }
    let Listing { items, next } = page.cut(found, cursor)?;
    let first_key = if link.dialect().event_keys_descend { u8::MAX } else { 0 };
    let below = |reach: Timestamp| cursor(&(reach.0 - 1, vec![first_key; 32]));
    Ok(Listing { items, next: next.or(reach.map(below)) })
}

pub(super) async fn find_events(link: &mut Link, id: &str) -> Result<Vec<EventRow>, Fault> {
    let mut found = link.find_events(id).await?.iter().map(read_event).collect::<Result<Vec<_>, _>>()?;
    found.sort_by(|a, b| (&a.endpoint, &a.outcome.event_id).cmp(&(&b.endpoint, &b.outcome.event_id)));
    Ok(found)
}

pub(super) async fn history(
    link: &mut Link,
    endpoint: &EndpointName,
    event_id: &EventId,
) -> Result<Vec<HistoryLine>, Fault> {
    let read = |row: &Row| {
        Ok(HistoryLine {
            event_id: event_id.clone(),
            kind: named(row, 0, HistoryKind::from_name)?,
            at: Timestamp(number(row, 1)?),
            message_id: optional_text(row, 2)?.map(Into::into),
            outcome: optional_outcome(row, 3)?,
            attempt: count(row, 4)?,
            started_at: optional_number(row, 5)?.map(Timestamp),
            took: optional_number(row, 6)?.map(decision::from_nanos),
            handler: optional_text(row, 7)?.map(Into::into),
            digest: digest(row, 8)?,
            reason: optional_text(row, 9)?,
            reason_kind: optional_number(row, 17)?.and_then(ReasonKind::from_code),
            error: failure(row, 10)?,
            by: optional_text(row, 12)?,
            queued: optional_number(row, 13)?.map(decision::from_nanos),
            cause: optional_text(row, 14)?.map(Into::into),
            published: optional_text(row, 15)?.as_deref().and_then(Published::from_text),
            retry_at: optional_number(row, 16)?.map(Timestamp),
        })
    };
    sql!(link.rows(history, event_key(endpoint, event_id)))?.iter().map(read).collect()
}

pub(super) fn message(rows: &[Row]) -> Result<Option<Message>, Fault> {
    let Some(row) = rows.first() else { return Ok(None) };
    Ok(Some(codec::decode(bytes(row, 1)?, bytes(row, 2)?, optional_text(row, 0)?.as_deref())?))
}

pub(super) async fn inbox(link: &mut Link, filter: InboxFilter, page: Page) -> Result<Listing<InboxRow>, Fault> {
    page.size()?;
    // Positions have the resolution of the inbox table's time column.
    let per_millisecond = link.dialect().inbox_ticks_per_millisecond;
    let last = filter.until.map_or(i64::MAX, |until| until.0.saturating_mul(per_millisecond).saturating_sub(1));
    let after = page.cursor(parse_cursor)?.unwrap_or((last, vec![0; 32]));
    let (leases, records) = link.list_inbox(&filter, &page, after).await?;
    let read = |row: &Row, at: i64, lease| {
        let (endpoint, message_id) = (text(row, 1)?.into(), text(row, 2)?.into());
        let recorded_at = Timestamp(at.div_euclid(per_millisecond));
        Ok(((at, bytes(row, 0)?.to_vec()), InboxRow { endpoint, message_id, recorded_at, lease }))
    };
    let lease = |row: &Row| {
        let lease = LeaseRow { owner: text(row, 4)?.into(), expires_at: optional_number(row, 5)?.map(Timestamp) };
        read(row, number(row, 3)?.saturating_mul(per_millisecond), Some(lease))
    };
    let records = records.iter().map(|row| read(row, number(row, 3)?, None));
    let mut found = leases.iter().map(lease).chain(records).collect::<Result<Vec<_>, Fault>>()?;
    found.retain(|(_, row)| filter.since.is_none_or(|since| row.recorded_at >= since));
    found.sort_by(|((at, hash), _), ((other, other_hash), _)| other.cmp(at).then_with(|| hash.cmp(other_hash)));
    Ok(page.cut(found, cursor)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_come_back_and_others_are_refused() {
        let at = (-5, (0..32).collect());
        let whole = cursor(&at);
        assert_eq!(parse_cursor(&whole), Some(at));
        let (short, odd, long) = (&whole[..whole.len() - 1], format!("{whole}0"), format!("{whole}00"));
        for invalid in ["", ":", "1:", "x:00", "1:0", short, &odd, &long, "1:é"] {
            assert_eq!(parse_cursor(invalid), None, "{invalid:?}");
        }
    }
}
