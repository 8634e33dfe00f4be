//! Times as operators read and write them: RFC 3339, in UTC with milliseconds on the way out.

use std::fmt;

use jiff::{civil, fmt::temporal::Pieces};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use sprag_core::time::Timestamp;

/// A [`Timestamp`] that is a text in JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, schemars::JsonSchema)]
#[schemars(inline, description = "", extend("format" = "date-time"))]
pub struct Time(#[schemars(with = "String")] pub Timestamp);

impl From<Timestamp> for Time {
    fn from(at: Timestamp) -> Self {
        Self(at)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

impl std::str::FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        parse(text).map(Self).ok_or_else(|| {
            let mut in_utc = ["Z", ":00Z", "T00:00:00Z"].into_iter().map(|ending| format!("{text}{ending}"));
            match in_utc.find(|completed| parse(completed).is_some()) {
                Some(utc) => format!("{text:?} has no time zone; write {utc:?} for UTC, or give an offset"),
                None => format!("{text:?} is not a time like 2026-11-29T12:00:00Z"),
            }
        })
    }
}

/// Reads RFC 3339 with any offset; more than milliseconds is cut. None when it is not one.
pub fn parse(text: &str) -> Option<Timestamp> {
    // jiff also reads times without seconds, and rejects more than nine fractional digits.
    let (whole, rest) = text.split_at_checked(19).filter(|(whole, _)| whole.as_bytes()[16] == b':')?;
    let (fraction, offset) = rest.split_at(rest.find(|c: char| c != '.' && !c.is_ascii_digit())?);
    let text = format!("{whole}{fraction:.4}{offset}");
    let pieces = Pieces::parse(&text).ok()?;
    // Civil arithmetic, because jiff's timestamps end before .NET's maximum date.
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(civil::date(1970, 1, 1).into());
    Some(Timestamp(i64::try_from(local.as_millis()).ok()? - i64::from(pieces.to_numeric_offset()?.seconds()) * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_can_be_read() {
        for millis in [0, 951_782_400_123, 1_796_000_461_007, -1, 253_402_300_799_999] {
            let at = Timestamp(millis);
            assert_eq!(parse(&at.to_string()), Some(at), "{at}");
        }
    }

    #[test]
    fn offsets_and_fractions() {
        let noon = parse("2026-11-29T12:00:00Z").expect("a time");
        for text in [
            "2026-11-29T14:00:00+02:00",
            "2026-11-29 14:00:00+02",
            "2026-11-29T12:00:00.000000000001Z",
            "2026-11-29T17:30:00+0530",
            "2026-11-29t06:30:00.0-05:30",
            "2026-11-29 12:00:00.000999z",
        ] {
            assert_eq!(parse(text), Some(noon), "{text}");
        }
        assert_eq!(parse("2026-11-29T12:00:00.5Z"), Some(Timestamp(noon.0 + 500)));
    }

    #[test]
    fn other_texts_are_refused() {
        for text in [
            "",
            "now",
            "2026-11-29",
            "2026-13-01T00:00:00Z",
            "2026-02-29T00:00:00Z",
            "2026-11-29T24:00:00Z",
            "2026-11-29T12:00:00",
            "2026-11-29T12:00:00.Z",
            "2026-11-29T12:00:00Zjunk",
            "２026-11-29T12:00:00Z",
            "2026-11-29T12:00:00+1:00",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
