//! The SQL functions and the collation that translated statements use.

use std::cmp::Ordering;

use bigdecimal::{BigDecimal, RoundingMode};
use rusqlite::{
    Connection,
    functions::{Aggregate, Context, FunctionFlags, WindowAggregate},
    types::Value as Stored,
};
use sprag_core::sql::Value;

use super::{
    convert, decimal, draws,
    error::{Result, failure, refusal, to_sqlite, unsupported},
    json, time,
    types::{Kind, Type},
};

/// A series is built in memory, where the statement's time limit cannot interrupt it.
const MAX_SERIES: usize = 100_000;

/// Schemas cannot refer to these functions, so the file stays readable without them.
pub(in crate::sql) fn register(connection: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_collation("sprag_decimal", decimal::compare)?;
    connection.create_window_function("sprag_sum_numeric", 1, flags, Sum(Kind::Numeric))?;
    connection.create_window_function("sprag_sum_real", 1, flags, Sum(Kind::Real))?;
    connection.create_window_function("sprag_sum_double", 1, flags, Sum(Kind::Double))?;
    draws::register(connection)?;
    crate::sql_clock::register(connection)?;
    connection.create_scalar_function("sprag_call", -1, flags, |context| call(context).map_err(to_sqlite))
}

/// `sprag_call(name, result type, argument, its type, ...)`.
fn call(context: &Context<'_>) -> Result<Stored> {
    let malformed = || failure("42883", "sprag_call is internal to Sprag");
    let argument = |index| (index < context.len()).then(|| context.get_raw(index)).ok_or_else(malformed);
    let type_at = |index| argument(index)?.as_i64().ok().and_then(Type::decode).ok_or_else(malformed);
    let (mut values, mut types) = (Vec::new(), Vec::new());
    for index in (2..context.len()).step_by(2) {
        let ty = type_at(index + 1)?;
        values.push(convert::load(argument(index)?, ty)?);
        types.push(ty);
    }
    evaluate(argument(0)?.as_str().map_err(|_| malformed())?, type_at(1)?, &values, &types).map(convert::dump)
}

