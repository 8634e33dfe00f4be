//! What operators do not see of a payload, by configured paths. Handlers get everything.

pub mod errors;
pub mod log;
pub mod workflows;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use serde_json::value::RawValue;

use super::view::{MessageView, base64_decode};
use sprag_core::{
    format::{self, FormatConfig},
    input::{json, text},
    message::{Body, Message},
};

/// What stands in place of a hidden value.
pub const HIDDEN: &str = "***";

/// The members in which envelopes keep their payload.
const PAYLOAD_MEMBERS: [&str; 4] = ["data", "data_base64", "message", "MessageContent"];

/// Paths such as `$.card.number`, `$.items[*].price`, `$.names[0]`, `$.*.secret`, `$['a name']`; `$` is the whole payload. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Masks(Arc<[Path]>);

#[derive(Debug, Clone)]
struct Path {
    text: String,
    steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Name(String),
    Index(usize),
    /// Every member, or every item.
    All,
}

impl Masks {
    pub fn new<'t>(texts: impl IntoIterator<Item = &'t str>) -> Result<Self, String> {
        texts.into_iter().map(Path::parse).collect::<Result<Vec<_>, _>>().map(|paths| Self(paths.into()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a mask may cover the value that a selector finds. Either path can start at the envelope or at the
    /// payload inside it. Properties are never masked.
    pub fn may_hide(&self, selector: &str) -> bool {
        if self.is_empty() || !(selector.starts_with("$.") || selector.starts_with("$[")) {
            return false;
        }
        let Ok(Path { steps: selected, .. }) = Path::parse(selector) else { return true };
        let covers = |mask: &[Step], path: &[Step]| {
            mask.len() <= path.len()
                && mask.iter().zip(path).all(|steps| match steps {
                    (Step::Name(masked), Step::Name(name)) => masked.eq_ignore_ascii_case(name),
                    (masked, step) => *masked == Step::All || masked == step,
                })
        };
        let is_envelope = |step: &Step| match step {
            Step::Name(name) => PAYLOAD_MEMBERS.iter().any(|member| member.eq_ignore_ascii_case(name)),
            step => *step == Step::All,
        };
        self.0.iter().any(|Path { steps: mask, .. }| {
            (0..selected.len()).any(|start| covers(mask, &selected[start..]))
                || mask.split_first().is_some_and(|(first, rest)| is_envelope(first) && covers(rest, &selected))
        })
    }

    /// Whether a path names a column, which may be a flattened part of the masked value: `$.card.number` names `card`,
    /// `number` and `card_number`. Case and separators are ignored. A path without a name hides every column.
    pub fn hides_column(&self, column: &str) -> bool {
        let letters = |name: &str| name.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
        let column = letters(column);
        self.0.iter().any(|path| {
            let names = path
                .steps
                .iter()
                .filter_map(|step| if let Step::Name(name) = step { Some(letters(name)) } else { None });
            let names = Vec::from_iter(names);
            let Some(last) = names.last() else { return true };
            column.starts_with(last) || column.ends_with(last) || names.contains(&column)
        })
    }

    /// The message as operators see it. Paths apply to the body, and to the payload that `formats` find inside it.
    pub fn view<'f>(&self, message: &Message, formats: impl IntoIterator<Item = &'f FormatConfig>) -> MessageView {
        let original = MessageView::from(message);
        if self.is_empty() {
            return original;
        }
        let mut view = original.clone();
        self.hide(&mut view);
        let payload = formats.into_iter().find_map(|config| format::decode(message, config).payload);
        let Some(payload) = payload.filter(|payload| !payload.is_empty()) else { return view };
        let payload = text::decode(&payload).unwrap_or_default();
        match self.apply(&payload) {
            Some((_, paths)) if paths.is_empty() => {}
            Some((masked, paths)) if original.body.as_ref().is_some_and(|body| body.contains(&*payload)) => {
                view.body = original.body.map(|body| body.replace(&*payload, &masked));
                self.hide(&mut view);
                view.masked.retain(|path| !paths.contains(path));
                view.masked.extend(paths);
            }
            // The envelope holds the payload escaped or encoded, so only the payload can be shown safely.
            Some((masked, paths)) if view.masked.is_empty() => (view.body, view.masked) = (Some(masked), paths),
            _ => view.hide_body(),
        }
        view
    }

    /// A state value or a reply as operators see it.
    pub fn view_value(&self, value: Bytes) -> MessageView {
        self.view(&Message { body: Body::Data(value), ..Message::default() }, [&FormatConfig::default()])
    }

    /// Hides what the paths name, and notes which did. A payload that is no JSON has no paths, so it is hidden as a whole: what cannot be looked into is
    /// not shown by chance.
    pub fn hide(&self, view: &mut MessageView) {
        if self.is_empty() || (view.body.is_none() && view.body_base64.is_none()) {
            return;
        }
        let bytes = view.body.clone().map(String::into_bytes).or_else(|| base64_decode(view.body_base64.as_ref()?));
        match bytes.and_then(|bytes| self.apply(&text::decode(&bytes).ok()?)) {
            Some((_, paths)) if paths.is_empty() => {}
            Some((masked, paths)) => (view.body, view.body_base64, view.masked) = (Some(masked), None, paths),
            None => view.hide_body(),
        }
    }

    /// Replaces the matching values and nothing else. Returns the paths that matched, or None for invalid JSON.
    fn apply(&self, document: &str) -> Option<(String, Vec<String>)> {
        let root = serde_json::from_str(document).ok()?;
        let (mut ranges, mut paths) = (Vec::<Range<usize>>::new(), Vec::new());
        for path in self.0.iter() {
            let values = path.steps.iter().try_fold(vec![root], |values, step| step.select(&values)).ok()?;
            paths.extend(values.first().map(|_| path.text.clone()));
            for value in values {
                let start = value.get().as_ptr().addr() - document.as_ptr().addr();
                ranges.push(start..start + value.get().len());
            }
        }
        ranges.sort_by_key(|range| range.start);
        let (mut masked, mut copied) = (String::new(), 0);
        for range in ranges {
            // A value inside one that is already hidden needs nothing more.
            if range.start >= copied {
                masked.extend([&document[copied..range.start], "\"", HIDDEN, "\""]);
                copied = range.end;
            }
        }
        Some((masked + &document[copied..], paths))
    }
}

impl MessageView {
    /// For a caller who may see only that there is a body, and the names of the headers.
    pub fn withhold_values(&mut self) {
        self.hide_body();
        self.headers.values_mut().for_each(|value| *value = HIDDEN.into());
    }

    pub fn hide_body(&mut self) {
        if self.body.is_some() || self.body_base64.is_some() {
            self.body = None;
            self.body_base64 = None;
            self.masked = vec!["$".to_owned()];
        }
    }
}

impl Step {
    /// The children that this step selects. Names ignore case, so that a producer's naming style exposes nothing.
    fn select<'a>(&self, parents: &[&'a RawValue]) -> serde_json::Result<Vec<&'a RawValue>> {
        let mut selected = Vec::new();
        for parent in parents {
            let items = || serde_json::from_str::<Vec<&RawValue>>(parent.get());
            match (self, parent.get().bytes().next()) {
                (Self::Name(name), Some(b'{')) => {
                    let members = json::members(parent)?.into_iter();
                    selected.extend(members.filter(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value));
                }
                (Self::All, Some(b'{')) => selected.extend(json::members(parent)?.into_iter().map(|(_, value)| value)),
                (Self::All, Some(b'[')) => selected.extend(items()?),
                (Self::Index(index), Some(b'[')) => selected.extend(items()?.get(*index).copied()),
                _ => {}
            }
        }
        Ok(selected)
    }
}

