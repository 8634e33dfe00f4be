//! Compares the effects of two runs field by field, so that the differences of many messages can be grouped.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::value::RawValue;

use super::{Item, Matched, changed_details, http_item, published_item, sql_item, state_item};
use crate::{Effects, Published, SqlStatement, StateChange};

/// Deeper JSON values are compared whole, because each level parses its text again.
const MAX_DEPTH: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldDifference {
    /// `result`, `state`, `sql`, `published` or `http`.
    pub area: &'static str,
    pub subject: String,
    /// A JSON path such as `lines[].total`, a SQL parameter such as `$2`, or metadata such as `(due time)`. `None` if
    /// the whole effect differs.
    pub field: Option<String>,
    /// `None` if only the second run has the effect or field.
    pub before: Option<String>,
    /// `None` if only the first run has it.
    pub after: Option<String>,
}

/// `mask` returns the form in which a state value or body may be shown. The originals are compared, but values are
/// quoted from the masked form, and a path ends where the mask has replaced a value.
pub fn diff_fields(before: &Effects, after: &Effects, mask: &dyn Fn(&str) -> String) -> Vec<FieldDifference> {
    let mut differences = Vec::new();
    let mut add = |area, subject: &str, field, [before, after]: [Option<String>; 2]| {
        differences.push(FieldDifference { area, subject: subject.to_owned(), field, before, after });
    };
    // The summary leaves out a stack trace, which any edit changes.
    let [old, new] = [&before.result, &after.result].map(|it| {
        let summary = it.status.is_failure().then(|| sprag_core::error_summary::summary(&it.detail));
        (it.status, summary.unwrap_or_else(|| it.detail.clone()))
    });
    if old != new {
        let subject = format!("{} → {}", before.result.status.name(), after.result.status.name());
        add("result", &subject, None, [before, after].map(|effects| Some(effects.result.to_string())));
    }
    for ((area, before), (_, after)) in items(before).into_iter().zip(items(after)) {
        let Matched { items, order } = Matched::new(area, &before, &after);
        for [old, new] in items {
            let Some(Item { subject, .. }) = old.or(new) else { continue };
            let is_paired = old.is_some() && new.is_some();
            // The value of a statement only repeats its parameters, which are compared as details.
            if !(is_paired && area == "sql") {
                for (path, values) in diff_values([old, new], mask) {
                    add(area, subject, Some(path).filter(|path| !path.is_empty()), values);
                }
            }
            for (name, values) in old.zip(new).into_iter().flat_map(|(old, new)| changed_details(old, new)) {
                add(area, subject, Some(if area == "sql" { name.clone() } else { format!("({name})") }), values);
            }
        }
        if let Some(order) = order {
            add(area, "order", None, order.map(Some));
        }
    }
    differences
}

/// Expiry and due times are details here, so that an effect keeps its counterpart when they change.
fn items(effects: &Effects) -> [(&'static str, Vec<Item>); 4] {
    let state = |change: &StateChange| {
        let mut item = state_item(&StateChange { ttl_ms: None, ..change.clone() });
        item.details.extend(change.ttl_ms.map(|ttl| ("expiry".into(), format!("{:?}", Duration::from_millis(ttl)))));
        item
    };
    let sql = |statement: &SqlStatement| {
        let parameters = statement.parameters.iter().enumerate();
        let details = parameters.map(|(index, value)| (format!("${}", index + 1), value.to_string())).collect();
        Item { details, ..sql_item(statement) }
    };
    let published = |message: &Published| {
        let mut item = published_item(&Published { scheduled_for: None, ..message.clone() });
        item.details.extend(message.scheduled_for.map(|time| ("due time".into(), time.to_string())));
        item
    };
    [
        ("state", effects.state.iter().map(state).collect()),
        ("sql", effects.sql.iter().map(sql).collect()),
        ("published", effects.published.iter().map(published).collect()),
        ("http", effects.http.iter().map(http_item).collect()),
    ]
}

/// A path, and the value that each run has there.
type Change = (String, [Option<String>; 2]);

fn diff_values(items: [Option<&Item>; 2], mask: &dyn Fn(&str) -> String) -> Vec<Change> {
    let masked = items.map(|item| item.map(|item| mask(&item.value)));
    let roots = [0, 1].map(|run| Some(Node { original: &items[run]?.value, masked: masked[run].as_deref()? }));
    let mut changes = Vec::new();
    diff_nodes("", roots, 0, &mut changes);
    changes
}

fn diff_nodes(path: &str, nodes: [Option<Node<'_>>; 2], depth: usize, changes: &mut Vec<Change>) {
    let count = changes.len();
    if let [Some(old), Some(new)] = nodes {
        if old.original == new.original {
            return;
        }
        if depth < MAX_DEPTH
            && old.first_character() == new.first_character()
            && let (Some(old), Some(new)) = (old.children(), new.children())
        {
            for step in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let path = match step {
                    Step::Index(_) => format!("{path}[]"),
                    Step::Member(name) if path.is_empty() => name.clone(),
                    Step::Member(name) => format!("{path}.{name}"),
                };
                diff_nodes(&path, [old.get(step).copied(), new.get(step).copied()], depth + 1, changes);
            }
        }
    }
    // This includes a container that differs only in its spacing or in the order of its members.
    if changes.len() == count {
        changes.push((path.to_owned(), nodes.map(|node| node.map(|node| node.masked.to_owned()))));
    }
}

/// A value as text, which preserves every digit of a number.
#[derive(Clone, Copy)]
struct Node<'a> {
    original: &'a str,
    masked: &'a str,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Member(String),
    Index(usize),
}

impl Node<'_> {
    fn first_character(self) -> Option<char> {
        self.original.trim_start().chars().next()
    }

    /// `None` unless the value is a JSON object or array whose keys the mask has left visible.
    fn children(self) -> Option<BTreeMap<Step, Self>> {
        let (original, masked) = (split(self.original)?, split(self.masked)?);
        let children = original.into_iter().map(|(step, original)| {
            let masked = *masked.get(&step)?;
            Some((step, Self { original, masked }))
        });
        children.collect()
    }
}

fn split(json: &str) -> Option<BTreeMap<Step, &str>> {
    Some(match json.trim_start().chars().next()? {
        '{' => {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            members.into_iter().map(|(name, value)| (Step::Member(name), value.get())).collect()
        }
        '[' => {
            let elements: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            elements.into_iter().enumerate().map(|(index, value)| (Step::Index(index), value.get())).collect()
        }
        _ => return None,
    })
}
