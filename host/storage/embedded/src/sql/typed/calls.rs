//! Translates calls of scalar, aggregate and window functions.

use sqlparser::ast::{
    self, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, WindowType,
};

use super::{
    binding::Binding,
    error::{Result, failure, unsupported},
    expression::require_order,
    rows::plain_arguments,
    scope::simple_name,
    time,
    translator::{Operand, Translator, fold, join, quote},
    types::{Kind, Type},
};
use crate::{sql::access, sql_clock};

/// The clauses of an aggregate or window call.
#[derive(Default)]
struct Clauses {
    distinct: &'static str,
    order: String,
    /// `FILTER` and `OVER`.
    suffix: String,
    /// Whether the argument is a whole row.
    takes_row: bool,
}

impl Clauses {
    fn call(&self, function: &str, arguments: &str, ty: impl Into<Type>) -> Operand {
        Operand::new(format!("{function}({}{arguments}{}){}", self.distinct, self.order, self.suffix), ty)
    }
}

fn native(function: &str, ty: impl Into<Type>, arguments: &[Operand]) -> Operand {
    Operand::new(format!("{function}({})", join(arguments.iter().map(Operand::collated))), ty)
}

fn json_kind(function: &str) -> Kind {
    if function.contains("jsonb") { Kind::Jsonb } else { Kind::Json }
}

fn function_name(function: &ast::Function) -> Result<String> {
    match function.name.0.iter().filter_map(|part| part.as_ident().map(fold)).collect::<Vec<_>>().as_slice() {
        [schema, name] if schema == "pg_catalog" => Ok(name.clone()),
        _ => simple_name(&function.name),
    }
}

fn arguments_of(function: &ast::Function) -> Result<Vec<&ast::Expr>> {
    let FunctionArguments::List(list) = &function.args else { return Err(unsupported(function)) };
    plain_arguments(&list.args).filter(|list| !list.is_empty()).ok_or_else(|| unsupported(function))
}

