//! Statements with their values.
//!
//! Every value is bound, hashes first of all: no text of a statement depends on what it is about. In a text `?` is the place of the next
//! value, `#name` a table of the host's own schema, and `#inbox` the inbox.
//!
//! The T-SQL is of the plain kind, for SQL Server 2017 and later and for other engines that speak its protocol: inserts and updates from lists of
//! values, `NOT EXISTS`, `OUTPUT`, `TOP`; no `MERGE`, no batch variables, no procedures.

use std::borrow::Cow;

pub(crate) use sprag_sql::common::row::{bytes, count, number, optional_number, optional_text, text};
use sprag_sql::common::{
    row::{Cell, Row},
    text::{Text, read, written},
};
use tiberius::{
    ColumnData, IntoSql,
    time::{Date, DateTime2, Time},
};

use super::options::{OpenError, Options};

/// Values in one statement: the server's limit is 2,100.
const MOST_VALUES: usize = 2_000;

/// Longer ones are declared as of any length.
const MOST_SHORT_BYTES: usize = 8_000;

/// `DATETIME2` counts days from the year 1 and parts of a day in 100 ns.
pub(crate) const DAYS_TO_1970: i64 = 719_162;
const LAST_DAY: i64 = 3_652_058;
const TICKS_A_DAY: i64 = 864_000_000_000;
pub(crate) const TICKS_A_MILLISECOND: i64 = 10_000;

/// The database's clock, in milliseconds since 1970 (P33).
macro_rules! now {
    () => {
        "DATEDIFF_BIG(millisecond, CAST('1970-01-01' AS datetime2), SYSUTCDATETIME())"
    };
}
pub(crate) use now;

/// The order in which bytes compare; ids differ by every letter and mark.
macro_rules! binary {
    () => {
        "COLLATE Latin1_General_100_BIN2"
    };
}
pub(crate) use binary;

/// The names of the tables.
#[derive(Debug, Clone)]
pub(crate) struct Names {
    pub(crate) schema: String,
    pub(crate) inbox_schema: String,
    pub(crate) inbox_table: String,
}

impl Names {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        for (what, name) in [
            ("schema", &options.schema),
            ("inbox_schema", &options.inbox_schema),
            ("inbox_table", &options.inbox_table),
        ] {
            // 112, so that the names that NimBus derives fit into the server's 128.
            let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                && (1..=112).contains(&name.len())
                && !name.starts_with(|c: char| c.is_ascii_digit());
            if !plain {
                return Err(OpenError::Options(format!(
                    "{what} of a SQL Server database must have 1 to 112 ASCII letters, digits and _, and not begin with a digit: {name:?}"
                )));
            }
        }
        let Options { schema, inbox_schema, inbox_table, .. } = options.clone();
        Ok(Self { schema, inbox_schema, inbox_table })
    }

    /// The text with its tables' names.
    pub(crate) fn fill(&self, text: &str) -> String {
        let mut parts = text.split('#');
        let mut out = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let end = part.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(part.len());
            let (schema, table) = match &part[..end] {
                "inbox" => (&self.inbox_schema, self.inbox_table.as_str()),
                own => (&self.schema, own),
            };
            out.push_str(&format!("[{schema}].[{table}]{}", &part[end..]));
        }
        out
    }
}

/// A value for a place of a statement.
#[derive(Debug, Clone)]
pub(crate) struct Value<'a>(pub(crate) ColumnData<'a>);

impl<'a> IntoSql<'a> for Value<'a> {
    fn into_sql(self) -> ColumnData<'a> {
        self.0
    }
}

macro_rules! values_from {
    ($($type:ty => |$value:ident| $data:expr;)*) => {$(
        impl<'a> From<$type> for Value<'a> {
            fn from($value: $type) -> Self {
                Self($data)
            }
        }
    )*};
}
values_from! {
    i64 => |number| ColumnData::I64(Some(number));
    Option<i64> => |number| ColumnData::I64(number);
    &'a [u8] => |bytes| ColumnData::Binary(Some(Cow::Borrowed(bytes)));
    &'a Vec<u8> => |bytes| ColumnData::Binary(Some(Cow::Borrowed(bytes.as_slice())));
    Vec<u8> => |bytes| ColumnData::Binary(Some(Cow::Owned(bytes)));
    &'a Option<Vec<u8>> => |bytes| ColumnData::Binary(bytes.as_deref().map(Cow::Borrowed));
    Option<Vec<u8>> => |bytes| ColumnData::Binary(bytes.map(Cow::Owned));
}

