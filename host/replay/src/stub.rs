//! HTTP stubs: the `[[http]]` tables that answer requests in scenarios and replays.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use sprag_core::input::json::exact_double;
use sprag_runtime::recording::{HttpError, HttpResponse};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields, expecting = "an [[http]] table")]
pub struct Stub {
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
    pub idempotency_header: Option<String>,
    pub idempotent: Option<bool>,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum StubError {
    Refused,
    /// The server acts on the request, but its response is lost.
    Timeout,
}

impl Stub {
    pub fn validate(&self) -> Result<(), &'static str> {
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

    /// Uses the first stub that matches a request and has a use left.
    pub fn take<'a>(stubs: &'a mut [Self], method: &str, url: &str) -> Option<&'a Self> {
        let stub = stubs.iter_mut().find(|stub| {
            stub.times != Some(0)
                && stub.method.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(method))
                && glob(&stub.url, url)
        })?;
        stub.times = stub.times.map(|times| times - 1);
        Some(stub)
    }

    pub fn response(&self) -> Result<HttpResponse, HttpError> {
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

    /// Whether the server does not act on the request.
    pub fn rejects(&self) -> bool {
        matches!(self.error, Some(StubError::Refused)) || self.status.is_some_and(|code| code >= 400)
    }
}

fn glob(pattern: &str, text: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else { return pattern == text };
    let (middle, suffix) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    let inner = text.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

/// The stubs of a replay. Clones count their uses together.
#[derive(Clone, Default)]
pub struct Stubs(Arc<Mutex<Vec<Stub>>>);

impl Stubs {
    /// Reads the `[[http]]` tables of a file, and ignores the other parts of a scenario.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct File {
            #[serde(default)]
            http: Vec<Spanned<Stub>>,
        }
        let at = |offset: usize, cause: &str| {
            format!("line {}: {cause}", 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count())
        };
        let File { http } = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            at(offset, &sprag_core::typography::explain_error(text, offset, error.message()))
        })?;
        if let Some((offset, cause)) = find_rounded_number(text) {
            return Err(at(offset, &cause));
        }
        if http.is_empty() {
            return Err("there is no [[http]] table".to_owned());
        }
        for stub in &http {
            stub.get_ref().validate().map_err(|cause| at(stub.span().start, cause))?;
        }
        Ok(Self(Arc::new(Mutex::new(http.into_iter().map(Spanned::into_inner).collect()))))
    }

    /// A copy that counts its own uses.
    pub fn fork(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn respond(&self, method: &str, url: &str) -> Option<Result<HttpResponse, HttpError>> {
        Stub::take(&mut self.0.lock(), method, url).map(Stub::response)
    }
}

/// The offset of a float in a TOML file that [`Json`] would round, and an error for it.
pub fn find_rounded_number(text: &str) -> Option<(usize, String)> {
    let file = DeTable::parse(text).ok()?;
    file.get_ref().values().find_map(|value| rounded_number_in(value, ""))
}

fn rounded_number_in(value: &Spanned<DeValue<'_>>, key: &str) -> Option<(usize, String)> {
    match value.get_ref() {
        DeValue::Float(number) if exact_double(&number.as_str().replace('_', "")).is_none() => {
            Some((value.span().start, format!("{number} would be rounded to 64 bits; write the JSON as a string")))
        }
        DeValue::Array(items) => items.iter().find_map(|item| rounded_number_in(item, "")),
        DeValue::Table(table) => table.iter().find_map(|(name, member)| {
            // `expect.sql` compares a number with the nearest double of a `numeric`, and a string with its digits.
            let is_rows = key == "expect" && name.get_ref() == "sql";
            if is_rows { None } else { rounded_number_in(member, name.get_ref()) }
        }),
        _ => None,
    }
}

/// A TOML value as JSON.
#[derive(Deserialize, Clone)]
#[serde(try_from = "toml::Value")]
pub struct Json(pub Value);

impl Json {
    /// A string as it is, and anything else as JSON.
    pub fn text(&self) -> String {
        self.0.as_str().map_or_else(|| self.0.to_string(), str::to_owned)
    }

    pub fn is_json(&self) -> bool {
        serde_json::from_str::<serde::de::IgnoredAny>(&self.text()).is_ok()
    }
}

impl TryFrom<toml::Value> for Json {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<Self, String> {
        let convert = |value| Self::try_from(value).map(|json| json.0);
        Ok(Self(match value {
            toml::Value::String(text) => text.into(),
            toml::Value::Integer(number) => number.into(),
            toml::Value::Float(number) if !number.is_finite() => return Err(format!("JSON has no number {number}")),
            toml::Value::Float(number) => number.into(),
            toml::Value::Boolean(flag) => flag.into(),
            toml::Value::Datetime(time) => time.to_string().into(),
            toml::Value::Array(items) => items.into_iter().map(convert).collect::<Result<_, _>>()?,
            toml::Value::Table(table) => {
                table.into_iter().map(|(key, value)| Ok((key, convert(value)?))).collect::<Result<_, String>>()?
            }
        }))
    }
}
