//! The mark of a component that gets its environment variables when it is loaded.
//!
//! An interpreter's snapshot is taken during the build, where no variable is known. Before `describe`, the host
//! therefore sends a marked component one message of type [`EVENT_TYPE`], with attempt 0, which no real message has:
//! `{"variables": {"NAME": "value"}, "retry": null}`. The component runs its remaining top-level code, and responds:
//!
//! - `done`: all instances start from the memory that it now has. Its globals and handles are not kept.
//! - `transient`: the host repeats the message on a fresh instance, with the failure's text as `retry`.
//! - Any other result: the load fails. So does a call of `context.refuse`, unless the handler ignores that refusal.

use serde::{Deserialize, Serialize};
use sprag_core::{ids::Digest, time::Timestamp};
use wasm_encoder::{ComponentSection as _, CustomSection};

use crate::snapshot::binary::custom_section;

pub(crate) const EVENT_TYPE: &str = "$sprag/initialize";
const SECTION: &str = "sprag:initialization";

/// Top-level code gets its clock and random data from here, so that every host and load computes the same memory.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) has_deferred_code: bool,
    pub(crate) built_at: Timestamp,
    pub(crate) seed: [u8; 32],
}

/// Marks a finished component. Without deferred code, it is initialised only if it has variables.
pub fn mark_initialization(component: &mut Vec<u8>, has_deferred_code: bool) {
    // Logs and listings show only the digest of the marked component, so the seed is as private as the file.
    let mark = Mark { has_deferred_code, built_at: sprag_clock::now(), seed: Digest::of(component).0 };
    let data = serde_json::to_vec(&mark).expect("a mark has only numbers and a flag");
    CustomSection { name: SECTION.into(), data: data.into() }.append_to_component(component);
}

/// The mark's JSON, if this section of a component holds it.
pub(crate) fn mark_in(id: u8, section: &[u8]) -> Option<&[u8]> {
    custom_section(SECTION, id, section)
}
