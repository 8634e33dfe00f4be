//! Recognises the workflow data in events: step names in the notes of turns, and results in the answers of calls.

use sprag_core::{
    ids::{EventId, EventType},
    workflow::keys,
};

use super::HIDDEN;

/// Only a step's name is free text. The names of other operations consist of types and entities, which are not masked.
pub const STEP_PREFIX: &str = "step ";
/// The texts that can follow a name in a turn's notes.
const NAME_ENDINGS: [&str; 6] = [": ", ", ", "; ", "`", " and ", " was "];

/// Whether the event's body is the result of a workflow's call.
pub fn is_answer(event_id: &EventId, event_type: &EventType) -> bool {
    keys::slot_in(event_id.as_str()).is_some() && event_type.as_str().ends_with(".answer")
}

/// Replaces each step's name with the result of `mask_name`. Events outlive journals, so `mask_name` may not know a
/// name. Its masked values and its length are then unknown too, and the rest of the notes is hidden.
pub fn mask_notes(notes: &mut String, mask_name: impl Fn(&str) -> Option<String>) {
    let mut masked = String::new();
    let mut rest = notes.as_str();
    while let Some(start) = rest.find(STEP_PREFIX) {
        masked.push_str(&rest[..start]);
        let text = &rest[start..];
        let unknown = || (format!("{STEP_PREFIX}{HIDDEN}"), text.len());
        let (name, length) = mask_longest_name(text, &mask_name).unwrap_or_else(unknown);
        masked.push_str(&name);
        rest = &text[length..];
    }
    *notes = masked + rest;
}

/// The masked form and the length of the longest known name at the start of `text`.
fn mask_longest_name(text: &str, mask_name: impl Fn(&str) -> Option<String>) -> Option<(String, usize)> {
    (0..=text.len()).rev().find_map(|length| {
        let (name, rest) = text.split_at_checked(length)?;
        let is_whole = rest.is_empty() || NAME_ENDINGS.iter().any(|ending| rest.starts_with(ending));
        if is_whole { Some((mask_name(name)?, length)) } else { None }
    })
}
