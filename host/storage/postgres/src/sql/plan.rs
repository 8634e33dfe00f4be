//! Reads the output of `EXPLAIN`. Unlike a statement's text, it shows what is inside views and policies.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, value::RawValue};
use sprag_store::run_history::Write;

use super::lexer::{Token, tokenize};

pub(super) const EXPLAIN: &str = "EXPLAIN (VERBOSE, COSTS OFF, FORMAT JSON) ";

/// The keywords for the transaction's time, which are written without parentheses.
pub(super) const TIME_KEYWORDS: [&str; 4] = ["current_timestamp", "current_time", "localtimestamp", "localtime"];

type Node = BTreeMap<String, Value>;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) relations: Vec<Relation>,
    pub(super) functions: BTreeSet<String>,
    /// Those whose values are passed on, and not only compared.
    pub(super) output_functions: BTreeSet<String>,
    pub(super) locks_rows: bool,
    pub(super) aggregates: bool,
    /// Rows are locked before a join or a sorted limit has selected among them.
    pub(super) locks_too_early: bool,
    /// These parameters have made a part of the statement unnecessary, so its tables are missing.
    pub(super) is_shortened: bool,
}

pub(super) struct Relation {
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) alias: String,
    /// `None` for a scan.
    pub(super) write: Option<Write>,
    pub(super) is_filtered: bool,
    /// It is scanned for a locking clause.
    pub(super) is_locked: bool,
}

/// What the nodes above a node do with its rows.
#[derive(Clone, Copy, Default)]
struct Above {
    locks: bool,
    limits: bool,
    selects_later: bool,
}

impl Above {
    fn and(self, node: &Node) -> Self {
        let is = |kind: &str| node.get("Node Type").is_some_and(|it| it == kind);
        let joins = ["Hash Cond", "Merge Cond", "Join Filter"].iter().any(|name| node.contains_key(*name));
        Self {
            locks: self.locks || is("LockRows"),
            limits: self.limits || is("Limit"),
            selects_later: self.selects_later || joins || self.limits && is("Sort"),
        }
    }
}

impl Plan {
    pub(super) fn parse(json: &str) -> serde_json::Result<Self> {
        let mut plan = Self::default();
        // A plan can be deeper than the parser's limit, so each level is parsed by itself.
        let mut pending = vec![(serde_json::from_str::<&RawValue>(json)?, Above::default())];
        while let Some((raw, above)) = pending.pop() {
            if raw.get().starts_with('[') {
                let elements = serde_json::from_str::<Vec<&RawValue>>(raw.get())?;
                pending.extend(elements.into_iter().map(|element| (element, above)));
            } else if raw.get().starts_with('{') {
                let mut fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(raw.get())?;
                let children = fields.remove("Plan").or_else(|| fields.remove("Plans"));
                let parse = |(name, value): (String, &RawValue)| Ok((name, serde_json::from_str(value.get())?));
                let node: Node = fields.into_iter().map(parse).collect::<serde_json::Result<_>>()?;
                plan.add_node(&node, above);
                pending.extend(children.map(|children| (children, above.and(&node))));
            }
        }
        Ok(plan)
    }

    fn add_node(&mut self, node: &Node, above: Above) {
        let text = |name: &str| node.get(name).and_then(Value::as_str);
        if text("Node Type") == Some("LockRows") {
            self.locks_rows = true;
            self.locks_too_early |= above.selects_later;
        }
        self.aggregates |= text("Node Type") == Some("Aggregate");
        self.is_shortened |= matches!(text("One-Time Filter"), Some("false" | "NULL::boolean"));
        if let Some(name) = text("Relation Name") {
            let write = match text("Operation") {
                Some("Insert") if text("Conflict Resolution") != Some("UPDATE") => Some(Write::Insert),
                Some("Insert" | "Update" | "Delete" | "Merge") => Some(Write::Change),
                _ => None,
            };
            let owned = |name| text(name).unwrap_or_default().to_owned();
            let is_filtered = ["Filter", "Index Cond", "Recheck Cond"].iter().any(|name| node.contains_key(*name));
            let (schema, alias) = (owned("Schema"), owned("Alias"));
            self.relations.push(Relation {
                schema,
                name: name.into(),
                alias,
                write,
                is_filtered,
                is_locked: above.locks,
            });
        }
        for (name, value) in node {
            let texts = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            // A text that cannot be split is a bare name, and not an expression.
            for tokens in texts.iter().filter_map(|text| tokenize(text.as_str()?).ok()) {
                self.functions.extend(called_functions(&tokens));
                if name == "Output" || name == "Function Call" {
                    self.output_functions.extend(called_functions(&tokens));
                }
            }
        }
    }
}

/// The names before parentheses. Only the catalog can tell which of them are functions.
pub(super) fn called_functions<'a>(tokens: &'a [Token<'_>]) -> impl Iterator<Item = String> + 'a {
    tokens.iter().enumerate().filter_map(|(position, token)| {
        let name = token.name()?;
        let is_called = tokens.get(position + 1).is_some_and(|next| next.is('('));
        (is_called || TIME_KEYWORDS.contains(&name)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_of_any_depth_names_its_tables() {
        let scan = r#"{"Node Type": "Seq Scan", "Relation Name": "it's", "Schema": "public", "Alias": "t"}"#;
        let (open, close) = (r#"{"Node Type": "Hash Join", "Plans": ["#.repeat(200), "]}".repeat(200));
        let plan = Plan::parse(&format!(r#"[{{"Plan": {open}{scan}{close}}}, "Notify"]"#)).unwrap();
        assert_eq!(plan.relations.iter().map(|it| (&*it.name, it.write)).collect::<Vec<_>>(), [("it's", None)]);
    }
}