impl Value<'_> {
    /// Of the same type for the server, for a row that stands for nothing.
    fn of_nothing(&self) -> Self {
        Self(match &self.0 {
            ColumnData::Binary(Some(bytes)) if bytes.len() <= MOST_SHORT_BYTES => {
                ColumnData::Binary(Some(Cow::Borrowed(&[])))
            }
            ColumnData::Binary(_) => ColumnData::Binary(None),
            ColumnData::String(_) => ColumnData::String(None),
            ColumnData::DateTime2(_) => ColumnData::DateTime2(None),
            _ => ColumnData::I64(None),
        })
    }
}

/// A text with every character but U+0000, which stands for itself in SQL Server and in none of the engines that keep texts in PostgreSQL's way.
impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self(ColumnData::String(Some(written(text))))
    }
}

impl<'a, S: AsRef<str>> From<&'a Text<S>> for Value<'a> {
    fn from(text: &'a Text<S>) -> Self {
        Self::from(text.0.as_ref())
    }
}

impl<'a, S: AsRef<str>> From<&'a Option<Text<S>>> for Value<'a> {
    fn from(text: &'a Option<Text<S>>) -> Self {
        optional(text.as_ref().map(|text| text.0.as_ref()))
    }
}

pub(crate) fn optional(text: Option<&str>) -> Value<'_> {
    Value(ColumnData::String(text.map(written)))
}

pub(crate) fn owned(text: &str) -> Value<'static> {
    Value(ColumnData::String(Some(Cow::Owned(written(text).into_owned()))))
}

/// A time in units of 100 ns since 1970, for a column of `DATETIME2`; times beyond its years are its first one or its last millisecond, which no engine
/// rounds to the year after.
pub(crate) fn time(ticks: i64) -> Value<'static> {
    let day = ticks.div_euclid(TICKS_A_DAY) + DAYS_TO_1970;
    let (day, part) = match day {
        ..0 => (0, 0),
        0..=LAST_DAY => (day, ticks.rem_euclid(TICKS_A_DAY)),
        _ => (LAST_DAY, TICKS_A_DAY - TICKS_A_MILLISECOND),
    };
    let time = Time::new(u64::try_from(part).unwrap_or(0), 7);
    Value(ColumnData::DateTime2(Some(DateTime2::new(Date::new(u32::try_from(day).unwrap_or(0)), time))))
}

pub(crate) fn ticks_of(milliseconds: i64) -> i64 {
    milliseconds.saturating_mul(TICKS_A_MILLISECOND)
}

pub(crate) fn milliseconds_of(ticks: i64) -> i64 {
    ticks.div_euclid(TICKS_A_MILLISECOND)
}

/// Statements that are sent together. The connection fills in the names of their tables.
#[derive(Default)]
pub(crate) struct Script<'a> {
    pub(crate) text: String,
    pub(crate) values: Vec<Value<'a>>,
}

impl<'a> Script<'a> {
    /// A statement of one text.
    pub(crate) fn of(text: &str, values: Vec<Value<'a>>) -> Self {
        let mut script = Self::default();
        script.add(text, values);
        script
    }

    /// Adds a statement, or a part of one.
    pub(crate) fn add(&mut self, text: &str, values: Vec<Value<'a>>) {
        let filled = self.fill(text, values);
        self.text.push_str(&filled);
    }

    /// The text with the places of values in it.
    fn fill(&mut self, text: &str, values: Vec<Value<'a>>) -> String {
        let mut parts = text.split('?');
        let mut out = parts.next().unwrap_or_default().to_owned();
        let mut values = values.into_iter();
        for part in parts {
            // A place without a value stays a `?`, which no server takes.
            out.push_str(&values.next().map_or_else(|| "?".to_owned(), |value| self.place(value)));
            out.push_str(part);
        }
        debug_assert!(values.next().is_none(), "as many values as places: {text}");
        out
    }