impl Path {
    fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a JSON path such as $.card.number, $.items[*].price or $['a name']");
        let mut rest = text.strip_prefix('$').ok_or_else(wrong)?;
        let mut steps = Vec::new();
        while !rest.is_empty() {
            let (step, after) = if let Some(after) = rest.strip_prefix("['") {
                let (name, after) = after.split_once("']").ok_or_else(wrong)?;
                (Step::Name(name.to_owned()), after)
            } else if let Some(after) = rest.strip_prefix('[') {
                let (inner, after) = after.split_once(']').ok_or_else(wrong)?;
                let step = if inner == "*" { Step::All } else { Step::Index(inner.parse().map_err(|_| wrong())?) };
                (step, after)
            } else {
                let after = rest.strip_prefix('.').ok_or_else(wrong)?;
                let end = after.find(['.', '[']).unwrap_or(after.len());
                let (name, after) = after.split_at(end);
                if name.is_empty() {
                    return Err(wrong());
                }
                (if name == "*" { Step::All } else { Step::Name(name.to_owned()) }, after)
            };
            steps.push(step);
            rest = after;
        }
        Ok(Self { text: text.to_owned(), steps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sprag_core::message::Body;

    fn masked(paths: &[&str], body: Body) -> (Option<String>, Vec<String>) {
        let mut view = MessageView::from(&Message { body, ..Message::default() });
        Masks::new(paths.iter().copied()).expect("paths").hide(&mut view);
        assert_eq!(view.body_base64, None);
        (view.body, view.masked)
    }

    #[test]
    fn what_the_paths_name_is_hidden() {
        let body = r#"{"card":{"number":"4111","owner":"Ada"},"items":[{"price":3},{"price":4}],"a b":1}"#;
        for (paths, shown) in [
            (
                &["$.card.number"][..],
                r#"{"card":{"number":"***","owner":"Ada"},"items":[{"price":3},{"price":4}],"a b":1}"#,
            ),
            (
                &["$.items[*].price", "$['a b']"],
                r#"{"card":{"number":"4111","owner":"Ada"},"items":[{"price":"***"},{"price":"***"}],"a b":"***"}"#,
            ),
            (&["$.items[1]"], r#"{"card":{"number":"4111","owner":"Ada"},"items":[{"price":3},"***"],"a b":1}"#),
            (&["$.card.*"], r#"{"card":{"number":"***","owner":"***"},"items":[{"price":3},{"price":4}],"a b":1}"#),
            (&["$"], r#""***""#),
        ] {
            let (got, by) = masked(paths, Body::Data(body.into()));
            assert_eq!((got.as_deref(), by.len()), (Some(shown), paths.len()), "{paths:?}");
        }
        let (same, by) = masked(&["$.card.pin", "$.items.price", "$.card[0]"], Body::Data(body.into()));
        assert_eq!((same.as_deref(), by.len()), (Some(body), 0), "what is not there changes nothing");
    }

    #[test]
    fn what_cannot_be_looked_into_is_not_shown() {
        for body in [Body::Data("<card/>".into()), Body::Data(vec![0xff].into())] {
            assert_eq!(masked(&["$.card"], body), (None, vec!["$".to_owned()]));
        }
        assert_eq!(masked(&["$.card"], Body::None), (None, vec![]));
        assert_eq!(masked(&[], Body::Data("<card/>".into())), (Some("<card/>".to_owned()), vec![]));
    }

    #[test]
    fn masking_changes_only_the_hidden_values() {
        let body = r#"{ "z": 1234567890.123456789012, "card": {"a": 1}, "Card": 2, "c\u0061rd": 3, "a": 19.90 }"#;
        let expected =
            r#"{ "z": 1234567890.123456789012, "card": "***", "Card": "***", "c\u0061rd": "***", "a": 19.90 }"#;
        let with_bom = format!("\u{feff}{body}");
        let utf16: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [body.into(), with_bom.into(), utf16.into()] {
            assert_eq!(masked(&["$.card.a", "$.card"], Body::Data(bytes)).0.as_deref(), Some(expected));
        }
    }

    #[test]
    fn paths_apply_to_the_payload_inside_an_envelope() {
        let envelope = |data: &str| format!(r#"{{"specversion":"1.0","type":"T","source":"/s","id":"1",{data}}}"#);
        let shown = |data: &str| {
            let message = Message { body: Body::Data(envelope(data).into()), ..Message::default() };
            Masks::new(["$.card"]).unwrap().view(&message, [&FormatConfig::default()]).body.unwrap()
        };
        assert_eq!(shown(r#""data":{"card":4}"#), envelope(r#""data":{"card":"***"}"#));
        assert_eq!(shown(r#""data_base64":"eyJjYXJkIjo0fQ==""#), r#"{"card":"***"}"#);
    }

    #[test]
    fn a_selected_value_is_hidden_if_a_mask_may_cover_it() {
        for (mask, selector, is_hidden) in [
            ("$.Customer", "$.customer.email", true),
            ("$.items[*].id", "$.items[0].id", true),
            ("$.email", "$.data.email", true),
            ("$.data.email", "$.email", true),
            ("$.card", "$[\"card\"]", true),
            ("$.card.*", "$.tenant", false),
            ("$.customer.email", "$.customer.id", false),
            ("$", "tenant", false),
        ] {
            assert_eq!(Masks::new([mask]).unwrap().may_hide(selector), is_hidden, "{mask} {selector}");
        }
    }

    #[test]
    fn a_column_is_hidden_if_a_path_names_it() {
        let masks = Masks::new(["$.card.number", "$.homeAddress"]).unwrap();
        for (column, is_hidden) in
            [("card", true), ("CARD_NUMBER", true), ("home_address_zip", true), ("card_holder", false), ("id", false)]
        {
            assert_eq!(masks.hides_column(column), is_hidden, "{column}");
        }
        assert!(Masks::new(["$"]).unwrap().hides_column("id"));
        assert!(!Masks::default().hides_column("id"));
    }

    #[test]
    fn paths_that_are_none() {
        for text in ["", "card", "$card", "$.", "$..a", "$.a[", "$.a[x]", "$['a", "$.a]b["] {
            assert!(Masks::new([text]).is_err(), "{text}");
        }
    }
}
