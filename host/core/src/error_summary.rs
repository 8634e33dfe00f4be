//! Reduces an error's text to one line.
//!
//! The first line is usually enough. It is not for validation errors, Python tracebacks, Rust panics and other texts
//! whose first line only announces the rest.

use serde_json::Value;

/// The most issues of a validation error that one line names.
const MAX_ISSUES: usize = 8;
const TRACEBACK: &str = "Traceback (most recent call last):";

/// The line to show for one error. It can quote the message that failed.
pub fn summary(text: &str) -> String {
    Parsed::of(text).join(|Issue { path, code, message }| {
        let what = if message.is_empty() { code } else { message };
        if path.is_empty() { what.clone() } else { format!("{}: {what}", path.join(".")) }
    })
}

/// The line by which errors are compared. After the first line, it leaves out array indexes and quoted values, and
/// prefers an issue's code to its message. Numbers remain.
pub fn signature(text: &str) -> String {
    Parsed::of(text).join(|Issue { path, code, message }| {
        let what = if code.is_empty() { mask_quoted(message) } else { code.clone() };
        let is_index = |step: &str| step.bytes().all(|byte| byte.is_ascii_digit());
        let path = Vec::from_iter(path.iter().map(|step| if is_index(step) { "#" } else { step.as_str() }));
        if path.is_empty() { what } else { format!("{}: {what}", path.join(".")) }
    })
}

/// One complaint of an error. Any part can be empty.
#[derive(Default)]
struct Issue {
    path: Vec<String>,
    code: String,
    message: String,
}

struct Parsed {
    heading: String,
    issues: Vec<Issue>,
}

impl Parsed {
    fn of(text: &str) -> Self {
        let text = after_traceback(text).unwrap_or(text);
        let first = text.lines().next().unwrap_or_default();
        let rest = text.split_once('\n').map_or("", |(_, rest)| rest);
        let parsers: [Parser; 4] = [pydantic, pretty_zod, json, continuation];
        let parsed = parsers
            .into_iter()
            .find_map(|parse| parse(first.trim_end(), rest).filter(|parsed| !parsed.issues.is_empty()));
        parsed.unwrap_or_else(|| Self { heading: first.to_owned(), issues: Vec::new() })
    }

    fn join(self, describe: impl Fn(&Issue) -> String) -> String {
        if self.issues.is_empty() {
            return self.heading;
        }
        let mut parts = Vec::new();
        for part in self.issues.iter().map(describe) {
            if parts.contains(&part) {
                continue;
            }
            if parts.len() == MAX_ISSUES {
                parts.push("…".to_owned());
                break;
            }
            parts.push(part);
        }
        let heading = self.heading.trim_end_matches([':', ' ']);
        let separator = if heading.is_empty() { "" } else { ": " };
        format!("{heading}{separator}{}", parts.join("; ")).replace(['\r', '\n'], " ")
    }
}

/// Takes the first line and the text after it.
type Parser = fn(&str, &str) -> Option<Parsed>;

/// The exception at the end of a text that starts with a Python traceback.
fn after_traceback(text: &str) -> Option<&str> {
    if !text.lines().next()?.trim_end().ends_with(TRACEBACK) {
        return None;
    }
    let (_, frames) = text.rsplit_once(TRACEBACK)?;
    let mut lines = frames.match_indices('\n').map(|(at, _)| &frames[at + 1..]);
    lines.find(|line| line.starts_with(|c: char| !c.is_whitespace()))
}

/// `2 validation errors for Order`, then each path with an indented message. Version 1 ends the message with
/// `(type=CODE; …)`, and version 2 with `[type=CODE, input_value=…]`.
fn pydantic(first: &str, rest: &str) -> Option<Parsed> {
    let (before, after) = first.split_once(" validation error")?;
    let model = after.trim_start_matches('s').strip_prefix(" for ")?;
    let name = before.trim_end_matches(|c: char| c.is_ascii_digit()).trim_end_matches([':', ' ']);
    let heading = format!("{} for {model}", if name.is_empty() { "ValidationError" } else { name });
    let (mut issues, mut path) = (Vec::new(), Vec::new());
    for line in rest.lines() {
        if !line.starts_with(' ') {
            path = line.replace(" -> ", ".").split('.').map(str::to_owned).collect();
        } else if let Some((message, details)) = line.split_once(" [type=").or_else(|| line.rsplit_once(" (type=")) {
            let code = details.split([',', ';', ']', ')']).next().unwrap_or_default().to_owned();
            issues.push(Issue { path: path.clone(), code, message: message.trim().to_owned() });
        }
    }
    Some(Parsed { heading, issues })
}

