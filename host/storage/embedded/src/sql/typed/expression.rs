//! Translates expressions.

use sprag_core::sql::Value;
use sqlparser::ast::{
    self, AccessExpr, BinaryOperator as Operator, CastKind, CeilFloorKind, DateTimeField, Expr, InTarget, Subscript,
    TrimWhereField, UnaryOperator,
};

use super::{
    convert,
    error::{Result, failure, unsupported},
    query::Translated,
    scope::simple_name,
    translator::{Operand, Translator, fold, join},
    types::{Kind, Type},
};

/// Long lists are split into groups, because SQLite limits both the arguments of a call and the depth of an expression.
const GROUP: usize = 200;

fn boolean(sql: impl std::fmt::Display) -> Operand {
    Operand::new(format!("({sql})"), Kind::Boolean)
}

fn negate_if(negated: bool, operand: Operand) -> Operand {
    if negated { boolean(format_args!("NOT {}", operand.sql)) } else { operand }
}

pub(super) fn without_parentheses(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// Types of PostgreSQL and its common extensions that the parser takes for an application's own.
const OTHER_TYPES: &str = "bpchar cidr citext cube geography geometry halfvec hstore inet jsonpath ltree macaddr \
    macaddr8 money name oid regconfig regnamespace regproc regrole regtype vector xid xid8 xml";

fn parse_type(data_type: &ast::DataType) -> Result<Type> {
    let ty = Type::parse(&data_type.to_string()).or_else(|| enum_type(data_type));
    ty.ok_or_else(|| unsupported(format_args!("the type {data_type}")))
}

/// ORMs cast values to an application's enums, whose columns are text here.
fn enum_type(data_type: &ast::DataType) -> Option<Type> {
    match data_type {
        ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, None)) => {
            enum_type(element).map(Type::array)
        }
        ast::DataType::Custom(name, modifiers) if modifiers.is_empty() => {
            let name = simple_name(name).ok()?;
            let is_other = name.ends_with("range") || OTHER_TYPES.split(' ').any(|other| other == name);
            (!is_other).then(|| Type::parse(&name).unwrap_or(Kind::Text.into()))
        }
        _ => None,
    }
}

/// Arrays and JSON are held as text, whose order is not PostgreSQL's.
pub(super) fn require_order(ty: Type) -> Result<()> {
    let is_ordered = ty.is(|kind| !kind.is_json() && kind != Kind::Interval);
    if is_ordered { Ok(()) } else { Err(unsupported(format_args!("the order of {ty} values"))) }
}

/// The name that PostgreSQL gives to a result column without an alias. `None` is `?column?`.
pub(super) fn column_name(expr: &Expr) -> Option<String> {
    // A cast or a CASE names the column only if its operand does not.
    fn name(expr: &Expr, is_operand: bool) -> Option<String> {
        let fallback = |name: &str| (!is_operand).then(|| name.to_owned());
        let type_name = |data_type| parse_type(data_type).ok().and_then(|ty| fallback(ty.column_name()));
        match expr {
            Expr::Identifier(name) => Some(fold(name)),
            Expr::CompoundIdentifier(names) => names.last().map(fold),
            Expr::CompoundFieldAccess { root, access_chain } => match access_chain.first() {
                Some(AccessExpr::Dot(field)) => name(field, is_operand),
                _ => name(root, is_operand),
            },
            Expr::Function(function) => function.name.0.last()?.as_ident().map(fold),
            Expr::Nested(inner) => name(inner, is_operand),
            Expr::Cast { expr, data_type, .. } => name(expr, true).or_else(|| type_name(data_type)),
            Expr::TypedString(typed) => type_name(&typed.data_type),
            Expr::Case { else_result, .. } => else_result.as_ref().and_then(|it| name(it, true)).or(fallback("case")),
            Expr::Subquery(query) => match query.body.as_select()?.projection.first()? {
                ast::SelectItem::UnnamedExpr(expr) => name(expr, false),
                ast::SelectItem::ExprWithAlias { alias, .. } => Some(fold(alias)),
                _ => None,
            },
            Expr::Exists { negated: false, .. } => Some("exists".to_owned()),
            Expr::Collate { expr, .. } => name(expr, is_operand),
            Expr::AtTimeZone { .. } => Some("timezone".to_owned()),
            Expr::Array(_) => Some("array".to_owned()),
            Expr::Extract { .. } => Some("extract".to_owned()),
            Expr::Ceil { .. } => Some("ceil".to_owned()),
            Expr::Floor { .. } => Some("floor".to_owned()),
            Expr::Position { .. } => Some("position".to_owned()),
            Expr::Substring { shorthand, .. } => Some(if *shorthand { "substr" } else { "substring" }.to_owned()),
            Expr::Trim { trim_where, .. } => Some(trim_function(trim_where.as_ref()).to_owned()),
            _ => None,
        }
    }
    name(expr, false)
}

