//! The environment variables that override keys of `sprag.toml`.
//!
//! `SPRAG_HOST__CONSOLE` is `console` in `[host]`, and `SPRAG_ENDPOINT__BILLING__RETRY__BASE` is `base` in `retry` of
//! the endpoint `billing`.
//!
//! Two underscores separate the parts, and no part contains two. Every key is in a table, so an override has at least
//! one separator. Other variables have none, such as `SPRAG_HOST`, `SPRAG_LOG`, and those that Kubernetes sets for a
//! Service named `sprag`.

pub(crate) const PREFIX: &str = "SPRAG_";
pub(crate) const SEPARATOR: &str = "__";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Variable {
    pub name: String,
    /// None if the value is not UTF-8.
    pub value: Option<String>,
}

impl Variable {
    pub(crate) fn is_for_endpoint(&self) -> bool {
        self.name.starts_with("SPRAG_ENDPOINT__")
    }
}

/// The overrides of this process, sorted so that a whole table precedes its keys.
pub(crate) fn from_environment() -> Vec<Variable> {
    let mut all: Vec<Variable> = std::env::vars_os()
        .filter_map(|(name, value)| Some(Variable { name: name.into_string().ok()?, value: value.into_string().ok() }))
        .filter(|variable| variable.name.strip_prefix(PREFIX).is_some_and(|rest| rest.contains(SEPARATOR)))
        .collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// A key or name as a part of a variable's name: in capitals, with one underscore for each run of other characters
/// than letters and digits.
pub(crate) fn variable_part(name: &str) -> String {
    let parts = name.split(|c: char| !c.is_alphanumeric()).filter(|part| !part.is_empty());
    parts.map(str::to_uppercase).collect::<Vec<_>>().join("_")
}
