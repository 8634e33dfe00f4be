//! Rows of stores and transports as what operators see.

use sprag_api::{Part, view};
use sprag_core::{
    action::ActionState,
    message::{Message, MessageType, property},
};
use sprag_store::query;
use sprag_transport as transport;

pub(super) fn group(group: query::FailureGroup) -> view::Group {
    view::Group {
        key: group.key,
        endpoint: group.endpoint,
        event_type: group.event_type,
        kind: group.kind,
        first_line: group.first_line,
        count: group.count,
        oldest_at: group.oldest.into(),
        newest_at: group.newest.into(),
        digests: group.digests.iter().map(ToString::to_string).collect(),
    }
}

pub(super) fn inbox(row: query::InboxRow) -> view::InboxLine {
    view::InboxLine {
        endpoint: row.endpoint,
        message_id: row.message_id,
        recorded_at: row.recorded_at.into(),
        state: if row.lease.is_some() { "in-progress" } else { "processed" }.to_owned(),
        expires_at: row.lease.as_ref().and_then(|lease| lease.expires_at).map(Into::into),
        owner: row.lease.map(|lease| lease.owner.to_string()),
    }
}

pub(super) fn audit(row: query::AuditRow, id: i64) -> view::AuditLine {
    let mut actions = view::ActionCounts::default();
    for action in &row.actions {
        actions.failed += u64::from(action.has_failed());
        match action.state {
            ActionState::Open => actions.open += 1,
            ActionState::Applied { .. } => actions.applied += 1,
            ActionState::Conflict { .. } => actions.conflict += 1,
        }
    }
    let entry = row.entry;
    view::AuditLine {
        id,
        at: entry.at.into(),
        by: entry.by,
        verb: entry.verb,
        endpoint: entry.endpoint,
        target: entry.target,
        reason: entry.reason,
        count: entry.count,
        actions,
    }
}

pub(super) fn outbox(row: query::OutboxListRow, id: i64) -> view::OutboxLine {
    view::OutboxLine {
        id,
        endpoint: row.endpoint,
        entity: row.entity,
        message_id: row.message_id,
        event_id: row.event_id,
        session: row.session,
        created_at: row.created_at.into(),
        tries: row.tries,
        error: row.error,
        poison: row.poison,
    }
}

pub(super) fn part(part: Part) -> transport::Part {
    match part {
        Part::Active => transport::Part::Active,
        Part::Scheduled => transport::Part::Scheduled,
        Part::Parked => transport::Part::Parked,
        Part::DeadLetters => transport::Part::DeadLetters,
    }
}

pub(super) fn view_part(part: transport::Part) -> Part {
    match part {
        transport::Part::Active => Part::Active,
        transport::Part::Scheduled => Part::Scheduled,
        transport::Part::Parked => Part::Parked,
        transport::Part::DeadLetters => Part::DeadLetters,
    }
}

/// What a scheduled message is for.
pub(super) fn scheduled_kind(message: &Message) -> &'static str {
    match message.message_type() {
        MessageType::Event => "event",
        MessageType::Retry => "retry",
        MessageType::HandoffExpired => "handoff-deadline",
        MessageType::DrainTrigger => "drain",
        MessageType::Resubmission
        | MessageType::Skip
        | MessageType::HandoffCompleted
        | MessageType::HandoffFailed
        | MessageType::SkipSession
        | MessageType::MendSession => "action",
    }
}

pub(super) fn attempt(message: &Message) -> Option<u32> {
    message.property(property::RETRY_COUNT).and_then(|value| value.as_i64()).and_then(|n| u32::try_from(n).ok())
}
