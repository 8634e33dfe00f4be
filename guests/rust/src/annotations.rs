//! What a workflow knows about a [`Failure`] besides its kind and text: its data, and what has caused it.
//!
//! Handlers construct and destructure `Failure` and `Message`, so those types cannot get further fields. A table holds
//! the annotations instead, by kind and text. If equal failures have different annotations, the capacity of the kind's
//! string tells them apart. Unlike its address, the capacity is the same in every replay.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::bindings::sprag::handler::types::{DeadLetter, Failed, Failure};

thread_local! {
    /// The function's table, and then that of its running step. A plain handler has none.
    static TABLES: RefCell<Vec<Table>> = const { RefCell::new(Vec::new()) };
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Annotation {
    /// A JSON object.
    pub data: Option<String>,
    pub cause: Option<Origin>,
    /// The operations whose failures it is or wraps.
    pub operations: BTreeSet<u32>,
}

/// How the function got a message.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Origin {
    Start,
    Receive(u32),
}

#[derive(Default)]
struct Table {
    /// By event id.
    origins: BTreeMap<String, Origin>,
    /// By kind and text, and then by capacity.
    failures: BTreeMap<(String, String), BTreeMap<usize, Annotation>>,
}

/// Keeps new annotations until it is dropped. A step needs its own, because it does not run in a replay.
pub(crate) struct AnnotationScope(());

impl AnnotationScope {
    pub fn enter() -> Self {
        TABLES.with_borrow_mut(|tables| tables.push(Table::default()));
        Self(())
    }
}

impl Drop for AnnotationScope {
    fn drop(&mut self) {
        TABLES.with_borrow_mut(Vec::pop);
    }
}

pub(crate) fn record_origin(event_id: &str, origin: Origin) {
    TABLES.with_borrow_mut(|tables| tables.last_mut()?.origins.insert(event_id.to_owned(), origin));
}

pub(crate) fn origin_of(event_id: &str) -> Option<Origin> {
    TABLES.with_borrow(|tables| tables.iter().rev().find_map(|table| table.origins.get(event_id).copied()))
}

/// A transient failure has no annotation.
pub(crate) fn attach(mut failure: Failure, annotation: Annotation) -> Failure {
    if annotation == Annotation::default() {
        return failure;
    }
    let (Failure::Failed(Failed { kind, text, .. }) | Failure::DeadLetter(DeadLetter { reason: kind, text })) =
        &mut failure
    else {
        return failure;
    };
    let key = (kind.clone(), text.clone());
    TABLES.with_borrow_mut(|tables| {
        // A new string has no spare capacity, so an unannotated failure matches no entry.
        let mut capacity = kind.len() + 1;
        for (used, known) in tables.iter().filter_map(|table| table.failures.get(&key)).flatten() {
            if *known == annotation {
                capacity = *used;
                break;
            }
            capacity = capacity.max(used + 1);
        }
        let Some(table) = tables.last_mut() else { return };
        *kind = String::with_capacity(capacity) + kind.as_str();
        table.failures.entry(key).or_default().insert(kind.capacity(), annotation);
    });
    failure
}

/// Empty unless [`attach`] returned this failure.
pub(crate) fn find(failure: &Failure) -> Annotation {
    let (Failure::Failed(Failed { kind, text, .. }) | Failure::DeadLetter(DeadLetter { reason: kind, text })) = failure
    else {
        return Annotation::default();
    };
    let key = (kind.clone(), text.clone());
    TABLES.with_borrow(|tables| {
        let found = tables.iter().find_map(|table| table.failures.get(&key)?.get(&kind.capacity()));
        found.cloned().unwrap_or_default()
    })
}

/// Unlike `Failure::clone`, this keeps the annotation.
pub(crate) fn clone(failure: &Failure) -> Failure {
    attach(failure.clone(), find(failure))
}
