//! Decides whether a component was built for a contract, and for rules, that this host has.
//!
//! Components of contract 0.1.6 can belong to edition 2026 or 2027, and only a mark tells them apart. This host has the
//! rules of 2027. The mark and the removed functions are needed until [`MIN_PATCH`] exceeds 6.

use sprag_core::workflow::kind;
use wasm_encoder::{ComponentSection as _, CustomSection};
use wasmtime::component::Linker;

use crate::{
    component::{self, LoadError, MARK_SECTION, Outside},
    ends::Stop,
    run_state::RunState,
    snapshot::binary::{custom_section, find_nested},
};

/// The last number of the oldest version that this host supports.
const MIN_PATCH: u32 = 6;
/// From this version on, the contract has only one set of rules, so a component needs no mark.
const UNAMBIGUOUS_PATCH: u32 = 7;
/// The first version with `note-variable-read`.
const VARIABLE_READS_PATCH: u32 = 7;

/// The mark's text, and the result of `context.edition`.
pub(crate) const EDITION: u32 = 2027;

/// What changes for a component that [`is_unmarked`].
pub const UNMARKED_NOTICE: &str = "it was built for edition 2026, and gets the current rules: a caught refusal fails \
    the run, an unsafe request after a SQL write is refused, and the statuses 401 and 409 are transient";

const WORKFLOW_INTERFACE: &str = "sprag:handler/workflow@0.1.7";
/// Every JavaScript and Python component of contract 0.1.6 imports these. One with the mark never calls them.
const REMOVED_FUNCTIONS: [&str; 4] = ["next", "report", "end-step", "get-preview"];

/// Marks a finished component as built for this host's rules.
pub fn mark_rules(component: &mut Vec<u8>) {
    let data = EDITION.to_string().into_bytes();
    CustomSection { name: MARK_SECTION.into(), data: data.into() }.append_to_component(component);
}

/// Refuses a file that is no component, or whose contract or rules this host lacks. It compiles nothing.
pub fn check_contract(bytes: &[u8]) -> Result<(), LoadError> {
    let whole = component::from_file(bytes)?;
    check(&component::outside(&whole)?, &whole)
}

/// Whether the component ran under edition 2026 on earlier hosts. False for a file that is no component.
pub fn is_unmarked(bytes: &[u8]) -> bool {
    let read = || {
        let whole = component::from_file(bytes)?;
        has_current_rules(&component::outside(&whole)?, &whole)
    };
    read() == Ok(false)
}

pub(crate) fn check(outside: &Outside, component: &[u8]) -> Result<(), LoadError> {
    for version in outside.contract_versions() {
        let found = || format!("sprag:handler@{version}");
        match patch(version) {
            None => return Err(LoadError::WrongVersion { found: found() }),
            Some(patch) if patch < MIN_PATCH => return Err(LoadError::OldContract { found: found() }),
            Some(_) => {}
        }
    }
    // Other handlers have no journal whose meaning would change, so they run under the current rules.
    if outside.imports("workflow") && !has_current_rules(outside, component)? {
        return Err(LoadError::OldRules);
    }
    Ok(())
}

pub(crate) fn has_current_rules(outside: &Outside, component: &[u8]) -> Result<bool, LoadError> {
    if outside.contract_versions().filter_map(patch).min().is_some_and(|patch| patch >= UNAMBIGUOUS_PATCH) {
        return Ok(true);
    }
    let mark = find_nested(component, |id, section| custom_section(MARK_SECTION, id, section));
    Ok(mark.map_err(|error| LoadError::Invalid(error.to_string()))? == Some(EDITION.to_string().as_bytes()))
}

pub(crate) fn reports_variable_reads(outside: &Outside) -> bool {
    outside.contract_versions().filter_map(patch).all(|patch| patch >= VARIABLE_READS_PATCH)
}

/// `None` unless the version is 0.1.x. Below 1.0, a change of the minor number is incompatible.
fn patch(version: &str) -> Option<u32> {
    version.strip_prefix("0.1.")?.parse().ok()
}

/// Links the functions that contract 0.1.6 had as traps.
pub(crate) fn add_removed_functions(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    let mut workflow = linker.instance(WORKFLOW_INTERFACE)?;
    for name in REMOVED_FUNCTIONS {
        workflow.func_new(name, move |_, _, _, _| {
            let text = format!("the handler calls `{name}`, which Sprag no longer has; run `sprag build --update-sdk`");
            Err(wasmtime::Error::new(Stop::Workflow(kind::INVALID, text)))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component::VERSIONS;

    #[test]
    fn the_constants_name_the_version_of_the_wit_file() {
        let wit = include_str!("../../../wit/handler.wit");
        let version = wit.lines().find_map(|line| line.strip_prefix("package sprag:handler@")?.strip_suffix(';'));
        let version = version.unwrap();
        assert_eq!(VERSIONS, format!("sprag:handler@0.1.{MIN_PATCH} to {version}"));
        assert_eq!(WORKFLOW_INTERFACE, format!("sprag:handler/workflow@{version}"));
    }
}
