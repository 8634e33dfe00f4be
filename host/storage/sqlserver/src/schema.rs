//! The tables: how they are made, brought forward and checked.
//!
//! The first row of `schema_version` has the schema's version, and the third has it too once the stored data has been
//! converted. A host opens no other tables: older ones need `sprag upgrade`, and newer ones a newer binary. Missing steps
//! are taken in one transaction. If several hosts start at once, the later ones find a name taken, and then the tables.
//!
//! The check looks at columns, types and keys: names of keys and constraints are the catalogue's own business. Names are compared without case, because some
//! engines give them back in another one, and keys are looked for in two places, because some engines number the columns of an index differently in each view.

use std::collections::{BTreeMap, BTreeSet};

use sprag_sql::{
    SchemaSteps,
    common::schema::{Table, tables_of},
};

use crate::{
    connections::{Connection, OpenFault},
    fault::{DUPLICATE_OBJECT, Fault, SqlServerFault as _},
    options::{OpenError, Options},
    script::{Names, Script, Value, binary, number, optional_number, optional_text, text},
};

/// The version that this binary writes.
pub const VERSION: i32 = 7;

/// Releases up to 0.6.0 open newer tables unless the second row of `schema_version` exceeds their own version.
const READABLE_FROM: i32 = VERSION;

/// What takes the tables from version `n` to `n + 1`, in order.
const STEPS: [&str; VERSION as usize] = [
    include_str!("schema_v1.sql"),
    include_str!("schema_v2.sql"),
    include_str!("schema_v3.sql"),
    include_str!("schema_v4.sql"),
    include_str!("schema_v5.sql"),
    include_str!("schema_v6.sql"),
    include_str!("schema_v7.sql"),
];

/// How often a host begins again that found others making the same tables.
const TRIES: u32 = 10;

/// The first slots of `gate` are for claims of the outbox and for acceptance of actions; from [`STATE_SLOT`] on they are for state.
pub(crate) const CLAIM_SLOT: i64 = 1;
pub(crate) const ACCEPT_SLOT: i64 = 2;
pub(crate) const STATE_SLOT: i64 = 16;
pub(crate) const STATE_SLOTS: i64 = 128;

const VERSION_TABLE: &str = "CREATE TABLE #schema_version (one bigint NOT NULL PRIMARY KEY, version bigint NOT NULL)";

/// As NimBus makes it (`reference/nimbus-barewire.md` 1.15), so that both may use one.
const INBOX: [&str; 2] = [
    concat!(
        "CREATE TABLE #inbox (IdentityHash binary(32) NOT NULL, EndpointId nvarchar(260) ",
        binary!(),
        " NOT NULL, MessageId nvarchar(512) ",
        binary!(),
        " NOT NULL, CreatedAtUtc datetime2 NOT NULL CONSTRAINT [DF_{table}_CreatedAtUtc] DEFAULT SYSUTCDATETIME(), \
         CONSTRAINT [PK_{table}] PRIMARY KEY NONCLUSTERED (IdentityHash))"
    ),
    "CREATE CLUSTERED INDEX [IX_{table}_CreatedAtUtc] ON #inbox (CreatedAtUtc)",
];

const MAX: i64 = -1;
/// No length above this one can be declared: where the catalogue names one, it means any length.
const LONGEST: i64 = 8_000;

/// The check ignores other tables and columns.
fn expected() -> Vec<Table> {
    let version = vec![("one", "bigint"), ("version", "bigint")];
    let inbox = vec![
        ("IdentityHash", "binary(32)"),
        ("EndpointId", "nvarchar(260)"),
        ("MessageId", "nvarchar(512)"),
        ("CreatedAtUtc", "datetime2"),
    ];
    [vec![("schema_version", version), ("inbox", inbox)], tables_of(STEPS)].concat()
}

