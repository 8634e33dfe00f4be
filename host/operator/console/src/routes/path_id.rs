//! An event's or a session's id in a route's path.

use serde::{Deserialize, Deserializer};

/// Clients remove the segments `.` and `..` from a path, so they send these two ids as JSON strings: `"."` and `".."`.
pub(super) struct PathId(pub(super) String);

impl<'de> Deserialize<'de> for PathId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let segment = String::deserialize(deserializer)?;
        Ok(Self(unquote(&segment).unwrap_or(segment)))
    }
}

/// An id that looks like a quoted one is quoted again, so every id has exactly one form.
fn unquote(segment: &str) -> Option<String> {
    serde_json::from_str::<String>(segment).ok().filter(|id| id == "." || id == ".." || unquote(id).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dot_segments_are_unquoted() {
        assert_eq!(unquote(r#""..""#).as_deref(), Some(".."));
        assert_eq!(unquote(r#""\".\"""#).as_deref(), Some(r#"".""#));
        assert_eq!([unquote(r#""a""#), unquote("..."), unquote(".")], [None, None, None]);
    }
}
