//! The suffix that tells different messages with the same id apart.

use crate::identity;

const SUFFIX_DIGITS: usize = 16;

/// Appends a hash of `parts`, which [`without_suffix`] removes.
pub(crate) fn with_suffix(id: &str, parts: &[&str]) -> String {
    format!("{id}~{}", &identity::derived(parts).as_str()[..SUFFIX_DIGITS])
}

/// The producer's id within an id that has a suffix.
pub fn without_suffix(event_id: &str) -> Option<&str> {
    let (id, suffix) = event_id.rsplit_once('~')?;
    (suffix.len() == SUFFIX_DIGITS && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(id)
}
