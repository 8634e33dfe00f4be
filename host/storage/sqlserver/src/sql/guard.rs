//! What a handler's statement may be (P37): one that reads or changes rows, in the transaction that is the host's.
//!
//! Who a statement acts as is decided by the server, and cannot be left without the cookie ([`role`](super::role)). What no right keeps a user from is
//! to end the transaction or to change the session's settings, and T-SQL needs no semicolon between two statements. But every statement that could
//! do that begins with a reserved word, and a reserved word is never a name unless it is quoted: so those words are refused wherever they stand.
//!
//! What is sent is what was read here: comments are left out, and what engines might read differently (letters beyond ASCII outside of quotes, a
//! word glued to a number) is refused. So there is no text that ends in one place for this file and in another for the server.

use super::{
    lexer::{Token, tokens},
    reach::Reach,
};

/// How a statement may begin.
const BEGINNINGS: [&str; 6] = ["select", "insert", "update", "delete", "merge", "with"];

/// Words that begin a statement which is not for handlers, or that reach beyond rows. All but the last three are reserved in T-SQL.
const REFUSED: [&str; 63] = [
    "begin",
    "commit",
    "rollback",
    "save",
    "tran",
    "transaction",
    "exec",
    "execute",
    "proc",
    "procedure",
    "use",
    "reconfigure",
    "openrowset",
    "openquery",
    "opendatasource",
    "openxml",
    "bulk",
    "backup",
    "restore",
    "dump",
    "load",
    "shutdown",
    "kill",
    "waitfor",
    "grant",
    "revoke",
    "deny",
    "revert",
    "setuser",
    "declare",
    "cursor",
    "open",
    "close",
    "deallocate",
    "if",
    "while",
    "goto",
    "return",
    "break",
    "continue",
    "print",
    "raiserror",
    "create",
    "alter",
    "drop",
    "truncate",
    "function",
    "trigger",
    "view",
    "schema",
    "database",
    "dbcc",
    "checkpoint",
    "statistics",
    "lineno",
    "readtext",
    "writetext",
    "updatetext",
    "textsize",
    "authorization",
    "throw",
    "go",
    "impersonate",
];

/// Names of procedures that act beyond the database or carry out text.
const PROCEDURES: [&str; 2] = ["sp_", "xp_"];

