//! Hides masked values in error texts from every caller who is not an owner.

use sprag_api::{
    Operations,
    call::{Answer, OpenCall},
    mask::errors::ErrorMask,
    view::{Event, Group, LiveEvent, Stall, StallKind},
};
use sprag_core::outcome::Outcome;

use super::Role;
use crate::{problem::Problem, routes::Context};

impl Context {
    pub(crate) fn masks_errors(&self) -> bool {
        self.access.role != Role::Owner && self.operations.has_masks()
    }

    pub(crate) async fn mask_events(&self, events: Vec<&mut Event>) -> Result<(), Problem> {
        if self.masks_errors() {
            for event in events {
                self.operations.mask_event(event).await?;
            }
        }
        Ok(())
    }

    /// Masks the result of a search. A match in the hidden part is dropped, because it would confirm a guessed value.
    pub(crate) async fn mask_found_events(&self, events: &mut Vec<Event>, search: Option<&str>) -> Result<(), Problem> {
        self.mask_events(events.iter_mut().collect()).await?;
        if self.masks_errors() {
            events.retain(|event| matches(event.error.as_ref().map_or("", |error| &error.text), search));
        }
        Ok(())
    }

    /// Like [`Self::mask_found_events`].
    pub(crate) async fn mask_found_groups(&self, groups: &mut Vec<Group>, search: Option<&str>) -> Result<(), Problem> {
        if self.masks_errors() {
            for mut group in std::mem::take(groups) {
                if matches(&self.operations.mask_group(&mut group).await?, search) {
                    groups.push(group);
                }
            }
        }
        Ok(())
    }

    /// The error of a stalled session or message can be a handler's, and its message is not at hand.
    pub(crate) fn mask_stall(&self, stall: &mut Stall) {
        if self.masks_errors() && matches!(stall.kind, StallKind::Session | StallKind::Message) {
            stall.error.iter_mut().for_each(|error| ErrorMask(None).apply(error));
        }
    }

    /// An operator can wait for an application's call. The application gets its own failure whole.
    pub(crate) async fn mask_failure(&self, call: &dyn OpenCall, mut answer: Answer) -> Answer {
        if let Answer::Failed { failure, .. } = &mut answer
            && self.access.role != Role::App
            && self.masks_errors()
        {
            or_hide_all(self.operations.call_mask(call.endpoint(), call.message_id()).await).apply(&mut failure.text);
        }
        answer
    }
}

pub(crate) async fn mask_live_event(operations: &dyn Operations, event: &mut LiveEvent) {
    let Some((endpoint, id)) = event.endpoint.as_ref().zip(event.event_id.as_ref()) else { return };
    // The text of the other kinds is the host's own.
    let outcomes = [Outcome::Failed, Outcome::Skipped, Outcome::DeadLettered, Outcome::Handoff];
    let is_of_run =
        event.kind == "put_back" || outcomes.iter().any(|outcome| outcome.name().replace('-', "_") == event.kind);
    let text = event.text.as_mut().filter(|text| is_of_run || text.starts_with("transient failure"));
    if text.is_some() || event.error.is_some() {
        let mask = or_hide_all(operations.event_mask(endpoint, id).await);
        let error = event.error.as_mut().map(|error| &mut error.text);
        [text, error, event.error_summary.as_mut()].into_iter().flatten().for_each(|text| mask.apply(text));
    }
}

fn or_hide_all(mask: sprag_api::Result<ErrorMask>) -> ErrorMask {
    mask.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot read a message to mask its error; the whole text is hidden");
        ErrorMask(None)
    })
}

fn matches(text: &str, search: Option<&str>) -> bool {
    search.is_none_or(|search| text.to_lowercase().contains(&search.to_lowercase()))
}
