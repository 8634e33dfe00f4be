//! Conventions shared by .NET producers.

use std::collections::HashSet;

use crate::{ids::EventType, message::Value, time::Timestamp};

/// A .NET tick is 100 nanoseconds.
const TICKS_PER_SECOND: u64 = 10_000_000;
const TICKS_PER_MILLISECOND: i64 = 10_000;
/// From 0001-01-01, where .NET starts counting, to 1970-01-01.
const UNIX_EPOCH_MILLISECONDS: i64 = 62_135_596_800_000;

/// The plain form of a value that Azure's .NET SDK sends as an AMQP described type: a timestamp for `DateTimeOffset`,
/// and a string for `Uri` and `TimeSpan`. None for any other value.
pub fn dotnet_value(value: &Value) -> Option<Value> {
    let Value::Described(described) = value else { return None };
    let (descriptor, inner) = &**described;
    Some(match descriptor.as_str()? {
        "com.microsoft:datetime-offset" => {
            Value::Timestamp(Timestamp(inner.as_i64()? / TICKS_PER_MILLISECOND - UNIX_EPOCH_MILLISECONDS))
        }
        "com.microsoft:timespan" => Value::string(format_timespan(inner.as_i64()?)),
        "com.microsoft:uri" => Value::string(inner.as_str()?),
        _ => return None,
    })
}

/// `[-][d.]hh:mm:ss[.fffffff]`, as `TimeSpan.ToString()` writes it. Unlike a number, this states its unit.
fn format_timespan(ticks: i64) -> String {
    let (seconds, fraction) = (ticks.unsigned_abs() / TICKS_PER_SECOND, ticks.unsigned_abs() % TICKS_PER_SECOND);
    let sign = if ticks < 0 { "-" } else { "" };
    let days = if seconds >= 86_400 { format!("{}.", seconds / 86_400) } else { String::new() };
    let fraction = if fraction > 0 { format!(".{fraction:07}") } else { String::new() };
    format!("{sign}{days}{:02}:{:02}:{:02}{fraction}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}

/// The names under which a handler may claim a message that has these .NET types, the concrete type first.
pub(super) fn type_names<'a>(types: impl IntoIterator<Item = &'a str>) -> Vec<EventType> {
    expand_names(types, |name| {
        let full_name = strip_assemblies(name);
        // `Type, Assembly`, without the version that changes with every build.
        let suffix = &name[name.rfind(']').unwrap_or(0)..];
        let with_assembly = suffix.split(',').nth(1).map(|assembly| format!("{full_name}, {}", assembly.trim()));
        [full_name, name.to_owned()].into_iter().chain(with_assembly).collect()
    })
}

/// All spellings of all types without repetitions, followed by the class name of each type's first spelling.
pub(super) fn expand_names<'a>(
    types: impl IntoIterator<Item = &'a str>,
    spellings: impl Fn(&str) -> Vec<String>,
) -> Vec<EventType> {
    let types: Vec<_> = types.into_iter().map(str::trim).map(spellings).collect();
    let class_names = types.iter().filter_map(|spellings| class_name(spellings.first()?));
    let names = types.iter().flatten().map(String::as_str).chain(class_names);
    let mut seen = HashSet::new();
    names.filter(|name| !name.is_empty() && seen.insert(*name)).map(EventType::from).collect()
}

/// A type from an unknown producer stays as written, and gets aliases only if it is clearly assembly-qualified.
pub(super) fn with_aliases(name: EventType) -> Vec<EventType> {
    let is_qualified = name.as_str().split_once(", ").is_some_and(|(full_name, suffix)| {
        !full_name.contains(' ') && (full_name.contains('.') || suffix.contains("Version="))
    });
    let mut names = if is_qualified { type_names([name.as_str()]) } else { Vec::new() };
    names.retain(|alias| *alias != name);
    if !name.as_str().is_empty() {
        names.insert(0, name);
    }
    names
}

/// The name without namespace or outer class. A generic type has none: `Fault<OrderPlaced>` is not an `OrderPlaced`.
pub(super) fn class_name(full_name: &str) -> Option<&str> {
    full_name.rsplit(['.', ':', '+']).next().filter(|_| !full_name.contains(['[', '<']))
}

/// Removes the assembly from a type name and from each of its generic arguments.
pub(super) fn strip_assemblies(name: &str) -> String {
    let mut stripped = String::with_capacity(name.len());
    // For each open bracket: whether it encloses one argument, where a comma starts the assembly, or a list of them.
    let mut encloses_argument = Vec::new();
    let mut in_assembly = false;
    for character in name.chars() {
        match character {
            '[' => encloses_argument.push(stripped.ends_with(['[', ','])),
            ']' => {
                encloses_argument.pop();
                in_assembly = false;
            }
            ',' => in_assembly |= encloses_argument.last() != Some(&false),
            _ => {}
        }
        if !in_assembly && (character != ' ' || encloses_argument.is_empty()) {
            stripped.push(character);
        }
    }
    stripped
}
