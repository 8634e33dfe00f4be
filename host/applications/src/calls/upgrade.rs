//! Converts old calls during an upgrade: queued ones without a stored acceptance, and records that still wait although
//! an operator has cancelled the call's retry or skipped its lost message.

use sprag_api::Result;
use sprag_core::{
    call::{self, CallStatus, Progress, Record, StoredCall, Ticket},
    effect::{HistoryKind, StoreWrite},
    ids::{EntityName, SequenceNumber},
    message::Message,
};
use sprag_store::calls::CallRecords;
use sprag_transport::{Error, MessageBrowser, Part};

const PAGE: u16 = 500;

/// Converts the calls of an endpoint, and those that wait in its `source` in `engine` if that is known. No host may be
/// running.
pub async fn convert_calls(
    records: CallRecords<'_>,
    engine: &dyn MessageBrowser,
    source: Option<&EntityName>,
) -> Result<()> {
    if let Some(source) = source {
        // In the order in which messages move, so that one that expires meanwhile is found in its next place.
        for part in [Part::Active, Part::Parked, Part::DeadLetters] {
            record_acceptances(records, engine, source, part).await?;
        }
    }
    // The rest of a record's key is hexadecimal.
    for digit in "0123456789abcdef".chars() {
        store_answers_of_operators(records, &format!("{}{digit}", call::KEY_PREFIX)).await?;
    }
    Ok(())
}

async fn record_acceptances(
    records: CallRecords<'_>,
    engine: &dyn MessageBrowser,
    source: &EntityName,
    part: Part,
) -> Result<()> {
    let mut next = SequenceNumber(0);
    loop {
        let page = match engine.peek(source, part, None, next, PAGE.into()).await {
            // No host has run with this endpoint yet.
            Err(Error::NoSuchEntity(_)) => return Ok(()),
            page => page?,
        };
        let Some(last) = page.iter().map(|peeked| peeked.sequence).max() else { return Ok(()) };
        for ticket in page.iter().filter_map(|peeked| unrecorded_ticket(&peeked.message)) {
            records.record_acceptance(ticket.id, ticket.fingerprint).await?;
        }
        next = SequenceNumber(last.0 + 1);
    }
}

/// The ticket of a call that was sent under its caller's id. Its nonce was a random id without a prefix.
fn unrecorded_ticket(message: &Message) -> Option<Ticket<'_>> {
    let is_bare_id = |nonce: &str| nonce.len() == 32 && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
    Ticket::of(message).filter(|ticket| is_bare_id(ticket.nonce) && ticket.nonce != ticket.id)
}

async fn store_answers_of_operators(records: CallRecords<'_>, prefix: &str) -> Result<()> {
    let CallRecords { store, endpoint, retention } = records;
    let mut after = None;
    loop {
        let rows = store.state_scan(endpoint, prefix, after.as_deref(), PAGE.into()).await?;
        let Some((last, _)) = rows.last() else { return Ok(()) };
        after = Some(last.clone());
        for (key, row) in rows {
            // The other keys are acceptances. An unreadable record stays, and fails the request that reads it.
            let Ok(record) = Record::decode(&row.value) else { continue };
            let Some(progress) = failure_by_operator(records, &record).await? else { continue };
            let answered = Record { progress, ..record.clone() };
            let mut write = StoreWrite::default();
            StoredCall { key, record: Some(record), version: row.version, retention }
                .replace(&mut write, &answered, false);
            store.write(endpoint, write).await?;
        }
    }
}

/// The failure with which an operator has ended a call whose record still says that it waits.
async fn failure_by_operator(records: CallRecords<'_>, record: &Record) -> Result<Option<Progress>> {
    let CallRecords { store, endpoint, .. } = records;
    let waits = matches!(record.progress, Progress::Waiting(CallStatus::Retrying | CallStatus::Parked));
    if !waits || record.body_digest.is_some() {
        return Ok(None);
    }
    let rows = store.find_events(record.event_id.as_str()).await?;
    let row = rows.iter().find(|row| row.endpoint == *endpoint && row.outcome.event_id == record.event_id);
    let Some(row) = row else { return Ok(None) };
    let history = store.history(endpoint, &record.event_id).await?;
    let Some(line) = history.iter().rfind(|line| line.kind != HistoryKind::Duplicate) else { return Ok(None) };
    let is_by_operator = line.kind == HistoryKind::Action && line.outcome == Some(row.outcome.outcome);
    let progress = Progress::of(&row.outcome, Some(line));
    Ok((is_by_operator && matches!(progress, Progress::Failed { .. })).then_some(progress))
}
