//! `type_from`, `id_from` and `session_from`: where a verified delivery has a value.

use std::{collections::BTreeMap, str::FromStr};

use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use serde_json::value::RawValue;
use sprag_core::{format::ingress::form_payload, ids::Digest};

use super::template;

#[derive(Debug, Clone)]
pub enum Selector {
    Header(HeaderName),
    /// The unescaped tokens of a JSON Pointer (RFC 6901).
    Json(Vec<String>),
    BodyHash,
    Literal(String),
    /// Has a value only if all of its parts have one.
    Template(Vec<Self>),
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some(("header", name)) => header_name(name).map(Self::Header),
            Some(("json", pointer)) => parse_pointer(pointer).map(Self::Json).ok_or_else(|| {
                format!("{pointer:?} is not a JSON Pointer such as /data/object/id; write `~` as ~0 and `/` as ~1")
            }),
            Some(("text", text)) if !text.trim().is_empty() => {
                template::parse(text, Self::Literal, str::parse).map(Self::Template)
            }
            None if text == "body-hash" => Ok(Self::BodyHash),
            _ => Err(format!(
                "expected \"header:NAME\", \"json:/POINTER\", \"text:TEXT\" or \"body-hash\", not {text:?}"
            )),
        }
    }
}

impl Selector {
    /// Whether every delivery has the same value.
    pub fn is_constant(&self) -> bool {
        match self {
            Self::Literal(_) => true,
            Self::Template(parts) => parts.iter().all(Self::is_constant),
            Self::Header(_) | Self::Json(_) | Self::BodyHash => false,
        }
    }
}

pub fn header_name(text: &str) -> Result<HeaderName, String> {
    text.parse().map_err(|_| format!("{text:?} is not an HTTP header name"))
}

fn parse_pointer(pointer: &str) -> Option<Vec<String>> {
    let unescape = |token: &str| {
        let is_valid = token.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        is_valid.then(|| token.replace("~1", "/").replace("~0", "~"))
    };
    pointer.strip_prefix('/')?.split('/').map(unescape).collect()
}

/// A request whose signature has been verified.
pub(super) struct Delivery<'a> {
    headers: &'a HeaderMap,
    pub body: Bytes,
    json: Bytes,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(headers: &'a HeaderMap, body: Bytes) -> Self {
        let bom = if body.starts_with(b"\xef\xbb\xbf") { 3 } else { 0 };
        let json = form_payload(&body).unwrap_or_else(|| body.slice(bom..));
        Self { headers, body, json }
    }

    /// The value of the first alternative that has one.
    pub(super) fn select(&self, alternatives: &[Selector]) -> Option<String> {
        alternatives.iter().find_map(|selector| self.evaluate(selector))
    }

    pub(super) fn header(&self, name: &HeaderName) -> Option<&'a str> {
        str::from_utf8(self.headers.get(name)?.as_bytes()).ok().filter(|text| !text.trim().is_empty())
    }

    pub(super) fn body_hash(&self) -> String {
        Digest::of(&self.body).to_string()
    }

    fn evaluate(&self, selector: &Selector) -> Option<String> {
        match selector {
            Selector::Header(name) => self.header(name).map(str::to_owned),
            Selector::Json(tokens) => follow_pointer(&self.json, tokens),
            Selector::BodyHash => Some(self.body_hash()),
            Selector::Literal(text) => Some(text.clone()),
            Selector::Template(parts) => parts.iter().map(|part| self.evaluate(part)).collect(),
        }
    }
}

/// Returns a string that is not blank, or a number as it is written: parsing would round long ids.
fn follow_pointer(json: &[u8], tokens: &[String]) -> Option<String> {
    let mut text = str::from_utf8(json).ok()?.trim_start();
    for token in tokens {
        let child = if text.starts_with('[') {
            *serde_json::from_str::<Vec<&RawValue>>(text).ok()?.get(token.parse::<usize>().ok()?)?
        } else {
            *serde_json::from_str::<BTreeMap<String, &RawValue>>(text).ok()?.get(token)?
        };
        text = child.get();
    }
    if text.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Some(text.to_owned());
    }
    serde_json::from_str(text).ok().filter(|value: &String| !value.trim().is_empty())
}
