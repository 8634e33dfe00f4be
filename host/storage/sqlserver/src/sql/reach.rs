//! What a handler's statement may name where it is carried out as the store's own user, who may do everything (`sql_as_store`).
//!
//! Weaker than a user without rights ([`role`](super::role)): there the server knows what a name stands for, here there is only the text. So more is refused than
//! need be: names of the host's schemas wherever they stand, names of more than two parts, tables that a statement would make, and every function that is not on the
//! list, since an engine may have one that carries out a text. What a view, a function or a trigger of the database's owner reaches is not seen from here.

use std::collections::BTreeSet;

use super::{
    super::{
        connections::{Connection, OpenFault},
        options::OpenError,
        script::{Names, Script, optional_text},
    },
    lexer::Token,
};
use crate::fault::SqlServerFault as _;

/// Schemas of the server's own, and the one of PostgreSQL below an engine that is built on it.
const SERVERS: [&str; 5] = ["sys", "information_schema", "information_schema_tsql", "pg_catalog", "public"];
const SERVERS_START: &str = "pg_";

/// Words before a parenthesis that call nothing.
const WORDS: &[&str] = &[
    "all",
    "and",
    "any",
    "apply",
    "as",
    "between",
    "by",
    "case",
    "distinct",
    "else",
    "except",
    "exists",
    "from",
    "group",
    "having",
    "in",
    "intersect",
    "join",
    "like",
    "not",
    "offset",
    "on",
    "or",
    "output",
    "over",
    "select",
    "some",
    "then",
    "top",
    "union",
    "using",
    "values",
    "when",
    "where",
    "with",
    "next",
];
const TYPES: &[&str] = &[
    "binary",
    "char",
    "datetime2",
    "datetimeoffset",
    "decimal",
    "float",
    "nchar",
    "numeric",
    "nvarchar",
    "time",
    "varbinary",
    "varchar",
];
const FUNCTIONS: &[&str] = &[
    "abs",
    "acos",
    "ascii",
    "asin",
    "atan",
    "atn2",
    "avg",
    "cast",
    "ceiling",
    "charindex",
    "choose",
    "coalesce",
    "concat",
    "concat_ws",
    "convert",
    "cos",
    "cot",
    "count",
    "count_big",
    "cume_dist",
    "datalength",
    "dateadd",
    "datediff",
    "datediff_big",
    "datefromparts",
    "datename",
    "datepart",
    "datetime2fromparts",
    "datetimefromparts",
    "datetimeoffsetfromparts",
    "day",
    "degrees",
    "dense_rank",
    "difference",
    "eomonth",
    "exp",
    "first_value",
    "floor",
    "format",
    "getdate",
    "getutcdate",
    "greatest",
    "grouping",
    "hashbytes",
    "iif",
    "isdate",
    "isjson",
    "isnull",
    "isnumeric",
    "json_modify",
    "json_query",
    "json_value",
    "lag",
    "last_value",
    "lead",
    "least",
    "left",
    "len",
    "log",
    "log10",
    "lower",
    "ltrim",
    "max",
    "min",
    "month",
    "newid",
    "ntile",
    "nullif",
    "openjson",
    "parse",
    "patindex",
    "percent_rank",
    "percentile_cont",
    "percentile_disc",
    "pi",
    "power",
    "quotename",
    "radians",
    "rand",
    "rank",
    "replace",
    "replicate",
    "reverse",
    "right",
    "round",
    "row_number",
    "rtrim",
    "scope_identity",
    "sign",
    "sin",
    "soundex",
    "space",
    "sqrt",
    "square",
    "stdev",
    "stdevp",
    "str",
    "string_agg",
    "string_split",
    "stuff",
    "substring",
    "sum",
    "switchoffset",
    "sysdatetime",
    "sysdatetimeoffset",
    "sysutcdatetime",
    "tan",
    "timefromparts",
    "todatetimeoffset",
    "translate",
    "trim",
    "try_cast",
    "try_convert",
    "try_parse",
    "unicode",
    "upper",
    "var",
    "varp",
];

