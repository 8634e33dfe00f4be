//! The mark of a component whose local time is always UTC, as that of the JavaScript and Python interpreters is.

use wasm_encoder::{ComponentSection as _, CustomSection};

use crate::{
    component::LoadError,
    config::HandlerConfig,
    refusals::{explain_refusal, is_ignored},
    snapshot::binary::{custom_section, find_nested},
};

const SECTION: &str = "sprag:utc";
const REFUSAL: &str = "time-zone";
const UTC_NAMES: [&str; 11] =
    ["", "UTC", "UTC0", "UCT", "Universal", "Zulu", "GMT", "GMT0", "GMT+0", "GMT-0", "Greenwich"];

/// Marks a finished component, so that it does not load with a `TZ` that it would ignore.
pub fn mark_utc(component: &mut Vec<u8>) {
    CustomSection { name: SECTION.into(), data: Vec::new().into() }.append_to_component(component);
}

pub(crate) fn requires_utc(component: &[u8]) -> wasmtime::Result<bool> {
    Ok(find_nested(component, |id, section| custom_section(SECTION, id, section))?.is_some())
}

pub(crate) fn check_utc(config: &HandlerConfig) -> Result<(), LoadError> {
    if config.env.get("TZ").is_none_or(|zone| is_utc(zone)) || is_ignored(config, REFUSAL) {
        return Ok(());
    }
    let text = "TZ is not UTC, but the local time of a JavaScript or Python handler always is. Remove TZ, and name the \
                zone in the code, with the option timeZone or with zoneinfo";
    Err(LoadError::TimeZone(explain_refusal(&config.name(), REFUSAL, text)))
}

fn is_utc(zone: &str) -> bool {
    let name = zone.strip_prefix(':').unwrap_or(zone);
    let name = name.strip_prefix("Etc/").unwrap_or(name);
    UTC_NAMES.iter().any(|it| it.eq_ignore_ascii_case(name))
}
