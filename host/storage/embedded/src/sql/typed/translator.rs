//! The state of one statement's translation, and the conversions between the types of its operands.

use rusqlite::{Connection, types::Value as Stored};
use sprag_core::sql::{StatementError, Value};
use sqlparser::ast::Ident;

use super::{
    binding::{self, Binding},
    convert,
    draws::Draws,
    error::{Result, failure, refusal, unsupported},
    scope::{Relation, Scope},
    types::{Kind, Type},
    write::Attempt,
};

/// SQLite's own limit on the depth of an expression. It also ends a view that refers to itself.
const MAX_DEPTH: usize = 1_000;
/// Some translations repeat an operand, so nesting them doubles the text each time.
const MAX_SQL: usize = 16 << 20;
/// Some queries are translated twice to find their types, so nesting them doubles the work each time.
const MAX_STEPS: usize = 1_000_000;

pub(super) struct Translator<'a> {
    pub(super) connection: &'a Connection,
    /// `None` for a statement that only reads.
    pub(super) draws: Option<&'a Draws<'a>>,
    parameters: &'a [Value],
    /// As in PostgreSQL, a parameter keeps the type of its first use.
    parameter_types: Vec<Option<Type>>,
    highest_parameter: usize,
    /// The values of `?1`, `?2` and so on in the translation.
    bound: Vec<(Binding, Stored)>,
    /// The tables of the enclosing queries, innermost last.
    pub(super) scopes: Vec<Scope>,
    pub(super) common_tables: Vec<Relation>,
    /// While `RETURNING` is translated, the table that the statement changes.
    pub(super) changed_table: Option<String>,
    /// Whether the statement has a `/`, a `%` or an average whose result is not an integer.
    pub(super) divides_decimals: bool,
    /// Whether a write sets `attempt`.
    pub(super) keeps_attempt: bool,
    pub(super) attempt: Option<Attempt>,
    /// Bytes are in the binary format of their parameter's type.
    pub(super) has_binary_parameters: bool,
    names: usize,
    depth: usize,
    steps: usize,
}

/// A translated expression.
#[derive(Clone)]
pub(super) struct Operand {
    /// Safe to use as an operand without further parentheses. Empty while the type is unknown.
    pub(super) sql: String,
    pub(super) ty: Type,
    /// The value and the parameter's index, while the type is unknown.
    pending: Option<(Value, Option<usize>)>,
}

impl Operand {
    pub(super) fn new(sql: String, ty: impl Into<Type>) -> Self {
        Self { sql, ty: ty.into(), pending: None }
    }

    pub(super) fn literal(value: Value) -> Self {
        Self { sql: String::new(), ty: Kind::Unknown.into(), pending: Some((value, None)) }
    }

    pub(super) fn text(text: &str) -> Self {
        Self::new(format!("'{}'", text.replace('\'', "''")), Kind::Text)
    }

    /// A call of one of [`super::functions`].
    pub(super) fn call<'o>(name: &str, ty: impl Into<Type>, arguments: impl IntoIterator<Item = &'o Self>) -> Self {
        let ty = ty.into();
        let arguments: String = arguments.into_iter().map(|it| format!(", {}, {}", it.sql, it.ty.encode())).collect();
        Self::new(format!("sprag_call('{name}', {}{arguments})", ty.encode()), ty)
    }

    /// Brings a stored value into the canonical form of its type.
    pub(super) fn load(sql: String, ty: Type) -> Self {
        Self::call("load", ty, [&Self::new(sql, ty)])
    }

    /// The SQL for a place where values are compared, sorted or grouped.
    pub(super) fn collated(&self) -> String {
        match self.ty.scalar() {
            Some(Kind::Numeric) => format!("{} COLLATE sprag_decimal", self.sql),
            // SQLite lets a function's result inherit the collation of its arguments.
            _ if self.sql.contains("COLLATE sprag_decimal") => format!("{} COLLATE BINARY", self.sql),
            _ => self.sql.clone(),
        }
    }
}

/// A name as PostgreSQL reads it.
pub(super) fn fold(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}

pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn join(parts: impl IntoIterator<Item = String>) -> String {
    parts.into_iter().collect::<Vec<_>>().join(", ")
}

impl<'a> Translator<'a> {
    pub(super) fn new(connection: &'a Connection, parameters: &'a [Value]) -> Self {
        Self {
            connection,
            draws: None,
            parameters,
            parameter_types: vec![None; parameters.len()],
            highest_parameter: 0,
            bound: Vec::new(),
            scopes: Vec::new(),
            common_tables: Vec::new(),
            changed_table: None,
            divides_decimals: false,
            keeps_attempt: false,
            attempt: None,
            has_binary_parameters: false,
            names: 0,
            depth: 0,
            steps: 0,
        }
    }

    /// Takes the parameters' type OIDs from a driver.
    pub(super) fn declare_parameters(&mut self, oids: &[u32]) -> Result<()> {
        for (declared, oid) in self.parameter_types.iter_mut().zip(oids).filter(|(_, oid)| **oid != 0) {
            let ty = Type::from_oid(*oid).ok_or_else(|| unsupported(format_args!("the type with OID {oid}")))?;
            *declared = Some(ty).filter(|ty| !ty.is_unknown());
        }
        Ok(())
    }

    /// Returns the values to bind, each with its source.
    pub(super) fn finish(self) -> Result<Vec<(Binding, Stored)>> {
        if self.highest_parameter == self.parameters.len() { Ok(self.bound) } else { Err(self.wrong_count()) }
    }

    fn wrong_count(&self) -> StatementError {
        let (used, given) = (self.highest_parameter, self.parameters.len());
        failure("08P01", format_args!("the statement uses {used} parameters, {given} were given"))
    }

