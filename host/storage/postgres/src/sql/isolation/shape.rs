//! What a statement reads, writes and calls, whatever its parameters are.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use serde::Deserialize;
use sprag_core::sql::Value;
use sprag_store::run_history::{Writes, add_write};

use crate::sql::{
    advisory_locks,
    lexer::Token,
    plan::{Plan, TIME_KEYWORDS, called_functions},
};

pub(super) const CATALOG: &str = include_str!("catalog.sql");

/// These give another value at each call, and leave nothing that a rollback would undo.
const DRAWS: &str = "random random_normal gen_random_uuid uuidv4 uuidv7 uuid_generate_v1 uuid_generate_v1mc \
    uuid_generate_v4 gen_random_bytes gen_salt nextval clock_timestamp statement_timestamp timeofday";
/// These are declared as stable, but differ in another transaction, like [`TIME_KEYWORDS`].
const TIMES: [&str; 2] = ["now", "transaction_timestamp"];
/// These are declared as stable, but give the transaction an id.
const TRANSACTION_IDS: [&str; 2] = ["txid_current", "pg_current_xact_id"];

/// These aggregates return rows inside a value, as an ORM's relational query does.
const COLLECTORS: [&str; 5] = ["array_agg", "json_agg", "jsonb_agg", "json_object_agg", "jsonb_object_agg"];

#[derive(Default)]
pub(super) struct Shape {
    /// Empty unless it is a query that writes nothing and takes no lock of its own.
    pub(super) read: BTreeMap<String, Source>,
    pub(super) written: Writes,
    /// A trigger or a function may write further tables.
    pub(super) may_write_others: bool,
    /// It calls a user's function or trigger, which may change settings.
    pub(super) runs_users_code: bool,
    /// It calls a function with effects, which a locking clause could make the server call twice for a row.
    pub(super) has_effects: bool,
    /// It leaves no write, lock or setting.
    pub(super) is_stateless: bool,
    /// Another execution in the same transaction has no effect, and gives the same result for the same rows.
    pub(super) is_repeatable: bool,
    shows_time: bool,
    pub(super) is_drawn: bool,
    pub(super) uses_sequence: bool,
    /// A locking clause may misplace or drop a row for which it has had to wait.
    pub(super) joins_or_sorts: bool,
    /// It has an aggregate such as `count`, which returns none of its rows.
    pub(super) summarizes: bool,
    /// A locking clause would also apply the policies for `UPDATE`, which can hide rows.
    pub(super) has_row_security: bool,
    /// Other parameters could give the plan more tables.
    pub(super) is_incomplete: bool,
}

/// A table that a query reads.
#[derive(Default)]
pub(super) struct Source {
    /// The names that the query probably has for it.
    pub(super) aliases: BTreeSet<String>,
}

/// The result of [`CATALOG`].
#[derive(Deserialize)]
pub(super) struct Catalog {
    relations: Vec<CatalogRelation>,
    functions: Vec<Function>,
    named_tables: Vec<String>,
}

#[derive(Deserialize)]
struct CatalogRelation {
    table: String,
    has_row_security: bool,
    has_triggers: bool,
}

#[derive(Deserialize)]
struct Function {
    name: String,
    is_volatile: bool,
    is_users: bool,
}

impl Function {
    fn only_draws(&self) -> bool {
        !self.is_users && DRAWS.split(' ').any(|name| name == self.name)
    }

    fn has_effects(&self) -> bool {
        self.is_volatile && !self.only_draws()
    }
}

fn is_time(name: &str) -> bool {
    TIMES.contains(&name) || TIME_KEYWORDS.contains(&name)
}

