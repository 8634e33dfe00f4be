//! Removes secrets from recordings.
//!
//! A configuration value becomes `[config:KEY]`, which a replay resolves again. A credential in an HTTP header or
//! a named field becomes `REDACTED`. Both are replaced wherever they occur, because servers echo them and handlers
//! cache them.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value as Json;

use super::{Data, HttpCall, Recording, SqlCall, value::visit_text};
use crate::{config::HandlerConfig, stand_in::STAND_IN_PREFIX};

/// Replaces a credential.
pub const REDACTED: &str = "REDACTED";
const MARKER: &str = "[config:";
const ESCAPED_MARKER: &str = "[config:]";
/// Shorter values, such as `1` or `true`, occur in unrelated data.
const MIN_SECRET: usize = 6;
/// Parts of the names of headers that carry credentials.
const HEADERS: [&str; 8] =
    ["authorization", "cookie", "token", "secret", "password", "signature", "credential", "x-auth"];
/// Names of fields, columns and state keys that carry credentials, in lower case without separators.
const FIELDS: [&str; 12] = [
    "accesstoken",
    "refreshtoken",
    "idtoken",
    "token",
    "clientsecret",
    "secret",
    "password",
    "apikey",
    "sig",
    "pwd",
    "sharedaccesskey",
    "accountkey",
];
const URL_RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// Escaped by JavaScript's `encodeURIComponent`.
const COMPONENT_RESERVED: &AsciiSet = &URL_RESERVED.remove(b'!').remove(b'\'').remove(b'(').remove(b')').remove(b'*');
/// Escaped by Python's `quote`.
const PATH_RESERVED: &AsciiSet = &URL_RESERVED.remove(b'/');
/// Never leaves the process, so a stored fingerprint cannot be used to test guesses of a secret.
static FINGERPRINT_KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Replaces one handler's configuration values, and restores them.
pub struct Redactor {
    /// Each encoding of each value, with its placeholder.
    placeholders: Vec<(String, String)>,
    replacer: Replacer,
    fingerprints: BTreeMap<String, u64>,
}

impl Redactor {
    /// Any setting may be a secret, except a literal number: a changed limit must not rewrite recorded amounts.
    pub fn for_handler(config: &HandlerConfig) -> Self {
        Self::new(&config.select_values(|value, is_secret| is_secret || value.parse::<f64>().is_err()))
    }