fn evaluate(name: &str, ty: Type, values: &[Value], types: &[Type]) -> Result<Value> {
    use Value::{Array, Boolean, Bytes, Date, Decimal, Float, Integer, Json, Null, Text, Timestamp};
    let present = || values.iter().zip(types).filter(|(value, _)| **value != Null);
    let contains = |array: &[Value], value: &Value| *value != Null && array.iter().any(|other| is_same(other, value));
    let micros = |value: &Value| time::parse(&value.to_literal().unwrap_or_default(), Kind::Timestamp);
    Ok(match (name, values) {
        // These functions have a result even if an argument is null.
        ("greatest", _) => present().map(|(value, _)| value).max_by(|a, b| compare(a, b)).cloned().unwrap_or(Null),
        ("least", _) => present().map(|(value, _)| value).min_by(|a, b| compare(a, b)).cloned().unwrap_or(Null),
        ("concat", _) => Text(present().map(|(value, ty)| convert::to_output(value, *ty)).collect::<Result<_>>()?),
        ("array", _) => Array(values.to_vec()),
        ("array_element", [value]) => Text(convert::dump_element(value)),
        ("array_cat", [Array(left), Array(right)]) => Array([left.as_slice(), right].concat()),
        ("array_cat", [array, Null] | [Null, array]) => array.clone(),
        ("array_remove", [Array(array), value]) => {
            Array(array.iter().filter(|it| !is_same(it, value)).cloned().collect())
        }
        ("json_element", [value]) => Text(json::from_value(value, types[0])?),
        ("concat_ws", [Text(separator), ..]) => {
            let texts = present().skip(1).map(|(value, ty)| convert::to_output(value, *ty));
            Text(texts.collect::<Result<Vec<_>>>()?.join(separator))
        }
        ("zip", _) => Text(zip(values)),
        ("json_array", _) => {
            let elements = values.iter().zip(types).map(|(value, ty)| json::from_value(value, *ty));
            convert::parse(&format!("[{}]", elements.collect::<Result<Vec<_>>>()?.join(", ")), ty)?
        }
        ("json_object" | "json_row", _) => {
            let (colon, comma) = if name == "json_row" { (":", ",") } else { (" : ", ", ") };
            let members = values.chunks_exact(2).zip(types.chunks_exact(2)).map(|(pair, types)| {
                if pair[0] == Null {
                    return Err(failure("22004", "a JSON key cannot be null"));
                }
                let key = json::quote(&convert::to_text(&pair[0], types[0])?);
                Ok(format!("{key}{colon}{}", json::from_value(&pair[1], types[1])?))
            });
            convert::parse(&format!("{{{}}}", members.collect::<Result<Vec<_>>>()?.join(comma)), ty)?
        }
        ("only_row", [value, Integer(..=1)]) => value.clone(),
        ("only_row", _) => {
            return Err(failure("21000", "more than one row returned by a subquery used as an expression"));
        }
        _ if values.contains(&Null) => Null,

        ("lock", _) if ty.kind == Kind::Void => Text(String::new()),
        ("lock", _) => Boolean(true),
        ("load", [value]) => value.clone(),
        ("cast", [value]) => convert::constrain(convert::cast(value.clone(), types[0], ty)?, ty, true)?,
        ("store", [value, Text(column)]) => {
            convert::store(convert::constrain(convert::cast(value.clone(), types[0], ty)?, ty, false)?, ty, column)?
        }
        ("null_key", [Text(column)]) => {
            return Err(failure("23502", format_args!("null value in column {column:?} violates not-null constraint")));
        }
        ("serial", [Integer(number), Text(sequence)]) => {
            let max = match ty.kind {
                Kind::SmallInt => i16::MAX.into(),
                Kind::Integer => i32::MAX.into(),
                _ => i64::MAX,
            };
            if *number > max {
                let text = format!("nextval: reached maximum value of sequence \"{sequence}\" ({max})");
                return Err(failure("2200H", text));
            }
            Integer(*number)
        }
        ("limit", [Integer(..0)]) => return Err(failure("2201W", "LIMIT must not be negative")),
        ("offset", [Integer(..0)]) => return Err(failure("2201X", "OFFSET must not be negative")),
        ("limit" | "offset", [count]) => count.clone(),

        ("+" | "-", [time, Text(interval)]) => {
            let span = time::parse_interval(interval)?;
            time::to_value(time::add(micros(time)?, if name == "-" { -span } else { span })?, ty.kind)?
        }
        ("*", [Text(interval), Float(factor)]) => Text(time::multiply(interval, *factor)?),
        ("+" | "-", [date @ Date(_), Integer(days)]) => {
            let offset = days.saturating_mul(if name == "-" { -time::DAY } else { time::DAY });
            time::to_value(micros(date)?.saturating_add(offset), ty.kind)?
        }
        ("-", [left @ Date(_), right @ Date(_)]) => Integer((micros(left)? - micros(right)?) / time::DAY),
        ("+" | "-" | "*" | "/" | "%", [left, right]) => calculate(name, left, right, ty)?,
        ("abs", [Integer(number)]) => calculate("*", &Integer(*number), &Integer(number.signum()), ty)?,
        ("abs", [Decimal(text)]) => Decimal(text.trim_start_matches('-').to_owned()),
        ("abs", [Float(number)]) => Float(number.abs()),
        ("round", [Float(number)]) => Float(number.round_ties_even()),
        ("trunc", [Float(number)]) => Float(number.trunc()),
        ("floor", [Float(number)]) => Float(number.floor()),
        ("ceil", [Float(number)]) => Float(number.ceil()),
        ("round" | "trunc" | "floor" | "ceil", [Decimal(text), rest @ ..]) => {
            let mode = match name {
                "round" => RoundingMode::HalfUp,
                "trunc" => RoundingMode::Down,
                "floor" => RoundingMode::Floor,
                _ => RoundingMode::Ceiling,
            };
            let scale = if let [Integer(scale)] = rest { *scale } else { 0 };
            decimal::to_value(&decimal::round_with(&decimal::parse(text)?, scale, mode))
        }

        // PostgreSQL maps one character to one character, so `ß` has no upper case.
        ("lower", [Text(text)]) => Text(text.chars().map(|it| it.to_lowercase().next().unwrap_or(it)).collect()),
        ("upper", [Text(text)]) => {
            let upper = |it: char| Some(it.to_uppercase()).filter(|all| all.len() == 1).and_then(|mut all| all.next());
            Text(text.chars().map(|it| upper(it).unwrap_or(it)).collect())
        }
        ("substring", [Text(_), _, Integer(..0)]) => {
            return Err(failure("22011", "negative substring length not allowed"));
        }
        ("substring", [Text(text), Integer(start), rest @ ..]) => {
            let end = if let [Integer(length)] = rest { start.saturating_add(*length) } else { i64::MAX };
            Text(text.chars().zip(1..).filter(|(_, index)| (*start..end).contains(index)).map(|(it, _)| it).collect())
        }
        ("pad", [value]) => Text(convert::to_output(value, types[0])?),
        ("left" | "right", [Text(text), Integer(count)]) => {
            let length = text.chars().count() as i64;
            let kept = if *count < 0 { length + count } else { *count }.clamp(0, length);
            let skipped = if name == "left" { 0 } else { length - kept };
            Text(text.chars().skip(skipped as usize).take(kept as usize).collect())
        }
        ("split_part", [_, _, Integer(0)]) => return Err(failure("22023", "field position must not be zero")),
        ("split_part", [Text(text), Text(separator), Integer(position)]) => {
            let parts = if separator.is_empty() { vec![text.as_str()] } else { text.split(separator).collect() };
            let index = if *position < 0 { parts.len() as i64 + position } else { position - 1 };
            Text(usize::try_from(index).ok().and_then(|index| parts.get(index)).copied().unwrap_or_default().to_owned())
        }
        ("reverse", [Text(text)]) => Text(text.chars().rev().collect()),
        ("starts_with", [Text(text), Text(prefix)]) => Boolean(text.starts_with(prefix)),
        ("glob", [Text(pattern), Text(escape)]) => Text(like_to_glob(pattern, escape.chars().next())?),
        ("uuid", [Bytes(random)]) if random.len() == 16 => {
            let mut bytes: [u8; 16] = std::array::from_fn(|index| random[index]);
            (bytes[6], bytes[8]) = (bytes[6] & 0x0f | 0x40, bytes[8] & 0x3f | 0x80);
            Value::Uuid(sprag_core::message::uuid_text(&bytes))
        }

        ("timezone", [Text(zone), Timestamp(micros)]) => Timestamp(time::at_zone(*micros, zone, ty.kind)?),
        ("date_trunc", [Text(unit), Timestamp(micros)]) => Timestamp(time::truncate(unit, *micros)?),
        ("extract", [Text(field), time]) => convert::parse(&time::extract(field, micros(time)?, types[1].kind)?, ty)?,

        ("string_agg", [Array(array), Text(separator)]) => {
            let texts: Vec<_> = array.iter().filter_map(Value::to_literal).collect();
            if texts.is_empty() { Null } else { Text(texts.join(separator)) }
        }
        ("array_to_string", [Array(array), Text(separator)]) => {
            let texts = array.iter().filter(|it| **it != Null).map(|it| convert::to_output(it, types[0].element()));
            Text(texts.collect::<Result<Vec<_>>>()?.join(separator))
        }
        ("series", [Integer(first), Integer(last), Integer(step)]) => {
            series(*first, *last, |value| Ok(value.saturating_add(*step)), Integer)?
        }
        ("series", [Timestamp(first), Timestamp(last), Text(step)]) => {
            let step = time::parse_interval(step)?;
            series(*first, *last, |value| time::add(value, step), Timestamp)?
        }
        ("cardinality", [Array(array)]) => Integer(array.len() as i64),
        ("array_length", [Array(array), Integer(1)]) if !array.is_empty() => Integer(array.len() as i64),
        ("array_length", _) => Null,
        ("subscript", [Array(array), Integer(index)]) => {
            usize::try_from(index.saturating_sub(1)).ok().and_then(|index| array.get(index)).cloned().unwrap_or(Null)
        }
        ("@>", [Array(outer), Array(inner)]) => Boolean(inner.iter().all(|value| contains(outer, value))),
        ("&&", [Array(left), Array(right)]) => Boolean(right.iter().any(|value| contains(left, value))),

        ("json_agg" | "json_agg_lines", [Json(list)]) => {
            // PostgreSQL starts a new line for each further row or array.
            let elements =
                json::elements(list).unwrap_or_default().into_iter().enumerate().flat_map(|(index, text)| {
                    let starts_line = name == "json_agg_lines" && text != "null";
                    [
                        if index == 0 {
                            ""
                        } else if starts_line {
                            ", \n "
                        } else {
                            ", "
                        },
                        text,
                    ]
                });
            convert::parse(&format!("[{}]", elements.collect::<String>()), ty)?
        }
        ("#>" | "#>>", [Json(text), Array(path)]) => match json::get_path(text, path) {
            Some(found) if name == "#>" => Json(found.to_owned()),
            Some(found) => json::unquote(found)?.map_or(Null, Text),
            None => Null,
        },
        ("json_elements", [Json(text)]) => {
            let elements =
                json::elements(text).ok_or_else(|| failure("22023", "cannot extract elements from a non-array"));
            let elements = elements?.into_iter().map(|element| match ty.kind {
                Kind::Text => Ok(json::unquote(element)?.map_or(Null, Text)),
                _ => Ok(Json(element.to_owned())),
            });
            Array(elements.collect::<Result<_>>()?)
        }
        ("json_remove", [Json(text), Text(key)]) => Json(json::remove(text, key)?),
        ("jsonb_set", [Json(text), Array(path), Json(value)]) => Json(json::set(text, path, value)?),
        ("to_json", [value]) => convert::parse(&json::from_value(value, types[0])?, ty)?,
        ("->", [Json(text), key]) => json::get(text, key).map_or(Null, |found| Json(found.to_owned())),
        ("->>", [Json(text), key]) => json::get(text, key).map(json::unquote).transpose()?.flatten().map_or(Null, Text),
        ("?", [Json(text), Text(key)]) => Boolean(json::has_key(text, key)),
        ("?|" | "?&", [Json(text), Array(keys)]) => {
            let mut found = keys.iter().filter_map(Value::to_literal).map(|key| json::has_key(text, &key));
            Boolean(if name == "?|" { found.any(|it| it) } else { found.all(|it| it) })
        }
        ("json_typeof", [Json(text)]) => Text(json::type_name(text).to_owned()),
        ("json_compare", [Json(left), Json(right)]) => Integer(json::compare(left, right)? as i64),
        ("@>", [Json(outer), Json(inner)]) => Boolean(json::contains(outer, inner)),
        ("||", [Json(left), Json(right)]) => Json(json::concatenate(left, right)?),
        ("json_array_length", [Json(text)]) => {
            let elements =
                json::elements(text).ok_or_else(|| failure("22023", "cannot get array length of a non-array"));
            Integer(elements?.len() as i64)
        }
        _ => return Err(unsupported(format_args!("{name} with these arguments"))),
    })
}

