//! Reads a listing's query as a filter and a page.

use axum::{
    extract::{FromRequestParts, Query},
    http::{Uri, request::Parts},
};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use sprag_api::Page;
use sprag_server::{
    Documented, Route,
    problem::{BAD_REQUEST, Problem},
};

/// A listing's query, with `LIMIT` as the default page size.
///
/// The parts are deserialised separately, because `serde(flatten)` can neither read numbers and booleans from a query
/// nor reject unknown parameters.
#[derive(JsonSchema)]
pub(super) struct ListQuery<F, const LIMIT: u32 = { Page::DEFAULT }> {
    #[serde(flatten)]
    pub filter: F,
    #[serde(flatten)]
    pub page: Page,
}

impl<S: Sync, F: DeserializeOwned, const LIMIT: u32> FromRequestParts<S> for ListQuery<F, LIMIT> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::parse(parts.uri.query().unwrap_or_default())
    }
}

impl<F: DeserializeOwned, const LIMIT: u32> ListQuery<F, LIMIT> {
    fn parse(query: &str) -> Result<Self, Problem> {
        let mut filter = Vec::new();
        let mut page = Vec::new();
        let mut has_limit = false;
        let decoded: Vec<(String, String)> = deserialize(query)?;
        for (pair, (name, _)) in query.split('&').filter(|pair| !pair.is_empty()).zip(decoded) {
            has_limit |= name == "limit";
            if name == "limit" || name == "after" { &mut page } else { &mut filter }.push(pair);
        }
        let default = format!("limit={LIMIT}");
        page.extend((!has_limit).then_some(default.as_str()));
        let filter: F = deserialize(&filter.join("&"))?;
        let page: Page = deserialize(&page.join("&"))?;
        check_limit(page.limit)?;
        Ok(Self { filter, page })
    }
}

fn deserialize<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let uri = Uri::try_from(format!("/?{query}")).map_err(|error| Problem::new(BAD_REQUEST, error.to_string()))?;
    Query::try_from_uri(&uri).map(|Query(value)| value).map_err(|rejection| {
        let text = rejection.body_text();
        let hint = if text.contains("unknown field") { "; `after` and `limit` select the page" } else { "" };
        Problem::new(BAD_REQUEST, text + hint)
    })
}

pub(super) fn check_limit(limit: u32) -> Result<(), Problem> {
    if (1..=Page::MAX).contains(&limit) {
        return Ok(());
    }
    Err(Problem::new(BAD_REQUEST, format!("`limit` must be 1 to {}, not {limit}", Page::MAX)))
}

impl<F: JsonSchema, const LIMIT: u32> Documented for ListQuery<F, LIMIT> {
    fn document<S>(route: Route<S>) -> Route<S> {
        route.query::<Self>()
    }
}

#[cfg(test)]
mod tests {
    use sprag_api::SessionFilter;

    use super::*;

    #[test]
    fn a_query_is_split_into_filter_and_page() {
        let ListQuery { filter, page } =
            ListQuery::<SessionFilter>::parse("%6Cimit=7&&session=a%26limit%3D1&blocked=true&after=0%3Ax+y").unwrap();
        assert_eq!((filter.session, filter.blocked), (Some("a&limit=1".into()), true));
        assert_eq!(page, Page { limit: 7, after: Some("0:x y".to_owned()) });
        assert_eq!(ListQuery::<SessionFilter, 5>::parse("").unwrap().page, Page { limit: 5, after: None });
    }

    #[test]
    fn a_bad_query_names_the_parameter() {
        for (query, cause) in [
            ("limit=0", "`limit` must be 1 to 1000, not 0"),
            ("limit=ten", "limit: invalid digit"),
            ("limit=1&limit=2", "duplicate field `limit`"),
            ("blocked=yes", "blocked: "),
            ("limt=1", "`after` and `limit` select the page"),
        ] {
            let problem = ListQuery::<SessionFilter>::parse(query).err().expect(query);
            assert!(problem.status == 400 && problem.detail.contains(cause), "{query}: {problem:?}");
        }
    }
}