    /// Adds the other's statements, with the places of its values moved behind the own ones.
    fn append(&mut self, other: Self) {
        let before = self.values.len();
        let mut parts = other.text.split("@P");
        self.text.push_str(parts.next().unwrap_or_default());
        for part in parts {
            let end = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            let place: usize = part[..end].parse().unwrap_or_default();
            self.text.push_str(&format!("@P{}{}", place + before, &part[end..]));
        }
        self.values.extend(other.values);
    }

    /// The statements as one transaction that begins and ends at the server. A host that stops in the middle of it, as a process or a machine may, holds nobody up.
    /// Without `XACT_ABORT`, the statements after a failed one would still run and commit.
    pub(crate) fn in_one_transaction(mut self) -> Self {
        self.text = format!("SET XACT_ABORT ON; BEGIN TRANSACTION; {} COMMIT TRANSACTION;", self.text);
        self
    }

    /// Selects the first rows of `source` (`TABLE WHERE ...`) by an indexed column and a tie-breaker that the index
    /// lacks. SQL Server would sort every matching row, so a subquery first limits them by the indexed column.
    pub(crate) fn page(
        &mut self,
        columns: &str,
        source: &str,
        (indexed, direction): (&str, &str),
        tie: &str,
        limit: u32,
    ) {
        let top = format!("SELECT TOP ({})", self.place(i64::from(limit).into()));
        let order = format!("ORDER BY {indexed} {direction}");
        let first = format!("{top} {indexed} FROM {source} {order}");
        self.add(&format!("{top} {columns} FROM {source} AND {indexed} IN ({first}) {order}, {tie};"), vec![]);
    }

    /// The place of a value, to be named more than once.
    pub(crate) fn place(&mut self, value: Value<'a>) -> String {
        self.values.push(value);
        format!("@P{}", self.values.len())
    }

    /// `(?, ?, ?)` for `IN`. The last value is repeated up to the next of [few lengths](filled).
    pub(crate) fn list(&mut self, values: impl IntoIterator<Item = Value<'a>>) -> String {
        let places: Vec<String> = repeated(values, 1).into_iter().map(|value| self.place(value)).collect();
        format!("({})", places.join(", "))
    }

    /// As [`Self::list`], for columns of hashes.
    pub(crate) fn hashes(&mut self, values: impl IntoIterator<Item = Value<'a>>) -> String {
        let places: Vec<String> = repeated(values, 1).into_iter().map(|value| self.hash(value)).collect();
        format!("({})", places.join(", "))
    }

    /// The place of a hash, as what its column is: another kind of bytes might keep the server from looking it up by the index.
    pub(crate) fn hash(&mut self, value: Value<'a>) -> String {
        format!("CAST({} AS binary(32))", self.place(value))
    }

    /// `(VALUES (..), (..))`, a table of the rows, to be named more than once; `row` says what each value becomes. Behind them are rows that stand for nothing,
    /// up to the next of [few lengths](filled): their texts and numbers are null, and whoever inserts rows leaves them out by one of those.
    pub(crate) fn table(&mut self, row: &str, rows: impl IntoIterator<Item = Vec<Value<'a>>>) -> String {
        let mut rows: Vec<Vec<Value<'a>>> = rows.into_iter().collect();
        if let Some(last) = rows.last() {
            let (length, nothing) = (filled(rows.len(), last.len()), last.iter().map(Value::of_nothing).collect());
            rows.resize(length, nothing);
        }
        let rows: Vec<String> = rows.into_iter().map(|values| self.fill(row, values)).collect();
        format!("(VALUES {})", rows.join(", "))
    }
}