/// The values of `generate_series`, as an array.
fn series(first: i64, last: i64, next: impl Fn(i64) -> Result<i64>, wrap: fn(i64) -> Value) -> Result<Value> {
    let direction = next(first)?.cmp(&first);
    if direction.is_eq() {
        return Err(failure("22023", "step size cannot equal zero"));
    }
    let (mut values, mut value) = (Vec::new(), first);
    while value.cmp(&last) != direction {
        if values.len() == MAX_SERIES {
            return Err(refusal(format_args!("generates at most {MAX_SERIES} values"), "use a recursive query"));
        }
        values.push(wrap(value));
        value = next(value)?;
    }
    Ok(Value::Array(values))
}

/// The rows of `unnest` as JSON: an element of each array, and the row's number.
fn zip(arrays: &[Value]) -> String {
    let arrays: Vec<&[Value]> =
        arrays.iter().map(|it| if let Value::Array(all) = it { &all[..] } else { &[] }).collect();
    let rows = (0..arrays.iter().map(|array| array.len()).max().unwrap_or(0)).map(|index| {
        let fields = arrays.iter().map(|array| convert::dump_element(array.get(index).unwrap_or(&Value::Null)) + ",");
        format!("[{}{}]", fields.collect::<String>(), index + 1)
    });
    format!("[{}]", rows.collect::<Vec<_>>().join(","))
}

