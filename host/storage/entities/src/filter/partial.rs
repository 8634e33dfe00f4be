//! Evaluates a filter for a message of which only some properties are known.

use super::{
    FilterValue,
    eval::is_same_name,
    sql::{Compare, Expression, Name},
};

/// Application properties that are not null, each with its text if that is known too.
pub(super) type KnownProperties<'a> = [(&'a str, Option<&'a str>)];

/// False only if no message with these properties gives the expression this `result`.
pub(super) fn can_be(result: bool, expression: &Expression, known: &KnownProperties<'_>) -> bool {
    match (expression, result) {
        (Expression::Literal(FilterValue::Bool(value)), _) => *value == result,
        (Expression::Not(inner), _) => can_be(!result, inner, known),
        (Expression::And(left, right), true) | (Expression::Or(left, right), false) => {
            can_be(result, left, known) && can_be(result, right, known)
        }
        (Expression::And(left, right) | Expression::Or(left, right), _) => {
            can_be(result, left, known) || can_be(result, right, known)
        }
        (Expression::Exists(name), false) => find(name, known).is_none(),
        (Expression::IsNull { value, not }, _) if result != *not => {
            !matches!(&**value, Expression::Name(name) if find(name, known).is_some())
        }
        (Expression::Compare(Compare::Equal, left, right), _) => can_compare_as(result, left, right, known),
        (Expression::Compare(Compare::NotEqual, left, right), _) => can_compare_as(!result, left, right, known),
        (Expression::In { value, list, not }, _) if result != *not => {
            list.iter().any(|item| can_compare_as(true, value, item, known))
        }
        (Expression::In { value, list, .. }, _) => list.iter().all(|item| can_compare_as(false, value, item, known)),
        _ => true,
    }
}

/// Texts that differ only in case can compare either way, so that the answer holds for any broker.
fn can_compare_as(equal: bool, left: &Expression, right: &Expression, known: &KnownProperties<'_>) -> bool {
    match text(left, known).zip(text(right, known)) {
        Some((left, right)) if equal => left.eq_ignore_ascii_case(right),
        Some((left, right)) => left != right,
        None => true,
    }
}

fn text<'a>(expression: &'a Expression, known: &KnownProperties<'a>) -> Option<&'a str> {
    match expression {
        Expression::Literal(FilterValue::Text(text)) => Some(text),
        Expression::Name(name) => find(name, known)?.1,
        _ => None,
    }
}

fn find<'a>(name: &Name, known: &KnownProperties<'a>) -> Option<(&'a str, Option<&'a str>)> {
    let Name::Application(name) = name else { return None };
    known.iter().copied().find(|(known, _)| is_same_name(known, name))
}