/// Whether a column has this type. One of variable length may be longer.
fn has_type(found: &Column, kind: &str) -> bool {
    let Some((name, length)) = kind.trim_end_matches(')').split_once('(') else { return found.kind == kind };
    let length = length.parse().unwrap_or(MAX);
    let is_longer = found.length < 0 || (length >= 0 && found.length > length);
    found.kind == name && (found.length == length || (name != "binary" && is_longer))
}

/// The statements that take the tables from a version to [`VERSION`], for an administrator who runs them beforehand with `sqlcmd -b`. Version 0 is an empty
/// database. Schemas and the inbox's table have the names that the options give them.
pub fn schema_sql(options: &Options, from: i32) -> Result<String, OpenError> {
    let names = Names::new(options)?;
    if !(0..=VERSION).contains(&from) {
        return Err(OpenError::Newer { found: from, known: VERSION });
    }
    let first: Vec<String> = match from {
        0 => schemas(&names).map(create).chain(inbox(&names)).collect(),
        _ => Vec::new(),
    };
    Ok(script(&[first, missing(&names, from)].concat()))
}

/// The statements that are missing. The inbox may be there without the rest: NimBus has made it.
pub(crate) async fn steps(connection: &mut Connection) -> Result<SchemaSteps, OpenFault> {
    let names = connection.names();
    let found = version(connection, &names).await?;
    let mut batches = Vec::new();
    for schema in schemas(&names) {
        if !has_schema(connection, schema).await? {
            batches.push(create(schema));
        }
    }
    if !has_table(connection, &names.inbox_schema, &names.inbox_table).await? {
        batches.extend(inbox(&names));
    }
    batches.extend(missing(&names, found));
    Ok(SchemaSteps { found, sql: script(&batches) })
}

/// All or nothing, for a client that stops at the first error.
fn script(batches: &[String]) -> String {
    if batches.is_empty() {
        return String::new();
    }
    format!("SET XACT_ABORT ON;\nBEGIN TRANSACTION;\nGO\n{};\nGO\nCOMMIT;\nGO\n", batches.join(";\nGO\n"))
}

fn create(schema: &str) -> String {
    format!("CREATE SCHEMA [{schema}]")
}

/// What takes the tables from a version to [`VERSION`], each a batch of its own.
fn missing(names: &Names, found: i32) -> Vec<String> {
    let steps = usize::try_from(found).ok().and_then(|done| STEPS.get(done..)).unwrap_or_default();
    if steps.is_empty() {
        return Vec::new();
    }
    let steps = steps.iter().flat_map(|step| statements(step)).map(|text| names.fill(text));
    let (before, after) = match found {
        0 => (Some(names.fill(VERSION_TABLE)), gates()),
        _ => (None, "DELETE FROM #schema_version".to_owned()),
    };
    // A new database has no data to convert.
    let mark = (found == 0).then(|| names.fill(&completion_mark()));
    before.into_iter().chain(steps).chain([names.fill(&after), names.fill(&note())]).chain(mark).collect()
}

/// The statements that remove the tables and their schemas, if they exist.
pub fn removal_sql(options: &Options) -> Result<Vec<String>, OpenError> {
    let names = Names::new(options)?;
    let tables = tables(&names).map(|table| drop_sql(&table));
    let schemas = schemas(&names).map(|schema| format!("IF SCHEMA_ID('{schema}') IS NOT NULL DROP SCHEMA [{schema}]"));
    Ok(tables.chain(schemas).collect())
}

/// Removes a table, if it is there. `DROP TABLE IF EXISTS` is not known everywhere.
pub fn drop_sql(table: &str) -> String {
    format!("IF OBJECT_ID('{table}') IS NOT NULL DROP TABLE {table}")
}

/// The schemas that tables are in, each once.
fn schemas(names: &Names) -> impl Iterator<Item = &str> {
    let same = names.schema.eq_ignore_ascii_case(&names.inbox_schema);
    [Some(names.schema.as_str()), Some(names.inbox_schema.as_str()).filter(|_| !same)].into_iter().flatten()
}

fn inbox(names: &Names) -> impl Iterator<Item = String> {
    INBOX.iter().map(|text| names.fill(&text.replace("{table}", &names.inbox_table)))
}

