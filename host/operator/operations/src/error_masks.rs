//! Masks error texts with the values of the message that failed.

use std::collections::BTreeMap;

use sprag_api::{
    Result,
    mask::{
        errors::{ErrorMask, ErrorMasks},
        workflows::STEP_PREFIX,
    },
    view::{Event, EventDetail, Group},
};
use sprag_core::{
    ids::{EndpointName, EventId, SessionId},
    outcome::Outcome,
    reason::ReasonKind,
    seal::Seal,
};
use sprag_endpoints::{DataMask, EndpointDirectory, MaskBudget, MessageMasking, events::newest_events};
use sprag_macros::async_trait;
use sprag_store::query::{EventFilter, FailureGroup};

use crate::{detail, listings};

pub(crate) struct ErrorMaskService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
}

#[async_trait]
impl ErrorMasks for ErrorMaskService {
    fn has_masks(&self) -> bool {
        !self.masking.masks().is_empty()
    }

    async fn event_mask(&self, endpoint: &EndpointName, event: &EventId) -> Result<ErrorMask> {
        Ok(self.masking.stored_mask(endpoint, event, &mut MaskBudget::for_item()).await?.unwrap_or(ErrorMask(None)))
    }

    async fn mask_events(&self, events: Vec<&mut Event>) -> Result<()> {
        let budget = &mut MaskBudget::for_listing();
        // Grouping the notes reads each session's journals once.
        let mut turns = BTreeMap::<_, Vec<&mut String>>::new();
        for event in events {
            if event.error.is_some() || has_handler_reason(event) {
                let mask = self.masking.stored_mask(&event.endpoint, &event.event_id, budget).await?;
                apply_to_event(&mask.unwrap_or(ErrorMask(None)), event);
            }
            if let Some(notes) = turn_notes(Some(event.outcome), event.reason_kind, &mut event.reason) {
                turns.entry((event.endpoint.clone(), event.session.clone())).or_default().push(notes);
            }
        }
        for ((endpoint, session), notes) in turns {
            self.mask_notes(&endpoint, session.as_ref(), notes, budget).await?;
        }
        Ok(())
    }

    async fn mask_detail(&self, detail: &mut EventDetail) -> Result<()> {
        let EventDetail { event, history, .. } = detail;
        let budget = &mut MaskBudget::for_detail();
        let mask = match self.masking.stored_mask(&event.endpoint, &event.event_id, budget).await? {
            Some(mask) => mask,
            // After a transient result, the message is still in its queue.
            None if !event.outcome.is_final() && history.iter().any(|entry| entry.started_at.is_some()) => {
                let (_, row) = listings::find(&self.directory, event.event_id.as_str(), Some(&event.endpoint)).await?;
                match detail::waiting(&self.directory, &self.seal, &row).await {
                    Ok(message) => self.masking.message_mask(&message, budget).await?,
                    Err(_) => ErrorMask(None),
                }
            }
            None => ErrorMask(None),
        };
        apply_to_event(&mask, event);
        let first_run = history.iter().position(|entry| entry.started_at.is_some());
        let last_run = history.iter().rposition(|entry| entry.started_at.is_some());
        let unknown = ErrorMask(None);
        for (index, entry) in history.iter_mut().enumerate() {
            // Only the first and the latest version of an edited message are stored.
            let is_known = detail.original.is_none() || [first_run, last_run].contains(&Some(index));
            let mask = if is_known { &mask } else { &unknown };
            if let Some(error) = &mut entry.error {
                mask.apply(&mut error.text);
            }
            let is_run = entry.started_at.is_some() && entry.outcome != Some(Outcome::Completed);
            if let Some(reason) = entry.reason.as_mut().filter(|_| is_run) {
                mask.apply(reason);
            }
        }
        let mut notes = Vec::from_iter(
            history.iter_mut().filter_map(|entry| turn_notes(entry.outcome, entry.reason_kind, &mut entry.reason)),
        );
        notes.extend(turn_notes(Some(event.outcome), event.reason_kind, &mut event.reason));
        self.mask_notes(&event.endpoint, event.session.as_ref(), notes, budget).await
    }