    pub fn new<'a>(config: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        // Data that imitates a placeholder is escaped, so that it never resolves to a secret.
        let mut placeholders = vec![(MARKER.to_owned(), ESCAPED_MARKER.to_owned())];
        let mut fingerprints = BTreeMap::new();
        for (key, value) in config {
            fingerprints.insert(key.clone(), FINGERPRINT_KEY.hash_one((key, value)));
            for (index, part) in parts(value).iter().enumerate().filter(|(_, part)| part.len() >= MIN_SECRET) {
                let name = if index == 0 { key.clone() } else { format!("{key}#{index}") };
                placeholders.extend(encodings(part).map(|(text, suffix)| (text, format!("{MARKER}{name}{suffix}]"))));
            }
        }
        Self { replacer: Replacer::new(placeholders.clone()), placeholders, fingerprints }
    }

    /// Redacts a recording, and other `texts` from the same run.
    pub fn redact(&self, recording: &mut Recording, texts: &mut [&mut String]) {
        let mut credentials = Vec::new();
        recording.http.iter_mut().for_each(|call| take_credentials(call, &mut credentials));
        collect_fields(recording, &mut credentials);
        credentials.sort_unstable();
        credentials.dedup();
        credentials.retain(|credential| credential.len() >= MIN_SECRET);
        let mut replacer = Cow::Borrowed(&self.replacer);
        if !credentials.is_empty() {
            let hidden = credentials.iter().flat_map(|text| encodings(text)).map(|(text, _)| (text, REDACTED.into()));
            replacer = Cow::Owned(Replacer::new(self.placeholders.iter().cloned().chain(hidden).collect()));
        }
        let mut replace = |data: &mut Data| replacer.apply(data);
        recording.for_each_data(&mut replace);
        texts.iter_mut().for_each(|text| visit_text(text, &mut replace));
        // No run reads these texts, so the placeholders that `SecretMask` has put there need no escape.
        for text in texts.iter_mut().map(|text| &mut **text).chain([&mut recording.result.detail]) {
            *text = text.replace(ESCAPED_MARKER, MARKER);
        }
        recording.fingerprints = self.fingerprints_of_inputs(recording);
    }

    /// Replaces the configuration values in a text.
    pub fn redact_text(&self, text: &mut String) {
        visit_text(text, &mut |data| self.replacer.apply(data));
    }

    fn fingerprints_of_inputs(&self, recording: &mut Recording) -> BTreeMap<String, u64> {
        let mut used = BTreeMap::new();
        let mut visit = |data: &mut Data| {
            for rest in String::from_utf8_lossy(&data.0).split(MARKER).skip(1) {
                let is_named = |key: &str| rest.strip_prefix(key).is_some_and(|end| end.starts_with([']', '#', '|']));
                used.extend(
                    self.fingerprints.iter().filter(|(key, _)| is_named(key)).map(|(key, hash)| (key.clone(), *hash)),
                );
            }
        };
        recording.for_each_store_input(&mut visit);
        recording.http.iter_mut().for_each(|call| call.visit_response(&mut visit));
        used
    }

    /// Resolves the placeholders of a stored recording to this configuration's values. Returns the inputs that may
    /// differ from the original ones.
    pub fn restore(&self, recording: &mut Recording) -> Vec<String> {
        let changed = recording.fingerprints.iter().filter(|(key, hash)| self.fingerprints.get(*key) != Some(*hash));
        let mut inexact: Vec<_> = changed
            .map(|(key, _)| format!("inputs that contained config {key} (its value may have changed)"))
            .collect();
        let mut is_redacted = false;
        recording.for_each_store_input(&mut |data| is_redacted |= String::from_utf8_lossy(&data.0).contains(REDACTED));
        inexact.extend(is_redacted.then(|| format!("credentials in state or SQL (got {REDACTED})")));
        let replacer = Replacer::new(self.placeholders.iter().cloned().map(|(text, name)| (name, text)).collect());
        recording.for_each_data(&mut |data| replacer.apply(data));
        inexact
    }
}

/// Replaces a handler's secrets with `[env:NAME]` or `[config:KEY]`.
pub(crate) struct SecretMask(Replacer);

impl SecretMask {
    /// Also finds the parts of a value, such as the password in a URL. `None` if the handler has no secret.
    pub(crate) fn for_handler(config: &HandlerConfig) -> Option<Arc<Self>> {
        let variables = config.env.iter().filter(|(name, _)| config.secret_variables.contains(*name));
        let settings = config.config.iter().flatten().filter(|(key, _)| config.secret_keys.contains(*key));
        let secrets = variables
            .map(|(name, value)| (format!("[env:{name}]"), value))
            .chain(settings.map(|(key, value)| (format!("{MARKER}{key}]"), value)));
        let mut pairs = Vec::new();
        for (placeholder, value) in secrets {
            for part in parts(value).iter().filter(|part| part.len() >= MIN_SECRET) {
                pairs.extend(encodings(part).map(|(text, _)| (text, placeholder.clone())));
            }
        }
        (!pairs.is_empty()).then(|| Arc::new(Self(Replacer::new(pairs))))
    }

    /// For a log line or an error.
    pub(crate) fn apply(&self, text: &str) -> String {
        let mut text = text.to_owned();
        visit_text(&mut text, &mut |data| self.0.apply(data));
        text
    }

    /// Masks only the strings, so that the document stays valid and its numbers stay exact.
    pub(crate) fn apply_to_json(&self, mut json: &str) -> String {
        let mut masked = String::new();
        while let Some(start) = json.find('"') {
            let mut strings = serde_json::Deserializer::from_str(&json[start..]).into_iter::<String>();
            let Some(Ok(text)) = strings.next() else { return masked + &self.apply(json) };
            masked.push_str(&json[..start]);
            masked.push_str(&serde_json::Value::from(self.apply(&text)).to_string());
            json = &json[start + strings.byte_offset()..];
        }
        masked + json
    }

    pub(crate) fn apply_to_bytes(&self, bytes: Vec<u8>) -> Vec<u8> {
        let mut data = Data(bytes.into());
        self.0.apply(&mut data);
        data.0.into()
    }
}