/// The statements of a step.
fn statements(step: &str) -> impl Iterator<Item = &str> {
    step.split(";\n")
        .map(|text| {
            // Comments stand before a statement.
            let mut rest = text.trim();
            while rest.starts_with("--") {
                rest = rest.split_once('\n').map_or("", |(_, rest)| rest).trim_start();
            }
            rest
        })
        .filter(|text| !text.is_empty())
}

/// The rows to stand in line at.
fn gates() -> String {
    let slots: Vec<i64> = [CLAIM_SLOT, ACCEPT_SLOT].into_iter().chain(STATE_SLOT..STATE_SLOT + STATE_SLOTS).collect();
    let rows: Vec<String> = slots.iter().map(|slot| format!("({slot}, 0)")).collect();
    format!("INSERT INTO #gate (slot, passed) VALUES {}", rows.join(", "))
}

fn note() -> String {
    format!("INSERT INTO #schema_version (one, version) VALUES (1, {VERSION}), (2, {READABLE_FROM})")
}

/// The statement that lets hosts use the tables.
fn completion_mark() -> String {
    format!("INSERT INTO #schema_version (one, version) VALUES (3, {VERSION})")
}

pub(crate) async fn mark_complete(connection: &mut Connection) -> Result<(), OpenFault> {
    if outdated_version(connection).await?.is_some() {
        let mark = connection.names().fill(&completion_mark());
        connection.batch(&mark).await?;
    }
    Ok(())
}

/// The schema's version, if hosts refuse the tables until they are upgraded.
pub(crate) async fn outdated_version(connection: &mut Connection) -> Result<Option<i32>, OpenFault> {
    let names = connection.names();
    Ok(match version(connection, &names).await? {
        0 => None,
        VERSION if noted(connection, "SELECT version FROM #schema_version WHERE one = 3").await?.is_some() => None,
        found => Some(found),
    })
}

/// Creates or migrates the tables if `auto_create`, and says what is wrong with them.
pub(crate) async fn prepare(connection: &mut Connection, auto_create: bool) -> Result<(), OpenFault> {
    let names = connection.names();
    if auto_create {
        make(connection, &names).await?;
    }
    // A version that is not there is shown by what is missing.
    match problems(connection, &names).await? {
        problems if problems.is_empty() => Ok(check_correlation_index(connection, &names).await?),
        problems => Err(OpenError::Schema(problems).into()),
    }
}

/// The migration does not index a large table; see `schema_v6.sql`.
async fn check_correlation_index(connection: &mut Connection, names: &Names) -> Result<(), Fault> {
    // Babelfish appends the table's name and a hash to the name of an index.
    let find = "SELECT 1 FROM sys.indexes AS i INNER JOIN sys.tables AS t ON t.object_id = i.object_id \
         INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id \
         WHERE LOWER(s.name) = LOWER(?) AND CHARINDEX('event_correlation', LOWER(i.name)) = 1";
    if connection.row(Script::of(find, vec![names.schema.as_str().into()])).await?.is_none() {
        let create = names.fill("CREATE INDEX event_correlation ON #event (correlation_key, outcome, noted_at)");
        tracing::warn!("correlation ids are not indexed; run this, with ONLINE = ON if the edition has it: {create}");
    }
    Ok(())
}

const TABLE_IS_THERE: &str = "SELECT 1 FROM sys.tables AS t INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id \
     WHERE LOWER(s.name) = LOWER(?) AND LOWER(t.name) = LOWER(?)";
const SCHEMA_IS_THERE: &str = "SELECT 1 FROM sys.schemas AS s WHERE LOWER(s.name) = LOWER(?)";

/// 0: there are no tables yet. Fails for a newer version than this binary's.
pub(crate) async fn version(connection: &mut Connection, names: &Names) -> Result<i32, OpenFault> {
    if !has_table(connection, &names.schema, "schema_version").await? {
        return Ok(0);
    }
    let found = noted(connection, "SELECT version FROM #schema_version WHERE one = 1").await?.unwrap_or(0);
    if found > VERSION {
        return Err(OpenError::Newer { found, known: VERSION }.into());
    }
    Ok(found)
}