/// A statement as it was read: what is sent, with the places of its values.
#[derive(Debug, PartialEq)]
pub(crate) struct Checked {
    pub(crate) pieces: Vec<Piece>,
    /// The highest place.
    pub(crate) places: usize,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Piece {
    Text(String),
    /// Counted from 1.
    Place(usize),
}

/// The statement as it is to be sent, or why it is not. `reach`: what it may name, where no right of the server's decides that.
pub(crate) fn check(text: &str, reach: Option<&Reach>) -> Result<Checked, String> {
    let tokens = tokens(text)?;
    one_statement(&tokens)?;
    reach.map_or(Ok(()), |reach| reach.check(&tokens))?;
    Ok(checked(&tokens))
}

/// The server reports writes only to administrators. T-SQL's functions cannot write and procedures are refused, so
/// every write has one of these reserved words.
pub(crate) fn is_write(text: &str) -> bool {
    const WRITES: [&str; 5] = ["insert", "update", "delete", "merge", "into"];
    let to_word = |token| if let Token::Word(word) = token { Some(word.to_ascii_lowercase()) } else { None };
    let words = Vec::from_iter(tokens(text).into_iter().flatten().filter_map(to_word));
    // `MERGE JOIN` and `MERGE UNION` are hints.
    let is_hint = |next: &String| next == "join" || next == "union";
    words.iter().enumerate().any(|(at, word)| {
        WRITES.contains(&word.as_str()) && !(word == "merge" && words.get(at + 1).is_some_and(is_hint))
    })
}

/// Places are written `@P1`, or `$1` as on the other databases; in a text with the first kind the other is an amount of money.
fn checked(tokens: &[Token]) -> Checked {
    let ours = tokens.iter().any(|token| matches!(token, Token::Place { dollar: false, .. }));
    let (mut pieces, mut places, mut open) = (Vec::new(), 0, String::new());
    for token in tokens {
        match token {
            Token::Place { number, dollar } if !(ours && *dollar) => {
                places = places.max(*number);
                pieces.push(Piece::Text(std::mem::take(&mut open)));
                pieces.push(Piece::Place(*number));
            }
            Token::Place { number, .. } => open.push_str(&format!("${number}")),
            Token::Space => open.push(' '),
            Token::Word(text) | Token::Other(text) | Token::Quoted { written: text, .. } => open.push_str(text),
            Token::Sign(';') => {}
            Token::Sign(sign) => open.push(*sign),
        }
    }
    pieces.push(Piece::Text(open));
    Checked { pieces, places }
}

/// Whether this is one statement and none of those that are refused.
fn one_statement(tokens: &[Token]) -> Result<(), String> {
    let mut reading = Reading::default();
    for token in tokens.iter().filter(|token| !matches!(token, Token::Space)) {
        if reading.ended && *token != Token::Sign(';') {
            return Err("one statement at a time".to_owned());
        }
        match token {
            Token::Word(word) => reading.word(&word.to_ascii_lowercase())?,
            Token::Quoted { name: Some(name), .. } => {
                refuse_name(&name.to_ascii_lowercase())?;
                reading.pass("a name")?;
            }
            Token::Sign('(') => {
                reading.pass("(")?;
                reading.depth += 1;
            }
            Token::Sign(')') => {
                reading.pass(")")?;
                reading.depth -= 1;
                if reading.depth < 0 {
                    return Err("unmatched closing parenthesis".to_owned());
                }
            }
            Token::Sign(';') => reading.ended = true,
            _ => reading.pass("a value")?,
        }
    }
    match reading {
        Reading { first: false, .. } => Err("the statement is empty".to_owned()),
        Reading { depth: 0, main: Some(_), .. } => Ok(()),
        Reading { depth: 0, .. } => Err("the statement is incomplete".to_owned()),
        _ => Err("a parenthesis is not closed".to_owned()),
    }
}

/// What was read of a statement so far.
#[derive(Default)]
struct Reading {
    first: bool,
    ended: bool,
    depth: i32,
    /// The word that says what it does; the one behind a `WITH`.
    main: Option<String>,
    before: String,
    before_that: String,
    /// Its own `SET`, `VALUES` or `SELECT` behind an `INSERT` has come.
    has_set: bool,
    has_source: bool,
}

impl Reading {
    fn pass(&mut self, what: &str) -> Result<(), String> {
        if !self.first {
            return Err(begins_with(what));
        }
        self.before_that = std::mem::replace(&mut self.before, what.to_owned());
        Ok(())
    }

    fn word(&mut self, word: &str) -> Result<(), String> {
        if !self.first {
            if !BEGINNINGS.contains(&word) {
                return Err(begins_with(word));
            }
            self.first = true;
        }
        if REFUSED.contains(&word) {
            return Err(format!("{:?} is not allowed in handlers", word.to_uppercase()));
        }
        refuse_name(word)?;
        if self.depth == 0 {
            self.outermost(word)?;
        }
        self.pass(word)
    }

