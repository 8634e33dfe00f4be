//! Exact arithmetic with the scales and the rounding of PostgreSQL's `numeric`.

use std::cmp::Ordering;

use bigdecimal::{BigDecimal, RoundingMode, Zero as _, num_bigint::BigInt};
use sprag_core::sql::Value;

use super::error::{Result, failure, refusal};

/// PostgreSQL's limits on the digits before and after the point.
const MAX_WHOLE_DIGITS: i64 = 131_072;
const MAX_SCALE: i64 = 16_383;

pub(super) fn parse(text: &str) -> Result<BigDecimal> {
    let overflow = || failure("22003", "value overflows numeric format");
    let text = text.trim();
    if text.len() as i64 > MAX_WHOLE_DIGITS + MAX_SCALE + 2 {
        return Err(overflow());
    }
    if text.parse::<f64>().is_err() {
        return Err(failure("22P02", format_args!("invalid input syntax for type numeric: {text:?}")));
    }
    let number: BigDecimal =
        text.parse().map_err(|_| refusal(format_args!("has no numeric value {text}"), "use NULL instead"))?;
    let scale = number.fractional_digit_count();
    if scale > MAX_SCALE || (number.digits() as i64).saturating_sub(scale) > MAX_WHOLE_DIGITS {
        return Err(overflow());
    }
    Ok(number.with_scale(scale.max(0)))
}

pub(super) fn to_value(number: &BigDecimal) -> Value {
    Value::Decimal(number.to_plain_string())
}

/// Halves round away from zero. A negative scale rounds to tens, hundreds and so on.
pub(super) fn round(number: &BigDecimal, scale: i64) -> BigDecimal {
    round_with(number, scale, RoundingMode::HalfUp)
}

pub(super) fn round_with(number: &BigDecimal, scale: i64, mode: RoundingMode) -> BigDecimal {
    let scale = scale.clamp(-MAX_SCALE, MAX_SCALE);
    number.with_scale_round(scale, mode).with_scale(scale.max(0))
}

pub(super) fn calculate(operator: &str, left: &BigDecimal, right: &BigDecimal) -> Result<BigDecimal> {
    let (left_scale, right_scale) = (left.fractional_digit_count(), right.fractional_digit_count());
    let scale = left_scale.max(right_scale);
    Ok(match operator {
        "+" => (left + right).with_scale(scale),
        "-" => (left - right).with_scale(scale),
        "*" => round(&(left * right), left_scale + right_scale),
        _ if right.is_zero() => return Err(failure("22012", "division by zero")),
        "%" => (left % right).with_scale(scale),
        _ => {
            // PostgreSQL gives a quotient at least 16 significant digits, estimated in its base of 10,000.
            let ((left_weight, left_digit), (right_weight, right_digit)) = (leading_digit(left), leading_digit(right));
            let weight = left_weight - right_weight - i64::from(left_digit <= right_digit);
            let result_scale = (16 - weight * 4).max(scale).min(1_000);
            let digits = |number: &BigDecimal, scale| number.with_scale(scale).into_bigint_and_exponent().0;
            let quotient = digits(left, scale + result_scale + 1) / digits(right, scale);
            round(&BigDecimal::new(quotient, result_scale + 1), result_scale)
        }
    })
}

/// The position and the value of the first digit in base 10,000.
fn leading_digit(number: &BigDecimal) -> (i64, BigInt) {
    if number.is_zero() {
        return (0, BigInt::zero());
    }
    let weight = (number.digits() as i64 - number.fractional_digit_count() - 1).div_euclid(4);
    (weight, number.abs().with_scale(-4 * weight).into_bigint_and_exponent().0)
}

/// The collation of decimals, which SQLite holds as text while it evaluates a statement.
pub(super) fn compare(left: &str, right: &str) -> Ordering {
    match (parse(left).ok(), parse(right).ok()) {
        (None, None) => left.cmp(right),
        (left, right) => left.cmp(&right),
    }
}

/// Whether a column with SQLite's numeric affinity keeps this value. It stores a 64-bit integer or a double.
pub(super) fn is_storable(number: &BigDecimal) -> bool {
    let text = number.normalized().to_plain_string();
    text.parse::<i64>().is_ok() || number.normalized().digits() <= 15 && text.parse::<f64>().is_ok_and(f64::is_normal)
}
