//! `type_from` and `id_from`: where to find a value in a message of an unknown format.

use std::{fmt, str::FromStr};

/// An application property (`x-event-name`), a system property (`sys.Subject`) or a JSON path (`$.meta.type`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    text: String,
    location: Location,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Location {
    Property,
    Subject,
    MessageId,
    CorrelationId,
    ContentType,
    Json(Vec<Step>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Member(String),
    Index(usize),
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let location = match text.trim().to_ascii_lowercase().replace('_', "").as_str() {
            "" | "$" => return Err("expected a property name, or a JSON path such as $.meta.type".into()),
            "sys.subject" | "sys.label" => Location::Subject,
            "sys.messageid" => Location::MessageId,
            "sys.correlationid" => Location::CorrelationId,
            "sys.contenttype" => Location::ContentType,
            name if name.starts_with("sys.") => {
                return Err(format!(
                    "{text:?} is not sys.Subject, sys.MessageId, sys.CorrelationId or sys.ContentType"
                ));
            }
            _ if text.starts_with("$.") || text.starts_with("$[") => {
                Location::Json(parse_path(&text[1..]).ok_or_else(|| {
                    format!(
                        "{text:?} is not a JSON path to a single value, such as $.meta.type, $.items[0].id or $['a.b']"
                    )
                })?)
            }
            _ => Location::Property,
        };
        Ok(Self { text: text.to_owned(), location })
    }
}

fn parse_path(mut path: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    while !path.is_empty() {
        let (step, rest) = if let Some(rest) = path.strip_prefix('.') {
            let (name, rest) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
            (!matches!(name, "" | "*")).then(|| (Step::Member(name.into()), rest))?
        } else if path.starts_with("['") || path.starts_with("[\"") {
            let (name, rest) = path[2..].split_once(&path[1..2])?;
            (Step::Member(name.into()), rest.strip_prefix(']')?)
        } else {
            let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
            (Step::Index(index.parse().ok()?), rest)
        };
        steps.push(step);
        path = rest;
    }
    Some(steps)
}
