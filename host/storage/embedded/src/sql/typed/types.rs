//! PostgreSQL's types, and its rules for combining them.

use std::fmt;

use sprag_core::sql::ColumnType;

use super::error::{Result, failure};

/// Within each family, a later kind can represent the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A parameter, a string literal or `NULL`, whose context has yet to give it a type.
    Unknown,
    Boolean,
    SmallInt,
    Integer,
    BigInt,
    Numeric,
    Real,
    Double,
    Char,
    Text,
    Bytes,
    Date,
    Timestamp,
    TimestampTz,
    Interval,
    Uuid,
    Json,
    Jsonb,
    TimeOfDay,
    Void,
}

/// The names of each kind, in the order of [`Kind`]. Messages use the first name.
const NAMES: [(Kind, &[&str]); 20] = [
    (Kind::Unknown, &["unknown"]),
    (Kind::Boolean, &["boolean", "bool"]),
    (Kind::SmallInt, &["smallint", "int2", "smallserial", "serial2"]),
    (Kind::Integer, &["integer", "int", "int4", "serial", "serial4"]),
    (Kind::BigInt, &["bigint", "int8", "bigserial", "serial8"]),
    (Kind::Numeric, &["numeric", "decimal", "dec"]),
    (Kind::Real, &["real", "float4"]),
    (Kind::Double, &["double precision", "float8", "float", "double"]),
    (Kind::Char, &["character", "char"]),
    (Kind::Text, &["text", "varchar", "character varying"]),
    (Kind::Bytes, &["bytea", "blob"]),
    (Kind::Date, &["date"]),
    (Kind::Timestamp, &["timestamp", "timestamp without time zone"]),
    (Kind::TimestampTz, &["timestamptz", "timestamp with time zone", "datetime"]),
    (Kind::Interval, &["interval"]),
    (Kind::Uuid, &["uuid"]),
    (Kind::Json, &["json"]),
    (Kind::Jsonb, &["jsonb"]),
    (Kind::TimeOfDay, &["time", "time without time zone"]),
    (Kind::Void, &["void"]),
];

const VARCHAR_OIDS: [u32; 2] = [1043, 1015];

impl Kind {
    /// The OIDs of the type and of its arrays.
    fn oids(self) -> [u32; 2] {
        match self {
            Self::Unknown => [705, 705],
            Self::Boolean => [16, 1000],
            Self::SmallInt => [21, 1005],
            Self::Integer => [23, 1007],
            Self::BigInt => [20, 1016],
            Self::Numeric => [1700, 1231],
            Self::Real => [700, 1021],
            Self::Double => [701, 1022],
            Self::Char => [1042, 1014],
            Self::Text => [25, 1009],
            Self::Bytes => [17, 1001],
            Self::Date => [1082, 1182],
            Self::Timestamp => [1114, 1115],
            Self::TimestampTz => [1184, 1185],
            Self::Interval => [1186, 1187],
            Self::Uuid => [2950, 2951],
            Self::Json => [114, 199],
            Self::Jsonb => [3802, 3807],
            Self::TimeOfDay => [1083, 1183],
            Self::Void => [2278, 2278],
        }
    }

    pub(super) fn is_integer(self) -> bool {
        (Self::SmallInt..=Self::BigInt).contains(&self)
    }

    pub(super) fn is_number(self) -> bool {
        (Self::SmallInt..=Self::Double).contains(&self)
    }

    pub(super) fn is_float(self) -> bool {
        matches!(self, Self::Real | Self::Double)
    }

    pub(super) fn is_text(self) -> bool {
        matches!(self, Self::Char | Self::Text)
    }

    pub(super) fn is_time(self) -> bool {
        (Self::Date..=Self::TimestampTz).contains(&self)
    }