/// The statements in their order, in as few round trips as their values allow.
pub(crate) fn together(scripts: Vec<Script<'_>>) -> Vec<Script<'_>> {
    let mut all: Vec<Script<'_>> = Vec::new();
    for script in scripts {
        match all.last_mut() {
            Some(last) if last.values.len() + script.values.len() <= MOST_VALUES => last.append(script),
            _ => all.push(script),
        }
    }
    all
}

/// The statement for each chunk of `keys`, which replaces `(...)`.
pub(crate) fn for_hashes(sql: &str, keys: &[impl AsRef<[u8]>]) -> Vec<Script<'static>> {
    let scripts = keys.chunks(rows_together(1)).map(|chunk| {
        let mut script = Script::default();
        let list = script.hashes(chunk.iter().map(|key| key.as_ref().to_vec().into()));
        script.add(&sql.replace("(...)", &list), vec![]);
        script
    });
    scripts.collect()
}

/// The statement for each chunk of `rows`, whose [`Script::table`] replaces `(...)`.
pub(crate) fn for_rows<'a>(sql: &str, row: &str, rows: Vec<Vec<Value<'a>>>) -> Vec<Script<'a>> {
    let scripts = rows.chunks(rows_together(row.matches('?').count())).map(|chunk| {
        let mut script = Script::default();
        let table = script.table(row, chunk.to_vec());
        script.add(&sql.replace("(...)", &table), vec![]);
        script
    });
    scripts.collect()
}

/// Converts each argument to a [`Value`].
macro_rules! values {
    ($($value:expr),* $(,)?) => { vec![$($crate::script::Value::from($value)),*] };
}
pub(crate) use values;

/// How many rows of so many values go into one statement.
pub(crate) fn rows_together(values: usize) -> usize {
    (MOST_VALUES / values).max(1)
}

/// How many rows a list of so many gets. The server compiles each text that it has not seen, which takes long for one with thousands of places: so there are few
/// lengths, and not as many as there are sizes of batches.
fn filled(rows: usize, values: usize) -> usize {
    rows.next_power_of_two().min(rows_together(values)).max(rows)
}

/// The rows of so many values, and the last one again up to the next of those lengths.
pub(crate) fn repeated<T: Clone>(rows: impl IntoIterator<Item = T>, values: usize) -> Vec<T> {
    let mut rows: Vec<T> = rows.into_iter().collect();
    if let Some(last) = rows.last().cloned() {
        rows.resize(filled(rows.len(), values), last);
    }
    rows
}

/// Servers differ in the width of computed numbers and the type of computed nulls. A `DATETIME2` becomes a number of
/// 100 ns units since 1970.
pub(crate) fn convert(row: tiberius::Row) -> Row {
    let cell = |data| match data {
        ColumnData::I64(number) => number.map(Cell::Number),
        ColumnData::I32(number) => number.map(i64::from).map(Cell::Number),
        ColumnData::I16(number) => number.map(i64::from).map(Cell::Number),
        ColumnData::U8(number) => number.map(i64::from).map(Cell::Number),
        ColumnData::Bit(bit) => bit.map(i64::from).map(Cell::Number),
        ColumnData::DateTime2(time) => time.map(ticks).map(Cell::Number),
        ColumnData::String(text) => text.as_deref().map(read).map(Cell::Text),
        ColumnData::Binary(bytes) => bytes.map(Cow::into_owned).map(Cell::Bytes),
        _ => Some(Cell::Other),
    };
    row.into_iter().map(cell).collect()
}

/// Units of 100 ns since 1970.
pub(crate) fn ticks(found: DateTime2) -> i64 {
    (i64::from(found.date().days()) - DAYS_TO_1970) * TICKS_A_DAY + ticks_of_day(found.time())
}

