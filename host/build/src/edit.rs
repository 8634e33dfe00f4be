//! Insertions into TOML, JSON and YAML files that keep all existing text, including comments.
//!
//! Each function returns None if the file has a layout that it cannot extend.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::value::RawValue;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use yaml_rust2::YamlLoader;

use crate::files::toml_at;

fn insert(text: &str, at: usize, addition: &str) -> String {
    let addition = if text.contains("\r\n") { addition.replace('\n', "\r\n") } else { addition.to_owned() };
    format!("{}{addition}{}", &text[..at], &text[at..])
}

/// Adds text at the end, after an empty line.
pub(crate) fn append(text: &str, addition: &str) -> String {
    let separator = match text {
        "" => "",
        _ if text.ends_with('\n') => "\n",
        _ => "\n\n",
    };
    insert(text, text.len(), &format!("{separator}{addition}"))
}

/// Inserts a first item into the bracketed list at `span`. There it cannot come between an item and its comment.
fn prepend_item(text: &str, span: Range<usize>, item: &str) -> String {
    let inner = &text[span.start + 1..span.end - 1];
    let space = &inner[..inner.len() - inner.trim_start().len()];
    let addition = match space.rsplit_once('\n') {
        _ if inner.trim().is_empty() => item.to_owned(),
        Some((_, indent)) => format!("\n{indent}{item},"),
        None if space.is_empty() => format!("{item}, "),
        None => format!(" {item},"),
    };
    insert(text, span.start + 1, &addition)
}

fn toml_span(text: &str, keys: &[&str]) -> Option<Range<usize>> {
    let document = DeTable::parse(text).ok()?;
    let (first, rest) = keys.split_first()?;
    let value: &Spanned<DeValue<'_>> = document.get_ref().get(*first)?;
    Some(rest.iter().try_fold(value, |value, key| value.get_ref().get(*key))?.span())
}

/// Adds `key = value` to a table, which is created if it is missing.
pub(crate) fn toml_set(text: &str, table: &[&str], key: &str, value: &str) -> Option<String> {
    let entry = format!("{key} = {value}");
    let mut attempts = Vec::new();
    if let Some(span) = toml_span(text, table) {
        let line_end = text[span.end..].find(['\r', '\n']).map_or(text.len(), |offset| span.end + offset);
        if text[span.clone()].starts_with('{') {
            attempts.push(prepend_item(text, span.clone(), &entry));
        }
        attempts.push(insert(text, line_end, &format!("\n{entry}")));
        // The table is defined by dotted keys.
        let line_start = text[..span.start].rfind('\n').map_or(0, |newline| newline + 1);
        attempts.push(insert(text, line_start, &format!("{}.{entry}\n", &text[line_start..span.end])));
    }
    attempts.push(append(text, &format!("[{}]\n{entry}\n", table.join("."))));
    let keys = [table, &[key]].concat();
    attempts.into_iter().find(|text| text.parse().is_ok_and(|table| toml_at(&table, &keys).is_some()))
}

/// Adds a string to an array, which is created if it is missing.
pub(crate) fn toml_add(text: &str, table: &[&str], key: &str, item: &str) -> Option<String> {
    let item = serde_json::Value::from(item).to_string();
    match toml_span(text, &[table, &[key]].concat()) {
        Some(span) => text[span.clone()].starts_with('[').then(|| prepend_item(text, span, &item)),
        None => toml_set(text, table, key, &format!("[{item}]")),
    }
}

fn json_span(text: &str, keys: &[&str]) -> Option<Range<usize>> {
    let mut value = text.trim_start_matches('\u{feff}').trim();
    for key in keys {
        value = serde_json::from_str::<BTreeMap<String, &RawValue>>(value).ok()?.remove(*key)?.get();
    }
    let start = value.as_ptr().addr() - text.as_ptr().addr();
    Some(start..start + value.len())
}

/// Adds an item to an array, or a `"key": value` pair to an object.
pub(crate) fn json_add(text: &str, keys: &[&str], item: &str) -> Option<String> {
    let span = json_span(text, keys).filter(|span| text[span.clone()].starts_with(['[', '{']))?;
    let inner = &text[span.start + 1..span.end - 1];
    let space = inner[..inner.len() - inner.trim_start().len()].replace('\r', "");
    let addition = match space.as_str() {
        _ if inner.trim().is_empty() => item.to_owned(),
        "" => format!(", {item}"),
        space => format!(",{space}{item}"),
    };
    let edited = insert(text, span.start + 1 + inner.trim_end().len(), &addition);
    serde_json::from_str::<serde_json::Value>(edited.trim_start_matches('\u{feff}')).is_ok().then_some(edited)
}

/// Adds a string to the list under a top-level key, which is created if it is missing.
pub(crate) fn yaml_add(text: &str, key: &str, item: &str) -> Option<String> {
    let quoted = serde_json::Value::from(item).to_string();
    let edited = match format!("\n{text}").find(&format!("\n{key}:")) {
        None => append(text, &format!("{key}:\n  - {quoted}\n")),
        Some(start) => {
            let start = start + key.len() + 1;
            let rest = &text[start..];
            if rest.trim_start().starts_with('[') {
                prepend_item(text, start + rest.find('[')?..start + rest.find(']')? + 1, &quoted)
            } else {
                let first = rest.lines().skip(1).find(|line| !line.trim().is_empty() && !line.trim().starts_with('#'));
                let indent = first.and_then(|line| line.split_once("- ")).map_or("  ", |(indent, _)| indent);
                insert(text, start + rest.find(['\r', '\n']).unwrap_or(rest.len()), &format!("\n{indent}- {quoted}"))
            }
        }
    };
    let documents = YamlLoader::load_from_str(&edited).ok()?;
    documents.first()?[key].as_vec()?.iter().any(|it| it.as_str() == Some(item)).then_some(edited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn toml_keeps_its_layout() {
        for (before, after) in [
            ("[a.b]\nlist = [\n  'x', # why\n]\n", "[a.b]\nlist = [\n  \"new\",\n  'x', # why\n]\n"),
            ("[a.b]\nlist = []", "[a.b]\nlist = [\"new\"]"),
            ("[a.b] # why\r\nc = 1\r\n", "[a.b] # why\r\nlist = [\"new\"]\r\nc = 1\r\n"),
            ("[a]\nb = { c = 1 }", "[a]\nb = { list = [\"new\"], c = 1 }"),
            ("[a]\nb.c = 1", "[a]\nb.list = [\"new\"]\nb.c = 1"),
            ("[a.b.c]\n", "[a.b.c]\n\n[a.b]\nlist = [\"new\"]\n"),
        ] {
            assert_eq!(toml_add(before, &["a", "b"], "list", "new").as_deref(), Some(after));
        }
    }

    #[test]
    fn json_and_yaml_keep_their_layout() {
        assert_eq!(json_add("{\"a\": [\n\t\"x\"\n]}", &["a"], "1").unwrap(), "{\"a\": [\n\t\"x\",\n\t1\n]}");
        assert_eq!(json_add("{ \"a\": 1 }\n", &[], "\"b\": 2").unwrap(), "{ \"a\": 1, \"b\": 2 }\n");
        for (before, after) in [
            ("list: # why\n- x\n", "list: # why\n- \"new\"\n- x\n"),
            ("a: 1\nlist: [x]\n", "a: 1\nlist: [\"new\", x]\n"),
            ("a: 1\n", "a: 1\n\nlist:\n  - \"new\"\n"),
        ] {
            assert_eq!(yaml_add(before, "list", "new").as_deref(), Some(after));
        }
    }
}
