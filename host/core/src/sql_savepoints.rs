//! A handler's savepoint statements, with PostgreSQL's syntax and rules.
//!
//! The database never sees a handler's names. It knows each savepoint by its depth, so no name can refer to one of the
//! host's own savepoints.

use std::fmt;

use crate::{
    sql::{Statement, StatementError},
    sql_text::{comment_length, quoted_length},
};

/// PostgreSQL truncates identifiers to this many bytes.
const MAX_NAME_BYTES: usize = 63;
/// Bounds the memory that one transaction takes in the host and in the database.
pub const MAX_SAVEPOINTS: usize = 10_000;

/// A savepoint statement. The name is unquoted, folded and truncated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Save(String),
    Release(String),
    RollBackTo(String),
}

impl Command {
    /// A savepoint statement has no parameters.
    pub fn of(statement: &Statement) -> Option<Self> {
        Self::parse(&statement.text).filter(|_| statement.parameters.is_empty())
    }

    /// `None` unless `text` is exactly one well-formed savepoint statement.
    pub fn parse(text: &str) -> Option<Self> {
        let mut input = Input(text);
        if input.keyword("savepoint") {
            return input.final_name().map(Self::Save);
        }
        let command: fn(String) -> Self = if input.keyword("release") {
            Self::Release
        } else if input.keyword("rollback") {
            if !input.keyword("work") {
                input.keyword("transaction");
            }
            if !input.keyword("to") {
                return None;
            }
            Self::RollBackTo
        } else {
            return None;
        };
        // `savepoint` is an optional keyword here, and also a valid name.
        if let Some(name) = input.final_name() {
            return Some(command(name));
        }
        if input.keyword("savepoint") { input.final_name().map(command) } else { None }
    }
}

#[derive(Clone, Copy)]
struct Input<'a>(&'a str);

impl<'a> Input<'a> {
    fn skip_blanks(&mut self) {
        loop {
            self.0 = self.0.trim_ascii_start();
            let length = match self.0.as_bytes() {
                [b'-', b'-', ..] => self.0.find(['\n', '\r']).or(Some(self.0.len())),
                [b'/', b'*', ..] => comment_length(self.0, true),
                _ => None,
            };
            let Some(length) = length else { return };
            self.0 = &self.0[length..];
        }
    }

    fn peek_word(&mut self) -> &'a str {
        self.skip_blanks();
        let ends_word = |it: char| it.is_ascii() && !it.is_ascii_alphanumeric() && it != '_' && it != '$';
        &self.0[..self.0.find(ends_word).unwrap_or(self.0.len())]
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let matches = self.peek_word().eq_ignore_ascii_case(keyword);
        if matches {
            self.0 = &self.0[keyword.len()..];
        }
        matches
    }

    /// An identifier that ends the statement.
    fn final_name(mut self) -> Option<String> {
        let word = self.peek_word();
        let (length, mut name) = match self.0.as_bytes().first()? {
            b'"' => {
                let length = quoted_length(self.0, b'"', false)?;
                (length, self.0[1..length - 1].replace("\"\"", "\""))
            }
            b'0'..=b'9' | b'$' => return None,
            _ => (word.len(), word.to_ascii_lowercase()),
        };
        self.0 = &self.0[length..];
        self.skip_blanks();
        while let Some(rest) = self.0.strip_prefix(';') {
            self.0 = rest;
            self.skip_blanks();
        }
        while name.len() > MAX_NAME_BYTES {
            name.pop();
        }
        name.shrink_to_fit();
        (self.0.is_empty() && !name.is_empty()).then_some(name)
    }
}

/// What the database must do to the savepoint at a depth. It displays as SQL for PostgreSQL and SQLite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Save(usize),
    Release(usize),
    RollBackTo(usize),
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Save(depth) => write!(f, "SAVEPOINT handler_{depth}"),
            Self::Release(depth) => write!(f, "RELEASE SAVEPOINT handler_{depth}"),
            Self::RollBackTo(depth) => write!(f, "ROLLBACK TO SAVEPOINT handler_{depth}"),
        }
    }
}

/// The savepoints of one transaction.
///
/// They are created in the database only by [`establish`](Self::establish), so a savepoint needs no round trip of its
/// own, and does not prevent the suspension of a transaction that has only read.
#[derive(Debug, Clone, Default)]
pub struct Savepoints {
    names: Vec<String>,
    /// How many of them, from the outermost, exist in the database.
    established: usize,
}

