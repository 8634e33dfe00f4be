//! Parsers for the command-line form of request fields. A host never runs them.

use std::{convert::Infallible, num::ParseIntError, time::Duration};

use sprag_core::{ids::SequenceNumber, time::Timestamp};

use crate::{duration, time::Time};

/// A time argument: RFC 3339, or a duration from now.
#[derive(Debug, Clone, Copy)]
pub enum Moment {
    Absolute(Timestamp),
    Relative(Duration),
}

pub fn moment(text: &str) -> Result<Moment, String> {
    if text.trim_start().trim_start_matches('-').contains(['-', '/']) {
        return text.parse::<Time>().map(|time| Moment::Absolute(time.0));
    }
    let duration = duration::parse(text)
        .map_err(|error| format!("{error}. A time such as 2026-11-29T12:00:00Z is also accepted"))?;
    Ok(Moment::Relative(duration))
}

/// Parses a time or an age. The API takes only times, so an age counts back from the command line's own clock.
pub fn ago(text: &str) -> Result<Time, String> {
    Ok(Time(match moment(text)? {
        Moment::Absolute(time) => time,
        Moment::Relative(age) => sprag_clock::now().before(age),
    }))
}

pub(crate) fn sequence_number(text: &str) -> Result<SequenceNumber, ParseIntError> {
    text.parse().map(SequenceNumber)
}

/// Reads an id as the command line prints it.
pub fn parse_id<T: From<String>>(argument: &str) -> Result<T, Infallible> {
    Ok(unescape(argument).unwrap_or_else(|| argument.to_owned()).into())
}

/// Whether the id is printed as a JSON string, because it cannot be shown or passed as an argument.
pub fn needs_escaping(id: &str) -> bool {
    id.starts_with('-') || id.chars().any(is_control) || unescape(id).is_some()
}

/// Undoes only the escaping that printing applies, so an ordinary id in double quotes keeps them.
fn unescape(word: &str) -> Option<String> {
    serde_json::from_str::<String>(word).ok().filter(|id| needs_escaping(id))
}

/// Control characters, and invisible characters that break or reorder a line.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200b}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}