    /// A word that may begin the next statement, where no parenthesis is open: only where it is a part of this one.
    fn outermost(&mut self, word: &str) -> Result<(), String> {
        let main = self.main.as_deref();
        let is_part = match (word, main) {
            ("select" | "insert" | "update" | "delete" | "merge", None) => {
                self.main = Some(word.to_owned());
                return Ok(());
            }
            ("set", None) => false,
            ("select", Some("insert")) if !self.has_source => {
                self.has_source = true;
                true
            }
            ("select", _) => {
                let after_all = self.before == "all" && self.before_that == "union";
                after_all || ["union", "except", "intersect"].contains(&self.before.as_str())
            }
            ("insert" | "update" | "delete", Some("merge")) => self.before == "then",
            ("insert" | "update" | "delete" | "merge", _) => false,
            ("set", Some("merge")) => self.before == "update",
            ("set", Some("update")) => !std::mem::replace(&mut self.has_set, true),
            ("set", _) => false,
            ("values", _) => {
                self.has_source = true;
                true
            }
            _ => true,
        };
        if is_part { Ok(()) } else { Err(format!("one statement at a time: {:?} begins another", word.to_uppercase())) }
    }
}

fn begins_with(what: &str) -> String {
    let (last, others) = BEGINNINGS.split_last().expect("there are some");
    format!(
        "a handler's statement must begin with {} or {}; this one begins with {what:?}",
        others.join(", ").to_uppercase(),
        last.to_uppercase()
    )
}

/// Names in lower case that are refused also in quotes.
fn refuse_name(name: &str) -> Result<(), String> {
    if name.starts_with('#') {
        return Err("temporary tables are not allowed in handlers: they would outlive the transaction".to_owned());
    }
    if PROCEDURES.iter().any(|start| name.starts_with(start)) {
        return Err(format!("{name:?} is not allowed in handlers: its effect would go beyond their transaction"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<Checked, String> {
        super::check(text, None)
    }

    fn sent(text: &str) -> String {
        let checked = check(text).unwrap_or_else(|problem| panic!("{text}: {problem}"));
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) => text.clone(),
            Piece::Place(number) => format!("<{number}>"),
        };
        checked.pieces.iter().map(piece).collect()
    }

    #[test]
    fn hints_strings_and_quoted_names_are_no_writes() {
        assert!(is_write("WITH old AS (SELECT a FROM t) Delete FROM old"));
        assert!(!is_write("SELECT [update], 'insert into' FROM t WITH (UPDLOCK) INNER MERGE JOIN u ON a = b"));
    }

    #[test]
    fn what_reads_or_changes_rows_may_pass() {
        for text in [
            "SELECT 1",
            "select [commit], \"set\" FROM t WHERE a = 'it''s; COMMIT' AND b = N'x'",
            "SELECT a FROM t UNION ALL SELECT b FROM u EXCEPT SELECT c FROM v ORDER BY a OFFSET 1 ROWS FETCH NEXT 2 ROWS ONLY",
            "INSERT INTO t (a) SELECT b FROM u UNION SELECT 1",
            "INSERT INTO t (a) OUTPUT inserted.a VALUES (1), (2);",
            "UPDATE t SET a = CASE WHEN a > 1e5 THEN 0x1F ELSE .5 END FROM t WITH (UPDLOCK) WHERE b IN (SELECT b FROM u);;",
            "DELETE FROM t WHERE a = ANY (SELECT a FROM u)",
            "WITH x AS (SELECT a FROM t), y AS (SELECT 2 AS a) UPDATE t SET a = 1 WHERE a IN (SELECT a FROM x)",
            "MERGE INTO t USING u ON t.a = u.a WHEN MATCHED THEN UPDATE SET b = 1 WHEN NOT MATCHED THEN INSERT (a) VALUES (u.a) \
             WHEN NOT MATCHED BY SOURCE THEN DELETE OUTPUT $action;",
            "SELECT COALESCE(a, @@ROWCOUNT), dbo.settle(a) FROM t AS selected",
        ] {
            assert!(check(text).is_ok(), "{text}: {:?}", check(text));
        }
    }

    #[test]
    fn places_are_found_and_comments_left_out() {
        assert_eq!(
            sent("SELECT @P1 + @p2, '@P3' -- @P4\n/* @P5 /* ' */ */ , [@P6];"),
            "SELECT <1> + <2>, '@P3'     , [@P6]"
        );
        assert_eq!(sent("SELECT $1, $12"), "SELECT <1>, <12>");
        assert_eq!(sent("SELECT @P1, $12"), "SELECT <1>, $12");
        assert_eq!(check("SELECT $2").unwrap().places, 2);
        // What stands behind a comment is sent as it was read, whichever end of the line the server knows.
        assert_eq!(sent("SELECT 1 -- x\r, '\nCOMMIT -- '"), "SELECT 1   , '\nCOMMIT -- '");
    }

    /// P37: the ways out of the transaction, the session and the user.
    #[test]
    fn the_ways_out_are_refused() {
        for text in [
            "",
            "-- nothing",
            ";",
            "COMMIT",
            "/* x */ ROLLBACK",
            "BEGIN TRAN",
            "SAVE TRAN s",
            "SELECT 1 COMMIT",
            "SELECT 1COMMIT",
            "SELECT 1.COMMIT",
            "SELECT 0xCOMMIT",
            "SELECT 'x'COMMIT",
            "SELECT [a]COMMIT",
            "SELECT 1 -- x\rCOMMIT",
            "SELECT 1 /* /* */ */ COMMIT",
            "SELECT a FROM t IF @@TRANCOUNT > 0 COMMIT TRANSACTION",
            "EXEC sp_executesql N'COMMIT'",
            "sp_executesql N'COMMIT'",
            "xp_cmdshell 'dir'",
            "[sp_executesql] N'COMMIT'",
            "SELECT 1 EXECUTE ('COMMIT')",
            "INSERT INTO t EXEC ('COMMIT')",
            "REVERT",
            "SELECT 1 REVERT",
            "EXECUTE AS USER = 'dbo'",
            "SETUSER",
            "USE master",
            "SELECT 1 USE master",
            "SET XACT_ABORT ON",
            "SELECT 1 SET LOCK_TIMEOUT -1",
            "UPDATE t SET a = 1 SET LOCK_TIMEOUT -1",
            "UPDATE STATISTICS t SET XACT_ABORT ON",
            "DELETE FROM t SET ROWCOUNT 1",
            "WITH x AS (SELECT 1 AS a) SELECT a FROM x SET ROWCOUNT 1",
            "SELECT * FROM OPENROWSET(BULK 'f', SINGLE_BLOB) AS x",
            "SELECT * FROM OPENQUERY(s, 'SELECT 1')",
            "SELECT * FROM OPENDATASOURCE('a', 'b').c.d.e",
            "SELECT 1 WAITFOR DELAY '1:00'",
            "SELECT 1 SHUTDOWN",
            "SELECT 1 KILL 52",
            "GRANT CONTROL TO x",
            "SELECT 1 RECONFIGURE",
            "BACKUP DATABASE d TO DISK = 'f'",
            "CREATE TABLE t (a int)",
            "SELECT * INTO #t FROM u",
            "SELECT * INTO [##t] FROM u",
            "DECLARE @a int",
            "SELECT {fn user()}",
            "SELECT \u{ff23}OMMIT",
            "SELECT 1\u{a0}COMMIT",
            "SELECT 'no end",
            "SELECT [no end]]",
            "SELECT /* no end /* */",
            "SELECT (1",
            "SELECT 1)",
            "WITH x AS (SELECT 1 AS a)",
            "(SELECT 1)",
        ] {
            assert!(check(text).is_err(), "{text}: {:?}", check(text));
        }
    }

    #[test]
    fn one_statement_at_a_time() {
        for text in [
            "SELECT 1; DELETE FROM t",
            "SELECT 1 DELETE FROM t",
            "SELECT 1 SELECT 2",
            "SELECT 1 ALL SELECT 2",
            "INSERT INTO t VALUES (1) SELECT 2",
            "INSERT INTO t SELECT 1 SELECT 2",
            "DELETE FROM t UPDATE t SET a = 1",
            "UPDATE t SET a = 1 INSERT INTO t VALUES (1)",
            "MERGE INTO t USING u ON a = b WHEN MATCHED THEN DELETE; SELECT 1",
            "MERGE INTO t USING u ON a = b WHEN MATCHED THEN DELETE UPDATE t SET a = 1",
        ] {
            assert!(check(text).is_err(), "{text}");
        }
    }
}