fn calculate(operator: &str, left: &Value, right: &Value, ty: Type) -> Result<Value> {
    match (operator, left, right) {
        ("/" | "%", _, Value::Integer(0) | Value::Float(0.0)) => Err(failure("22012", "division by zero")),
        (_, Value::Integer(left), Value::Integer(right)) => {
            let result = match operator {
                "+" => left.checked_add(*right),
                "-" => left.checked_sub(*right),
                "*" => left.checked_mul(*right),
                "/" => left.checked_div(*right),
                _ => Some(left.wrapping_rem(*right)),
            };
            convert::constrain(Value::Integer(result.ok_or_else(|| convert::out_of_range(ty))?), ty, false)
        }
        (_, Value::Decimal(left), Value::Decimal(right)) => {
            Ok(decimal::to_value(&decimal::calculate(operator, &decimal::parse(left)?, &decimal::parse(right)?)?))
        }
        ("+" | "-" | "*" | "/", Value::Float(left), Value::Float(right)) => {
            let result = match operator {
                "+" => left + right,
                "-" => left - right,
                "*" => left * right,
                _ => left / right,
            };
            convert::float(result, left.is_infinite() || right.is_infinite(), ty)
        }
        _ => Err(failure("42883", format_args!("operator does not exist: {ty} {operator} {ty}"))),
    }
}

