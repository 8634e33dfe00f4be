//! Reads and replaces the contract's version where a text names it, as in `sprag:handler/state@0.1.7`.

use std::fs;
use std::ops::Range;
use std::path::Path;

use crate::Language;
use crate::embedded::contract_file;

/// The last number of the version of `wit/handler.wit`. The others are always 0.1.
pub(crate) const PATCH: u32 = 7;
/// From this contract on, there is only one set of rules, and the entry is not read.
pub(crate) const UNAMBIGUOUS_PATCH: u32 = 7;

/// The last number of each version of the contract in the text, with its position.
fn patches(text: &str) -> impl Iterator<Item = (Range<usize>, u32)> {
    text.match_indices("sprag:handler").filter_map(|(index, package)| {
        let is_name = |letter: char| letter.is_ascii_lowercase() || "/-".contains(letter);
        let rest = text[index + package.len()..].trim_start_matches(is_name).strip_prefix("@0.1.")?;
        let start = text.len() - rest.len();
        let range = start..start + rest.bytes().take_while(u8::is_ascii_digit).count();
        Some((range.clone(), text[range].parse().ok()?))
    })
}

pub(crate) fn first_patch(text: &str) -> Option<u32> {
    patches(text).next().map(|(_, patch)| patch)
}

/// Replaces each earlier version with the current one.
pub(crate) fn update(text: &str) -> String {
    let mut updated = String::new();
    let mut copied = 0;
    for (range, _) in patches(text).filter(|(_, patch)| *patch < PATCH) {
        updated += &text[copied..range.start];
        updated += &PATCH.to_string();
        copied = range.end;
    }
    updated + &text[copied..]
}

/// The last number of the contract's version that the SDK in `directory` was written for. None if there is no SDK.
pub(crate) fn patch_of(directory: &Path, language: Language) -> Option<u32> {
    let text = fs::read_to_string(directory.join(contract_file(language))).ok()?;
    // The first Python SDK names no version.
    Some(first_patch(&text).unwrap_or(0))
}

/// Whether `sdk` holds an SDK from before contract 0.1.7.
pub(crate) fn predates_current_rules(sdk: &Path, language: Language) -> bool {
    patch_of(sdk, language).is_some_and(|patch| patch < UNAMBIGUOUS_PATCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::embedded::{CONTRACT, VERSION};

    #[test]
    fn the_constants_name_the_version_of_the_wit_file() {
        assert_eq!(first_patch(CONTRACT), Some(PATCH));
        assert_eq!(VERSION, format!("@0.1.{PATCH}"));
    }

    #[test]
    fn only_earlier_versions_of_the_contract_are_replaced() {
        let others = "import other:package/api@0.1.0; import sprag:handler/log@0.1.60; use sprag:handler/types;";
        let world = |version: &str| format!("include sprag:handler/handler{version}; {others}");
        assert_eq!(update(&world("@0.1.0")), world(VERSION));
        assert_eq!(first_patch(others), Some(60));
    }
}