pub(super) fn catalog_parameters(plan: &Plan, tokens: &[Token<'_>]) -> Vec<Value> {
    let list = |names: Vec<String>| Value::Array(names.into_iter().map(Value::Text).collect());
    let (schemas, names) = plan.relations.iter().map(|it| (it.schema.clone(), it.name.clone())).unzip();
    // A plan omits some expressions, such as those of VALUES.
    let functions: BTreeSet<String> = called_functions(tokens).chain(plan.functions.iter().cloned()).collect();
    vec![list(schemas), list(names), list(Vec::from_iter(functions)), list(named_tables(tokens))]
}

fn named_tables(tokens: &[Token<'_>]) -> Vec<String> {
    table_references(tokens).filter_map(|reference| tokens[*reference.end()].name()).map(str::to_owned).collect()
}

/// The tokens of each name that follows `FROM` or `JOIN`, with its schema.
pub(super) fn table_references<'a>(tokens: &'a [Token<'_>]) -> impl Iterator<Item = RangeInclusive<usize>> + 'a {
    let keywords = (0..tokens.len()).filter(|it| tokens[*it].is_word("from") || tokens[*it].is_word("join"));
    keywords.filter_map(|keyword| match &tokens[keyword + 1..] {
        [_schema, dot, _name, ..] if dot.is('.') => Some(keyword + 1..=keyword + 3),
        rest => rest.first()?.name().map(|_| keyword + 1..=keyword + 1),
    })
}

impl Shape {
    /// A statement without a plan, which could do anything.
    pub(super) fn opaque() -> Self {
        Self { may_write_others: true, runs_users_code: true, ..Self::default() }
    }

    /// A statement that uses no table of the handler's.
    pub(super) fn without_tables(is_stateless: bool) -> Self {
        Self { is_stateless, ..Self::default() }
    }

    pub(super) fn new(plan: &Plan, catalog: &Catalog, tokens: &[Token<'_>]) -> Self {
        let mut shape = Self::default();
        for (relation, found) in plan.relations.iter().zip(&catalog.relations) {
            shape.has_row_security |= found.has_row_security;
            if let Some(write) = relation.write {
                add_write(&mut shape.written, &found.table, write);
                shape.may_write_others |= found.has_triggers;
                continue;
            }
            // The plan numbers the partitions of `orders` as `orders_1` and so on.
            let parent = relation.alias.rsplit_once('_').filter(|(_, number)| number.parse::<u32>().is_ok());
            let alias = parent.filter(|_| relation.name != found.table).map_or(&*relation.alias, |(alias, _)| alias);
            shape.read.entry(found.table.clone()).or_default().aliases.insert(alias.to_owned());
        }
        let has_word = |word: &str| tokens.iter().any(|token| token.is_word(word));
        let calls = |test: fn(&Function) -> bool| catalog.functions.iter().any(test);
        // `SELECT INTO` creates a table, which its plan does not show.
        let writes = !shape.written.is_empty() || has_word("into");
        let takes_locks = plan.locks_rows || tokens.iter().filter_map(Token::name).any(is_advisory_lock);
        shape.shows_time = plan.output_functions.iter().any(|name| is_time(name));

        shape.may_write_others |= calls(|it| it.is_users && it.is_volatile);
        shape.runs_users_code = shape.may_write_others || calls(|it| it.is_users);
        shape.has_effects = calls(Function::has_effects);
        let is_pure = !writes
            && !takes_locks
            && !calls(|it| it.is_users || it.has_effects() || TRANSACTION_IDS.contains(&&*it.name));
        // The connection remembers the number for `currval`.
        shape.uses_sequence = calls(|it| it.name == "nextval");
        shape.is_stateless = is_pure && !shape.uses_sequence;
        shape.is_repeatable = !calls(|it| it.is_volatile || it.only_draws());
        shape.is_drawn = is_pure
            && !shape.outlasts_transaction()
            && plan.relations.is_empty()
            && !plan.is_shortened
            && !calls(|it| it.name == "current_setting");
        shape.joins_or_sorts = plan.relations.len() > 1 || has_word("order");
        // With an index, these two have no node of their own.
        let aggregates = plan.aggregates || calls(|it| it.name == "min" || it.name == "max");
        shape.summarizes = aggregates && !calls(|it| COLLECTORS.contains(&&*it.name));
        if writes || takes_locks {
            shape.read.clear();
        } else {
            let lacks_table = catalog.named_tables.iter().any(|table| !shape.read.contains_key(table));
            shape.is_incomplete = plan.is_shortened || lacks_table;
        }
        shape
    }

    /// Whether its result can be confirmed in another transaction.
    pub(super) fn outlasts_transaction(&self) -> bool {
        self.is_repeatable && !self.shows_time
    }

    pub(super) fn may_write(&self) -> bool {
        self.may_write_others || !self.written.is_empty()
    }
}

fn is_advisory_lock(name: &str) -> bool {
    advisory_locks::FUNCTIONS.contains(&name)
}