/// Orders two values of one type.
fn compare(left: &Value, right: &Value) -> Ordering {
    match (left, right) {
        (Value::Integer(left), Value::Integer(right)) => left.cmp(right),
        (Value::Float(left), Value::Float(right)) => left.partial_cmp(right).unwrap_or(Ordering::Equal),
        (Value::Decimal(left), Value::Decimal(right)) => decimal::compare(left, right),
        _ => left.to_literal().cmp(&right.to_literal()),
    }
}

fn is_same(left: &Value, right: &Value) -> bool {
    compare(left, right).is_eq()
}

/// SQLite's `LIKE` ignores case, and its `GLOB` does not.
fn like_to_glob(pattern: &str, escape: Option<char>) -> Result<String> {
    let (mut glob, mut characters) = (String::new(), pattern.chars());
    while let Some(character) = characters.next() {
        let is_escaped = Some(character) == escape;
        let next = if is_escaped { characters.next() } else { Some(character) };
        match next.ok_or_else(|| failure("22025", "LIKE pattern must not end with escape character"))? {
            '%' if !is_escaped => glob.push('*'),
            '_' if !is_escaped => glob.push('?'),
            special @ ('*' | '?' | '[') => glob.extend(['[', special, ']']),
            other => glob.push(other),
        }
    }
    Ok(glob)
}

/// Adds decimals exactly. It adds floats one by one, as PostgreSQL does; SQLite's `sum` compensates for rounding.
struct Sum(Kind);

#[derive(Default)]
struct Total {
    count: u64,
    exact: BigDecimal,
    float: f64,
}

impl Sum {
    fn add(&self, operator: &str, context: &Context<'_>, total: &mut Total) -> Result<()> {
        match convert::load(context.get_raw(0), self.0.into())? {
            Value::Decimal(text) => total.exact = decimal::calculate(operator, &total.exact, &decimal::parse(&text)?)?,
            Value::Float(_) if operator == "-" => return Err(unsupported("a sum of floats over a moving window")),
            value @ Value::Float(_) => {
                if let Value::Float(sum) = calculate("+", &Value::Float(total.float), &value, self.0.into())? {
                    total.float = sum;
                }
            }
            _ => return Ok(()),
        }
        total.count = if operator == "+" { total.count + 1 } else { total.count - 1 };
        Ok(())
    }
}

impl Aggregate<Total, Stored> for Sum {
    fn init(&self, _: &mut Context<'_>) -> rusqlite::Result<Total> {
        Ok(Total::default())
    }

    fn step(&self, context: &mut Context<'_>, total: &mut Total) -> rusqlite::Result<()> {
        self.add("+", context, total).map_err(to_sqlite)
    }

    fn finalize(&self, _: &mut Context<'_>, mut total: Option<Total>) -> rusqlite::Result<Stored> {
        self.value(total.as_mut())
    }
}

impl WindowAggregate<Total, Stored> for Sum {
    fn value(&self, total: Option<&mut Total>) -> rusqlite::Result<Stored> {
        Ok(match total.filter(|total| total.count > 0) {
            Some(total) if self.0 == Kind::Numeric => Stored::Text(total.exact.to_plain_string()),
            Some(total) => Stored::Real(total.float),
            None => Stored::Null,
        })
    }

    fn inverse(&self, context: &mut Context<'_>, total: &mut Total) -> rusqlite::Result<()> {
        self.add("-", context, total).map_err(to_sqlite)
    }
}