/// Units of 100 ns, whatever the column's scale.
pub(crate) fn ticks_of_day(time: Time) -> i64 {
    let unit = 10_i64.pow(7_u32.saturating_sub(time.scale().into()));
    i64::try_from(time.increments()).unwrap_or(i64::MAX).saturating_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_and_places_are_named() {
        let mut script = Script::of("SELECT 1 FROM #inbox WHERE a = ? AND b = ?;", vec![1.into(), "x".into()]);
        script.add("DELETE FROM #open_action WHERE a = ?", vec![2.into()]);
        assert_eq!(
            Names::new(&Options::new("")).unwrap().fill(&script.text),
            "SELECT 1 FROM [nimbus].[InboxMessages] WHERE a = @P1 AND b = @P2;DELETE FROM [sprag].[open_action] WHERE a = @P3"
        );
        let table = script.table("(CAST(? AS binary(32)), ?)", [vec![3.into(), 4.into()], vec![5.into(), 6.into()]]);
        assert_eq!(table, "(VALUES (CAST(@P4 AS binary(32)), @P5), (CAST(@P6 AS binary(32)), @P7))");
        assert_eq!(script.list([7.into(), 8.into()]), "(@P8, @P9)");
        assert_eq!(script.values.len(), 9);
    }

    /// Lists of any length have few texts, and what fills them up changes nothing.
    #[test]
    fn lists_have_few_lengths() {
        let text = |count: i64| {
            let mut script = Script::default();
            let list = script.list((0..count).map(Value::from));
            let table = script.table("(?, ?)", (0..count).map(|n| vec![n.into(), "x".into()]));
            assert!(script.values.len() <= 3 * MOST_VALUES);
            format!("{list} {table}")
        };
        let texts: std::collections::BTreeSet<String> = (1..=1_000).map(text).collect();
        assert_eq!(texts.len(), 11);
        let mut script = Script::default();
        script.list([1, 2, 3].map(Value::from));
        assert!(matches!(script.values.last(), Some(Value(ColumnData::I64(Some(3))))));
        script.table("(?, ?, ?)", vec![vec![Value::from(&[1_u8][..]), "x".into(), None::<i64>.into()]; 3]);
        let last: Vec<&ColumnData<'_>> =
            script.values[script.values.len() - 3..].iter().map(|value| &value.0).collect();
        assert!(
            matches!(last[..], [ColumnData::Binary(Some(bytes)), ColumnData::String(None), ColumnData::I64(None)] if bytes.is_empty()),
            "{last:?}"
        );
    }

    /// A subquery without a row is a null of no type, which some engines send as a text.
    #[test]
    fn a_null_number_may_be_a_text() {
        let read = |text: Option<&'static str>| {
            let text = ColumnData::String(text.map(Cow::Borrowed));
            optional_number(
                &convert(tiberius::Row::builder().column("n", tiberius::ColumnType::NVarchar, text).build()),
                0,
            )
        };
        assert_eq!(read(None).unwrap(), None);
        assert!(read(Some("1")).is_err());
    }

    #[test]
    fn statements_go_together_as_long_as_there_are_places() {
        let script = |count: usize| Script::of(&"?;".repeat(count), (0..count as i64).map(Value::from).collect());
        let all = together(vec![script(2), script(2), script(MOST_VALUES - 4), script(1)]);
        assert_eq!(all.iter().map(|script| script.values.len()).collect::<Vec<_>>(), [MOST_VALUES, 1]);
        assert!(all[0].text.starts_with("@P1;@P2;@P3;@P4;@P5;"), "{}", &all[0].text[..40]);
        assert_eq!(all[1].text, "@P1;");
    }

    #[test]
    fn names_that_would_need_quoting_are_refused() {
        for schema in ["", "1a", "a]b", "a-b", "ä", &"x".repeat(113)] {
            let options = Options { schema: schema.to_owned(), ..Options::new("") };
            assert!(matches!(Names::new(&options), Err(OpenError::Options(_))), "{schema:?}");
        }
    }

    /// A54: times are UTC and come back as they were, also from beyond the type's years.
    #[test]
    fn times() {
        let read = |value: Value<'static>| {
            let row = convert(tiberius::Row::builder().column("t", tiberius::ColumnType::Datetime2, value.0).build());
            number(&row, 0).unwrap()
        };
        for moment in [0, 1, -1, ticks_of(1_790_000_000_123), ticks_of(-86_400_001) + 7] {
            assert_eq!(read(time(moment)), moment);
        }
        assert_eq!(milliseconds_of(read(time(ticks_of(i64::MAX)))), 253_402_300_799_999);
        assert_eq!(milliseconds_of(read(time(ticks_of(i64::MIN)))), -62_135_596_800_000);
        assert_eq!(milliseconds_of(-1), -1);
    }
}
