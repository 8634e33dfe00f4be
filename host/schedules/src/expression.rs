//! A cron expression: which lines are accepted, and which wall-clock times they match.

use croner::{
    Cron, CronError,
    parser::{CronParser, Seconds, Year},
};
use jiff::civil::DateTime;

use crate::{civil::WallClock, dialects, words};

#[derive(Debug, Clone)]
pub struct Expression {
    text: String,
    cron: Cron,
    /// Its minute or hour is a wildcard, so it runs through a change of the zone's offset.
    pub(crate) is_interval: bool,
}

/// The day of the month and the weekday. A nickname has neither.
fn day_fields(text: &str) -> (&str, &str) {
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [.., day, _, weekday] => (day, weekday),
        _ => ("*", "*"),
    }
}

impl Expression {
    /// Refuses a line that would mean something else to the scheduler that it was written for.
    pub fn parse(text: &str) -> Result<Self, String> {
        match dialects::ambiguity(text) {
            Some(cause) => Err(format!("{text:?} is refused: {cause}")),
            None => Self::parse_stored(text),
        }
    }

    /// Also reads the ambiguous lines that a configuration may not have, but a schedule's stored progress can.
    pub fn parse_stored(text: &str) -> Result<Self, String> {
        let fields: Vec<&str> = text.split_whitespace().collect();
        let is_interval = match fields[..] {
            [nickname] if nickname.starts_with('@') => nickname.eq_ignore_ascii_case("@hourly"),
            [minute, hour, _, _, _] | [_, minute, hour, _, _, _] => minute.starts_with('*') || hour.starts_with('*'),
            _ => {
                return Err(format!(
                    "expected 5 fields (minute, hour, day, month, weekday), or 6 with seconds first, but {text:?} has {}",
                    fields.len()
                ));
            }
        };
        // In Vixie cron, a day must match both day fields if either starts with `*`. Croner asks for a bare `*`.
        let (day, weekday) = day_fields(text);
        let needs_both = day.starts_with(['*', '?']) || weekday.starts_with(['*', '?']);
        let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed).dom_and_dow(needs_both);
        let cron = parser.build().parse(text).map_err(|error| match error {
            _ if fields.len() == 1 => format!("{text:?} is not one of @yearly, @monthly, @weekly, @daily, @hourly"),
            CronError::ComponentError(cause) if cause.contains("out of bounds") => format!(
                "{text:?} is out of range; use second and minute 0-59, hour 0-23, day 1-31, month 1-12 and weekday \
                 0-7, and write ranges in ascending order"
            ),
            CronError::InvalidPattern(cause)
            | CronError::IllegalCharacters(cause)
            | CronError::ComponentError(cause) => {
                format!("{text:?} is not a cron expression: {cause}")
            }
            error => format!("{text:?} is not a cron expression: {error}"),
        })?;
        Ok(Self { text: fields.join(" "), cron, is_interval })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Such as "at 09:00, on days 1 to 7 of the month, but only on Sunday".
    pub fn describe(&self) -> String {
        let (day, weekday) = day_fields(&self.text);
        words::describe(&self.cron.pattern, day, weekday)
    }

    pub(crate) fn find(&self, from: DateTime, is_inclusive: bool) -> Option<DateTime> {
        // The only error for a valid time is that the search found nothing.
        self.cron.find_next_occurrence(&WallClock(from), is_inclusive).ok().map(|found| found.0)
    }
}
