//! Compares the effects of two runs.

mod fields;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::Duration,
};

use serde::Serialize;
use sprag_core::timer;

pub use self::fields::{FieldDifference, diff_fields};
use crate::{Effects, HttpRequest, Published, SqlStatement, StateChange};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// `result`, `state`, `sql`, `published` or `http`.
    pub area: &'static str,
    pub subject: String,
    /// `None` if only the second run has this effect.
    pub before: Option<String>,
    /// `None` if only the first run has it.
    pub after: Option<String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", self.area, self.subject).trim_end())?;
        for (sign, value) in [('-', &self.before), ('+', &self.after)] {
            if let Some(value) = value {
                write!(f, "\n  {sign} {}", value.replace('\n', "\n    "))?;
            }
        }
        Ok(())
    }
}

/// One effect as text.
struct Item {
    subject: String,
    value: String,
    /// Ids and headers. They are listed only where both runs have the effect.
    details: BTreeMap<String, String>,
}

impl Item {
    fn new(subject: String, value: &dyn fmt::Display) -> Self {
        Self { subject, value: value.to_string(), details: BTreeMap::new() }
    }
}

pub fn diff(before: &Effects, after: &Effects) -> Vec<Difference> {
    let areas = items(before).into_iter().zip(items(after));
    areas.flat_map(|((area, before), (_, after))| diff_area(area, &before, &after)).collect()
}

fn items(effects: &Effects) -> [(&'static str, Vec<Item>); 5] {
    [
        ("result", vec![Item::new(String::new(), &effects.result)]),
        ("state", effects.state.iter().map(state_item).collect()),
        ("sql", effects.sql.iter().map(sql_item).collect()),
        ("published", effects.published.iter().map(published_item).collect()),
        ("http", effects.http.iter().map(http_item).collect()),
    ]
}

fn state_item(StateChange { key, value, ttl_ms }: &StateChange) -> Item {
    if let Some(name) = timer::name_in_key(key) {
        return Item::new(format!("timer {name}"), &if value.is_some() { "set" } else { "cancelled" });
    }
    match (value, ttl_ms.map(Duration::from_millis)) {
        (Some(value), Some(ttl)) => Item::new(format!("{key} (expires after {ttl:?})"), value),
        (Some(value), None) => Item::new(key.clone(), value),
        (None, _) => Item::new(key.clone(), &"(deleted)"),
    }
}

fn sql_item(statement: &SqlStatement) -> Item {
    let parameters: Vec<_> = statement.parameters.iter().map(ToString::to_string).collect();
    Item::new(statement.text.clone(), &format_args!("({})", parameters.join(", ")))
}

fn published_item(message: &Published) -> Item {
    let due = message.scheduled_for.map(|time| format!(" at {time}")).unwrap_or_default();
    let mut details = message.system.clone();
    details.extend(message.properties.iter().map(|(name, value)| (format!("property {name}"), value.to_string())));
    Item { details, ..Item::new(format!("{} to {}{due}", message.event_type, message.entity), &message.body) }
}

fn http_item(request: &HttpRequest) -> Item {
    let mut item = Item::new(format!("{} {}", request.method, request.url), &request.body);
    for (name, value) in &request.headers {
        let header = item.details.entry(format!("header {name}"));
        header.and_modify(|values| values.extend([", ", value])).or_insert_with(|| value.clone());
    }
    item
}

/// For each item of `after`, the index of its counterpart: an item with the same value, or else the same subject.
fn pair(before: &[Item], after: &[Item]) -> Vec<Option<usize>> {
    fn key(item: &Item, with_value: bool) -> (&str, Option<&str>) {
        (&item.subject, with_value.then_some(&item.value))
    }
    let mut pairs = vec![None; after.len()];
    let mut unpaired: Vec<usize> = (0..before.len()).collect();
    for with_value in [true, false] {
        let mut candidates = BTreeMap::<_, VecDeque<usize>>::new();
        unpaired
            .iter()
            .for_each(|&index| candidates.entry(key(&before[index], with_value)).or_default().push_back(index));
        for (item, pair) in after.iter().zip(&mut pairs).filter(|(_, pair)| pair.is_none()) {
            *pair = candidates.get_mut(&key(item, with_value)).and_then(VecDeque::pop_front);
        }
        unpaired = candidates.into_values().flatten().collect();
        unpaired.sort_unstable();
    }
    pairs
}

/// The effects of one area, each with its counterpart in the other run.
struct Matched<'a> {
    items: Vec<[Option<&'a Item>; 2]>,
    /// The positions of the common effects in each run, if their order has changed.
    order: Option<[String; 2]>,
}

impl<'a> Matched<'a> {
    fn new(area: &str, before: &'a [Item], after: &'a [Item]) -> Self {
        let pairs = pair(before, after);
        let order: Vec<usize> = pairs.iter().flatten().copied().collect();
        let mut sorted = order.clone();
        sorted.sort_unstable();
        let removed = before.iter().enumerate().filter(|(index, _)| sorted.binary_search(index).is_err());
        let others = after.iter().zip(pairs).map(|(new, index)| [index.map(|index| &before[index]), Some(new)]);
        let positions = |indexes: &[usize]| format!("{:?}", indexes.iter().map(|index| index + 1).collect::<Vec<_>>());
        Self {
            items: removed.map(|(_, old)| [Some(old), None]).chain(others).collect(),
            // State writes commit together, so only the other effects have an order.
            order: (area != "state" && order != sorted).then(|| [positions(&sorted), positions(&order)]),
        }
    }
}

/// The name and both values of each detail that differs.
fn changed_details<'a>(old: &'a Item, new: &'a Item) -> impl Iterator<Item = (&'a String, [Option<String>; 2])> {
    let names = old.details.keys().chain(new.details.keys().filter(move |name| !old.details.contains_key(*name)));
    let changed = names.filter(move |name| old.details.get(*name) != new.details.get(*name));
    changed.map(move |name| (name, [old, new].map(|item| item.details.get(name).cloned())))
}

fn diff_area(area: &'static str, before: &[Item], after: &[Item]) -> Vec<Difference> {
    let mut differences = Vec::new();
    let mut add = |subject: String, [before, after]: [Option<String>; 2]| {
        differences.push(Difference { area, subject, before, after });
    };
    let Matched { items, order } = Matched::new(area, before, after);
    for [old, new] in items {
        let Some(Item { subject, .. }) = old.or(new) else { continue };
        let values = [old, new].map(|item| item.map(|item| item.value.clone()));
        if values[0] != values[1] {
            add(subject.clone(), values);
        }
        for (name, values) in old.zip(new).into_iter().flat_map(|(old, new)| changed_details(old, new)) {
            add(format!("{subject}, {name}"), values);
        }
    }
    if let Some(order) = order {
        add("order".to_owned(), order.map(Some));
    }
    differences
}
