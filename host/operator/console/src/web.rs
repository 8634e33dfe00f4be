//! The web console: files that are compiled in, so that it works without a network and is never of another version than the host.
//!
//! The pages hold nothing of anybody; what they show they ask of the API with the operator's token. So they are served without one, under a
//! policy of their own: scripts and styles from here only, nothing inline, no frames, no forms that a browser could be made to send.

use axum::{
    Router,
    extract::Path,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use sprag_server::{
    headers::etag,
    problem::{NO_SUCH_PLACE, Problem},
};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

struct File {
    name: &'static str,
    kind: &'static str,
    bytes: &'static [u8],
}

macro_rules! files {
    ($($name:literal $kind:expr),* $(,)?) => {
        &[$(File { name: $name, kind: $kind, bytes: include_bytes!(concat!("../web/", $name)) }),*]
    };
}

const INDEX: File = File { name: "index.html", kind: HTML, bytes: include_bytes!("../web/index.html") };

const FILES: &[File] = files! {
    "app.js" SCRIPT,
    "actions.js" SCRIPT,
    "api.js" SCRIPT,
    "chart.js" SCRIPT,
    "content.js" SCRIPT,
    "copy.js" SCRIPT,
    "diagram.js" SCRIPT,
    "dialog.js" SCRIPT,
    "dom.js" SCRIPT,
    "event-actions.js" SCRIPT,
    "failing-workflows.js" SCRIPT,
    "filters.js" SCRIPT,
    "flow.js" SCRIPT,
    "group-actions.js" SCRIPT,
    "json.js" SCRIPT,
    "keys.js" SCRIPT,
    "letter-actions.js" SCRIPT,
    "limits.js" SCRIPT,
    "map.js" SCRIPT,
    "message.js" SCRIPT,
    "names.js" SCRIPT,
    "outcomes.js" SCRIPT,
    "preview.js" SCRIPT,
    "recording.js" SCRIPT,
    "storage.js" SCRIPT,
    "suspect-signal.js" SCRIPT,
    "table.js" SCRIPT,
    "timeline.js" SCRIPT,
    "times.js" SCRIPT,
    "waits.js" SCRIPT,
    "workers.js" SCRIPT,
    "workflow-actions.js" SCRIPT,
    "workflow-event.js" SCRIPT,
    "workflow-table.js" SCRIPT,
    "workflow-timeline.js" SCRIPT,
    "pages/call.js" SCRIPT,
    "pages/event.js" SCRIPT,
    "pages/events.js" SCRIPT,
    "pages/handler.js" SCRIPT,
    "pages/host.js" SCRIPT,
    "pages/jobs.js" SCRIPT,
    "pages/live.js" SCRIPT,
    "pages/offsets.js" SCRIPT,
    "pages/overview.js" SCRIPT,
    "pages/queues.js" SCRIPT,
    "pages/schedules.js" SCRIPT,
    "pages/search.js" SCRIPT,
    "pages/session.js" SCRIPT,
    "pages/sessions.js" SCRIPT,
    "pages/state.js" SCRIPT,
    "pages/tokens.js" SCRIPT,
    "pages/workflow.js" SCRIPT,
    "pages/workflows.js" SCRIPT,
    "style.css" "text/css; charset=utf-8",
    "icon.svg" "image/svg+xml",
};

/// `/` and `/app/…`. The server adds the security headers that a page does not set itself.
pub(crate) fn pages() -> Router {
    Router::new()
        .route("/", get(|headers: HeaderMap| async move { serve(&INDEX, &headers) }))
        .route("/app/{*name}", get(file))
}

async fn file(Path(name): Path<String>, headers: HeaderMap) -> Response {
    match FILES.iter().find(|file| file.name == name) {
        Some(file) => serve(file, &headers),
        None => Problem::new(NO_SUCH_PLACE, format!("/app/{name} was not found")).into_response(),
    }
}

/// Asked for each time, and answered with 304 while the host is the same.
fn serve(file: &File, headers: &HeaderMap) -> Response {
    let (tag, known) = etag(file.bytes, headers.get(header::IF_NONE_MATCH));
    let mut response = if known {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        ([(header::CONTENT_TYPE, HeaderValue::from_static(file.kind))], file.bytes).into_response()
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(header::ETAG, tag);
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn text(file: &File) -> &'static str {
        std::str::from_utf8(file.bytes).expect("the files are UTF-8")
    }

    /// A file that is not compiled in would be missing only in the browser.
    #[test]
    fn every_file_of_the_folder_is_served() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let mut found = BTreeSet::new();
        for folder in [folder.clone(), folder.join("pages")] {
            for entry in std::fs::read_dir(&folder).expect("readable") {
                let path = entry.expect("readable").path();
                if path.is_file() {
                    let below = path.strip_prefix(env!("CARGO_MANIFEST_DIR")).expect("below");
                    found.insert(below.strip_prefix("web").expect("below").display().to_string());
                }
            }
        }
        let served: BTreeSet<String> = FILES.iter().chain([&INDEX]).map(|file| file.name.to_owned()).collect();
        assert_eq!(found, served);
    }

    /// What comes from messages is text. The policy would stop a script; this stops markup as well.
    #[test]
    fn nothing_parses_html_and_nothing_is_inline() {
        for file in FILES.iter().filter(|file| file.kind == SCRIPT) {
            for way in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "DOMParser", "eval(", "Function("]
            {
                assert!(!text(file).contains(way), "{} uses {way}", file.name);
            }
        }
        let index = text(&INDEX);
        assert!(!index.contains("<style") && !index.contains(" style=") && !index.contains("onload"), "{index}");
        assert!(index.matches("<script").count() == 1 && index.contains("src=\"/app/app.js\"></script>"), "{index}");
    }

    #[test]
    fn what_a_browser_has_already_is_not_sent_again() {
        let first = serve(&INDEX, &HeaderMap::new());
        assert_eq!(
            (first.status(), &first.headers()[header::CONTENT_TYPE]),
            (StatusCode::OK, &HeaderValue::from_static(HTML))
        );
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone());
        let again = serve(&INDEX, &headers);
        assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
        assert_eq!(again.headers()[header::CONTENT_SECURITY_POLICY], POLICY, "also then");
        headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("\"another\""));
        assert_eq!(serve(&INDEX, &headers).status(), StatusCode::OK);
    }
}