impl Savepoints {
    /// Returns what the database must do before the next statement or the commit. An error changes nothing.
    pub fn apply(&mut self, command: Command) -> Result<Option<Operation>, StatementError> {
        let (name, is_release) = match command {
            Command::Save(_) if self.names.len() == MAX_SAVEPOINTS => {
                let text = format!("a transaction can have at most {MAX_SAVEPOINTS} savepoints that are not released");
                return Err(StatementError::failed("54000", text));
            }
            Command::Save(name) => {
                self.names.push(name);
                return Ok(None);
            }
            Command::Release(name) => (name, true),
            Command::RollBackTo(name) => (name, false),
        };
        let Some(depth) = self.names.iter().rposition(|it| *it == name) else {
            return Err(StatementError::failed("3B001", format!("savepoint \"{name}\" does not exist")));
        };
        let is_established = depth < self.established;
        self.names.truncate(if is_release { depth } else { depth + 1 });
        self.established = self.established.min(self.names.len());
        Ok(is_established.then_some(if is_release { Operation::Release(depth) } else { Operation::RollBackTo(depth) }))
    }

    /// The savepoints that the database must create before a statement that may change something.
    pub fn establish(&mut self) -> impl Iterator<Item = Operation> + use<> {
        let first = std::mem::replace(&mut self.established, self.names.len());
        (first..self.established).map(Operation::Save)
    }

    /// The database's transaction has ended without having changed anything. The next one gets the savepoints again.
    pub fn detach(&mut self) {
        self.established = 0;
    }

    pub fn depth(&self) -> usize {
        self.names.len()
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }
}

/// The statements of a transaction, without its savepoint statements and without those that were rolled back.
pub fn without_rolled_back<T>(statements: impl IntoIterator<Item = T>, text: impl Fn(&T) -> &str) -> Vec<T> {
    let mut kept = Vec::new();
    let mut savepoints = Savepoints::default();
    // The length of `kept` at each savepoint.
    let mut lengths = Vec::new();
    for statement in statements {
        let Some(command) = Command::parse(text(&statement)) else {
            kept.push(statement);
            continue;
        };
        let is_rollback = matches!(command, Command::RollBackTo(_));
        if savepoints.apply(command).is_ok() {
            lengths.resize(savepoints.depth(), kept.len());
            if is_rollback && let Some(length) = lengths.last() {
                kept.truncate(*length);
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_postgresql_identifier_rules() {
        for (text, expected) in [
            ("SavePoint Sp_1", Command::Save("sp_1".into())),
            ("/* a /* b */ */ savepoint\"A\"\";\" ; -- c", Command::Save("A\";".into())),
            ("RELEASE a", Command::Release("a".into())),
            ("RELEASE savepoint", Command::Release("savepoint".into())),
            ("ROLLBACK WORK TO SAVEPOINT É", Command::RollBackTo("É".into())),
            (&format!("SAVEPOINT {}", "é".repeat(40)), Command::Save("é".repeat(31))),
        ] {
            assert_eq!(Command::parse(text), Some(expected), "{text}");
        }
    }

    #[test]
    fn other_statements_are_not_commands() {
        let malformed = ["SAVEPOINT", "SAVEPOINT 1", "SAVEPOINT \"\"", "SAVEPOINT \"a", "RELEASE 'a'", "RELEASE a /*"];
        for text in malformed.into_iter().chain(["", "ROLLBACK", "ROLLBACK a", "SAVEPOINT a; COMMIT", "savepoints a"]) {
            assert_eq!(Command::parse(text), None, "{text}");
        }
    }

    #[test]
    fn only_established_savepoints_reach_the_database() {
        let mut savepoints = Savepoints::default();
        savepoints.apply(Command::Save("a".into())).unwrap();
        assert!(savepoints.establish().eq([Operation::Save(0)]));
        savepoints.apply(Command::Save("a".into())).unwrap();
        assert_eq!(savepoints.apply(Command::Release("a".into())), Ok(None));
        assert_eq!(savepoints.apply(Command::RollBackTo("a".into())), Ok(Some(Operation::RollBackTo(0))));
        assert_eq!(savepoints.establish().count(), 0);
        savepoints.detach();
        assert!(savepoints.establish().eq([Operation::Save(0)]));
    }

    #[test]
    fn a_rollback_removes_the_statements_since_its_savepoint() {
        let script =
            "1,SAVEPOINT a,2,SAVEPOINT b,3,RELEASE b,ROLLBACK TO a,4,ROLLBACK TO b,SAVEPOINT a,5,ROLLBACK TO a";
        assert_eq!(without_rolled_back(script.split(','), |text| text), ["1", "4"]);
    }

    #[test]
    fn the_number_of_savepoints_is_limited() {
        let mut savepoints = Savepoints::default();
        while savepoints.apply(Command::Save("a".into())).is_ok() {}
        assert_eq!(savepoints.depth(), MAX_SAVEPOINTS);
    }
}