/// The value that an untrusted component reads in place of a secret. A URL keeps its origin, which grants must match.
pub fn stand_in(key: &str, value: &str) -> String {
    let name = format!("{STAND_IN_PREFIX}{}", utf8_percent_encode(key, URL_RESERVED));
    let url = value.parse::<hyper::Uri>().unwrap_or_default();
    match (url.scheme_str(), url.host()) {
        (Some(scheme @ ("http" | "https")), Some(host)) => {
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            let origin = format!("{scheme}://{host}{port}");
            if value.trim_end_matches('/') == origin { value.to_owned() } else { format!("{origin}/{name}") }
        }
        // Top-level code often checks that a variable is a URL of the right kind.
        (Some(scheme), _) if key.starts_with("env.") => format!("{scheme}://{name}"),
        _ => name,
    }
}

/// A value, followed by the parts that a handler may use alone: the strings of a JSON document, lines, and the
/// credentials in a connection string, a URL or `user:password`.
fn parts(value: &str) -> Vec<String> {
    let mut parts = vec![value.trim().to_owned()];
    match serde_json::from_str(value) {
        Ok(json) => collect_strings("", &json, |_| true, &mut parts),
        Err(_) => parts.extend(value.lines().map(|line| line.trim().to_owned())),
    }
    collect_form(value, &mut parts);
    let account = match value.split_once("://") {
        Some((_, rest)) => rest.rsplit_once('@').unwrap_or_default().0,
        None if value.contains([' ', '"']) => "",
        None => value.trim(),
    };
    parts.extend(account.split_once(':').map(|(_, password)| percent_decode_str(password).decode_utf8_lossy().into()));
    parts.dedup();
    parts
}

fn encodings(text: &str) -> [(String, &'static str); 8] {
    let quoted = Json::from(text).to_string();
    let json = &quoted[1..quoted.len() - 1];
    let url = utf8_percent_encode(text, URL_RESERVED).to_string();
    [
        (text.to_owned(), ""),
        (json.to_owned(), "|json"),
        (json.replace('/', "\\/"), "|json-slash"),
        (url.clone(), "|url"),
        (url.replace("%20", "+"), "|form"),
        (utf8_percent_encode(text, COMPONENT_RESERVED).to_string(), "|url-component"),
        (utf8_percent_encode(text, PATH_RESERVED).to_string(), "|url-path"),
        (BASE64_STANDARD_NO_PAD.encode(text), "|base64"),
    ]
}

fn collect_strings(name: &str, json: &Json, is_wanted: fn(&str) -> bool, found: &mut Vec<String>) {
    match json {
        Json::String(text) if is_wanted(name) => found.push(text.clone()),
        Json::Array(items) => items.iter().for_each(|item| collect_strings(name, item, is_wanted, found)),
        Json::Object(members) => {
            members.iter().for_each(|(name, value)| collect_strings(name, value, is_wanted, found))
        }
        _ => {}
    }
}

fn is_credential_field(name: &str) -> bool {
    FIELDS.contains(&name.to_ascii_lowercase().replace(['_', '-'], "").as_str())
}

fn is_credential_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.contains("idempoten") && (name.ends_with("key") || HEADERS.iter().any(|part| name.contains(part)))
}

/// Collects the values of credential fields from all recorded data.
fn collect_fields(recording: &mut Recording, found: &mut Vec<String>) {
    recording.for_each_data(&mut |data| {
        if let Ok(json) = serde_json::from_slice(&data.0) {
            collect_strings("", &json, is_credential_field, found);
        }
        // .NET and Go escape the `&` of a URL in JSON.
        collect_form(&String::from_utf8_lossy(&data.0).replace("\\u0026", "&"), found);
    });
    let reads = recording.reads.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
    let writes = recording.writes.iter().filter_map(|write| Some((&write.key, write.value.as_ref()?)));
    let scanned = recording.scans.iter().flat_map(|scan| &scan.entries).map(|(key, value)| (key, value));
    let properties = recording.published.iter().flat_map(|message| &message.properties);
    let properties = properties.map(|(name, property)| (name, &property.value));
    let named = reads.chain(writes).chain(scanned).chain(properties).filter(|(name, _)| is_credential_field(name));
    let cells = recording.sql.iter().flat_map(|call| call.cells(is_credential_field));
    for value in named.map(|(_, value)| value).chain(cells.map(|cell| &cell.value)) {
        found.push(serde_json::from_slice(&value.0).unwrap_or_else(|_| value.to_string()));
    }
    // A failing row has no column names, and its long values are truncated, so no secret in it could be recognised.
    found.extend(recording.sql.iter().filter_map(SqlCall::violating_row).map(str::to_owned));
    for (columns, values) in recording.sql.iter().filter_map(SqlCall::violating_key) {
        if columns.into_iter().any(is_credential_field) {
            found.push(values.to_owned());
        }
    }
}