fn trim_function(side: Option<&TrimWhereField>) -> &'static str {
    match side {
        Some(TrimWhereField::Leading) => "ltrim",
        Some(TrimWhereField::Trailing) => "rtrim",
        _ => "btrim",
    }
}

impl Translator<'_> {
    pub(super) fn expression(&mut self, expr: &Expr) -> Result<Operand> {
        self.nested(|this| this.translate(expr)).and_then(Self::check_length)
    }

    pub(super) fn expressions<'e>(&mut self, list: impl IntoIterator<Item = &'e Expr>) -> Result<Vec<Operand>> {
        list.into_iter().map(|expr| self.expression(expr)).collect()
    }

    /// An expression whose context gives it no type.
    pub(super) fn standalone(&mut self, expr: &Expr) -> Result<Operand> {
        let operand = self.expression(expr)?;
        self.resolve(operand, Kind::Text)
    }

    pub(super) fn expression_of(&mut self, expr: &Expr, kind: Kind) -> Result<Operand> {
        let operand = self.expression(expr)?;
        self.expect(operand, kind)
    }

    pub(super) fn condition(&mut self, expr: &Expr) -> Result<String> {
        Ok(self.expression_of(expr, Kind::Boolean)?.sql)
    }

    fn translate(&mut self, expr: &Expr) -> Result<Operand> {
        Ok(match expr {
            Expr::Identifier(name) => self.column(None, &fold(name))?,
            Expr::CompoundIdentifier(names) => match names.as_slice() {
                [.., table, name] => self.column(Some(&fold(table)), &fold(name))?,
                _ => return Err(unsupported(expr)),
            },
            Expr::Nested(inner) => self.expression(inner)?,
            Expr::Value(value) => self.literal(&value.value)?,
            Expr::TypedString(typed) => {
                let text = self.literal(&typed.value.value)?;
                self.cast(text, parse_type(&typed.data_type)?)?
            }
            Expr::Interval(ast::Interval { value, leading_field: None, .. }) => {
                let text = self.expression(value)?;
                self.cast(text, Kind::Interval.into())?
            }
            Expr::Interval(ast::Interval { value, leading_field: Some(unit), last_field: None, .. })
                if let Ok(count) = value.to_string().trim_matches('\'').parse::<i64>() =>
            {
                self.cast(Operand::literal(Value::Text(format!("{count} {unit}"))), Kind::Interval.into())?
            }
            Expr::Collate { expr, collation } if collation.to_string() == "\"C\"" => {
                self.expression_of(expr, Kind::Text)?
            }
            Expr::AtTimeZone { timestamp, time_zone } => {
                self.keyword_function("timezone", [Some(&**time_zone), Some(&**timestamp)])?
            }
            Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type, format: None } => {
                let ty = parse_type(data_type)?;
                let operand = match &**expr {
                    Expr::Array(array) if ty.is_array => self.array(array, Some(ty.element()))?,
                    expr => self.expression(expr)?,
                };
                self.cast(operand, ty)?
            }
            Expr::Array(array) => self.array(array, None)?,
            Expr::CompoundFieldAccess { root, access_chain } => self.subscripts(root, access_chain)?,

            Expr::IsNull(inner) => self.null_test(inner, "IS NULL")?,
            Expr::IsNotNull(inner) => self.null_test(inner, "IS NOT NULL")?,
            Expr::IsTrue(inner) => boolean(self.condition(inner)? + " IS 1"),
            Expr::IsNotTrue(inner) => boolean(self.condition(inner)? + " IS NOT 1"),
            Expr::IsFalse(inner) => boolean(self.condition(inner)? + " IS 0"),
            Expr::IsNotFalse(inner) => boolean(self.condition(inner)? + " IS NOT 0"),
            Expr::IsDistinctFrom(left, right) => self.comparison(left, "IS NOT", right)?,
            Expr::IsNotDistinctFrom(left, right) => self.comparison(left, "IS", right)?,
            Expr::Between { expr, negated, low, high } => {
                let (low, high) = (self.comparison(expr, ">=", low)?, self.comparison(expr, "<=", high)?);
                negate_if(*negated, boolean(format_args!("{} AND {}", low.sql, high.sql)))
            }
            Expr::In { expr, target: InTarget::List(list), negated, .. } if matches!(**expr, Expr::Tuple(_)) => {
                let matches = list.iter().map(|row| Ok(self.comparison(expr, "=", row)?.sql));
                let matches = matches.collect::<Result<Vec<_>>>()?;
                let groups: Vec<_> = matches.chunks(GROUP).map(|group| boolean(group.join(" OR ")).sql).collect();
                negate_if(*negated, boolean(groups.join(" OR ")))
            }
            Expr::In { expr, target: InTarget::List(list), negated, .. } if !list.is_empty() => {
                let operands = self.expressions([&**expr].into_iter().chain(list))?;
                let (operands, _) = self.unify(operands)?;
                let list = join(operands[1..].iter().map(|operand| operand.sql.clone()));
                negate_if(*negated, boolean(format_args!("{} IN ({list})", operands[0].collated())))
            }
            Expr::In { expr, target: InTarget::Subquery(query), negated, .. } => {
                negate_if(*negated, self.is_in_query(expr, query)?)
            }
            Expr::AnyOp { left, compare_op: Operator::Eq, right, .. } => self.equals_any(left, right)?,
            Expr::AllOp { left, compare_op: Operator::NotEq, right } => negate_if(true, self.equals_any(left, right)?),
            Expr::Like { negated, any: false, expr, pattern, escape_char } => {
                negate_if(*negated, self.like(expr, pattern, escape_char.as_deref(), false)?)
            }
            Expr::ILike { negated, any: false, expr, pattern, escape_char } => {
                negate_if(*negated, self.like(expr, pattern, escape_char.as_deref(), true)?)
            }
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => boolean(format_args!("NOT {}", self.condition(expr)?)),
            Expr::UnaryOp { op: sign @ (UnaryOperator::Minus | UnaryOperator::Plus), expr } => match &**expr {
                Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(digits, _), .. }) => {
                    self.number(&format!("{sign}{digits}"))?
                }
                expr => {
                    let operand = self.expression(expr)?;
                    let operand = self.resolve(operand, Kind::Double)?;
                    self.arithmetic(Operand::literal(Value::Text(format!("{sign}1"))), "*", operand)?
                }
            },
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right)?,
            Expr::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())?
            }
            Expr::Exists { subquery, negated } => {
                negate_if(*negated, boolean(format_args!("EXISTS ({})", self.query(subquery, &[])?.sql)))
            }
            Expr::Subquery(query) => {
                // SQLite would return the first of several rows.
                let (rows, value) = self.single_column(query)?;
                let first = Operand::new("min(value)".to_owned(), value.ty);
                let count = Operand::new("count(*)".to_owned(), Kind::BigInt);
                let only = Operand::call("only_row", value.ty, [&first, &count]);
                Operand::new(format!("(SELECT {} FROM ({rows} LIMIT 2))", only.sql), value.ty)
            }

            Expr::Function(function) => self.function(function)?,
            Expr::Extract { field: DateTimeField::Epoch, expr, .. } => self.epoch(expr)?,
            Expr::Extract { field, expr, .. } => {
                let time = self.expression(expr)?;
                self.scalar_function("extract", vec![Operand::text(&field.to_string()), time])?
            }
            Expr::Ceil { expr, field: CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) } => {
                self.keyword_function("ceil", [Some(&**expr)])?
            }
            Expr::Floor { expr, field: CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) } => {
                self.keyword_function("floor", [Some(&**expr)])?
            }
            Expr::Position { expr, r#in } => self.keyword_function("strpos", [Some(&**r#in), Some(&**expr)])?,
            Expr::Substring { expr, substring_from: Some(start), substring_for, .. } => {
                self.keyword_function("substring", [Some(&**expr), Some(&**start), substring_for.as_deref()])?
            }
            Expr::Trim { expr, trim_where, trim_what, trim_characters } => {
                let characters = trim_what.as_deref().or(trim_characters.iter().flatten().next());
                self.keyword_function(trim_function(trim_where.as_ref()), [Some(&**expr), characters])?
            }
            _ => return Err(unsupported(expr)),
        })
    }

    fn subscripts(&mut self, root: &Expr, chain: &[AccessExpr]) -> Result<Operand> {
        use AccessExpr::Dot;
        let (mut value, subscripts) = match (root, chain) {
            (Expr::Identifier(_), [Dot(Expr::Identifier(table)), Dot(Expr::Identifier(name)), rest @ ..])
            | (Expr::Identifier(table), [Dot(Expr::Identifier(name)), rest @ ..]) => {
                (self.column(Some(&fold(table)), &fold(name))?, rest)
            }
            _ => (self.expression(root)?, chain),
        };
        for subscript in subscripts {
            let refused = || unsupported(format_args!("{subscript} on a value of type {}", value.ty));
            let AccessExpr::Subscript(Subscript::Index { index }) = subscript else { return Err(refused()) };
            value = if value.ty.is_array && subscripts.len() == 1 {
                Operand::call("subscript", value.ty.element(), [&value, &self.expression_of(index, Kind::BigInt)?])
            } else if value.ty.scalar() == Some(Kind::Jsonb) {
                let key = self.expression(index)?;
                let path = Operand::call("array", Type::from(Kind::Text).array(), [&self.coerce(key, Kind::Text)?]);
                Operand::call("#>", Kind::Jsonb, [&value, &path])
            } else {
                return Err(refused());
            };
        }
        Ok(value)
    }

    fn null_test(&mut self, expr: &Expr, test: &str) -> Result<Operand> {
        let operand = self.expression(expr)?;
        Ok(boolean(format_args!("{} {test}", self.resolve_any(operand)?.sql)))
    }

    /// The seconds of a time, or of the difference of two timestamps.
    fn epoch(&mut self, expr: &Expr) -> Result<Operand> {
        let seconds = |this: &mut Self, time| this.scalar_function("extract", vec![Operand::text("epoch"), time]);
        let Expr::BinaryOp { left, op: Operator::Minus, right } = without_parentheses(expr) else {
            let time = self.expression(expr)?;
            return seconds(self, time);
        };
        let (left, right) = (self.expression(left)?, self.expression(right)?);
        match Type::common([left.ty, right.ty]).ok().and_then(Type::scalar) {
            Some(kind @ (Kind::Timestamp | Kind::TimestampTz)) => {
                let (left, right) = (self.coerce(left, kind)?, self.coerce(right, kind)?);
                let (left, right) = (seconds(self, left)?, seconds(self, right)?);
                self.arithmetic(left, "-", right)
            }
            _ => {
                let time = self.arithmetic(left, "-", right)?;
                seconds(self, time)
            }
        }
    }

    fn keyword_function<const N: usize>(&mut self, name: &str, arguments: [Option<&Expr>; N]) -> Result<Operand> {
        let arguments = self.expressions(arguments.into_iter().flatten())?;
        self.scalar_function(name, arguments)
    }

    fn literal(&mut self, value: &ast::Value) -> Result<Operand> {
        match value {
            ast::Value::Null => Ok(Operand::literal(Value::Null)),
            // Not 1 or 0, which ORDER BY and GROUP BY would read as a position.
            ast::Value::Boolean(flag) => Ok(boolean(if *flag { "1 = 1" } else { "1 = 0" })),
            ast::Value::Number(digits, _) => self.number(digits),
            ast::Value::Placeholder(name) => self.parameter(name),
            ast::Value::SingleQuotedString(text)
            | ast::Value::EscapedStringLiteral(text)
            | ast::Value::DollarQuotedString(ast::DollarQuotedString { value: text, .. }) => {
                Ok(Operand::literal(Value::Text(text.clone())))
            }
            _ => Err(unsupported(value)),
        }
    }

    fn number(&mut self, text: &str) -> Result<Operand> {
        Ok(match text.parse::<i64>() {
            Ok(number) if i32::try_from(number).is_ok() => Operand::new(format!("({number})"), Kind::Integer),
            Ok(number) => self.bind(Value::Integer(number), Kind::BigInt),
            Err(_) => self.bind(convert::parse(text, Kind::Numeric.into())?, Kind::Numeric),
        })
    }

    fn array(&mut self, array: &ast::Array, element: Option<Type>) -> Result<Operand> {
        let mut elements = self.expressions(&array.elem)?;
        if let Some(ty) = element {
            elements = elements.into_iter().map(|operand| self.cast(operand, ty)).collect::<Result<_>>()?;
        }
        let (elements, ty) = self.unify(elements)?;
        if ty.is_array {
            return Err(unsupported("arrays with more than one dimension"));
        }
        let ty = element.unwrap_or(ty).array();
        let groups = elements.chunks(GROUP).map(|group| Operand::call("array", ty, group));
        let array = groups.reduce(|left, right| Operand::call("array_cat", ty, [&left, &right]));
        Ok(array.unwrap_or_else(|| Operand::call("array", ty, [])))
    }

    fn case(&mut self, subject: Option<&Expr>, branches: &[ast::CaseWhen], default: Option<&Expr>) -> Result<Operand> {
        let mut conditions = Vec::new();
        for branch in branches {
            conditions.push(match subject {
                Some(subject) => self.comparison(subject, "=", &branch.condition)?.sql,
                None => self.condition(&branch.condition)?,
            });
        }
        let results = self.expressions(branches.iter().map(|branch| &branch.result).chain(default))?;
        let (results, ty) = self.unify(results)?;
        let mut sql = "CASE".to_owned();
        for (index, result) in results.iter().enumerate() {
            sql += &match conditions.get(index) {
                Some(condition) => format!(" WHEN {condition} THEN {}", result.sql),
                None => format!(" ELSE {}", result.sql),
            };
        }
        Ok(Operand::new(sql + " END", ty))
    }

    fn binary(&mut self, left: &Expr, operator: &Operator, right: &Expr) -> Result<Operand> {
        let name = operator.to_string();
        match name.as_str() {
            "AND" | "OR" => {
                return Ok(boolean(format_args!("{} {name} {}", self.condition(left)?, self.condition(right)?)));
            }
            "=" | "<>" | "<" | "<=" | ">" | ">=" => return self.comparison(left, &name, right),
            _ => {}
        }
        let (left, right) = (self.expression(left)?, self.expression(right)?);
        let is_jsonb = |operand: &Operand| operand.ty.scalar() == Some(Kind::Jsonb);
        let is_container = |operand: &Operand| operand.ty.is_array || is_jsonb(operand);
        match name.as_str() {
            "-" if is_jsonb(&left) && (right.ty.is_unknown() || right.ty.is(Kind::is_text)) => {
                Ok(Operand::call("json_remove", Kind::Jsonb, [&left, &self.expect(right, Kind::Text)?]))
            }
            "#>" | "#>>" if left.ty.is(Kind::is_json) => {
                let path = self.expect(right, Type::from(Kind::Text).array())?;
                Ok(Operand::call(&name, if name == "#>" { left.ty } else { Kind::Text.into() }, [&left, &path]))
            }
            "+" | "-" | "*" | "/" | "%" => self.arithmetic(left, &name, right),
            "||" => self.concatenate(left, right),
            "->" | "->>" if left.ty.is(Kind::is_json) => {
                let key = if right.ty.is(Kind::is_integer) { right } else { self.expect(right, Kind::Text)? };
                Ok(Operand::call(&name, if name == "->" { left.ty } else { Kind::Text.into() }, [&left, &key]))
            }
            "?" if is_jsonb(&left) => Ok(Operand::call("?", Kind::Boolean, [&left, &self.expect(right, Kind::Text)?])),
            "?|" | "?&" if is_jsonb(&left) => {
                Ok(Operand::call(&name, Kind::Boolean, [&left, &self.expect(right, Type::from(Kind::Text).array())?]))
            }
            "@>" | "<@" | "&&" if is_container(&left) || is_container(&right) => {
                let (operands, _) = self.unify(if name == "<@" { vec![right, left] } else { vec![left, right] })?;
                Ok(Operand::call(if name == "&&" { "&&" } else { "@>" }, Kind::Boolean, &operands))
            }
            "&" | "|" if Type::of_operands(left.ty, right.ty)?.is(Kind::is_integer) => {
                let (operands, ty) = self.unify(vec![left, right])?;
                Ok(Operand::new(format!("({} {name} {})", operands[0].sql, operands[1].sql), ty))
            }
            _ => Err(unsupported(format_args!("the operator {} {name} {}", left.ty, right.ty))),
        }
    }

    pub(super) fn arithmetic(&mut self, left: Operand, operator: &str, right: Operand) -> Result<Operand> {
        use Kind::{Date, Integer, Interval, SmallInt, Timestamp, TimestampTz, Unknown};
        let (left_type, right_type, result) = match (left.ty.scalar(), operator, right.ty.scalar()) {
            (Some(Interval), "*", Some(factor)) if factor.is_number() || factor == Unknown => {
                (Interval, Kind::Double, Interval)
            }
            (Some(factor), "*", Some(Interval)) if factor != Interval => return self.arithmetic(right, "*", left),
            (Some(Interval), "+", Some(time)) if time.is_time() => return self.arithmetic(right, "+", left),
            (Some(Date), "+" | "-", Some(SmallInt | Integer)) => (Date, Integer, Date),
            (Some(Date), "-", Some(Date | Unknown)) => (Date, Date, Integer),
            (Some(Date | Timestamp), "+" | "-", Some(Interval)) | (Some(Timestamp), "+", Some(Unknown)) => {
                (Timestamp, Interval, Timestamp)
            }
            (Some(TimestampTz), "+" | "-", Some(Interval)) | (Some(TimestampTz), "+", Some(Unknown)) => {
                (TimestampTz, Interval, TimestampTz)
            }
            _ if [left.ty, right.ty].iter().any(|ty| ty.kind.is_time() || ty.kind.is_json() || ty.kind == Interval) => {
                return Err(unsupported(format_args!("the operator {} {operator} {}", left.ty, right.ty)));
            }
            _ => match Type::of_operands(left.ty, right.ty)?.scalar() {
                Some(kind) if kind.is_number() => (kind, kind, kind),
                _ => {
                    let text = format_args!("operator does not exist: {} {operator} {}; add a cast", left.ty, right.ty);
                    return Err(failure("42883", text));
                }
            },
        };
        self.divides_decimals |= matches!(operator, "/" | "%") && !result.is_integer();
        Ok(Operand::call(operator, result, &[self.coerce(left, left_type)?, self.coerce(right, right_type)?]))
    }

    fn concatenate(&mut self, left: Operand, right: Operand) -> Result<Operand> {
        if left.ty.is_array || right.ty.is_array {
            let arrays = [left, right].map(|operand| match operand.ty.is_array || operand.ty.is_unknown() {
                true => operand,
                false => Operand::call("array", operand.ty.array(), [&operand]),
            });
            return self.scalar_function("array_cat", arrays.into());
        }
        match Type::common([left.ty, right.ty]).map(|ty| ty.kind) {
            Ok(Kind::Jsonb) => Ok(Operand::call("||", Kind::Jsonb, &self.unify(vec![left, right])?.0)),
            Ok(Kind::Bytes) => Err(unsupported("the operator bytea || bytea")),
            _ => {
                let (left, right) = (self.coerce(left, Kind::Text)?, self.coerce(right, Kind::Text)?);
                Ok(Operand::new(format!("({} || {})", left.sql, right.sql), Kind::Text))
            }
        }
    }

    fn comparison(&mut self, left: &Expr, operator: &str, right: &Expr) -> Result<Operand> {
        let pairs: Vec<_> = match (left, right) {
            (Expr::Tuple(left), Expr::Tuple(right)) if left.len() == right.len() => left.iter().zip(right).collect(),
            pair => vec![pair],
        };
        let (mut lefts, mut rights) = (Vec::new(), Vec::new());
        for (left, right) in pairs {
            let (left, right) = (self.expression(left)?, self.expression(right)?);
            let ty = Type::of_operands(left.ty, right.ty)?;
            let is_ordering = matches!(operator, "<" | "<=" | ">" | ">=");
            if is_ordering && ty.scalar() == Some(Kind::Jsonb) {
                lefts.push(Operand::call("json_compare", Kind::Integer, &self.unify(vec![left, right])?.0).sql);
                rights.push("0".to_owned());
                continue;
            }
            if is_ordering || ty.kind == Kind::Interval {
                require_order(ty)?;
            }
            lefts.push(self.coerce(left, ty)?.collated());
            rights.push(self.coerce(right, ty)?.collated());
        }
        Ok(boolean(format_args!("({}) {operator} ({})", join(lefts), join(rights))))
    }

    /// A query with one column, named `value`, and that column.
    fn single_column(&mut self, query: &ast::Query) -> Result<(String, Operand)> {
        let Translated { sql, columns } = self.query(query, &[])?;
        let [column] = columns.as_slice() else { return Err(failure("42601", "subquery must return only one column")) };
        let name = self.unique_name();
        let sql = format!("WITH {name}(value) AS ({sql}) SELECT value FROM {name}");
        Ok((sql, Operand::new("value".to_owned(), column.ty)))
    }

    fn is_in_query(&mut self, expr: &Expr, query: &ast::Query) -> Result<Operand> {
        let operands = match expr {
            Expr::Tuple(fields) => self.expressions(fields)?,
            expr => vec![self.expression(expr)?],
        };
        let rows = self.query(query, &[])?;
        if rows.columns.len() != operands.len() {
            return Err(failure("42601", format_args!("subquery must return {} column(s)", operands.len())));
        }
        let (from, values) = self.positional(&rows);
        let (mut lefts, mut rights) = (Vec::new(), Vec::new());
        for (left, right) in operands.into_iter().zip(values) {
            let ty = Type::of_operands(left.ty, right.ty)?;
            lefts.push(self.coerce(left, ty)?.collated());
            rights.push(self.coerce(right, ty)?.collated());
        }
        Ok(boolean(format_args!("({}) IN (SELECT {} FROM {from})", join(lefts), join(rights))))
    }

    fn equals_any(&mut self, left: &Expr, right: &Expr) -> Result<Operand> {
        if let Expr::Subquery(query) = right {
            return self.is_in_query(left, query);
        }
        let (left, array) = (self.expression(left)?, self.expression(right)?);
        if left.ty.is_array || !array.ty.is_array && !array.ty.is_unknown() {
            return Err(failure("42809", "ANY and ALL need a value on the left and an array on the right"));
        }
        let ty = Type::of_operands(left.ty, array.ty.element())?;
        let (left, array) = (self.coerce(left, ty)?, self.coerce(array, ty.array())?);
        // The comparison with a null array is null.
        let elements = elements_query(&Operand::new(format!("coalesce({}, '[null]')", array.sql), array.ty));
        Ok(boolean(format_args!("{} IN ({elements})", left.collated())))
    }

    fn like(&mut self, text: &Expr, pattern: &Expr, escape: Option<&Expr>, ignores_case: bool) -> Result<Operand> {
        let mut text = self.expression(text)?;
        if text.ty.scalar() == Some(Kind::Char) {
            text = Operand::call("pad", Kind::Text, [&text]);
        }
        let (text, pattern) = (self.expect(text, Kind::Text)?, self.expression_of(pattern, Kind::Text)?);
        let escape = escape.map_or(Ok(Operand::text("\\")), |escape| self.expression_of(escape, Kind::Text))?;
        let glob = Operand::call("glob", Kind::Text, [&pattern, &escape]);
        let [text, glob] =
            [text, glob].map(|it| if ignores_case { Operand::call("lower", Kind::Text, [&it]) } else { it });
        Ok(boolean(format_args!("{} GLOB {}", text.sql, glob.sql)))
    }
}

/// A query with a row for each element of an array.
fn elements_query(array: &Operand) -> String {
    let element = Operand::load("\"array elements\".value".to_owned(), array.ty.element());
    format!("SELECT {} FROM json_each({}) AS \"array elements\"", element.collated(), array.sql)
}