    async fn mask_group(&self, group: &mut Group) -> Result<String> {
        let filter = EventFilter {
            endpoint: Some(group.endpoint.clone()),
            event_type: Some(group.event_type.clone()),
            group: Some(group.key.clone()),
            ..EventFilter::default()
        };
        for store in self.directory.stores().iter() {
            let Some(row) = newest_events(&**store, &filter, 1).await?.pop() else { continue };
            // The line of an unsupported event is fixed.
            let Some(mut error) = row.outcome.error else { return Ok(group.first_line.clone()) };
            self.event_mask(&row.endpoint, &row.outcome.event_id).await?.apply(&mut error.text);
            // In the stored line, digits are already replaced, so the masked words would no longer match.
            group.first_line = FailureGroup::first_line_of(&error.text);
            return Ok(error.text);
        }
        ErrorMask(None).apply(&mut group.first_line);
        Ok(group.first_line.clone())
    }
}

impl ErrorMaskService {
    async fn mask_notes(
        &self,
        endpoint: &EndpointName,
        session: Option<&SessionId>,
        notes: Vec<&mut String>,
        budget: &mut MaskBudget,
    ) -> Result<()> {
        if !notes.is_empty() {
            let mask = DataMask::of_session(&self.masking, endpoint, session, budget).await?;
            notes.into_iter().for_each(|text| mask.mask_notes(text));
        }
        Ok(())
    }
}

/// Hides the reason of a completed event if it may quote an error, whose values can come from any earlier message of a
/// workflow. Otherwise returns it if it names steps, which need masking.
fn turn_notes(outcome: Option<Outcome>, kind: Option<ReasonKind>, reason: &mut Option<String>) -> Option<&mut String> {
    let reason = reason.as_mut().filter(|_| outcome == Some(Outcome::Completed))?;
    if ReasonKind::may_quote(kind) {
        ErrorMask(None).apply(reason);
        return None;
    }
    reason.contains(STEP_PREFIX).then_some(reason)
}

fn apply_to_event(mask: &ErrorMask, event: &mut Event) {
    if has_handler_reason(event)
        && let Some(reason) = &mut event.reason
    {
        mask.apply(reason);
    }
    if let Some(error) = &mut event.error {
        mask.apply(&mut error.text);
    }
    if let Some(summary) = &mut event.error_summary {
        mask.apply(summary);
    }
}

/// A handler gives the reason when it discards, hands off or dead-letters a message. The reason for a backoff quotes
/// its transient result.
fn has_handler_reason(event: &Event) -> bool {
    let may_quote = event.handler.is_some() || ReasonKind::may_quote(event.reason_kind);
    event.reason.is_some() && event.outcome != Outcome::Completed && may_quote
}

#[cfg(test)]
mod tests {
    use sprag_api::mask::HIDDEN;
    use sprag_core::{effect::OutcomeWrite, time::Timestamp};
    use sprag_store::query::EventRow;

    use super::*;

    /// No text of the host has these words.
    const REASON: &str = "card 4242 was declined";

    fn is_shown(outcome: Outcome, reason_kind: Option<ReasonKind>) -> bool {
        let reason = Some(REASON.to_owned());
        let outcome = OutcomeWrite { outcome, reason, reason_kind, ..OutcomeWrite::pending("e".into(), Timestamp(0)) };
        let endpoint = "work".into();
        let row = EventRow { endpoint, outcome, duplicates: 0, has_message: false, open_action: None, ordinal: 0 };
        let mut event = Event::from(row);
        assert_eq!(event.failed_try, reason_kind == Some(ReasonKind::FailedTry));
        apply_to_event(&ErrorMask(None), &mut event);
        assert!(turn_notes(Some(event.outcome), event.reason_kind, &mut event.reason).is_none());
        let reason = event.reason.unwrap();
        assert!(reason == REASON || reason.starts_with(HIDDEN), "{reason}");
        reason == REASON
    }

    #[test]
    fn a_reason_is_shown_only_if_it_is_stored_as_plain() {
        for outcome in [Outcome::Completed, Outcome::Deferred, Outcome::Pending] {
            assert!(is_shown(outcome, Some(ReasonKind::Plain)), "{outcome:?}");
            assert!(!is_shown(outcome, None), "{outcome:?}");
        }
        assert!(!is_shown(Outcome::Completed, Some(ReasonKind::FailedTry)));
    }
}
