//! Splits a migration into tokens and statements, just far enough to tell code from comments and literals.

use sprag_core::sql_text::{comment_length, quoted_length};

use crate::Dialect;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenKind {
    Word,
    QuotedName,
    Literal,
    Symbol,
    Comment,
    /// A backslash and the rest of its line.
    PsqlCommand,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SqlToken<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
    /// The byte offset in the file.
    pub start: usize,
    pub line: usize,
    pub starts_line: bool,
}

impl SqlToken<'_> {
    pub(crate) fn end(&self) -> usize {
        self.start + self.text.len()
    }

    /// Compares a word or symbol, ignoring case.
    pub(crate) fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    pub(crate) fn is_any(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(text))
    }

    pub(crate) fn is_code(&self) -> bool {
        !matches!(self.kind, TokenKind::Comment | TokenKind::PsqlCommand)
    }
}

/// An unterminated literal or comment extends to the end; the database reports it. With `hash_comments`, a line that
/// starts with `#` is a comment.
pub(crate) fn tokenize(sql: &str, dialect: Dialect, hash_comments: bool) -> Vec<SqlToken<'_>> {
    let is_postgres = dialect == Dialect::Postgres;
    let is_word =
        |c: char| c.is_alphanumeric() || "_$".contains(c) || dialect == Dialect::SqlServer && "@#".contains(c);
    let mut tokens = Vec::new();
    let mut start = 0;
    let mut line = 1;
    let mut starts_line = true;
    while let Some(first) = sql[start..].chars().next() {
        let rest = &sql[start..];
        if first.is_whitespace() {
            starts_line |= first == '\n';
            line += usize::from(first == '\n');
            start += first.len_utf8();
            continue;
        }
        let line_length = || rest.find('\n').unwrap_or(rest.len());
        let quoted = |closing| quoted_length(rest, closing, false).unwrap_or(rest.len());
        let comment = || comment_length(rest, dialect != Dialect::Sqlite).unwrap_or(rest.len());
        let dollar_quote = if is_postgres && first == '$' { dollar_quoted_length(rest) } else { None };
        let (kind, length) = match (first, dollar_quote) {
            (_, Some(length)) => (TokenKind::Literal, length),
            ('-', _) if rest.starts_with("--") => (TokenKind::Comment, line_length()),
            ('#', _) if hash_comments && starts_line => (TokenKind::Comment, line_length()),
            ('/', _) if rest.starts_with("/*") => (TokenKind::Comment, comment()),
            ('\\', _) if is_postgres => (TokenKind::PsqlCommand, line_length()),
            ('\'', _) => (TokenKind::Literal, quoted(b'\'')),
            ('e' | 'E', _) if is_postgres && rest[1..].starts_with('\'') => {
                (TokenKind::Literal, quoted_length(&rest[1..], b'\'', true).map_or(rest.len(), |length| 1 + length))
            }
            ('"', _) => (TokenKind::QuotedName, quoted(b'"')),
            ('[', _) if !is_postgres => (TokenKind::QuotedName, quoted(b']')),
            ('`', _) if dialect == Dialect::Sqlite => (TokenKind::QuotedName, quoted(b'`')),
            _ if is_word(first) => (TokenKind::Word, rest.find(|c| !is_word(c)).unwrap_or(rest.len())),
            _ => (TokenKind::Symbol, first.len_utf8()),
        };
        let text = &rest[..length];
        tokens.push(SqlToken { kind, text, start, line, starts_line });
        line += text.matches('\n').count();
        start += length;
        starts_line = false;
    }
    tokens
}

fn dollar_quoted_length(text: &str) -> Option<usize> {
    let tag_end = 1 + text[1..].find(|c: char| !c.is_alphanumeric() && c != '_')?;
    if !text[tag_end..].starts_with('$') || text[1..].starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let (tag, body) = text.split_at(tag_end + 1);
    Some(body.find(tag).map_or(text.len(), |length| length + 2 * tag.len()))
}

/// Splits code tokens at semicolons, or on SQL Server at `GO` lines. No part is empty or includes its separator.
pub(crate) fn statements<'t, 'a>(code: &'t [SqlToken<'a>], dialect: Dialect) -> Vec<&'t [SqlToken<'a>]> {
    let mut statements = Vec::new();
    let mut start = 0;
    // Rules have semicolons in parentheses; SQL function bodies and SQLite's triggers have them in blocks.
    let mut parentheses = 0_usize;
    let mut blocks = 0_usize;
    for (index, token) in code.iter().enumerate() {
        let next = code.get(index + 1);
        let opens_body = || match dialect {
            Dialect::Postgres => next.is_some_and(|next| next.is("atomic")),
            _ => code[start..index].iter().take(3).any(|earlier| earlier.is("trigger")),
        };
        if token.is("(") {
            parentheses += 1;
        } else if token.is(")") {
            parentheses = parentheses.saturating_sub(1);
        } else if token.is("begin") && opens_body() || token.is("case") && blocks > 0 {
            blocks += 1;
        } else if token.is("end") {
            blocks = blocks.saturating_sub(1);
        }
        let is_separator = match dialect {
            Dialect::SqlServer => token.is("go") && token.starts_line && next.is_none_or(|next| next.line > token.line),
            _ => token.is(";") && parentheses == 0 && blocks == 0,
        };
        if is_separator {
            statements.push(&code[start..index]);
            start = index + 1;
        }
    }
    statements.push(&code[start..]);
    statements.retain(|statement| !statement.is_empty());
    statements
}

/// Whether a SQL Server batch defines a routine, whose body is the rest of the batch.
pub(crate) fn is_routine(batch: &[SqlToken<'_>]) -> bool {
    let kind = batch.iter().find(|token| !token.is_any(&["create", "or", "alter"]));
    kind.is_some_and(|kind| kind.is_any(&["proc", "procedure", "trigger", "function"]))
}
