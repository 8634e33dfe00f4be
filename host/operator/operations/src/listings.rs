//! The cursors of listings, and the lookup of an event by id.

use std::collections::BTreeSet;

use sprag_api::{Error, Page, Result};
use sprag_core::{ids::EndpointName, outcome::Outcome};
use sprag_endpoints::EndpointDirectory;
use sprag_store::query;

/// A position in a listing that spans several stores or entities. Its text is `INDEX:POSITION`.
pub(super) struct ListingCursor {
    pub(super) place: usize,
    pub(super) within: Option<String>,
}

pub(super) fn cursor(page: &Page) -> Result<ListingCursor> {
    let Some(text) = &page.after else { return Ok(ListingCursor { place: 0, within: None }) };
    let wrong = || invalid_cursor(text);
    let (place, within) = text.split_once(':').ok_or_else(wrong)?;
    Ok(ListingCursor {
        place: place.parse().map_err(|_| wrong())?,
        within: (!within.is_empty()).then(|| within.to_owned()),
    })
}

pub(super) fn number(within: Option<&str>) -> Result<i64> {
    within.map_or(Ok(0), |text| text.parse().map_err(|_| invalid_cursor(text)))
}

pub(super) fn invalid_cursor(text: &str) -> Error {
    Error::Invalid(format!("{text:?} is not a cursor of this listing"))
}

/// Fills a page from several stores or inboxes, in their order.
macro_rules! across {
    ($stores:expr, $page:expr, $method:ident($($filter:expr),*), |$index:ident, $row:ident| $convert:expr) => {{
        let from = $crate::listings::cursor(&$page)?;
        let mut items = Vec::new();
        let mut next = None;
        let mut within = from.within;
        for ($index, store) in $stores.iter().enumerate().skip(from.place) {
            let left = $page.limit - u32::try_from(items.len()).unwrap_or($page.limit);
            if left == 0 {
                next = Some(format!("{}:", $index));
                break;
            }
            let page = query::Page { after: within.take(), limit: left.min(Page::MAX) };
            let listing = store.$method($($filter,)* &page).await?;
            items.extend(listing.items.into_iter().map(|$row| $convert));
            if let Some(inner) = listing.next {
                next = Some(format!("{}:{inner}", $index));
                break;
            }
        }
        Ok(view::Listing { items, next })
    }};
}
pub(super) use across;

/// Finds the events with this event id, or else those with this message id.
pub(super) async fn find_by_whole_id(
    directory: &EndpointDirectory,
    id: &str,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(usize, query::EventRow)>> {
    if let Some(name) = endpoint {
        directory.endpoint(name)?;
    }
    let mut found = directory.stores().find_events(id).await?;
    found.retain(|(_, row)| endpoint.is_none_or(|name| row.endpoint == *name));
    if found.iter().any(|(_, row)| row.outcome.event_id.as_str() == id) {
        found.retain(|(_, row)| row.outcome.event_id.as_str() == id);
    }
    Ok(found)
}

/// Finds at least one event: by event id, or else by message id, or else by a prefix of the event id.
pub(super) async fn find_all(
    directory: &EndpointDirectory,
    id: &str,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(usize, query::EventRow)>> {
    let mut found = find_by_whole_id(directory, id, endpoint).await?;
    if found.is_empty() {
        found = find_by_prefix(directory, id, endpoint).await?;
    }
    if found.is_empty() {
        let place = endpoint.map(|name| format!(" at endpoint {:?}", name.as_str())).unwrap_or_default();
        return Err(Error::NotFound(format!("there is no event {id:?}{place}")));
    }
    Ok(found)
}

/// Completes an abbreviated hash or UUID, among the newest [`query::EVENTS_READ`] events of each outcome.
///
/// Other ids are never completed: an action on a purged `order-1` must not reach `order-12`.
async fn find_by_prefix(
    directory: &EndpointDirectory,
    prefix: &str,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(usize, query::EventRow)>> {
    const SHORTEST_PREFIX: usize = 8;
    const SHORTEST_ID: usize = 32;
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let mut found = Vec::new();
    if !(SHORTEST_PREFIX..SHORTEST_ID).contains(&prefix.len()) || !is_hex(prefix) {
        return Ok(found);
    }
    let mut is_complete = true;
    for (index, store) in directory.stores().iter().enumerate() {
        for outcome in Outcome::ALL {
            let endpoint = endpoint.cloned();
            let id_prefix = Some(prefix.to_owned());
            let filter = query::EventFilter { endpoint, id_prefix, outcomes: vec![outcome], ..Default::default() };
            let listing = store.events(&filter, &query::Page::default()).await?;
            is_complete &= listing.next.is_none();
            found.extend(listing.items.into_iter().map(|row| (index, row)));
        }
    }
    let ids: BTreeSet<&str> = found.iter().map(|(_, row)| row.outcome.event_id.as_str()).collect();
    if !ids.iter().any(|id| id.len() >= SHORTEST_ID && is_hex(id)) {
        if is_complete {
            return Ok(Vec::new());
        }
        return Err(Error::NotFound(format!(
            "no event has the whole id {prefix:?}, and only recent events were searched for an id that starts with \
             it; `sprag events --id {prefix}` searches all"
        )));
    }
    if ids.len() > 1 {
        return Err(Error::Conflict(format!("several event ids start with {prefix:?}; give more of the id")));
    }
    Ok(found)
}

/// Finds exactly one event, and refuses an ambiguous id (P29).
pub(super) async fn find(
    directory: &EndpointDirectory,
    id: &str,
    endpoint: Option<&EndpointName>,
) -> Result<(usize, query::EventRow)> {
    select_only(id, find_all(directory, id, endpoint).await?)
}

/// `found` has at least one event for `id`.
pub(super) fn select_only(id: &str, mut found: Vec<(usize, query::EventRow)>) -> Result<(usize, query::EventRow)> {
    if found.len() > 1 {
        let mut choices: Vec<String> = found.iter().map(|(_, row)| row.endpoint.to_string()).collect();
        choices.sort();
        choices.dedup();
        if choices.len() == 1 {
            let ids = found.iter().map(|(_, row)| row.outcome.event_id.to_string()).collect::<Vec<_>>().join(", ");
            return Err(Error::Conflict(format!(
                "the message id {id:?} carried several events; name one of them: {ids}"
            )));
        }
        return Err(Error::Ambiguous { id: id.to_owned(), choices });
    }
    Ok(found.swap_remove(0))
}