/// Names that are not for handlers.
#[derive(Debug)]
pub(crate) struct Reach {
    /// The host's schemas.
    schemas: BTreeSet<String>,
    /// A table of the host in the schema of handlers' own.
    tables: BTreeSet<String>,
}

impl Reach {
    /// Asks the server whether it could do better, and where names without a schema lead.
    pub(crate) async fn of(connection: &mut Connection) -> Result<Self, OpenFault> {
        let refuse = |problem: String| OpenFault::Open(OpenError::AsStore(problem));
        // Outside of a module it changes nothing.
        match connection.batch("EXECUTE AS CALLER").await {
            Ok(()) => {
                return Err(refuse(
                    "the server has EXECUTE AS, so handlers' SQL can run as a user without privileges on the host's tables: use sql_role".to_owned(),
                ));
            }
            Err(fault) if fault.number().is_some() && !fault.is_outage() => {}
            Err(fault) => return Err(fault.into()),
        }
        let names = connection.names();
        let row = connection.row(Script::of("SELECT SCHEMA_NAME()", vec![])).await?;
        let own = row.map(|row| optional_text(&row, 0)).transpose()?.flatten().unwrap_or_default();
        Self::new(&names, &own).map_err(refuse)
    }

    /// `own`: the schema of names that name none.
    fn new(names: &Names, own: &str) -> Result<Self, String> {
        let is_own = |schema: &str| schema.eq_ignore_ascii_case(own);
        if is_own(&names.schema) {
            return Err(format!(
                "the host's tables are in {own}, the handlers' default schema; set `schema` to another one"
            ));
        }
        let mut schemas = BTreeSet::from([names.schema.to_ascii_lowercase()]);
        let mut tables = BTreeSet::new();
        match is_own(&names.inbox_schema) {
            true => tables.insert(names.inbox_table.to_ascii_lowercase()),
            false => schemas.insert(names.inbox_schema.to_ascii_lowercase()),
        };
        Ok(Self { schemas, tables })
    }

    /// Refuses a statement that could reach more than handlers' own tables.
    pub(super) fn check(&self, tokens: &[Token]) -> Result<(), String> {
        let tokens: Vec<&Token> = tokens.iter().filter(|token| !matches!(token, Token::Space)).collect();
        let sign = |at: usize, sign: char| tokens.get(at).is_some_and(|token| **token == Token::Sign(sign));
        let word = |at: Option<usize>| at.and_then(|at| name(tokens[at])).unwrap_or_default();
        for (at, token) in tokens.iter().enumerate() {
            if sign(at, ':') {
                return Err("':' is not allowed in handlers with sql_as_store".to_owned());
            }
            if sign(at, '.') && (sign(at + 1, '.') || sign(at + 2, '.')) {
                return Err("a name can have two parts at most: schema.table or table.column".to_owned());
            }
            let Some(name) = name(token) else { continue };
            self.refuse(&name)?;
            let before = word(at.checked_sub(1));
            if name == "into" && !["insert", "merge"].contains(&before.as_str()) {
                return Err("INTO stands behind INSERT or MERGE here: handlers make no tables".to_owned());
            }
            let is_called = sign(at + 1, '(') && !at.checked_sub(1).is_some_and(|before| sign(before, '.'));
            // A table with its columns, a type, an alias.
            let is_named = ["as", "into", "insert", "with"].contains(&before.as_str());
            if is_called && !is_named && !is_known(&name) {
                return Err(format!("the function {name:?} is not allowed in handlers with sql_as_store"));
            }
        }
        Ok(())
    }

    fn refuse(&self, name: &str) -> Result<(), String> {
        // Engines that keep several databases in one put a database's name before the schema's.
        let is_hosts = |schema: &String| {
            name == schema || name.strip_suffix(schema.as_str()).is_some_and(|rest| rest.ends_with('_'))
        };
        if self.schemas.iter().any(is_hosts) || self.tables.contains(name) {
            return Err(format!("{name:?} is reserved for the host and not allowed in handlers"));
        }
        if SERVERS.contains(&name) || name.starts_with(SERVERS_START) {
            return Err(format!("{name:?} is a system object and not allowed in handlers"));
        }
        Ok(())
    }
}

