//! Finds lines that would mean something else to the scheduler that they may have been written for.
//!
//! Only its author knows which reading is meant, so such a line is refused. Syntax errors are left to the parser.

use std::collections::BTreeSet;

use crate::fields::{Entry, Field};

/// Why a line with five or six fields is ambiguous, and how to write it instead.
pub(crate) fn ambiguity(text: &str) -> Option<&'static str> {
    let mut fields = Vec::from_iter(text.split_whitespace());
    let has_seconds = fields.len() == 6;
    if !has_seconds {
        fields.insert(0, "0");
    }
    let [second, minute, hour, day, month, weekday] = fields[..] else { return None };
    if [second, minute, hour, month].iter().any(|field| field.contains('?')) {
        return Some("`?` stands only for a day or a weekday; if the line ends with a year, remove that");
    }
    let needs_either_day = !day.starts_with(['*', '?']) && !weekday.starts_with(['*', '?', '+']);
    if has_seconds && needs_either_day {
        return Some(
            "with six fields, Spring needs both day fields to match, and other schedulers only one; write `+` before \
             the weekday for both, or five fields for either",
        );
    }
    let line = Line { has_seconds, may_be_quartz: text.contains('?') };
    let lists = [second, minute, hour, day, month, weekday.trim_start_matches('+')].map(|it| it.replace('?', "*"));
    if line.may_be_quartz && differs_in_quartz(&lists[Field::Weekday as usize]) {
        return Some("weekday 1 is Sunday in Quartz and EventBridge, but Monday in cron and Spring; use names");
    }
    let in_field = |(field, list): (Field, &String)| list.split(',').find_map(|entry| line.ambiguity(field, entry));
    Field::ALL.into_iter().zip(&lists).find_map(in_field)
}

/// Whether the list has other days if Sunday is 1. Quartz has no weekday 0, so a list with one is not Quartz's.
fn differs_in_quartz(weekdays: &str) -> bool {
    let days = |sunday| {
        let mut days = BTreeSet::new();
        for entry in weekdays.split(',').map(|text| Entry::parse(Field::Weekday, text)) {
            days.extend(entry.values(sunday)?.into_iter().map(|day| (day, entry.ordinal)));
        }
        Some(days)
    };
    days(1).zip(days(0)).is_some_and(|(quartz, cron)| quartz != cron)
}

struct Line {
    /// Spring's lines have six fields.
    has_seconds: bool,
    /// Quartz requires a `?`, but Spring and Kubernetes allow one too.
    may_be_quartz: bool,
}

impl Line {
    fn ambiguity(&self, field: Field, text: &str) -> Option<&'static str> {
        let entry = Entry::parse(field, text);
        let step = entry.step().unwrap_or(1);
        let is_weekday = field == Field::Weekday;
        // With a step, schedulers disagree on which days such a range has.
        let ends_on_sunday = entry.step.is_none() && entry.end.is_some_and(|end| end.eq_ignore_ascii_case("sun"));
        let is_sunday_to_sunday = text.eq_ignore_ascii_case("sun-sun") || text == "7-7";
        Some(if step > field.size() {
            "a step starts again in each minute, hour, day, week, month or year, so it cannot be longer; list the times"
        } else if entry.end.is_some_and(|end| field.value(end) < field.value(entry.start)) && !ends_on_sunday {
            "a range must ascend within its field, and cannot wrap around; list the values"
        } else if self.may_be_quartz && entry.step.is_some() && entry.start.starts_with(char::is_alphabetic) {
            "Quartz ignores a step after a range of names; list the names"
        } else if field == Field::Day && text.to_ascii_uppercase().starts_with("L-") {
            "days cannot be counted back from `L`; check the date in the handler"
        } else if is_weekday && text.eq_ignore_ascii_case("L") {
            "a weekday of only `L` is Saturday in Quartz; write `sat`"
        } else if entry.ordinal.is_some() && (entry.end.is_some() || entry.step.is_some()) {
            "`#` and `L` apply to one weekday, and Quartz ignores them after a range; list the weekdays"
        } else if entry.ordinal.is_some_and(|ordinal| ordinal.len() > 1 && ordinal.ends_with(['L', 'l'])) {
            "a weekday has both a number and `L`; remove one"
        } else if is_weekday && self.has_seconds && entry.start == "*" && step > 1 {
            "a step in the weekdays starts on Sunday in cron and Quartz, but on Monday in Spring; list the names"
        } else if is_weekday && self.has_seconds && is_sunday_to_sunday {
            "a range from Sunday to Sunday is one day in cron, but the whole week in Spring; write `sun` or `*`"
        } else {
            return None;
        })
    }
}
