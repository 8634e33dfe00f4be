//! The settings that a handler may change. The commit resets them, so even a plain `SET` ends with its run.

use sprag_core::sql::Value;

use super::lexer::{Kind, Token, call_delimiters};

pub(super) const SEARCH_PATH: &str = "search_path";
pub(super) const LOCK_TIMEOUT: &str = "lock_timeout";
pub(super) const STATEMENT_TIMEOUT: &str = "statement_timeout";

/// None of them changes privileges, the transaction's mode or how a statement is tokenised.
const BUILT_IN: &str = "search_path lock_timeout statement_timeout application_name client_min_messages \
    synchronous_commit timezone datestyle intervalstyle extra_float_digits lc_monetary lc_numeric lc_time \
    default_text_search_config work_mem jit plan_cache_mode random_page_cost seq_page_cost from_collapse_limit \
    join_collapse_limit max_parallel_workers_per_gather gin_fuzzy_search_limit";
/// PL/pgSQL's settings would outlast the transaction in the functions that it compiles.
const RESERVED_PREFIXES: [&str; 2] = ["sprag", "plpgsql"];

/// The host sets the timeouts for each statement. The handler's value of the timeout `$1` is kept in another setting,
/// where it follows savepoints.
pub(super) const SAVE_TIMEOUT: &str =
    "SELECT pg_catalog.set_config('sprag.' || $1, pg_catalog.current_setting($1), true)";
/// Applies the saved value and returns a row, if that value is shorter than the host's.
pub(super) const APPLY_TIMEOUT: &str = "SELECT pg_catalog.set_config($1, saved, true) \
    FROM pg_catalog.current_setting('sprag.' || $1, true) AS saved \
    WHERE nullif(nullif(saved, ''), '0')::interval < pg_catalog.current_setting($1)::interval";

/// Applies `$1` as the statement timeout and returns a row, if it is shorter than the current one.
pub(super) const SHORTEN_TIMEOUT: &str = "SELECT pg_catalog.set_config('statement_timeout', $1, true) \
    WHERE $1::pg_catalog.text::interval < pg_catalog.current_setting('statement_timeout')::interval";

/// Returns an allowed name in lower case.
fn check_name(name: &str) -> Result<String, String> {
    let name = name.to_ascii_lowercase();
    let is_allowed = match name.split_once('.') {
        Some((prefix, _)) => !RESERVED_PREFIXES.contains(&prefix),
        None => name.starts_with("enable_") || BUILT_IN.split(' ').any(|allowed| allowed == name),
    };
    if is_allowed && name.chars().all(|it| it.is_alphanumeric() || "_.$-".contains(it)) {
        return Ok(name);
    }
    Err(format!(
        "changing the setting {name:?} is not allowed in handlers; they can change an application's settings, such as \
         app.tenant, and enable_*, {}",
        BUILT_IN.replace(' ', ", ")
    ))
}

/// Checks the tokens after `SET` or `RESET`, and returns the setting's name. `None` for `SET CONSTRAINTS`.
pub(super) fn check_set(mut tokens: &[Token<'_>]) -> Result<Option<String>, String> {
    // Before a dot, these keywords are part of a name.
    if let [first, second, ..] = tokens
        && !second.is('.')
    {
        if first.is_word("constraints") {
            return Ok(None);
        }
        if first.is_word("local") || first.is_word("session") {
            tokens = &tokens[1..];
        }
    }
    let mut parts = Vec::new();
    for pair in tokens.chunks(2) {
        parts.push(pair[0].name().ok_or("SET and RESET need the name of a setting")?);
        if !pair.get(1).is_some_and(|next| next.is('.')) {
            break;
        }
    }
    match parts[..] {
        ["time"] => check_name("timezone"),
        ["schema"] => check_name(SEARCH_PATH),
        _ => check_name(&parts.join(".")),
    }
    .map(Some)
}

/// Checks the call of `set_config` at `position`, and returns the setting's name.
///
/// A parameter with the name is added to `text_parameters`. With another type, such as `regclass`, the server could
/// convert the checked value into a different name.
pub(super) fn check_set_config(
    tokens: &[Token<'_>],
    position: usize,
    parameters: &[Value],
    text_parameters: &mut Vec<usize>,
) -> Result<String, String> {
    let refusal =
        || "set_config is not allowed in handlers, except with a literal or a parameter as the name".to_owned();
    let delimiters = call_delimiters(tokens, position).ok_or_else(refusal)?;
    let [open, comma, _, _] = delimiters[..] else { return Err(refusal()) };
    let name = match &tokens[open + 1..comma] {
        [name] => name,
        [name, a, b, cast] if a.is(':') && b.is(':') && (cast.is_word("text") || cast.is_word("varchar")) => name,
        _ => return Err(refusal()),
    };
    match name.kind {
        Kind::String(text) => check_name(text),
        Kind::Parameter(index) => {
            text_parameters.push(index);
            check_name(&parameters.get(index).and_then(Value::to_literal).ok_or_else(refusal)?)
        }
        _ => Err(refusal()),
    }
}