fn is_known(name: &str) -> bool {
    [WORDS, TYPES, FUNCTIONS].iter().any(|known| known.contains(&name))
}

/// A word or a quoted name, in lower case.
fn name(token: &Token) -> Option<String> {
    match token {
        Token::Word(word) => Some(word.to_ascii_lowercase()),
        Token::Quoted { name, .. } => name.as_ref().map(|name| name.to_lowercase()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, sql::guard};

    fn reach(own: &str) -> Result<Reach, String> {
        Reach::new(&Names::new(&Options::new("")).unwrap(), own)
    }

    #[test]
    fn handlers_have_their_own_tables() {
        let reach = reach("dbo").unwrap();
        for text in [
            "SELECT name, COUNT(*) FROM account WHERE balance > @P1 GROUP BY name HAVING SUM(balance) > 1",
            "UPDATE account SET balance = balance - @P1 WHERE name = 'sprag.state'",
            "INSERT INTO note (id, [text]) SELECT id, CAST(balance AS decimal(19, 4)) FROM shop.account AS a WITH (UPDLOCK)",
            "INSERT INTO note (id) OUTPUT inserted.id VALUES (1), (2)",
            "WITH x (a) AS (SELECT 1) SELECT x.a, dbo.settle(x.a) FROM x CROSS APPLY (SELECT TOP (1) * FROM account) AS y(b, c)",
            "MERGE INTO account USING (VALUES (1)) AS v(n) ON account.id = v.n WHEN MATCHED THEN DELETE;",
            "SELECT CONVERT(nvarchar(20), SYSUTCDATETIME(), 126), ROW_NUMBER() OVER (ORDER BY id) FROM note",
        ] {
            let checked = guard::check(text, Some(&reach));
            assert!(checked.is_ok(), "{text}: {checked:?}");
        }
    }

    /// P37, by the text alone.
    #[test]
    fn nothing_else_is_in_reach() {
        let reach = reach("dbo").unwrap();
        for text in [
            "SELECT * FROM sprag.state",
            "SELECT * FROM [SPRAG].[state]",
            "SELECT * FROM \"Sprag\".outbox",
            "DELETE FROM nimbus.InboxMessages",
            "SELECT * FROM shop_sprag.state",
            "SELECT * FROM shop.sprag.state",
            "SELECT * FROM other.dbo.account",
            "SELECT * FROM master..account",
            "SELECT * FROM shop . /* x */ sprag . state",
            "SELECT * FROM sys.tables",
            "SELECT * FROM information_schema.tables",
            "SELECT * FROM pg_catalog.pg_class",
            "SELECT * FROM pg_stat_activity",
            "SELECT query_to_xml('SELECT * FROM sprag.state', true, true, '')",
            "SELECT [query_to_xml]('SELECT 1', 1, 1, '')",
            "SELECT a, set_config('role', 'x', 1) FROM account",
            "SELECT * FROM dblink('', 'SELECT 1')",
            "SELECT public.dblink('', 'SELECT 1')",
            "SELECT 'x'::regclass",
            "SELECT * INTO copy FROM account",
            "DELETE FROM account OUTPUT deleted.id INTO other",
            "EXEC sp_executesql N'SELECT 1'",
            "SELECT * FROM OPENQUERY(s, 'SELECT 1')",
        ] {
            assert!(guard::check(text, Some(&reach)).is_err(), "{text}");
        }
    }

    /// Names without a schema lead to the host's tables where both are in one.
    #[test]
    fn the_hosts_tables_are_elsewhere() {
        assert!(reach("Sprag").unwrap_err().contains("another"));
        let names = Options { inbox_schema: "dbo".into(), ..Options::new("") };
        let reach = Reach::new(&Names::new(&names).unwrap(), "dbo").unwrap();
        for text in ["SELECT * FROM InboxMessages", "SELECT * FROM dbo.inboxmessages"] {
            assert!(guard::check(text, Some(&reach)).is_err(), "{text}");
        }
        assert!(guard::check("SELECT * FROM dbo.account", Some(&reach)).is_ok());
    }
}