    pub(super) fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Jsonb)
    }

    fn is_related(self, other: Self) -> bool {
        let families = [Self::is_number, Self::is_text, Self::is_time, Self::is_json];
        self == other || families.iter().any(|contains| contains(self) && contains(other))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Type {
    pub(super) kind: Kind,
    pub(super) is_array: bool,
    /// The first modifier: the digits of a numeric, the length of a text, or the fractional digits of a timestamp.
    pub(super) size: Option<u32>,
    /// The fractional digits of a numeric that has a size.
    pub(super) scale: u16,
    /// A `varchar` behaves like `text`, but has its own OID.
    pub(super) is_varchar: bool,
}

impl From<Kind> for Type {
    fn from(kind: Kind) -> Self {
        Self { kind, is_array: false, size: None, scale: 0, is_varchar: false }
    }
}

impl Type {
    /// Reads a type as it is written in a column definition or a cast.
    pub(super) fn parse(declared: &str) -> Option<Self> {
        let declared = declared.to_ascii_lowercase();
        let element = declared.trim().strip_suffix("[]").or_else(|| declared.trim().strip_suffix(" array"));
        let text = element.unwrap_or(&declared);
        let (before, rest) = text.split_once('(').unwrap_or((text, ")"));
        let (modifiers, after) = rest.split_once(')')?;
        let name = before.split_whitespace().chain(after.split_whitespace()).collect::<Vec<_>>().join(" ");
        let (kind, _) = NAMES[1..].iter().find(|(_, names)| names.contains(&name.as_str()))?;
        let (size, scale) = modifiers.split_once(',').unwrap_or((modifiers, "0"));
        let size = if size.is_empty() { None } else { Some(size.trim().parse::<u32>().ok()?) };
        let (kind, size) = match (*kind, size) {
            (Kind::Double, Some(..=24)) => (Kind::Real, None),
            (Kind::Char, None) => (Kind::Char, Some(1)),
            (Kind::Numeric, Some(1_001..)) | (_, Some(10_485_761..)) => return None,
            other => other,
        };
        let is_varchar = kind == Kind::Text && (name != "text" || size.is_some());
        Some(Self { kind, is_array: element.is_some(), size, scale: scale.trim().parse().ok()?, is_varchar })
    }

    pub(super) fn from_oid(oid: u32) -> Option<Self> {
        let mut known = NAMES.iter().map(|(kind, _)| (*kind, kind.oids())).chain([(Kind::Text, VARCHAR_OIDS)]);
        let (kind, [scalar, _]) = known.find(|(_, oids)| oids.contains(&oid))?;
        Some(Self { is_array: oid != scalar, ..kind.into() })
    }

    pub(super) fn describe(self) -> ColumnType {
        // The modifier of a type of variable length includes its header.
        const HEADER: i32 = 4;
        let modifier = match (self.kind, self.size.map(u32::cast_signed)) {
            (Kind::Numeric, Some(size)) => (size << 16) + i32::from(self.scale) + HEADER,
            (Kind::Char | Kind::Text, Some(size)) => size + HEADER,
            (Kind::Timestamp | Kind::TimestampTz | Kind::TimeOfDay, Some(size)) => size,
            _ => -1,
        };
        let oids = if self.is_varchar { VARCHAR_OIDS } else { self.kind.oids() };
        ColumnType { oid: oids[usize::from(self.is_array)], modifier }
    }

    pub(super) fn is_narrower_integer(self, other: Self) -> bool {
        self.is(Kind::is_integer) && other.is(Kind::is_integer) && self.kind < other.kind
    }

    pub(super) fn has_same_values(self, other: Self) -> bool {
        self.encode() == other.encode()
    }

    /// The type of a function that returns one of its inputs. Only `char` keeps its modifier, for its padding.
    pub(super) fn of_result(self) -> Self {
        if self.kind == Kind::Char { self } else { Self { is_varchar: self.is_varchar, ..self.base() } }
    }

    /// The type as an integer literal, for the arguments of SQL functions.
    pub(super) fn encode(self) -> i64 {
        let size = self.size.map_or(0, |size| i64::from(size) + 1);
        self.kind as i64 | i64::from(self.is_array) << 7 | i64::from(self.scale) << 8 | size << 24
    }

    pub(super) fn decode(code: i64) -> Option<Self> {
        let (kind, _) = *NAMES.get((code & 0x7f) as usize)?;
        let size = u32::try_from(code >> 24).ok()?.checked_sub(1);
        Some(Self { kind, is_array: code & 0x80 != 0, size, scale: (code >> 8) as u16, is_varchar: false })
    }

    /// Without modifiers.
    pub(super) fn base(self) -> Self {
        Self { size: None, scale: 0, is_varchar: false, ..self }
    }

    pub(super) fn element(self) -> Self {
        Self { is_array: false, ..self }
    }

    pub(super) fn array(self) -> Self {
        Self { is_array: true, ..self }
    }

    /// The kind, unless this is an array.
    pub(super) fn scalar(self) -> Option<Kind> {
        (!self.is_array).then_some(self.kind)
    }

    pub(super) fn is(self, test: fn(Kind) -> bool) -> bool {
        self.scalar().is_some_and(test)
    }

    pub(super) fn is_unknown(self) -> bool {
        self.kind == Kind::Unknown
    }

    /// The type of `CASE`, `COALESCE` or `UNION` over these types. It is text if none of them is known.
    pub(super) fn common(types: impl IntoIterator<Item = Self>) -> Result<Self> {
        let mut known = types.into_iter().filter(|ty| !ty.is_unknown());
        let first = known.next().unwrap_or(Kind::Text.into());
        known.try_fold(first.base(), |common, next| {
            if common.is_array != next.is_array || !common.kind.is_related(next.kind) {
                return Err(failure("42804", format_args!("types {common} and {next} cannot be matched; add a cast")));
            }
            Ok(Self { kind: common.kind.max(next.kind), ..common })
        })
    }

    /// The type to which an operator converts both of its operands.
    pub(super) fn of_operands(left: Self, right: Self) -> Result<Self> {
        let common = Self::common([left, right])
            .map_err(|_| failure("42883", format_args!("no operator takes {left} and {right}; add a cast")))?;
        let is_mixed = left.kind != right.kind && !left.is_unknown() && !right.is_unknown();
        Ok(if common.kind == Kind::Real && is_mixed { Self { kind: Kind::Double, ..common } } else { common })
    }

    pub(super) fn is_assignable_to(self, column: Self) -> bool {
        column.is(Kind::is_text) || self.is_array == column.is_array && self.kind.is_related(column.kind)
    }

    pub(super) fn is_castable_to(self, target: Self) -> bool {
        let is_special = match (self.kind, target.kind) {
            (Kind::Boolean, Kind::Integer) | (Kind::Integer, Kind::Boolean) => true,
            (Kind::Timestamp | Kind::TimestampTz, Kind::TimeOfDay) => true,
            (Kind::Jsonb, to) => to.is_number() || to == Kind::Boolean,
            (from, to) => from.is_text() || to.is_text(),
        };
        self.is_assignable_to(target) || self.is(Kind::is_text) || self.is_array == target.is_array && is_special
    }

    /// The name of a result column that is a cast of a constant to this type.
    pub(super) fn column_name(self) -> &'static str {
        match self.kind {
            Kind::Boolean => "bool",
            Kind::SmallInt => "int2",
            Kind::Integer => "int4",
            Kind::BigInt => "int8",
            Kind::Real => "float4",
            Kind::Double => "float8",
            Kind::Char => "bpchar",
            Kind::Text if self.size.is_some() => "varchar",
            kind => NAMES[kind as usize].1[0],
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES[self.kind as usize].1[0];
        match (self.kind, self.size) {
            (Kind::Numeric, Some(size)) => write!(f, "{name}({size},{})", self.scale),
            (Kind::Text, Some(size)) => write!(f, "varchar({size})"),
            (_, Some(size)) => write!(f, "{name}({size})"),
            (_, None) => f.write_str(name),
        }?;
        f.write_str(if self.is_array { "[]" } else { "" })
    }
}
