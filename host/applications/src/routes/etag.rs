//! The entity tags of queries' answers, and `If-None-Match` (RFC 9110, sections 8.8.3 and 13.1.2).

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use serde_json::json;
use sprag_api::call::Answer;
use sprag_core::ids::Digest;
use sprag_server::headers::original_tag;

const TAG_LENGTH: usize = 32;

/// The same on every host. Pass the answer as its caller sees it, so that the tag reveals no masked value.
pub(super) fn tag_of(answer: &Answer) -> HeaderValue {
    let parts = match answer {
        Answer::Completed(None) => json!([]),
        Answer::Completed(Some(reply)) => {
            json!([reply.event_type, reply.content_type, Digest::of(&reply.body).to_string()])
        }
        Answer::Failed { failure, outcome } => json!([outcome, failure]),
    };
    let hash = Digest::of(parts.to_string().as_bytes()).to_string();
    HeaderValue::try_from(format!("\"{}\"", &hash[..TAG_LENGTH])).expect("the hash is hexadecimal")
}

/// Some proxies remove `ETag` when they compress a response.
pub(super) fn tag_headers(tag: HeaderValue) -> [(HeaderName, HeaderValue); 2] {
    [(header::ETAG, tag.clone()), (HeaderName::from_static("sprag-etag"), tag)]
}

/// The tags of the answers that a client has.
pub(super) struct KnownTags(Vec<String>);

impl KnownTags {
    pub(super) fn read(headers: &HeaderMap) -> Self {
        let lists = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
        let tags = lists.flat_map(|list| list.split(',')).map(str::trim).filter(|tag| !tag.is_empty());
        Self(tags.map(original_tag).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, tag: &HeaderValue) -> bool {
        self.0.iter().any(|known| known == "*" || known.as_bytes() == tag.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of RFC 9110, section 13.1.2, and the forms that compressing proxies produce.
    #[test]
    fn tags_are_compared_weakly() {
        for (list, matches) in [
            (r#""xyzzy""#, true),
            (r#"W/"xyzzy""#, true),
            (r#"W/"r2d2xxxx", W/"xyzzy", W/"c3piozzzz""#, true),
            ("*", true),
            (r#""xyzzy-gzip""#, true),
            (r#"W/"xyzzy-br""#, true),
            (r#""xyzzy0-gzip""#, false),
            (r#""r2d2xxxx", "c3piozzzz""#, false),
            ("xyzzy", false),
        ] {
            let headers = HeaderMap::from_iter([(header::IF_NONE_MATCH, HeaderValue::from_static(list))]);
            assert_eq!(KnownTags::read(&headers).contains(&HeaderValue::from_static(r#""xyzzy""#)), matches, "{list}");
        }
    }
}