async fn noted(connection: &mut Connection, sql: &'static str) -> Result<Option<i32>, Fault> {
    let Some(row) = connection.row(Script::of(sql, vec![])).await? else { return Ok(None) };
    let found = i32::try_from(number(&row, 0)?);
    found.map(Some).map_err(|_| Fault::Unreadable("the schema version is invalid".to_owned()))
}

pub(crate) async fn has_table(connection: &mut Connection, schema: &str, table: &str) -> Result<bool, Fault> {
    Ok(connection.row(Script::of(TABLE_IS_THERE, vec![schema.into(), table.into()])).await?.is_some())
}

/// Makes what is missing, again where others were making it as well.
async fn make(connection: &mut Connection, names: &Names) -> Result<(), OpenFault> {
    let mut tries = 1;
    loop {
        let taken = match in_transaction(connection, names).await {
            Err(OpenFault::Fault(fault)) if is_taken(&fault) => fault,
            other => return other,
        };
        connection.roll_back().await?;
        // Whoever made it has committed by now, or this is not ours.
        if tries == TRIES {
            let problem = format!(
                "a table of the schema {} exists, but schema_version has no version row: use another schema or remove it (error {})",
                names.schema,
                taken.number().unwrap_or_default()
            );
            return Err(OpenError::Schema(vec![problem]).into());
        }
        tries += 1;
    }
}

fn is_taken(fault: &Fault) -> bool {
    fault.may_be_repeated() || fault.number().is_some_and(|number| DUPLICATE_OBJECT.contains(&number))
}

async fn has_schema(connection: &mut Connection, schema: &str) -> Result<bool, Fault> {
    Ok(connection.row(Script::of(SCHEMA_IS_THERE, vec![schema.into()])).await?.is_some())
}

async fn in_transaction(connection: &mut Connection, names: &Names) -> Result<(), OpenFault> {
    for schema in schemas(names) {
        if has_schema(connection, schema).await? {
            continue;
        }
        if let Err(fault) = connection.batch(&create(schema)).await {
            // Another host may have made it meanwhile, which engines tell by different numbers.
            let is_there = fault.number().is_some() && has_schema(connection, schema).await?;
            if !is_there {
                return Err(fault.into());
            }
        }
    }
    connection.begin().await?;
    if !has_table(connection, &names.inbox_schema, &names.inbox_table).await? {
        for text in inbox(names) {
            connection.batch(&text).await?;
        }
    }
    let mut found = version(connection, names).await?;
    if (1..VERSION).contains(&found) {
        lock_version(connection, names).await?;
        found = version(connection, names).await?;
    }
    // Nothing is missing any more when another host was faster.
    let mut batches = missing(names, found);
    if found == 0 && has_table(connection, &names.schema, "schema_version").await? {
        batches.remove(0);
    }
    for batch in batches {
        connection.long_batch(&batch).await?;
    }
    connection.end(Ok(())).await?;
    Ok(())
}

/// Waits for another host's migration, and excludes other migrations until the transaction ends.
async fn lock_version(connection: &mut Connection, names: &Names) -> Result<(), Fault> {
    connection.set_lock_timeout(Some(sprag_sql::MIGRATION_TIMEOUT)).await?;
    connection.long_batch(&names.fill("UPDATE #schema_version SET version = version WHERE one = 1")).await?;
    connection.set_lock_timeout(None).await
}

#[derive(Debug)]
struct Column {
    kind: String,
    /// In bytes for bytes, in characters for texts; -1 is any length.
    length: i64,
    collation: Option<String>,
}

const COLUMNS: &str = "SELECT c.COLUMN_NAME, c.DATA_TYPE, c.CHARACTER_MAXIMUM_LENGTH, c.COLLATION_NAME FROM INFORMATION_SCHEMA.COLUMNS AS c \
     WHERE LOWER(c.TABLE_SCHEMA) = LOWER(?) AND LOWER(c.TABLE_NAME) = LOWER(?)";
