//! A model of which stubbed requests a server would act on.

use sprag_replay::stub::Stub;
use sprag_runtime::recording::{HttpError, HttpRequest, HttpResponse};

use crate::effects::decode;

/// The request's effect, and whether the server ignores a repeat. `None` if it changes nothing.
fn effect(stub: &Stub, request: &HttpRequest) -> Option<(String, bool)> {
    let HttpRequest { method, url, headers, body } = request;
    if stub.rejects() || matches!(method.as_str(), "GET" | "HEAD" | "OPTIONS") {
        return None;
    }
    let header = stub.idempotency_header.as_deref().unwrap_or("Idempotency-Key");
    let (identity, is_idempotent) = match headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(header)) {
        Some((_, key)) => (format!("with {header}: {key}"), true),
        None => (format!("without {header}"), matches!(method.as_str(), "PUT" | "DELETE")),
    };
    // Servers reject a known key with another body, so that is not a harmless repeat.
    Some((format!("{method} {url} {identity}, body {}", decode(&body.0)), stub.idempotent.unwrap_or(is_idempotent)))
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
        let Some(stub) = Stub::take(&mut self.stubs, &request.method, &request.url) else {
            self.unmatched.get_or_insert_with(|| format!("{} {}", request.method, request.url));
            return Err(HttpError::Refused);
        };
        if let Some((effect, is_idempotent)) = effect(stub, request)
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
            let mut stubs: [Stub; 1] = [toml::from_str(&format!("url = '{pattern}'")).unwrap()];
            assert_eq!(Stub::take(&mut stubs, "GET", "a/b/c").is_some(), expected, "{pattern}");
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
