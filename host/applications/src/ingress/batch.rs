//! `split`: finds the events of a batch.

use std::{
    collections::{BTreeMap, HashMap},
    rc::Rc,
};

use serde_json::value::RawValue;
use sprag_core::ids::Digest;

use super::{
    delivery::{Delivery, Element, Event, Parent},
    pointer::{self, Pointer, WILDCARD},
};

/// Bounds the size of a transaction. Event Grid, whose batches are among the largest, sends at most 5,000.
const MAX_EVENTS: usize = 10_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum BatchTooLarge {
    #[error("the batch has more than {MAX_EVENTS} events; configure smaller ones at the provider")]
    Events,
    #[error("the events and their properties exceed {limit} bytes; copy fewer values to them")]
    Bytes { limit: usize },
}

/// Where the arrays of events are. By default there are none, and a request is one event.
#[derive(Debug, Clone, Default)]
pub struct Split(pub Vec<Pointer>);

impl Split {
    pub fn is_enabled(&self) -> bool {
        !self.0.is_empty()
    }

    /// The events in the order in which they stand in the body.
    pub(super) fn events<'a>(&'a self, delivery: &'a Delivery<'a>) -> Result<Vec<Event<'a>>, BatchTooLarge> {
        if !self.is_enabled() {
            return Ok(vec![delivery.whole()]);
        }
        let paths: Vec<&[String]> = self.0.iter().map(|pointer| pointer.0.as_slice()).collect();
        let mut splitter = Splitter { delivery, events: Vec::new(), occurrences: HashMap::new() };
        splitter.visit(delivery.json(), &paths, None)?;
        Ok(splitter.events)
    }
}

struct Splitter<'a> {
    delivery: &'a Delivery<'a>,
    events: Vec<Event<'a>>,
    occurrences: HashMap<Digest, usize>,
}

/// Where an element stands: the enclosing value, and the path from there to its array.
type ElementLocation<'a> = (Rc<Parent<'a>>, &'a [String]);

impl<'a> Splitter<'a> {
    /// A value that has none of the arrays is an event itself, and so is one that stands in the place of an array. An
    /// unexpected shape therefore loses nothing.
    fn visit(
        &mut self,
        json: &'a str,
        paths: &[&'a [String]],
        position: Option<ElementLocation<'a>>,
    ) -> Result<(), BatchTooLarge> {
        let arrays = find_arrays(json, paths);
        if !arrays.iter().any(|array| array.json.starts_with('[')) {
            return self.push(json, position);
        }
        let parent = Parent::new(json, &other_members(json, paths), position.map(|(outer, _)| outer));
        for array in arrays {
            let elements = match pointer::elements(array.json) {
                Some(elements) => elements.into_iter().map(RawValue::get).collect(),
                None => vec![array.json],
            };
            for element in elements {
                self.visit(element, &array.inner_paths, Some((Rc::clone(&parent), array.path)))?;
            }
        }
        Ok(())
    }

    fn push(&mut self, json: &'a str, position: Option<ElementLocation<'a>>) -> Result<(), BatchTooLarge> {
        if self.events.len() == MAX_EVENTS {
            return Err(BatchTooLarge::Events);
        }
        let element = position.map(|(parent, array)| {
            let element = Element { json, parent, array, occurrence: 0 };
            let occurrence = self.occurrences.entry(element.digest()).or_default();
            *occurrence += 1;
            Element { occurrence: *occurrence, ..element }
        });
        self.events.push(Event { delivery: self.delivery, element });
        Ok(())
    }
}

/// An array of events, or another value in its place.
struct Array<'a> {
    json: &'a str,
    path: &'a [String],
    /// The rest of each path that continues in the array's elements.
    inner_paths: Vec<&'a [String]>,
}

/// The values other than null at which the paths end or have their first wildcard, each once and in the order of the
/// text.
fn find_arrays<'a>(json: &'a str, paths: &[&'a [String]]) -> Vec<Array<'a>> {
    let mut arrays: Vec<Array<'a>> = Vec::new();
    for &path in paths {
        let wildcard = path.iter().position(|token| token == WILDCARD);
        let to_array = &path[..wildcard.unwrap_or(path.len())];
        let Some(found) = pointer::follow(json, to_array).filter(|text| *text != "null") else { continue };
        // An empty path stands for a body that is an array, not for one that contains the others.
        if to_array.is_empty() && !found.starts_with('[') {
            continue;
        }
        let inner_path = wildcard.map(|position| &path[position + 1..]).filter(|rest| !rest.is_empty());
        match arrays.iter_mut().find(|array| std::ptr::eq(array.json, found)) {
            Some(array) => array.inner_paths.extend(inner_path),
            None => arrays.push(Array { json: found, path: to_array, inner_paths: Vec::from_iter(inner_path) }),
        }
    }
    // With `/data` and `/data/items`, an object at `/data` only holds the array.
    let starts: Vec<*const u8> = arrays.iter().map(|array| array.json.as_ptr()).collect();
    arrays.retain(|array| {
        let inside = array.json.as_bytes()[1..].as_ptr_range();
        array.json.starts_with('[') || !starts.iter().any(|start| inside.contains(start))
    });
    arrays.sort_by_key(|array| array.json.as_ptr());
    arrays
}

/// The members of an object that hold no events, ordered by name, with those of the objects on the way to an array.
fn other_members(json: &str, paths: &[&[String]]) -> String {
    let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json) else { return String::new() };
    let mut others = Vec::new();
    for (name, value) in &members {
        let mut rests = Vec::from_iter(paths.iter().filter(|path| path.first() == Some(name)).map(|path| &path[1..]));
        if rests.is_empty() {
            others.push(format!("{name:?}:{}", value.get()));
            continue;
        }
        rests.retain(|rest| rest.first().is_some_and(|token| token != WILDCARD));
        let nested = if rests.is_empty() { String::new() } else { other_members(value.get(), &rests) };
        if !nested.is_empty() {
            others.push(format!("{name:?}:{{{nested}}}"));
        }
    }
    others.join(",")
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn hashes(body: &'static str) -> Vec<String> {
        let paths = ["/data/items", "/added/users", "/removed/users"];
        let split = Split(paths.map(|path| path.parse().expect("a valid pointer")).into());
        let request = Request::new(()).into_parts().0;
        let delivery = Delivery::new(&request, body.into(), false);
        let events = split.events(&delivery).expect("a small batch");
        events.iter().map(Event::body_hash).collect()
    }

    #[test]
    fn a_hash_covers_the_path_and_the_members_beside_a_nested_array() {
        let first = hashes(r#"{"data":{"account":"A","items":[1]}}"#);
        assert_ne!(first, hashes(r#"{"data":{"account":"B","items":[1]}}"#));
        assert_eq!(first[0], hashes(r#"{"data":{"account":"A","items":[2,1]},"added":{"users":[3]}}"#)[1]);
        assert_ne!(hashes(r#"{"added":{"users":[1]}}"#), hashes(r#"{"removed":{"users":[1]}}"#));
    }
}
