//! The settings that a handler may change for its transaction.

use sprag_core::sql::Value;
use tokio_postgres::types::Type;

use super::lexer::{Kind, Token, call_delimiters};

/// None of them changes privileges, name resolution, time limits or how a statement is tokenised.
const BUILT_IN: [&str; 4] = ["timezone", "datestyle", "intervalstyle", "work_mem"];
/// PL/pgSQL's settings would outlast the transaction in the functions that it compiles.
const RESERVED_PREFIXES: [&str; 2] = ["sprag", "plpgsql"];

/// Fails unless the setting `$1` can be changed. A statement can name one that it never evaluates, and [`reset`] must
/// not fail at the commit.
pub(super) const REQUIRE_SETTABLE: &str =
    "SELECT pg_catalog.set_config($1, pg_catalog.current_setting($1, true), true) IS NULL";

/// An allowed name. It needs no escaping in a literal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Setting(String);

impl Setting {
    fn new(name: &str) -> Result<Self, String> {
        let name = name.to_ascii_lowercase();
        let is_allowed = match name.split_once('.') {
            Some((prefix, _)) => !RESERVED_PREFIXES.contains(&prefix),
            None => BUILT_IN.contains(&name.as_str()),
        };
        if is_allowed && name.chars().all(|it| it.is_alphanumeric() || "_.$-".contains(it)) {
            return Ok(Self(name));
        }
        Err(format!(
            "changing the setting {name:?} is not allowed in handlers; they can change an application's settings, \
             such as app.tenant, and {}",
            BUILT_IN.join(", ")
        ))
    }

    pub(super) fn name(&self) -> &str {
        &self.0
    }
}

/// Loading an extension removes the unknown settings with its prefix, hence the condition.
pub(super) fn reset(Setting(name): &Setting) -> String {
    format!(
        "SELECT pg_catalog.set_config('{name}', NULL, true) \
         WHERE pg_catalog.current_setting('{name}', true) IS NOT NULL"
    )
}

/// Checks the tokens after `SET`. `None` for `SET CONSTRAINTS`.
pub(super) fn check_set(tokens: &[Token<'_>]) -> Result<Option<Setting>, String> {
    let refusal = || "SET is not allowed in handlers, except as SET LOCAL name = value and SET CONSTRAINTS".to_owned();
    let is_assignment = |token: &Token<'_>| token.is('=') || token.is_word("to");
    let mut rest = match tokens {
        // `SET constraints.name = 1` and `SET constraints.name FROM CURRENT` would last for the session.
        [first, second, ..] if first.is_word("constraints") && !second.is('.') => return Ok(None),
        [first, rest @ ..] if first.is_word("local") => rest,
        _ => return Err(refusal()),
    };
    if matches!(rest, [time, zone, ..] if time.is_word("time") && zone.is_word("zone")) {
        return Setting::new("timezone").map(Some);
    }
    let mut parts = Vec::new();
    loop {
        let [part, next, tail @ ..] = rest else { return Err(refusal()) };
        parts.push(part.name().ok_or_else(refusal)?);
        if !next.is('.') {
            let setting = Setting::new(&parts.join("."))?;
            return if is_assignment(next) { Ok(Some(setting)) } else { Err(refusal()) };
        }
        rest = tail;
    }
}

/// Checks the call of `set_config` at `position`.
///
/// The parameters that it reads are added to `pinned_types`. With another type, such as `regclass`, the server could
/// convert the checked value into a different name.
pub(super) fn check_set_config(
    tokens: &[Token<'_>],
    position: usize,
    parameters: &[Value],
    pinned_types: &mut Vec<(usize, Type)>,
) -> Result<Setting, String> {
    let refusal = || {
        "set_config is not allowed in handlers, except as set_config(name, value, true) with a literal or a parameter \
         as the name"
            .to_owned()
    };
    let delimiters = call_delimiters(tokens, position).ok_or_else(refusal)?;
    let [open, first_comma, second_comma, close] = delimiters[..] else { return Err(refusal()) };
    let mut evaluate = |argument: &[Token<'_>], casts: [&str; 2], pinned: Type| {
        let value = match argument {
            [value] => value,
            [value, a, b, cast] if a.is(':') && b.is(':') && casts.iter().any(|name| cast.is_word(name)) => value,
            _ => return None,
        };
        match value.kind {
            Kind::String(text) => Some(text.to_owned()),
            Kind::Parameter(index) => {
                pinned_types.push((index, pinned));
                Some(parameters.get(index)?.to_literal()?.into_owned())
            }
            _ => value.is_word("true").then(|| "true".to_owned()),
        }
    };
    let name = evaluate(&tokens[open + 1..first_comma], ["text", "varchar"], Type::TEXT).ok_or_else(refusal)?;
    let is_local = evaluate(&tokens[second_comma + 1..close], ["bool", "boolean"], Type::BOOL).ok_or_else(refusal)?;
    match is_local.to_ascii_lowercase().as_str() {
        "true" | "t" | "on" | "1" => Setting::new(&name),
        _ => Err(refusal()),
    }
}