impl Translator<'_> {
    /// Runs that use SQL are serialised, so every lock is free, and a key's hash need not be computed.
    fn advisory_lock(&mut self, function: &ast::Function, result: Kind) -> Result<Operand> {
        access::note_lock();
        let mut keys = Vec::new();
        for key in arguments_of(function)? {
            if let ast::Expr::Function(hash) = key
                && matches!(function_name(hash)?.as_str(), "hashtext" | "hashtextextended")
            {
                let arguments = self.expressions(arguments_of(hash)?)?;
                keys.extend(self.expect_all(arguments, &[Kind::Text, Kind::BigInt])?);
            } else {
                keys.push(self.expression_of(key, Kind::BigInt)?);
            }
        }
        Ok(Operand::call("lock", result, &keys))
    }

    pub(super) fn function(&mut self, function: &ast::Function) -> Result<Operand> {
        let name = function_name(function)?;
        match name.strip_suffix("_shared").unwrap_or(&name) {
            "pg_advisory_xact_lock" => return self.advisory_lock(function, Kind::Void),
            "pg_try_advisory_xact_lock" => return self.advisory_lock(function, Kind::Boolean),
            _ => {}
        }
        let (mut arguments, mut clauses) = (Vec::new(), Clauses::default());
        match &function.args {
            _ if !function.within_group.is_empty() || function.null_treatment.is_some() => {
                return Err(unsupported(function));
            }
            FunctionArguments::None => {}
            FunctionArguments::Subquery(query) if name == "array" => {
                let rows = self.query(query, &[])?;
                return self.array_of_rows(&rows);
            }
            FunctionArguments::Subquery(_) => return Err(unsupported(function)),
            FunctionArguments::List(list) => {
                for argument in &list.args {
                    if let FunctionArg::Unnamed(argument) = argument
                        && matches!(name.as_str(), "json_agg" | "jsonb_agg" | "to_json" | "to_jsonb" | "row_to_json")
                        && let Some(row) = self.whole_row(argument)?
                    {
                        arguments.push(row);
                        clauses.takes_row = true;
                        continue;
                    }
                    match argument {
                        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => arguments.push(self.expression(expr)?),
                        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) if name == "count" => {}
                        _ => return Err(unsupported(function)),
                    }
                }
                if list.duplicate_treatment == Some(DuplicateTreatment::Distinct) {
                    clauses.distinct = "DISTINCT ";
                }
                for clause in &list.clauses {
                    let FunctionArgumentClause::OrderBy(terms) = clause else { return Err(unsupported(function)) };
                    clauses.order = self.order_by(terms, &[])?;
                }
            }
        }
        if let Some(filter) = &function.filter {
            clauses.suffix = format!(" FILTER (WHERE {})", self.condition(filter)?);
        }
        match &function.over {
            Some(WindowType::NamedWindow(name)) => clauses.suffix += &format!(" OVER {}", quote(&fold(name))),
            Some(WindowType::WindowSpec(window)) => clauses.suffix += &format!(" OVER ({})", self.window(window)?),
            None => {}
        }
        let has_clauses = !(clauses.distinct.is_empty() && clauses.order.is_empty() && clauses.suffix.is_empty());
        let name = if clauses.takes_row && name == "row_to_json" { "to_json" } else { &name };
        if let Some(result) = self.aggregate(name, &arguments, clauses)? {
            return Ok(result);
        }
        let result = self.scalar_function(name, arguments)?;
        if has_clauses {
            return Err(failure("42809", format_args!("{name} is not an aggregate or window function")));
        }
        Ok(result)
    }

    pub(super) fn window(&mut self, window: &ast::WindowSpec) -> Result<String> {
        let mut sql = window.window_name.as_ref().map(|name| quote(&fold(name))).unwrap_or_default();
        if !window.partition_by.is_empty() {
            let keys = window.partition_by.iter().map(|key| Ok(self.standalone(key)?.collated()));
            sql += &format!(" PARTITION BY {}", join(keys.collect::<Result<Vec<_>>>()?));
        }
        sql += &self.order_by(&window.order_by, &[])?;
        if let Some(ast::WindowFrame { units, start_bound, end_bound }) = &window.window_frame {
            let start = self.frame_bound(*units, start_bound)?;
            let end = self.frame_bound(*units, end_bound.as_ref().unwrap_or(&ast::WindowFrameBound::CurrentRow))?;
            sql += &format!(" {units} BETWEEN {start} AND {end}");
        }
        Ok(sql)
    }

    fn frame_bound(&mut self, units: ast::WindowFrameUnits, bound: &ast::WindowFrameBound) -> Result<String> {
        let (offset, direction) = match bound {
            ast::WindowFrameBound::Preceding(Some(offset)) => (offset, "PRECEDING"),
            ast::WindowFrameBound::Following(Some(offset)) => (offset, "FOLLOWING"),
            _ => return Ok(bound.to_string()),
        };
        if units != ast::WindowFrameUnits::Range {
            let offset = self.expression_of(offset, Kind::BigInt)?.sql;
            // SQLite takes only a literal or a parameter.
            if offset.trim_matches(['(', ')', '?']).parse::<u32>().is_ok() {
                return Ok(format!("{offset} {direction}"));
            }
        }
        Err(unsupported(format_args!("the window frame {units} {bound}")))
    }

    /// `None`: this is neither an aggregate nor a window function.
    fn aggregate(&mut self, name: &str, arguments: &[Operand], mut clauses: Clauses) -> Result<Option<Operand>> {
        let mut first = || self.resolve(arguments[0].clone(), Kind::Text);
        Ok(Some(match (name, arguments) {
            ("count", []) => clauses.call("count", "*", Kind::BigInt),
            ("count", [_]) => clauses.call("count", &first()?.collated(), Kind::BigInt),
            ("row_number" | "rank" | "dense_rank", []) => clauses.call(name, "", Kind::BigInt),
            ("ntile", [count]) => clauses.call(name, &self.expect(count.clone(), Kind::Integer)?.sql, Kind::Integer),
            ("min" | "max", [_]) => {
                let value = first()?;
                require_order(value.ty)?;
                clauses.call(name, &value.collated(), Type { is_varchar: false, ..value.ty.of_result() })
            }
            ("first_value" | "last_value" | "lag" | "lead", [_]) => {
                let value = first()?;
                clauses.call(name, &value.sql, value.ty.of_result())
            }
            ("lag" | "lead", [value, offset, default @ ..]) if default.len() <= 1 => {
                let (mut operands, ty) = self.unify([value].into_iter().chain(default).cloned().collect())?;
                operands.insert(1, self.expect(offset.clone(), Kind::Integer)?);
                clauses.call(name, &join(operands.into_iter().map(|operand| operand.sql)), ty)
            }
            ("bool_and" | "every" | "bool_or", [value]) => {
                let value = self.expect(value.clone(), Kind::Boolean)?;
                clauses.call(if name == "bool_or" { "max" } else { "min" }, &value.sql, Kind::Boolean)
            }
            ("sum" | "avg", [value]) if value.ty.is(Kind::is_number) => {
                let (function, kind) = match (name, value.ty.kind) {
                    ("sum", Kind::SmallInt | Kind::Integer) => ("sum", Kind::BigInt),
                    ("sum", Kind::Real) => ("sprag_sum_real", Kind::Real),
                    (_, Kind::Real | Kind::Double) => ("sprag_sum_double", Kind::Double),
                    _ => ("sprag_sum_numeric", Kind::Numeric),
                };
                let sum = clauses.call(function, &value.collated(), kind);
                match name {
                    "sum" => sum,
                    _ => self.arithmetic(sum, "/", clauses.call("count", &value.collated(), Kind::BigInt))?,
                }
            }
            ("string_agg" | "array_agg" | "json_agg" | "jsonb_agg", [_, ..]) => {
                let value = first()?;
                // PostgreSQL removes duplicates by sorting.
                if !clauses.distinct.is_empty() && clauses.order.is_empty() {
                    clauses.order = format!(" ORDER BY {} NULLS LAST", value.collated());
                }
                let list = |function, ty: Type| {
                    let element = Operand::call(function, Kind::Text, [&value]);
                    let elements = clauses.call("group_concat", &element.collated(), Kind::Text);
                    Operand::new(format!("('[' || {} || ']')", elements.sql), ty)
                };
                match (name, arguments) {
                    ("string_agg", [_, separator]) => {
                        let (value, separator) =
                            (self.expect(value.clone(), Kind::Text)?, self.expect(separator.clone(), Kind::Text)?);
                        if clauses.distinct.is_empty() {
                            clauses.call("group_concat", &join([value.sql, separator.sql]), Kind::Text)
                        } else {
                            // SQLite allows DISTINCT only with one argument.
                            let array = list("array_element", value.ty.array());
                            Operand::call("string_agg", Kind::Text, [&array, &separator])
                        }
                    }
                    ("array_agg", [_]) if !value.ty.is_array => list("array_element", value.ty.of_result().array()),
                    ("json_agg" | "jsonb_agg", [_]) => {
                        let function =
                            if clauses.takes_row || value.ty.is_array { "json_agg_lines" } else { "json_agg" };
                        Operand::call(function, json_kind(name), [&list("json_element", Kind::Json.into())])
                    }
                    _ => return Ok(None),
                }
            }
            _ => return Ok(None),
        }))
    }

    /// Converts each argument to the type at its position.
    fn expect_all(&mut self, arguments: Vec<Operand>, kinds: &[Kind]) -> Result<Vec<Operand>> {
        arguments.into_iter().zip(kinds).map(|(argument, kind)| self.expect(argument, *kind)).collect()
    }

    pub(super) fn scalar_function(&mut self, name: &str, mut arguments: Vec<Operand>) -> Result<Operand> {
        use Kind::{Bytes, Date, Double, Integer, Numeric, Text, Timestamp, TimestampTz};
        let types: Vec<Type> = arguments.iter().map(|argument| argument.ty).collect();
        Ok(match (name, types.as_slice()) {
            ("coalesce", [_, ..]) => {
                let (mut arguments, ty) = self.unify(arguments)?;
                if arguments.len() == 1 { arguments.remove(0) } else { native("coalesce", ty, &arguments) }
            }
            ("nullif", [first, _]) => {
                let (arguments, ty) = self.unify(arguments)?;
                native("nullif", if first.base() == ty && !first.kind.is_text() { *first } else { ty }, &arguments)
            }
            ("greatest" | "least", [_, ..]) => {
                let (arguments, ty) = self.unify(arguments)?;
                require_order(ty)?;
                Operand::call(name, ty, &arguments)
            }

            ("abs", [ty]) if ty.is(Kind::is_number) => Operand::call(name, ty.base(), &arguments),
            ("mod", [_, _]) => self.arithmetic(arguments.remove(0), "%", arguments.remove(0))?,
            ("round" | "trunc" | "floor" | "ceil" | "ceiling", [ty]) => {
                let kind = if ty.kind == Numeric { Numeric } else { Double };
                Operand::call(name.trim_end_matches("ing"), kind, &self.expect_all(arguments, &[kind])?)
            }
            ("round" | "trunc", [_, _]) => {
                Operand::call(name, Numeric, &self.expect_all(arguments, &[Numeric, Integer])?)
            }

            ("lower" | "upper" | "reverse", [_]) => Operand::call(name, Text, &self.expect_all(arguments, &[Text])?),
            ("length" | "octet_length", [ty]) if ty.scalar() == Some(Bytes) => native("length", Integer, &arguments),
            ("length" | "char_length", [_]) => native("length", Integer, &self.expect_all(arguments, &[Text])?),
            ("octet_length", [_]) => native(name, Integer, &self.expect_all(arguments, &[Text])?),
            ("replace", [_, _, _]) => native(name, Text, &self.expect_all(arguments, &[Text; 3])?),
            ("strpos", [_, _]) => native("instr", Integer, &self.expect_all(arguments, &[Text; 2])?),
            ("btrim" | "ltrim" | "rtrim", [_] | [_, _]) => {
                native(name.trim_start_matches('b'), Text, &self.expect_all(arguments, &[Text; 2])?)
            }
            // With a text as its second argument, `substring` matches a regular expression.
            ("substring" | "substr", [_, start] | [_, start, _]) if !start.is_unknown() || name == "substr" => {
                Operand::call("substring", Text, &self.expect_all(arguments, &[Text, Integer, Integer])?)
            }
            ("concat", [_, ..]) => Operand::call(name, Text, &self.resolve_all(arguments)?),
            ("concat_ws", [_, _, ..]) => {
                let separator = self.expect(arguments.remove(0), Text)?;
                Operand::call(name, Text, [&separator].into_iter().chain(&self.resolve_all(arguments)?))
            }
            ("left" | "right", [_, _]) => Operand::call(name, Text, &self.expect_all(arguments, &[Text, Integer])?),
            ("split_part", [_, _, _]) => {
                Operand::call(name, Text, &self.expect_all(arguments, &[Text, Text, Integer])?)
            }
            ("starts_with", [_, _]) => Operand::call(name, Kind::Boolean, &self.expect_all(arguments, &[Text; 2])?),
            ("random", []) => Operand::new(format!("((random() & {}) / {}.0)", (1_u64 << 53) - 1, 1_u64 << 53), Double),
            ("gen_random_uuid", []) => {
                Operand::call("uuid", Kind::Uuid, [&Operand::new("randomblob(16)".to_owned(), Bytes)])
            }

            ("now" | "current_timestamp" | "transaction_timestamp", []) => {
                self.current_time(sql_clock::transaction_start, TimestampTz)?
            }
            ("localtimestamp", []) => self.current_time(sql_clock::transaction_start, Timestamp)?,
            ("current_date", []) => self.current_time(sql_clock::transaction_start, Date)?,
            ("statement_timestamp", []) => self.current_time(sql_clock::statement_start, TimestampTz)?,
            ("clock_timestamp", []) => {
                access::note_time();
                Operand::new("sprag_clock()".to_owned(), TimestampTz)
            }
            ("timezone", [_, ty]) if ty.is(Kind::is_time) => {
                let (from, to) = if ty.kind == Timestamp { (Timestamp, TimestampTz) } else { (TimestampTz, Timestamp) };
                Operand::call(name, to, &self.expect_all(arguments, &[Text, from])?)
            }
            ("date", [_]) => self.cast(arguments.remove(0), Date.into())?,
            ("date_trunc", [_, ty]) if ty.is(Kind::is_time) => {
                let kind = if ty.kind == Timestamp { Timestamp } else { TimestampTz };
                Operand::call(name, kind, &self.expect_all(arguments, &[Text, kind])?)
            }
            ("extract" | "date_part", [_, ty]) if ty.is(Kind::is_time) => {
                let kind = if name == "extract" { Numeric } else { Double };
                Operand::call("extract", kind, &self.expect_all(arguments, &[Text, ty.kind])?)
            }

            ("cardinality", [ty]) if ty.is_array => Operand::call(name, Integer, &arguments),
            ("array_to_string", [ty, _]) if ty.is_array => {
                let separator = self.expect(arguments.remove(1), Text)?;
                Operand::call(name, Text, [&arguments[0], &separator])
            }
            ("array_length", [ty, _]) if ty.is_array => {
                let dimension = self.expect(arguments.remove(1), Integer)?;
                Operand::call(name, Integer, [&arguments[0], &dimension])
            }
            ("array_cat", [left, right]) if left.is_array || right.is_array => {
                let (arguments, ty) = self.unify(arguments)?;
                Operand::call(name, ty, &arguments)
            }
            ("array_append" | "array_remove", [array, element]) if array.is_array && !element.is_array => {
                let ty = Type::common([array.element(), *element])?;
                let (array, element) =
                    (self.coerce(arguments.remove(0), ty.array())?, self.coerce(arguments.remove(0), ty)?);
                match name {
                    "array_remove" => Operand::call(name, array.ty, [&array, &element]),
                    _ => Operand::call("array_cat", array.ty, [&array, &Operand::call("array", array.ty, [&element])]),
                }
            }

            ("to_json" | "to_jsonb", [ty]) if !ty.is_unknown() => Operand::call("to_json", json_kind(name), &arguments),
            ("json_build_object" | "jsonb_build_object", _) if types.len().is_multiple_of(2) => {
                Operand::call("json_object", json_kind(name), &self.resolve_all(arguments)?)
            }
            ("json_build_array" | "jsonb_build_array", _) => {
                Operand::call("json_array", json_kind(name), &self.resolve_all(arguments)?)
            }
            ("json_typeof" | "jsonb_typeof", [_]) => {
                Operand::call("json_typeof", Text, &self.expect_all(arguments, &[json_kind(name)])?)
            }
            ("jsonb_set", [_, _, _]) => {
                let types = [Kind::Jsonb.into(), Type::from(Text).array(), Kind::Jsonb.into()];
                let arguments = arguments.into_iter().zip(types).map(|(argument, ty)| self.expect(argument, ty));
                Operand::call(name, Kind::Jsonb, &arguments.collect::<Result<Vec<_>>>()?)
            }
            ("json_array_length" | "jsonb_array_length", [_]) => {
                Operand::call("json_array_length", Integer, &self.expect_all(arguments, &[json_kind(name)])?)
            }
            _ => {
                return Err(unsupported(format_args!(
                    "the function {name}({})",
                    join(types.iter().map(Type::to_string))
                )));
            }
        })
    }

    fn current_time(&mut self, read: fn() -> i64, kind: Kind) -> Result<Operand> {
        access::note_time();
        Ok(self.bind_variable(Binding::Time(read, kind), time::to_value(read(), kind)?, kind))
    }

    fn resolve_all(&mut self, arguments: Vec<Operand>) -> Result<Vec<Operand>> {
        arguments.into_iter().map(|argument| self.resolve_any(argument)).collect()
    }
}
