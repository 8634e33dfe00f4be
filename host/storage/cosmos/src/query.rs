//! Queries over all records: the oldest ones of an endpoint, and listings.
//!
//! The service's gateway puts no order on a query over several of its partitions; a query within one of them has one. So each partition is asked by
//! itself, and what they answer is merged here. Which partitions there are is asked each time: they split while a container grows.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_store::{
    Error,
    query::{InboxFilter, InboxRow, Listing, Page},
};

use super::{
    client::{Answer, Client, On, RANGE_ID, Request},
    document::{self, Document, Key},
    fault::Fault,
};

/// Partitions that are asked at the same time.
const TOGETHER: usize = 8;
/// How often a query restarts because a partition was split or moved.
const MAX_RESTARTS: u32 = 4;
/// The most that one page of the service holds.
const MOST_OF_A_PAGE: u32 = 1_000;

/// A record that is to be purged, as it was when it was found.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct Found {
    pub(crate) id: String,
    #[serde(rename = "_etag")]
    pub(crate) etag: String,
    #[serde(rename = "createdAtUtc")]
    created_at_utc: String,
}

/// At most `limit` records of the endpoint that were made before that time, the oldest of all.
pub(crate) async fn oldest(
    client: &Client,
    endpoint: &EndpointName,
    before: Timestamp,
    limit: u32,
) -> Result<Vec<Found>, Fault> {
    if limit == 0 {
        return Ok(Vec::new());
    }
    let query = Query {
        text: "SELECT c.id, c._etag, c.createdAtUtc FROM c \
               WHERE c.endpointId = @endpoint AND c.createdAtUtc < @before ORDER BY c.createdAtUtc"
            .to_owned(),
        values: vec![("@endpoint", endpoint.as_str().to_owned()), ("@before", document::written(before))],
    };
    let mut found: Vec<Found> = everywhere(client, query, limit).await?;
    found.sort_by(|a, b| (&a.created_at_utc, &a.id).cmp(&(&b.created_at_utc, &b.id)));
    found.truncate(limit as usize);
    Ok(found)
}

/// Counted by the service, within each partition along its index.
pub(crate) async fn size(client: &Client, endpoint: &EndpointName) -> Result<u64, Fault> {
    let query = Query {
        text: "SELECT VALUE COUNT(1) FROM c WHERE c.endpointId = @endpoint".to_owned(),
        values: vec![("@endpoint", endpoint.as_str().to_owned())],
    };
    // A partition that takes several pages answers with a part of its count in each.
    let counts: Vec<u64> = everywhere(client, query, u32::MAX).await?;
    Ok(counts.into_iter().sum())
}

/// In the order of keys, which every partition has an index of; the cursor is the last key.
pub(crate) async fn list(client: &Client, filter: &InboxFilter, page: &Page) -> Result<Listing<InboxRow>, Error> {
    page.size()?;
    let mut conditions = Vec::new();
    let mut values = Vec::new();
    if let Some(endpoint) = &filter.endpoint {
        conditions.push("c.endpointId = @endpoint");
        values.push(("@endpoint", endpoint.as_str().to_owned()));
    }
    if let Some(id) = &filter.message_id {
        conditions.push("c.messageId = @message");
        values.push(("@message", id.as_str().to_owned()));
    }
    if let Some(since) = filter.since {
        conditions.push("c.createdAtUtc >= @since");
        values.push(("@since", document::written(since)));
    }
    if let Some(until) = filter.until {
        conditions.push("c.createdAtUtc < @until");
        values.push(("@until", document::written(until)));
    }
    if let Some(key) = page.cursor(Key::read)? {
        conditions.push("c.id > @after");
        values.push(("@after", key.as_str().to_owned()));
    }
    let conditions = if conditions.is_empty() { String::new() } else { format!("WHERE {} ", conditions.join(" AND ")) };
    let text = format!("SELECT c.id, c.endpointId, c.messageId, c.createdAtUtc FROM c {conditions}ORDER BY c.id");
    let mut found: Vec<Document> = everywhere(client, Query { text, values }, page.limit + 1).await?;
    found.sort_by(|a, b| a.id.cmp(&b.id));
    let Listing { items, next } = page.cut(found.into_iter().map(|it| (it.id.clone(), it)), String::clone)?;
    Ok(Listing { items: items.into_iter().map(row).collect::<Result<_, Fault>>()?, next })
}