/// The output of `z.prettifyError`: `✖ MESSAGE`, then `→ at PATH`.
fn pretty_zod(first: &str, rest: &str) -> Option<Parsed> {
    let (heading, message) = first.split_once("✖ ").filter(|_| rest.contains(['✖', '→']))?;
    let issue = |message: &str| Issue { message: message.to_owned(), ..Issue::default() };
    let mut issues = vec![issue(message)];
    for line in rest.lines().map(str::trim) {
        if let Some(message) = line.strip_prefix("✖ ") {
            issues.push(issue(message));
        } else if let Some(path) = line.strip_prefix("→ at ") {
            let steps = path.split(['.', '[', ']']).filter(|step| !step.is_empty());
            issues.last_mut()?.path = steps.map(str::to_owned).collect();
        }
    }
    Some(Parsed { heading: heading.to_owned(), issues })
}

/// Indented JSON that starts at the end of the first line: the issues of zod or Ajv, or a server's error response.
fn json(first: &str, rest: &str) -> Option<Parsed> {
    let heading = first.strip_suffix(['[', '{'])?.to_owned();
    let mut issues = Vec::new();
    if first.ends_with('{') {
        collect_issues(&leading_value(&format!("{{{rest}"))?.0, &mut issues);
    } else {
        // One element at a time, because a long text is stored without its end.
        let mut rest = rest;
        while let Some((value, length)) = leading_value(rest) {
            collect_issues(&value, &mut issues);
            rest = rest[length..].trim_start().trim_start_matches(',');
        }
    }
    Some(Parsed { heading, issues })
}

/// The JSON value that the text starts with, and its length in bytes.
fn leading_value(text: &str) -> Option<(Value, usize)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    let value = values.next()?.ok()?;
    Some((value, values.byte_offset()))
}

fn collect_issues(value: &Value, issues: &mut Vec<Issue>) {
    let Value::Object(object) = value else {
        match value {
            Value::Array(items) => items.iter().for_each(|item| collect_issues(item, issues)),
            Value::String(message) => issues.push(Issue { message: message.clone(), ..Issue::default() }),
            _ => {}
        }
        return;
    };
    let text = |names: &[&str]| names.iter().find_map(|name| object.get(*name)?.as_str()).unwrap_or("").to_owned();
    let code = text(&["code", "keyword", "type"]);
    let message = text(&["message", "msg", "detail", "title", "error"]);
    if code.is_empty() && message.is_empty() {
        let nested = ["error", "errors", "issues", "detail"].into_iter().filter_map(|name| object.get(name));
        nested.for_each(|value| collect_issues(value, issues));
        return;
    }
    let path = match ["path", "loc", "instancePath", "field"].into_iter().find_map(|name| object.get(name)) {
        Some(Value::Array(steps)) => {
            steps.iter().map(|step| step.as_str().map_or_else(|| step.to_string(), str::to_owned)).collect()
        }
        Some(Value::String(path)) => path.split(['/', '.']).filter(|it| !it.is_empty()).map(str::to_owned).collect(),
        _ => Vec::new(),
    };
    issues.push(Issue { path, code, message });
}

/// A first line that is empty, or ends with a colon or an opening bracket, continues with the next line of text.
fn continuation(first: &str, rest: &str) -> Option<Parsed> {
    if !first.is_empty() && !first.ends_with([':', '[', '{', '(']) {
        return None;
    }
    let next = rest.lines().map(str::trim).find(|line| line.contains(char::is_alphanumeric))?;
    let issue = (!is_stack_frame(next)).then(|| Issue { message: next.to_owned(), ..Issue::default() });
    Some(Parsed { heading: first.trim_end_matches(['[', '{', '(']).to_owned(), issues: Vec::from_iter(issue) })
}

/// Recognises the frames of V8, .NET, Python and SpiderMonkey (`name@file:1:2`).
fn is_stack_frame(line: &str) -> bool {
    let has_position = line.rsplit_once(':').is_some_and(|(_, end)| end.trim_end_matches(')').parse::<u32>().is_ok());
    let is_call = line.starts_with("at ") && (has_position || line.ends_with(')') || line.contains(":line "));
    is_call || line.starts_with("File \"") || (line.contains('@') && has_position)
}

