//! Edits of TOML, JSON and YAML files that keep their comments, layout, byte order mark (BOM) and line endings.
//!
//! Each function returns None if the file has a layout that it cannot extend.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::value::RawValue;
use sprag_core::input::text::decode;
use toml_edit::{Array, DocumentMut, Item, RawString, Table, TableLike, Value};
use yaml_rust2::YamlLoader;

/// The BOM, if the text has one, and the rest.
fn split_bom(text: &str) -> Option<(&str, &str)> {
    Some(text.split_at(text.len() - decode(text.as_bytes()).ok()?.len()))
}

fn with_line_endings_of(original: &str, text: &str) -> String {
    if original.contains("\r\n") { text.replace("\r\n", "\n").replace('\n', "\r\n") } else { text.to_owned() }
}

fn insert(text: &str, at: usize, addition: &str) -> String {
    format!("{}{}{}", &text[..at], with_line_endings_of(text, addition), &text[at..])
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

/// Applies a change to a table, which is created if it is missing. `toml_edit` drops a BOM and carriage returns.
fn edit_toml(text: &str, keys: &[&str], change: impl FnOnce(&mut dyn TableLike) -> Option<()>) -> Option<String> {
    let (bom, body) = split_bom(text)?;
    let mut document: DocumentMut = body.parse().ok()?;
    let mut table: &mut dyn TableLike = document.as_table_mut();
    for key in keys {
        if !table.contains_key(key) {
            let mut created = Table::new();
            created.set_implicit(true);
            insert_entry(table, key, Item::Table(created));
        }
        table = table.get_mut(key)?.as_table_like_mut()?;
    }
    change(table)?;
    Some(format!("{bom}{}", with_line_endings_of(text, &document.to_string())))
}

fn insert_entry(table: &mut dyn TableLike, key: &str, item: Item) {
    // The space before an inline table's brace belongs to its last value, where it would precede the new comma.
    if let Some(last) = table.iter_mut().last().and_then(|(_, item)| item.as_value_mut())
        && last.decor().suffix().and_then(RawString::as_str) == Some(" ")
    {
        last.decor_mut().set_suffix("");
    }
    table.insert(key, item);
}

/// Adds `key = value` to a table that lacks the key.
pub(crate) fn toml_set(text: &str, table: &[&str], key: &str, value: &str) -> Option<String> {
    let mut value: Value = value.parse().ok()?;
    value.decor_mut().clear();
    edit_toml(text, table, |table| (!table.contains_key(key)).then(|| insert_entry(table, key, value.into())))
}

pub(crate) fn toml_remove(text: &str, table: &[&str], key: &str) -> Option<String> {
    edit_toml(text, table, |table| {
        let was_last = table.iter().last().is_some_and(|(last, _)| last == key);
        let suffix = table.remove(key).and_then(|item| item.as_value()?.decor().suffix().cloned());
        // The space before an inline table's brace passes to the value that is now the last.
        if let Some(space) = suffix.filter(|suffix| was_last && suffix.as_str() == Some(" "))
            && let Some(last) = table.iter_mut().last().and_then(|(_, item)| item.as_value_mut())
            && last.decor().suffix().and_then(RawString::as_str) == Some("")
        {
            last.decor_mut().set_suffix(space);
        }
        Some(())
    })
}

/// Adds a string to an array, which is created if it is missing. As the first item, it cannot come between an item and
/// its comment.
pub(crate) fn toml_add(text: &str, table: &[&str], key: &str, item: &str) -> Option<String> {
    edit_toml(text, table, |table| {
        if !table.contains_key(key) {
            insert_entry(table, key, Array::new().into());
        }
        let array = table.get_mut(key)?.as_array_mut()?;
        let space = array.get(0).and_then(|first| first.decor().prefix()?.as_str()).unwrap_or_default();
        let prefix = space.rfind('\n').map_or(space, |newline| &space[newline..]).to_owned();
        if let Some(first) = array.get_mut(0).filter(|_| prefix.is_empty()) {
            first.decor_mut().set_prefix(" ");
        }
        array.insert_formatted(0, Value::from(item).decorated(prefix, ""));
        Some(())
    })
}

fn json_span(text: &str, keys: &[&str]) -> Option<Range<usize>> {
    let mut value = split_bom(text)?.1.trim();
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
    serde_json::from_str::<serde_json::Value>(split_bom(&edited)?.1).is_ok().then_some(edited)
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
            ("[a.b]\nlist = []\n", "[a.b]\nlist = [\"new\"]\n"),
            ("[a.b]\nlist = ['x']\n", "[a.b]\nlist = [\"new\", 'x']\n"),
            ("[a.b] # why\nc = 1 # because\n", "[a.b] # why\nc = 1 # because\nlist = [\"new\"]\n"),
            ("[a]\nb = { c = 1 }\n", "[a]\nb = { c = 1, list = [\"new\"] }\n"),
            ("a = { c = 1 }\n", "a = { c = 1, b = { list = [\"new\"] } }\n"),
            ("[a]\nb.c = 1\n", "[a]\nb.c = 1\nb.list = [\"new\"]\n"),
            ("[c]\n", "[c]\n\n[a.b]\nlist = [\"new\"]\n"),
        ] {
            for bom in ["", "\u{feff}"] {
                for newline in ["\n", "\r\n"] {
                    let [before, after] = [before, after].map(|text| format!("{bom}{}", text.replace('\n', newline)));
                    assert_eq!(toml_add(&before, &["a", "b"], "list", "new"), Some(after));
                }
            }
        }
        let implicit: toml::Table = toml_add("[a.b.c]\n", &["a", "b"], "list", "new").unwrap().parse().unwrap();
        assert_eq!(implicit, "[a.b]\nlist = ['new']\n[a.b.c]".parse().unwrap());
    }

    #[test]
    fn a_toml_key_is_added_once_and_removed_without_a_trace() {
        for before in ["\u{feff}[a]\r\nb = { c = 1 } # why\r\n", "[a.b]\n# why\nc = 1 # because\n"] {
            let added = toml_set(before, &["a", "b"], "d", "{ e = true }").unwrap();
            assert!(added.contains("d = { e = true }"), "{added}");
            assert_eq!(toml_set(&added, &["a", "b"], "d", "2"), None);
            assert_eq!(toml_remove(&added, &["a", "b"], "d").as_deref(), Some(before));
        }
    }

    #[test]
    fn json_and_yaml_keep_their_layout() {
        assert_eq!(json_add("{\"a\": [\n\t\"x\"\n]}", &["a"], "1").unwrap(), "{\"a\": [\n\t\"x\",\n\t1\n]}");
        assert_eq!(json_add("\u{feff}[\r\n 1\r\n]", &[], "2").unwrap(), "\u{feff}[\r\n 1,\r\n 2\r\n]");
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
