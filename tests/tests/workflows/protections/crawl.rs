//! Requests every route of the OpenAPI document, for every event and session of a host.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_tests::host::Host;

/// A path with its query, and the body for a POST.
type Request = (String, Value);

pub(super) struct Crawler<'a> {
    host: &'a Host,
    events: BTreeSet<String>,
    sessions: BTreeSet<String>,
    groups: BTreeSet<String>,
}

impl<'a> Crawler<'a> {
    pub(super) fn new(host: &'a Host) -> Self {
        let values = |listing: &str, member: &str| {
            let items = host.all_items(&format!("/api/{listing}?limit=1000"));
            BTreeSet::from_iter(items.iter().map(|item| item[member].as_str().unwrap().to_owned()))
        };
        Self {
            host,
            events: values("events", "event_id"),
            sessions: values("events", "session"),
            groups: values("groups", "key"),
        }
    }

    /// Returns each request that was not understood or whose response contains a marker, with that response.
    pub(super) fn search(&self, token: &str, markers: &[&str]) -> Vec<String> {
        let api = self.host.api().with_token(token);
        let mut found = Vec::new();
        for (index, (method, (path, body))) in self.all_requests().into_iter().enumerate() {
            let response = match method.as_str() {
                "get" => api.get(&path),
                "delete" => api.delete(&path),
                _ => api.post(&path, &format!("crawl-{index}"), &body),
            };
            let response = response.unwrap();
            // A new route with required parameters needs a case in `requests`.
            let is_malformed = response.status == 400 && (method == "get" || body != json!({}));
            let is_unchecked = is_malformed || [401, 429].contains(&response.status);
            let text = response.json.to_string();
            if is_unchecked || markers.iter().any(|marker| text.contains(marker)) {
                found.push(format!("{method} {path}: {text}"));
            }
        }
        found
    }

    /// Reads come first. Resubmissions and the handler's retirement come last, so that they hide nothing from others.
    fn all_requests(&self) -> Vec<(String, Request)> {
        let document = self.host.get("/api/openapi.json");
        let mut requests = Vec::new();
        for (path, operations) in document["paths"].as_object().unwrap() {
            for method in operations.as_object().unwrap().keys() {
                requests.extend(self.requests(method, path).into_iter().map(|request| (method.clone(), request)));
            }
        }
        requests.sort_by_key(|(method, (path, _))| {
            (path.ends_with("/retire"), method != "get", path.contains("/resubmit?"))
        });
        requests
    }

    fn requests(&self, method: &str, template: &str) -> Vec<Request> {
        let mut path = template.replace("{number}", "1");
        for parameter in ["{name}", "{entity}", "{endpoint}"] {
            path = path.replace(parameter, "work");
        }
        let with_query = |query: String| (format!("{path}?{query}"), json!({}));
        let with_body = |body: Value| (path.clone(), body);
        let for_sessions = |request: &dyn Fn(&String) -> Request| Vec::from_iter(self.sessions.iter().map(request));
        let for_events =
            |path: &str| Vec::from_iter(self.events.iter().map(|id| (path.replace("{id}", id), json!({}))));
        let dry_run = |path: String| (path, json!({ "dry_run": true, "reason": "test" }));
        let filter = json!({ "type": "Script" });
        match path.strip_prefix("/api").unwrap_or(&path) {
            // The stream does not end, so the test reads it while the markers are planted.
            "/live" => Vec::new(),
            "/peek" => ["active", "scheduled", "parked", "dead-letters"]
                .map(|part| with_query(format!("entity=work&part={part}")))
                .into(),
            "/state/value" => vec![with_query("endpoint=work&key=absent".to_owned())],
            "/sessions/detail" | "/workflows/detail" => for_sessions(&|id| with_query(format!("session={id}"))),
            "/call/work" if method == "get" => for_sessions(&|id| with_query(format!("id={id}&timeout=1ms"))),
            "/call/work" => vec![with_query("type=Progress&session=ended".to_owned())],
            "/query/work" => for_sessions(&|id| with_query(format!("type=Progress&session={id}"))),
            "/replay/session" => for_sessions(&|id| with_body(json!({ "session": id }))),
            "/replay" => vec![with_body(json!({ "limit": 1_000 })), with_body(json!({ "current_state": true }))],
            "/workflows/cancel" | "/workflows/retry" => vec![with_body(json!({ "filter": filter }))],
            "/workflows/signal" => vec![with_body(json!({ "filter": filter, "signal": "Go" }))],
            "/sessions/{session}/skip" => for_sessions(&|id| dry_run(path.replace("{session}", id))),
            "/events/{id}/resubmit" => for_events(&format!("{path}?wait=50")),
            _ if path.contains("{id}") => for_events(&path),
            _ if path.contains("{key}") => self.groups.iter().map(|key| dry_run(path.replace("{key}", key))).collect(),
            _ => vec![(path.replace("{session}", "failed"), json!({}))],
        }
    }
}