/// Keys that are constraints.
const CONSTRAINTS: &str = "SELECT u.CONSTRAINT_NAME, u.COLUMN_NAME FROM INFORMATION_SCHEMA.TABLE_CONSTRAINTS AS t \
     INNER JOIN INFORMATION_SCHEMA.CONSTRAINT_COLUMN_USAGE AS u ON u.CONSTRAINT_SCHEMA = t.CONSTRAINT_SCHEMA \
     AND u.TABLE_NAME = t.TABLE_NAME AND u.CONSTRAINT_NAME = t.CONSTRAINT_NAME \
     WHERE LOWER(t.TABLE_SCHEMA) = LOWER(?) AND LOWER(t.TABLE_NAME) = LOWER(?) AND t.CONSTRAINT_TYPE IN ('PRIMARY KEY', 'UNIQUE')";
/// Unique indexes, of constraints and by themselves.
const INDEXES: &str = "SELECT i.name, c.name FROM sys.indexes AS i INNER JOIN sys.tables AS t ON t.object_id = i.object_id \
     INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id \
     INNER JOIN sys.index_columns AS k ON k.object_id = i.object_id AND k.index_id = i.index_id \
     INNER JOIN sys.columns AS c ON c.object_id = k.object_id AND c.column_id = k.column_id \
     WHERE LOWER(s.name) = LOWER(?) AND LOWER(t.name) = LOWER(?) AND i.is_unique = 1 AND i.has_filter = 0 AND i.is_disabled = 0 AND k.key_ordinal > 0";

/// The host's tables, as they stand in a statement.
pub(crate) fn tables(names: &Names) -> impl Iterator<Item = String> {
    expected().into_iter().map(|(table, ..)| names.fill(&format!("#{table}")))
}

/// What of [`expected`] is not there.
async fn problems(connection: &mut Connection, names: &Names) -> Result<Vec<String>, Fault> {
    let mut problems = Vec::new();
    for (table, columns) in expected() {
        // Without this key, two hosts could both win a race.
        let key = if table == "history" { "event, n" } else { columns[0].0 };
        let (schema, name) = match table {
            "inbox" => (names.inbox_schema.as_str(), names.inbox_table.as_str()),
            own => (names.schema.as_str(), own),
        };
        let shown = format!("{schema}.{name}");
        let found = columns_of(connection, schema, name).await?;
        if found.is_empty() {
            problems.push(format!("table {shown} is missing"));
            continue;
        }
        for (column, kind) in columns {
            let problem = match found.get(&column.to_ascii_lowercase()) {
                None => format!("({kind}) is missing"),
                Some(found) if !has_type(found, kind) => format!("is of type {} and must be {kind}", type_name(found)),
                Some(found) if !kind.starts_with("nvarchar") || is_binary(found) => continue,
                Some(_) if tells_letters_apart(connection, table, column).await? => continue,
                Some(_) => concat!("must have ", binary!()).to_owned(),
            };
            problems.push(format!("column {shown}.{column} {problem}"));
        }
        if !has_unique_key(connection, schema, name, key).await? {
            problems.push(format!("table {shown} has no unique key on ({key})"));
        }
    }
    Ok(problems)
}

fn type_name(column: &Column) -> String {
    match column.kind.as_str() {
        plain @ ("bigint" | "datetime2" | "int") => plain.to_owned(),
        sized if column.length < 0 => format!("{sized}(max)"),
        sized => format!("{sized}({})", column.length),
    }
}

/// Whether the column's collation has the name of one that compares by bytes.
fn is_binary(column: &Column) -> bool {
    let name = column.collation.as_deref().unwrap_or_default().to_ascii_uppercase();
    name.ends_with("_BIN2") || name.ends_with("_BIN")
}