    /// Runs one level of the recursive translation.
    pub(super) fn nested<T>(&mut self, translate: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            return Err(refusal(
                format_args!("nests at most {MAX_DEPTH} expressions or views"),
                "simplify the statement",
            ));
        }
        if self.steps == MAX_STEPS {
            return Err(refusal("cannot translate a statement of this size", "simplify the statement"));
        }
        self.steps += 1;
        self.depth += 1;
        let result = stacker::maybe_grow(256 << 10, 4 << 20, || translate(self));
        self.depth -= 1;
        result
    }

    pub(super) fn check_length(operand: Operand) -> Result<Operand> {
        match operand.sql.len() > MAX_SQL {
            true => Err(refusal("cannot translate an expression of this size", "simplify the statement")),
            false => Ok(operand),
        }
    }

    /// A quoted name for a table that only the translation has.
    pub(super) fn unique_name(&mut self) -> String {
        self.names += 1;
        format!("\"derived table {}\"", self.names)
    }

    pub(super) fn parameter(&mut self, placeholder: &str) -> Result<Operand> {
        let number = placeholder.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok()).filter(|it| *it > 0);
        let number =
            number.ok_or_else(|| failure("42601", format_args!("write $1, $2 and so on, not {placeholder}")))?;
        self.highest_parameter = self.highest_parameter.max(number);
        let value = self.parameters.get(number - 1).ok_or_else(|| self.wrong_count())?;
        let operand = Operand { pending: Some((value.clone(), Some(number - 1))), ..Operand::literal(Value::Null) };
        match self.parameter_types[number - 1] {
            Some(ty) => self.coerce(operand, ty),
            None => Ok(operand),
        }
    }

    /// For a value that is the same in every execution.
    pub(super) fn bind(&mut self, value: Value, ty: impl Into<Type>) -> Operand {
        self.bind_variable(Binding::Constant(convert::dump(value.clone())), value, ty)
    }

    pub(super) fn bind_variable(&mut self, source: Binding, value: Value, ty: impl Into<Type>) -> Operand {
        self.bound.push((source, convert::dump(value)));
        Operand::new(format!("?{}", self.bound.len()), ty)
    }

    /// Gives a type to an operand that has none.
    pub(super) fn resolve(&mut self, operand: Operand, ty: impl Into<Type>) -> Result<Operand> {
        let ty = ty.into().base();
        let Some((value, parameter)) = operand.pending else { return Ok(operand) };
        if let Some(index) = parameter {
            self.parameter_types[index].get_or_insert(ty);
        }
        let value = binding::read_as(value, ty, self.has_binary_parameters)?;
        Ok(match parameter {
            Some(index) => self.bind_variable(Binding::Parameter(index, ty), value, ty),
            None => self.bind(value, ty),
        })
    }

    /// An operand in a place that accepts any type. A literal is text there, and a parameter needs a cast.
    pub(super) fn resolve_any(&mut self, operand: Operand) -> Result<Operand> {
        if let Some((_, Some(index))) = operand.pending {
            let name = format!("${}", index + 1);
            let text =
                format_args!("could not determine data type of parameter {name}; add a cast, as in {name}::text");
            return Err(failure("42P18", text));
        }
        self.resolve(operand, Kind::Text)
    }

    /// Converts an operand to a type that [`Type::common`] chose for it.
    pub(super) fn coerce(&mut self, operand: Operand, ty: impl Into<Type>) -> Result<Operand> {
        let ty = ty.into().base();
        let operand = self.resolve(operand, ty)?;
        let from = operand.ty.base();
        let is_widened = from.is_narrower_integer(ty);
        Ok(if from == ty || is_widened { Operand::new(operand.sql, ty) } else { Operand::call("cast", ty, [&operand]) })
    }

    /// Converts an argument or a condition, where PostgreSQL allows only implicit conversions.
    pub(super) fn expect(&mut self, operand: Operand, ty: impl Into<Type>) -> Result<Operand> {
        let ty = ty.into().base();
        if !operand.ty.is_unknown() && Type::common([operand.ty, ty]).ok() != Some(ty) {
            return Err(failure("42804", format_args!("expected type {ty}, not {}; add a cast", operand.ty)));
        }
        self.coerce(operand, ty)
    }

    /// Converts operands to their common type.
    pub(super) fn unify(&mut self, operands: Vec<Operand>) -> Result<(Vec<Operand>, Type)> {
        let ty = Type::common(operands.iter().map(|operand| operand.ty))?;
        Ok((operands.into_iter().map(|operand| self.coerce(operand, ty)).collect::<Result<_>>()?, ty))
    }

    pub(super) fn cast(&mut self, operand: Operand, ty: Type) -> Result<Operand> {
        let operand = self.resolve(operand, ty)?;
        if !operand.ty.is_castable_to(ty) {
            return Err(failure("42846", format_args!("cannot cast type {} to {ty}", operand.ty)));
        }
        let is_unchanged = operand.ty.has_same_values(ty) || operand.ty.is_narrower_integer(ty);
        Ok(if is_unchanged { Operand { ty, ..operand } } else { Operand::call("cast", ty, [&operand]) })
    }

    /// The SQL that writes an operand to a column.
    pub(super) fn assign(&mut self, operand: Operand, column: &str, ty: Type) -> Result<String> {
        let operand = self.resolve(operand, ty)?;
        if !operand.ty.is_assignable_to(ty) {
            let text = format_args!("column {column:?} is of type {ty} but expression is of type {}", operand.ty);
            return Err(failure("42804", text));
        }
        if operand.ty.has_same_values(ty) && ty.size.is_none() && ty.kind != Kind::Numeric && !ty.kind.is_json() {
            return Ok(operand.sql);
        }
        Ok(Operand::call("store", ty, [&operand, &Operand::text(column)]).sql)
    }
}