/// Blanks the credential headers of a call, and collects their values.
fn take_credentials(call: &mut HttpCall, found: &mut Vec<String>) {
    let HttpCall { request, response, .. } = call;
    let response = response.iter_mut().flatten().map(|response| &mut response.headers);
    for headers in response.chain([&mut request.headers]) {
        headers.iter().for_each(|(_, value)| collect_form(value, found));
        for (name, value) in headers.iter_mut().filter(|(name, _)| is_credential_header(name)) {
            let value = std::mem::replace(value, REDACTED.to_owned());
            let cookies = value.split(';').filter_map(|cookie| Some(cookie.split_once('=')?.1.to_owned()));
            match name.as_str() {
                "cookie" => found.extend(cookies),
                // Attributes follow the cookie.
                "set-cookie" => found.extend(cookies.take(1)),
                // A scheme such as `Bearer` may precede the credential.
                _ => found.push(value.split_once(' ').map_or(&*value, |(_, credential)| credential).to_owned()),
            }
        }
    }
}

/// Finds `name=value` credentials anywhere in a text.
fn collect_form(text: &str, found: &mut Vec<String>) {
    let fields =
        text.split(|c: char| c.is_whitespace() || "?#&;\"<>".contains(c)).filter_map(|field| field.split_once('='));
    // Azure Functions and Google name their keys so. Shorter values are ordinary data.
    let is_long_key = |name: &str, value: &str| ["code", "key"].contains(&name) && value.len() >= 32;
    for (_, value) in fields.filter(|(name, value)| is_credential_field(name) || is_long_key(name, value)) {
        found.extend([value.to_owned(), percent_decode_str(value).decode_utf8_lossy().into_owned()]);
    }
}

/// Replaces many patterns in one pass, so a replacement is never matched again. The longest match wins, and of equal
/// patterns the first.
#[derive(Clone)]
struct Replacer {
    /// Sorted by their first `MIN_SECRET` bytes, which every pattern has.
    pairs: Vec<(String, String)>,
    first_bytes: [bool; 256],
}

impl Replacer {
    fn new(mut pairs: Vec<(String, String)>) -> Self {
        pairs.sort_by(|(a, _), (b, _)| (head(a), Reverse(a.len()), a).cmp(&(head(b), Reverse(b.len()), b)));
        pairs.dedup_by(|a, b| a.0 == b.0);
        let mut first_bytes = [false; 256];
        pairs.iter().for_each(|(pattern, _)| first_bytes[usize::from(head(pattern)[0])] = true);
        Self { pairs, first_bytes }
    }

    fn find(&self, rest: &[u8]) -> Option<&(String, String)> {
        let start = rest.get(..MIN_SECRET).filter(|start| self.first_bytes[usize::from(start[0])])?;
        let first = self.pairs.partition_point(|(pattern, _)| head(pattern) < start);
        let mut candidates = self.pairs[first..].iter().take_while(|(pattern, _)| head(pattern) == start);
        candidates.find(|(pattern, _)| rest.starts_with(pattern.as_bytes()))
    }

    fn apply(&self, data: &mut Data) {
        let (mut output, mut rest) = (Vec::new(), &data.0[..]);
        while let Some((at, (from, to))) = (0..rest.len()).find_map(|at| Some((at, self.find(&rest[at..])?))) {
            output.extend_from_slice(&rest[..at]);
            output.extend_from_slice(to.as_bytes());
            rest = &rest[at + from.len()..];
        }
        if !output.is_empty() {
            output.extend_from_slice(rest);
            data.0 = output.into();
        }
    }
}

fn head(pattern: &str) -> &[u8] {
    &pattern.as_bytes()[..MIN_SECRET]
}
