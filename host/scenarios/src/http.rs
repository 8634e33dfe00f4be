//! HTTP stubs, and a model of which requests a server would act on.

use std::collections::BTreeMap;

use serde::Deserialize;
use sprag_runtime::recording::{HttpError, HttpRequest, HttpResponse};

use crate::{effects::decode, file::Json};

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields, expecting = "an [[http]] table")]
pub(crate) struct Stub {
    method: Option<String>,
    /// `*` matches any text.
    url: String,
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, Json>,
    body: Option<Json>,
    error: Option<StubError>,
    /// The remaining uses.
    times: Option<u32>,
    idempotency_header: Option<String>,
    idempotent: Option<bool>,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum StubError {
    Refused,
    /// The server acts on the request, but its response is lost.
    Timeout,
}

impl Stub {
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        if !["http://", "https://", "*"].iter().any(|start| self.url.starts_with(start)) {
            Err("`url` must start with http://, https:// or *")
        } else if self.status.is_some_and(|status| !(200..600).contains(&status)) {
            Err("`status` must be from 200 to 599")
        } else if self.error.is_some() && (self.status.is_some() || self.body.is_some() || !self.headers.is_empty()) {
            Err("a stub with `error` has no `status`, `headers` or `body`")
        } else {
            Ok(())
        }
    }

    fn matches(&self, request: &HttpRequest) -> bool {
        self.times != Some(0)
            && self.method.as_ref().is_none_or(|method| method.eq_ignore_ascii_case(&request.method))
            && glob(&self.url, &request.url)
    }

    fn response(&self) -> Result<HttpResponse, HttpError> {
        match self.error {
            Some(StubError::Refused) => return Err(HttpError::Refused),
            Some(StubError::Timeout) => return Err(HttpError::Timeout),
            None => {}
        }
        let mut headers = BTreeMap::new();
        if self.body.as_ref().is_some_and(Json::is_json) {
            headers.insert("content-type".to_owned(), "application/json".to_owned());
        }
        headers.extend(self.headers.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.text())));
        let body = self.body.as_ref().map(Json::text).unwrap_or_default().into();
        Ok(HttpResponse { status: self.status.unwrap_or(200), headers: headers.into_iter().collect(), body })
    }

    /// The request's effect, and whether the server ignores a repeat. `None` if it changes nothing.
    fn effect(&self, request: &HttpRequest) -> Option<(String, bool)> {
        let HttpRequest { method, url, headers, body } = request;
        let is_rejected = matches!(self.error, Some(StubError::Refused)) || self.status.is_some_and(|code| code >= 400);
        if is_rejected || matches!(method.as_str(), "GET" | "HEAD" | "OPTIONS") {
            return None;
        }
        let header = self.idempotency_header.as_deref().unwrap_or("Idempotency-Key");
        let (identity, is_idempotent) = match headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(header)) {
            Some((_, key)) => (format!("with {header}: {key}"), true),
            None => (format!("without {header}"), matches!(method.as_str(), "PUT" | "DELETE")),
        };
        // Servers reject a known key with another body, so that is not a harmless repeat.
        Some((format!("{method} {url} {identity}, body {}", decode(&body.0)), self.idempotent.unwrap_or(is_idempotent)))
    }
}

fn glob(pattern: &str, text: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else { return pattern == text };
    let (middle, suffix) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    let inner = text.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

/// The fake of every server that handlers call.
#[derive(Default)]
pub(crate) struct FakeServer {
    pub stubs: Vec<Stub>,
    pub requests: Vec<HttpRequest>,
    pub effects: Vec<String>,
    /// The first request that no stub matched.
    pub unmatched: Option<String>,
}

impl FakeServer {
    pub(crate) fn respond(&mut self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        self.requests.push(request.clone());
        let Some(stub) = self.stubs.iter_mut().find(|stub| stub.matches(request)) else {
            self.unmatched.get_or_insert_with(|| format!("{} {}", request.method, request.url));
            return Err(HttpError::Refused);
        };
        stub.times = stub.times.map(|times| times - 1);
        if let Some((effect, is_idempotent)) = stub.effect(request)
            && !(is_idempotent && self.effects.contains(&effect))
        {
            self.effects.push(effect);
        }
        stub.response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_any_text() {
        for (pattern, expected) in
            [("*", true), ("a/*/c", true), ("*/b*", true), ("a/b", false), ("a/b*b/c", false), ("*c*a*", false)]
        {
            assert_eq!(glob(pattern, "a/b/c"), expected, "{pattern}");
        }
    }

    #[test]
    fn a_repeated_request_takes_effect_unless_the_server_recognises_it() {
        for (stub, method, header, expected) in [
            ("", "GET", "accept", 0),
            ("", "PUT", "accept", 1),
            ("", "POST", "accept", 2),
            ("", "POST", "idempotency-key", 1),
            ("idempotent = false", "POST", "idempotency-key", 2),
            ("idempotent = true", "POST", "accept", 1),
            ("idempotency_header = 'Request-Id'", "POST", "request-id", 1),
            ("status = 503", "POST", "accept", 0),
            ("error = 'refused'", "POST", "accept", 0),
            ("error = 'timeout'", "POST", "accept", 2),
        ] {
            let stubs = vec![toml::from_str(&format!("url = '*'\n{stub}")).unwrap()];
            let mut server = FakeServer { stubs, ..FakeServer::default() };
            let headers = vec![(header.to_owned(), "1".to_owned())];
            let request = HttpRequest { method: method.into(), url: "https://a/".into(), headers, body: "".into() };
            assert_eq!(server.respond(&request), server.respond(&request));
            assert_eq!(server.effects.len(), expected, "{stub} {method} {header}");
            let changed = HttpRequest { body: "changed".into(), ..request };
            assert_eq!(server.respond(&changed).is_err(), stub.starts_with("error"));
            assert_eq!(server.effects.len(), expected + expected.min(1), "{stub} {method} {header}");
        }
    }
}
