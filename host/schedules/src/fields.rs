//! The fields of a cron expression, and the entries of their lists.

use std::ops::RangeInclusive;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Second,
    Minute,
    Hour,
    Day,
    Month,
    Weekday,
}

pub(crate) const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
pub(crate) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

impl Field {
    pub(crate) const ALL: [Self; 6] = [Self::Second, Self::Minute, Self::Hour, Self::Day, Self::Month, Self::Weekday];

    pub(crate) fn name(self) -> &'static str {
        ["second", "minute", "hour", "day", "month", "weekday"][self as usize]
    }

    /// Sunday is both 0 and 7.
    pub(crate) fn range(self) -> RangeInclusive<usize> {
        match self {
            Self::Second | Self::Minute => 0..=59,
            Self::Hour => 0..=23,
            Self::Day => 1..=31,
            Self::Month => 1..=12,
            Self::Weekday => 0..=7,
        }
    }

    pub(crate) fn first(self) -> usize {
        *self.range().start()
    }

    /// The number of different values.
    pub(crate) fn size(self) -> usize {
        if self == Self::Weekday { 7 } else { self.range().count() }
    }

    pub(crate) fn names(self) -> &'static [&'static str] {
        match self {
            Self::Month => &MONTHS,
            Self::Weekday => &WEEKDAYS,
            _ => &[],
        }
    }

    /// Reads a number, a name, or the start of a name with at least three letters.
    pub(crate) fn value(self, text: &str) -> Option<usize> {
        let is_named = |name: &&str| name.get(..text.len().max(3)).is_some_and(|it| it.eq_ignore_ascii_case(text));
        let named = self.names().iter().position(is_named).map(|index| index + self.first());
        named.or_else(|| text.parse().ok()).filter(|value| self.range().contains(value))
    }
}

/// The first and last value of each run of three or more consecutive values. Any other value is a run of its own.
pub(crate) fn runs(values: &[usize]) -> Vec<(usize, usize)> {
    let mut runs = Vec::new();
    for run in values.chunk_by(|value, next| value + 1 == *next) {
        match run {
            [first, _, .., last] => runs.push((*first, *last)),
            _ => runs.extend(run.iter().map(|value| (*value, *value))),
        }
    }
    runs
}

/// An entry of a field's list: `start[-end][/step]`. A weekday may be followed by an ordinal.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    field: Field,
    pub start: &'a str,
    pub end: Option<&'a str>,
    pub step: Option<&'a str>,
    /// `2` of `fri#2`, and `L` of `5L` or `fri#L`.
    pub ordinal: Option<&'a str>,
}

fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}

impl<'a> Entry<'a> {
    pub(crate) fn parse(field: Field, text: &'a str) -> Self {
        let (rest, ordinal) = match text.strip_suffix(['L', 'l']) {
            _ if field != Field::Weekday => (text, None),
            Some(weekday) if !weekday.contains('#') => (weekday, Some("L")),
            _ => split(text, '#'),
        };
        let (range, step) = split(rest, '/');
        let (start, end) = split(range, '-');
        Self { field, start, end, step, ordinal }
    }

    pub(crate) fn step(self) -> Option<usize> {
        self.step?.parse().ok().filter(|step| *step > 0)
    }

    /// Its values, if Sunday has the number `sunday`. A descending range wraps around, as in Quartz.
    pub(crate) fn values(self, sunday: usize) -> Option<Vec<usize>> {
        let field = self.field;
        let offset = if field == Field::Weekday { sunday } else { 0 };
        let value = |text: &str| match text.parse::<usize>() {
            Ok(_) => field.value(text)?.checked_sub(offset),
            Err(_) => field.value(text),
        };
        let is_wildcard = self.start == "*" || (self.start.is_empty() && self.step.is_some());
        let first = if is_wildcard { field.first() } else { value(self.start)? };
        let last = match self.end {
            Some(end) => value(end)?,
            None if is_wildcard || self.step.is_some() => field.range().end() - offset,
            None => first,
        };
        let last = if last < first { last + field.size() } else { last };
        let step = if self.step.is_some() { self.step()? } else { 1 };
        let values = (first..=last).step_by(step);
        Some(values.map(|value| (value - field.first()) % field.size() + field.first()).collect())
    }
}