/// Texts that collations of languages take for each other: by case, by accent, as two letters for one, as nothing.
const ALIKE: [&str; 7] = ["a", "A", "\u{e4}", "ss", "\u{df}", "", "\u{ad}"];

/// Another equality of letters would make two ids one. Catalogues do not always name the collation that a column has, so the server is asked to compare with it: what is
/// bound has none of its own, so the column's is that of the whole list.
async fn tells_letters_apart(connection: &mut Connection, table: &str, column: &str) -> Result<bool, Fault> {
    let texts = " UNION SELECT ?".repeat(ALIKE.len());
    let sql = format!("SELECT COUNT(*) FROM (SELECT {column} AS letters FROM #{table} WHERE 1 = 0{texts}) AS found");
    let row = connection.row(Script::of(&sql, ALIKE.map(Value::from).into())).await?;
    Ok(row.map(|row| number(&row, 0)).transpose()? == Some(ALIKE.len() as i64))
}

/// By their names in lower case.
async fn columns_of(connection: &mut Connection, schema: &str, table: &str) -> Result<BTreeMap<String, Column>, Fault> {
    let rows = connection.rows(Script::of(COLUMNS, vec![schema.into(), table.into()])).await?;
    let mut columns = BTreeMap::new();
    for row in rows {
        let column = Column {
            kind: text(&row, 1)?.to_ascii_lowercase(),
            length: optional_number(&row, 2)?.map_or(0, |length| if length > LONGEST { MAX } else { length }),
            collation: optional_text(&row, 3)?,
        };
        columns.insert(text(&row, 0)?.to_ascii_lowercase(), column);
    }
    Ok(columns)
}

/// Whether a constraint or an index makes the columns in `key` unique, in any order.
async fn has_unique_key(connection: &mut Connection, schema: &str, table: &str, key: &str) -> Result<bool, Fault> {
    let columns: BTreeSet<String> = key.split(", ").map(str::to_ascii_lowercase).collect();
    for sql in [CONSTRAINTS, INDEXES] {
        let mut keys: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for row in connection.rows(Script::of(sql, vec![schema.into(), table.into()])).await? {
            keys.entry(text(&row, 0)?).or_default().insert(text(&row, 1)?.to_ascii_lowercase());
        }
        if keys.values().any(|found| *found == columns) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check asks for what the statements make: one of them without the other would be found here, not at a customer's.
    #[test]
    fn the_check_knows_every_column_that_is_made() {
        let batches = schema_sql(&Options::new(""), 0).unwrap();
        for (table, columns) in expected() {
            let name =
                if table == "inbox" { "[nimbus].[InboxMessages]".to_owned() } else { format!("[sprag].[{table}]") };
            let start = batches.find(&format!("CREATE TABLE {name} (")).unwrap_or_else(|| panic!("{name}"));
            let made = &batches[start..start + batches[start..].find(";\n").unwrap()];
            let added: Vec<&str> = batches.split(&format!("ALTER TABLE {name} ADD")).skip(1).collect();
            let added = added.iter().map(|text| text.split(";\n").next().unwrap()).collect::<String>();
            let body = format!("{made}{added}").replace("[version]", "version");
            assert_eq!(columns.len(), body.matches(" NULL").count(), "{name}: {body}");
            for (column, kind) in columns {
                assert!(body.contains(&format!("{column} {kind} ")), "{name}: {column} {kind} in {body}");
            }
        }
    }

    #[test]
    fn statements_are_split_and_comments_left_out() {
        let found: Vec<&str> =
            statements("-- a; b\n-- c\nCREATE TABLE x (\n  y int\n);\nCREATE INDEX i ON x (y);\n").collect();
        assert_eq!(found, ["CREATE TABLE x (\n  y int\n)", "CREATE INDEX i ON x (y)"]);
        assert!(
            STEPS
                .iter()
                .flat_map(|step| statements(step))
                .all(|text| ["CREATE ", "ALTER ", "UPDATE ", "IF "].iter().any(|start| text.starts_with(start)))
        );
    }
}
