//! What the reason of an event or of a history entry contains, which decides how masks apply to it.

/// Stored beside a reason. A reason without one may quote a handler's text, and is masked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReasonKind {
    /// The host's or an operator's words. A workflow's turn can name steps in them.
    Plain,
    /// The notes of a turn in which a step has failed and will be tried again. They quote its error.
    FailedTry,
}

impl ReasonKind {
    /// Whether a reason of this kind may quote a handler's text.
    pub fn may_quote(kind: Option<Self>) -> bool {
        kind != Some(Self::Plain)
    }

    /// This is a stored format.
    pub fn code(self) -> i64 {
        match self {
            Self::Plain => 0,
            Self::FailedTry => 1,
        }
    }

    pub fn from_code(code: i64) -> Option<Self> {
        [Self::Plain, Self::FailedTry].into_iter().find(|kind| kind.code() == code)
    }
}
