//! Hides masked values in error texts and step names from every caller who is not an owner.

use sprag_api::{
    EventFilter, Page,
    mask::{
        errors::{ErrorMask, ErrorMasks},
        workflows::mask_notes,
    },
    view::{Action, Event, Group, Listing, LiveEvent, Stall, StallKind},
};
use sprag_core::{action::FAILED_AGAIN, outcome::Outcome, reason::ReasonKind};
use sprag_server::{access::Role, problem::Problem};

use crate::context::Context;

impl Context {
    pub(crate) fn masks_errors(&self) -> bool {
        self.access.role != Role::Owner && self.operations.error_masks.has_masks()
    }

    /// Bodies, header values, state values and logs can hold anything, including what `mask` knows nothing about.
    pub(crate) fn sees_values(&self) -> bool {
        self.access.require_role(Role::Operator).is_ok()
    }

    pub(crate) async fn mask_events(&self, events: Vec<&mut Event>) -> Result<(), Problem> {
        if self.masks_errors() {
            self.operations.error_masks.mask_events(events).await?;
        }
        Ok(())
    }

    /// Lists masked events. A match in the hidden part is dropped, because it would confirm a guessed value.
    pub(crate) async fn masked_events(&self, filter: EventFilter, page: Page) -> Result<Listing<Event>, Problem> {
        let list = |page| self.operations.events.events(filter.clone(), page);
        if !self.masks_errors() {
            return Ok(list(page).await?);
        }
        let search = filter.error.as_deref();
        let mask = |mut events: Vec<Event>| async move {
            self.operations.error_masks.mask_events(Vec::from_iter(&mut events)).await?;
            events.retain(|event| matches(event.error.as_ref().map_or("", |error| &error.text), search));
            Ok(events)
        };
        Ok(fill_page(page, search.is_some(), list, mask).await?)
    }

    /// Like [`Self::masked_events`].
    pub(crate) async fn masked_groups(&self, filter: EventFilter, page: Page) -> Result<Listing<Group>, Problem> {
        let list = |page| self.operations.events.groups(filter.clone(), page);
        if !self.masks_errors() {
            return Ok(list(page).await?);
        }
        let search = filter.error.as_deref();
        let mask = |groups: Vec<Group>| async move {
            let mut matching = Vec::new();
            for mut group in groups {
                if matches(&self.operations.error_masks.mask_group(&mut group).await?, search) {
                    matching.push(group);
                }
            }
            Ok(matching)
        };
        Ok(fill_page(page, search.is_some(), list, mask).await?)
    }

    /// The result of a resubmission quotes the error of its run.
    pub(crate) async fn mask_action(&self, mut action: Action) -> Action {
        let error = action.text.as_deref().and_then(|text| text.strip_prefix(FAILED_AGAIN)?.split_once(": "));
        if let (Some((kind, error)), Some(event)) = (error, &action.event_id)
            && self.masks_errors()
        {
            let mut error = error.to_owned();
            or_hide_all(self.operations.error_masks.event_mask(&action.endpoint, event).await).apply(&mut error);
            action.text = Some(format!("{FAILED_AGAIN}{kind}: {error}"));
        }
        action
    }

    /// The error of a stalled session or message can be a handler's, and its message is not at hand.
    pub(crate) fn mask_stall(&self, stall: &mut Stall) {
        if self.masks_errors()
            && matches!(stall.kind, StallKind::Session | StallKind::Message)
            && let Some(error) = &mut stall.error
        {
            ErrorMask(None).apply(error);
        }
    }
}

/// Reads on until the page is full, because a short page with a cursor would show that `mask` has dropped a match.
async fn fill_page<T, Listed, Masked>(
    mut page: Page,
    is_search: bool,
    list: impl Fn(Page) -> Listed,
    mask: impl Fn(Vec<T>) -> Masked,
) -> sprag_api::Result<Listing<T>>
where
    Listed: Future<Output = sprag_api::Result<Listing<T>>>,
    Masked: Future<Output = sprag_api::Result<Vec<T>>>,
{
    let mut items = Vec::new();
    loop {
        let mut listing = list(page.clone()).await?;
        for item in mask(std::mem::take(&mut listing.items)).await? {
            items.push(item);
            page.limit = page.limit.saturating_sub(1);
        }
        if !is_search || page.limit == 0 || listing.next.is_none() {
            return Ok(Listing { items, ..listing });
        }
        page.after = listing.next;
    }
}

pub(crate) async fn mask_live_event(masks: &(dyn ErrorMasks + Send + Sync), event: &mut LiveEvent) {
    let Some((endpoint, id)) = event.endpoint.as_ref().zip(event.event_id.as_ref()) else { return };
    let is_completed = event.kind == Outcome::Completed.name();
    let may_quote = ReasonKind::may_quote(event.reason_kind);
    match event.text.as_mut().filter(|_| is_completed) {
        Some(notes) if may_quote => ErrorMask(None).apply(notes),
        // Reading a journal for every turn would make the stream fall behind.
        Some(notes) => mask_notes(notes, |_| None),
        None => {}
    }
    let outcomes = [Outcome::Failed, Outcome::Skipped, Outcome::DeadLettered, Outcome::Handoff];
    let is_of_run = outcomes.iter().any(|outcome| outcome.name().replace('-', "_") == event.kind);
    let text = event.text.as_mut().filter(|_| !is_completed && (is_of_run || may_quote));
    if text.is_some() || event.error.is_some() {
        let mask = or_hide_all(masks.event_mask(endpoint, id).await);
        let error = event.error.as_mut().map(|error| &mut error.text);
        for text in [text, error, event.error_summary.as_mut()].into_iter().flatten() {
            mask.apply(text);
        }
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