fn row(document: Document) -> Result<InboxRow, Fault> {
    let unreadable = || Fault::Unreadable("a record has no time".to_owned());
    let recorded_at = document::read(&document.created_at_utc).ok_or_else(unreadable)?;
    let (endpoint, message_id) = (document.endpoint_id.into(), document.message_id.into());
    Ok(InboxRow { endpoint, message_id, recorded_at, lease: None })
}

struct Query {
    text: String,
    values: Vec<(&'static str, String)>,
}

impl Query {
    fn json(&self) -> Value {
        let values: Vec<_> = self.values.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
        json!({ "query": self.text, "parameters": values })
    }
}

#[derive(Deserialize)]
struct Ranges {
    #[serde(rename = "PartitionKeyRanges")]
    ranges: Vec<Range>,
}

#[derive(Deserialize)]
struct Range {
    /// A text; emulators have a number.
    id: Value,
    /// The ranges that this one replaces.
    parents: Option<Vec<Value>>,
}

#[derive(Deserialize)]
struct Part<T> {
    #[serde(rename = "Documents")]
    documents: Vec<T>,
}

/// The first `limit` of every partition.
async fn everywhere<T: DeserializeOwned>(client: &Client, query: Query, limit: u32) -> Result<Vec<T>, Fault> {
    let query = query.json();
    let mut restarts = 0;
    loop {
        let parts = stream::iter(live_ranges(client).await?).map(|range| within(client, range, &query, limit));
        match parts.buffer_unordered(TOGETHER).try_concat().await {
            Err(Fault::Refused { status: 410, .. }) if restarts < MAX_RESTARTS => restarts += 1,
            result => return result,
        }
        tokio::time::sleep(std::time::Duration::from_millis(50 << restarts)).await;
    }
}

async fn read_page(client: &Client, mut request: Request, continuation: Option<String>) -> Result<Answer, Fault> {
    if let Some(continuation) = continuation {
        request = request.with("x-ms-continuation", continuation);
    }
    let answer = client.call(request).await?;
    if answer.status == 200 { Ok(answer) } else { Err(answer.refused()) }
}

/// Around a split, the service lists a range together with those that replace it.
async fn live_ranges(client: &Client) -> Result<Vec<String>, Fault> {
    let mut ranges = Vec::new();
    let mut continuation = None;
    loop {
        let answer = read_page(client, Request::get(On::Ranges), continuation).await?;
        ranges.extend(answer.json::<Ranges>()?.ranges);
        continuation = answer.continuation;
        if continuation.is_none() {
            break;
        }
    }
    let replaced: Vec<&Value> = ranges.iter().flat_map(|range| range.parents.iter().flatten()).collect();
    let live = ranges.iter().map(|range| &range.id).filter(|id| !replaced.contains(id));
    Ok(live.map(|id| id.as_str().map_or_else(|| id.to_string(), str::to_owned)).collect())
}

async fn within<T: DeserializeOwned>(
    client: &Client,
    range: String,
    query: &Value,
    limit: u32,
) -> Result<Vec<T>, Fault> {
    let mut found = Vec::new();
    let mut continuation = None;
    loop {
        let left = limit - u32::try_from(found.len()).unwrap_or(limit).min(limit);
        let request = Request::post(On::Documents, query)?
            .with("content-type", "application/query+json".to_owned())
            .with("x-ms-documentdb-isquery", "True".to_owned())
            .with("x-ms-documentdb-query-enablecrosspartition", "True".to_owned())
            .with(RANGE_ID, range.clone())
            .with("x-ms-max-item-count", left.min(MOST_OF_A_PAGE).to_string());
        let answer = read_page(client, request, continuation).await?;
        found.extend(answer.json::<Part<T>>()?.documents);
        continuation = answer.continuation;
        if continuation.is_none() || found.len() >= limit as usize {
            return Ok(found);
        }
    }
}