/// Replaces the content of quotes with `#`. An apostrophe inside a word opens no quote, and a JSON key is kept.
fn mask_quoted(text: &str) -> String {
    let (mut masked, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(start) = rest.find(['"', '\'']) {
        let (before, quote, after) = (&rest[..start], &rest[start..=start], &rest[start + 1..]);
        masked.extend([before, quote]);
        rest = after;
        let end = after.match_indices(quote).map(|(at, _)| at).find(|at| !after[..*at].ends_with('\\'));
        if let Some(end) = end.filter(|_| !before.ends_with(char::is_alphanumeric)) {
            rest = &after[end + 1..];
            let is_key = quote == "\"" && before.trim().is_empty() && rest.starts_with(':');
            masked.extend([if is_key { &after[..end] } else { "#" }, quote]);
        }
    }
    masked + rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn zod(issues: &Value) -> String {
        format!("ZodError: {issues:#}")
    }

    #[test]
    fn an_informative_first_line_is_kept_as_it_is() {
        for line in ["", "boom ", "no \"x\" in 'y':", "ZodError: [", "2 validation errors for Order", "✖ no", TRACEBACK]
        {
            for text in [line.to_owned(), format!("{line}\n"), format!("{line}\r\n    at run (handler.js:3:9)")] {
                assert_eq!([summary(&text), signature(&text)], [line; 2], "{text:?}");
            }
        }
        assert_eq!(summary("Error: declined\nrequest req_17"), "Error: declined");
    }

    #[test]
    fn zod_issues_are_named_by_path() {
        let text = zod(&json!([
            { "code": "invalid_format", "path": ["email"], "message": "Invalid email address", "input": "x" },
            { "code": "custom", "path": ["lines", 0, "sku"], "message": "AB is unknown" },
            { "code": "custom", "path": ["lines", 4, "sku"], "message": "CD is unknown" },
        ]));
        let expected = "ZodError: email: Invalid email address; lines.0.sku: AB is unknown; lines.4.sku: CD is unknown";
        assert_eq!(summary(&text), expected);
        assert_eq!(signature(&text), "ZodError: email: invalid_format; lines.#.sku: custom");
    }

    #[test]
    fn a_cut_list_of_issues_keeps_its_first_ones() {
        let issue = |n| json!({ "code": "invalid_type", "path": [format!("f{n}")], "message": "Required" });
        let text = crate::outcome::clip(&zod(&(0..100).map(issue).collect()));
        assert!(text.ends_with("(cut)"));
        let line = summary(&text);
        assert!(line.starts_with("ZodError: f0: Required; f1") && line.ends_with("f7: Required; …"), "{line}");
    }

    #[test]
    fn other_formats_are_summarised_without_values_in_their_signature() {
        for (text, expected_summary, expected_signature) in [
            (
                "ValidationError: 2 validation errors for Order\nemail\n  Field required [type=missing, \
                 input_value={'total': 'a'}, input_type=dict]\n    For further information visit \
                 https://errors.pydantic.dev/2.14/v/missing\nlines.0.q\n  Input should be a valid integer \
                 [type=int_type, input_value=None, input_type=NoneType]",
                "ValidationError for Order: email: Field required; lines.0.q: Input should be a valid integer",
                "ValidationError for Order: email: missing; lines.#.q: int_type",
            ),
            (
                "1 validation error for Order\nlines -> 0 -> q\n  field required (type=value_error.missing)",
                "ValidationError for Order: lines.0.q: field required",
                "ValidationError for Order: lines.#.q: value_error.missing",
            ),
            (
                "Error: ✖ Unrecognized key: \"zz\"\n✖ Invalid email address\n  → at to[2].email",
                "Error: Unrecognized key: \"zz\"; to.2.email: Invalid email address",
                "Error: Unrecognized key: \"#\"; to.#.email: Invalid email address",
            ),
            (
                "HTTP 402: {\n  \"error\": {\n    \"code\": \"card_declined\",\n    \"message\": \"No, Ann\"\n  }\n}",
                "HTTP 402: No, Ann",
                "HTTP 402: card_declined",
            ),
            ("Error: {\n  \"reason\": \"Ann\"\n}", "Error: \"reason\": \"Ann\"", "Error: \"reason\": \"#\""),
            (
                "panicked at src/lib.rs:9:5:\ncan't parse \"é\\\"b\"\nnote: run with `RUST_BACKTRACE=1`",
                "panicked at src/lib.rs:9:5: can't parse \"é\\\"b\"",
                "panicked at src/lib.rs:9:5: can't parse \"#\"",
            ),
            (
                "Traceback (most recent call last):\n  File \"h.py\", line 3, in run\n    x()\nTypeError: no\n",
                "TypeError: no",
                "TypeError: no",
            ),
            ("\n\nat least one line is needed", "at least one line is needed", "at least one line is needed"),
            ("Error: \nrun@bundle.js:12:3", "Error: ", "Error: "),
        ] {
            assert_eq!([summary(text), signature(text)], [expected_summary, expected_signature]);
        }
    }
}
