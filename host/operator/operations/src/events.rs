//! Lists events and failure groups.

use sprag_api::{EventFilter, Events, Page, Result, view};
use sprag_core::{ids::EndpointName, seal::Seal};
use sprag_endpoints::{EndpointDirectory, MessageMasking};
use sprag_macros::async_trait;
use sprag_store::query;

use crate::{
    convert, detail, flow,
    listings::{self, across, invalid_cursor},
};

/// Starts the cursors of a search whose first page had the exact matches of the id. Later pages omit them.
const AFTER_EXACT: char = '~';

pub(crate) struct EventService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
}

#[async_trait]
impl Events for EventService {
    async fn events(&self, filter: EventFilter, page: Page) -> Result<view::Listing<view::Event>> {
        let filter = query::EventFilter::from(filter);
        if let Some(name) = &filter.endpoint {
            self.directory.endpoint(name)?;
        }
        let Some(id) = filter.id_prefix.as_deref().filter(|id| !id.is_empty()) else {
            return self.scan(&filter, page).await;
        };
        let mut page = page;
        let mut has_exact = false;
        if let Some(after) = page.after.as_deref().and_then(|after| after.strip_prefix(AFTER_EXACT)) {
            page = Page { after: Some(after.to_owned()), ..page };
            has_exact = true;
        }
        let mut items = Vec::new();
        // No index is sorted by id. Exact matches come first, so that they need no scan.
        if page.after.is_none() {
            items = self.exact_matches(&filter, id).await?;
            has_exact = (1..=page.limit as usize).contains(&items.len());
        }
        if !has_exact {
            return self.scan(&filter, page).await;
        }
        page.limit -= u32::try_from(items.len()).unwrap_or(page.limit);
        if page.limit == 0 {
            return Ok(view::Listing { items, next: Some(format!("{AFTER_EXACT}0:")) });
        }
        let others = self.scan(&filter, page).await?;
        items.extend(others.items.into_iter().filter(|event| event.event_id.as_str() != id));
        Ok(view::Listing { items, next: others.next.map(|next| format!("{AFTER_EXACT}{next}")) })
    }

    async fn event(&self, id: &str, endpoint: Option<&EndpointName>) -> Result<view::EventDetail> {
        let found = listings::find(&self.directory, id, endpoint).await?;
        detail::event(&self.directory, &self.masking, &self.seal, found).await
    }

    async fn lookup(&self, id: &str, endpoint: &EndpointName) -> Result<Option<view::EventDetail>> {
        let found = listings::find_by_whole_id(&self.directory, id, Some(endpoint)).await?;
        if found.is_empty() {
            return Ok(None);
        }
        detail::event(&self.directory, &self.masking, &self.seal, listings::select_only(id, found)?).await.map(Some)
    }

    async fn flow(&self, id: &str, endpoint: Option<&EndpointName>, only: Option<&EndpointName>) -> Result<view::Flow> {
        flow::build(&self.directory, &self.seal, id, endpoint, only).await
    }

    /// The cursor is the count and the key of the last group.
    async fn groups(&self, filter: EventFilter, page: Page) -> Result<view::Listing<view::Group>> {
        let filter = query::EventFilter::from(filter);
        let parse = |text: &str| {
            text.split_once(':').and_then(|(count, key)| Some((count.parse::<u64>().ok()?, key.to_owned())))
        };
        let after = page.after.as_deref().map(|text| parse(text).ok_or_else(|| invalid_cursor(text))).transpose()?;
        let wanted = query::GroupPage { after, limit: page.limit.saturating_add(1) };
        let mut groups = Vec::new();
        for store in self.directory.stores().iter() {
            groups.extend(store.largest_groups(&filter, &wanted).await?);
        }
        let mut groups = Vec::from_iter(wanted.cut(groups).into_iter().map(convert::group));
        let more = groups.len() > page.limit as usize;
        groups.truncate(page.limit as usize);
        let next = groups.last().filter(|_| more).map(|last| format!("{}:{}", last.count, last.key));
        Ok(view::Listing { items: groups, next })
    }
}

impl EventService {
    async fn scan(&self, filter: &query::EventFilter, page: Page) -> Result<view::Listing<view::Event>> {
        across!(self.directory.stores(), page, events(filter), |_index, row| view::Event::from(row))
    }

    /// The events with exactly this id that match the filter, most recently changed first.
    async fn exact_matches(&self, filter: &query::EventFilter, id: &str) -> Result<Vec<view::Event>> {
        let mut found = self.directory.stores().find_events(id).await?;
        found.retain(|(_, row)| row.outcome.event_id.as_str() == id && filter.takes(row));
        found.sort_by_key(|(_, row)| std::cmp::Reverse(row.outcome.at));
        Ok(found.into_iter().map(|(_, row)| view::Event::from(row)).collect())
    }
}
