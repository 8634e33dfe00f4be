//! Rules: filters and actions, from and to XML.
//!
//! JavaScript reads the type of a parameter's value from `i:type` behind a prefix of four letters, so both are written just so.

use std::collections::BTreeMap;

use sprag_embedded::{Correlation, FilterSpec, FilterValue, Literal, RuleSpec, RuleView, SqlText};
use sprag_messages::xml::Element;

use super::{atom::Entry, refusal::Refusal};
use crate::rule_values::{self, RuleValues};

const SCHEMA: &str = "http://www.w3.org/2001/XMLSchema";
const PAIR: &str = "KeyValueOfstringanyType";
/// Of the language of filters and actions; what Azure answers.
const COMPATIBILITY_LEVEL: u32 = 20;
/// What true and false filters stand for.
const TRUE: &str = "1=1";
const FALSE: &str = "1=0";

/// `name` is the one that the description has to have, if any.
pub(super) fn read(description: &Element, name: Option<&str>) -> Result<RuleSpec, Refusal> {
    let stated = description.child("Name").map(|it| it.text.as_str()).filter(|it| !it.is_empty());
    let name = match (name, stated) {
        (Some(name), Some(stated)) if !name.eq_ignore_ascii_case(stated) => {
            return Err(Refusal::bad(format!(
                "the rule is named {name:?} in the address and {stated:?} in the description"
            )));
        }
        (Some(name), _) | (None, Some(name)) => name,
        (None, None) => sprag_embedded::DEFAULT_RULE,
    };
    let filter = description.child("Filter").map_or(Ok(FilterSpec::All), filter)?;
    let action = description.child("Action").map_or(Ok(None), action)?;
    Ok(RuleSpec { action, ..RuleSpec::new(name, filter) })
}

fn filter(element: &Element) -> Result<FilterSpec, Refusal> {
    Ok(match element.type_name() {
        Some("TrueFilter") => FilterSpec::All,
        Some("FalseFilter") => FilterSpec::Nothing,
        Some("SqlFilter") => {
            let text = sql(element)?;
            match text.parameters.is_empty() {
                true => FilterSpec::Sql(text.expression),
                false => FilterSpec::SqlWith(Box::new(text)),
            }
        }
        Some("CorrelationFilter") => FilterSpec::Correlation(Box::new(correlation(element)?)),
        other => return Err(Refusal::bad(format!("{:?} is not a filter type", other.unwrap_or_default()))),
    })
}

fn action(element: &Element) -> Result<Option<SqlText>, Refusal> {
    match element.type_name() {
        None | Some("EmptyRuleAction") => Ok(None),
        Some("SqlRuleAction") => sql(element).map(Some),
        Some(other) => Err(Refusal::bad(format!("{other:?} is not an action type"))),
    }
}

fn sql(element: &Element) -> Result<SqlText, Refusal> {
    let expression = element.child("SqlExpression").map(|it| it.text.clone());
    let expression = expression.ok_or_else(|| Refusal::bad(format!("{} has no SqlExpression", element.local())))?;
    let RuleValues { values, literals } = element.child("Parameters").map_or(Ok(RuleValues::default()), pairs)?;
    Ok(SqlText { expression, parameters: values, literals })
}

fn correlation(element: &Element) -> Result<Correlation, Refusal> {
    let mut filter = Correlation::default();
    for field in &element.children {
        let place = match field.local() {
            "CorrelationId" => &mut filter.correlation_id,
            "MessageId" => &mut filter.message_id,
            "To" => &mut filter.to,
            "ReplyTo" => &mut filter.reply_to,
            "Label" => &mut filter.subject,
            "SessionId" => &mut filter.session_id,
            "ReplyToSessionId" => &mut filter.reply_to_session_id,
            "ContentType" => &mut filter.content_type,
            "Properties" => {
                RuleValues { values: filter.properties, literals: filter.literals } = pairs(field)?;
                continue;
            }
            other => return Err(Refusal::bad(format!("a correlation filter has no {other}"))),
        };
        *place = (field.attribute("nil") != Some("true")).then(|| field.text.clone());
    }
    Ok(filter)
}

fn pairs(element: &Element) -> Result<RuleValues, Refusal> {
    let mut all = RuleValues::default();
    for pair in element.children.iter().filter(|pair| pair.local() == PAIR) {
        let (Some(key), Some(value)) = (pair.child("Key"), pair.child("Value")) else {
            return Err(Refusal::bad(format!("a pair of {} has no Key or no Value", element.local())));
        };
        let literal = Literal::new(value.type_name().unwrap_or("string"), &value.text);
        all.insert(&key.text, (value.attribute("nil") != Some("true")).then_some(literal))
            .map_err(|problem| Refusal::bad(format!("{}: {problem}", element.local())))?;
    }
    Ok(all)
}

pub(super) fn entry(topic: &str, subscription: &str, rule: &RuleView) -> Entry {
    let action = match &rule.spec.action {
        None => Element::new("Action").with("i:type", "EmptyRuleAction"),
        Some(text) => written("Action", "SqlRuleAction", text),
    };
    let name = rule.spec.name.as_str();
    Entry {
        path: format!("{topic}/Subscriptions/{subscription}/Rules/{name}"),
        title: name.to_owned(),
        created_at: rule.created_at,
        updated_at: rule.created_at,
        description: Element::new("RuleDescription").containing([
            filter_element(&rule.spec.filter),
            action,
            Element::with_text("CreatedAt", rule.created_at),
            Element::with_text("Name", name),
        ]),
    }
}

fn filter_element(filter: &FilterSpec) -> Element {
    match filter {
        FilterSpec::All => written("Filter", "TrueFilter", &TRUE.into()),
        FilterSpec::Nothing => written("Filter", "FalseFilter", &FALSE.into()),
        FilterSpec::Sql(text) => written("Filter", "SqlFilter", &text.as_str().into()),
        FilterSpec::SqlWith(text) => written("Filter", "SqlFilter", text),
        FilterSpec::Correlation(filter) => {
            let fields = [
                ("CorrelationId", &filter.correlation_id),
                ("MessageId", &filter.message_id),
                ("To", &filter.to),
                ("ReplyTo", &filter.reply_to),
                ("Label", &filter.subject),
                ("SessionId", &filter.session_id),
                ("ReplyToSessionId", &filter.reply_to_session_id),
                ("ContentType", &filter.content_type),
            ];
            let given = fields.into_iter().filter_map(|(name, text)| Some(Element::with_text(name, text.as_ref()?)));
            Element::new("Filter").with("i:type", "CorrelationFilter").containing(given).containing(written_pairs(
                "Properties",
                &filter.properties,
                &filter.literals,
            ))
        }
    }
}

fn written(name: &'static str, kind: &'static str, text: &SqlText) -> Element {
    Element::new(name)
        .with("i:type", kind)
        .containing([
            Element::with_text("SqlExpression", &text.expression),
            Element::with_text("CompatibilityLevel", COMPATIBILITY_LEVEL),
        ])
        .containing(written_pairs("Parameters", &text.parameters, &text.literals))
}

/// None when there are none: JavaScript takes an element that is there for one that has some.
fn written_pairs(
    name: &'static str,
    pairs: &BTreeMap<String, FilterValue>,
    literals: &BTreeMap<String, Literal>,
) -> Option<Element> {
    let pair = |(key, value): (&String, &FilterValue)| {
        let literal = rule_values::to_literal(value, literals.get(key));
        Element::new(PAIR).containing([Element::with_text("Key", key), written_value(literal)])
    };
    (!pairs.is_empty()).then(|| Element::new(name).containing(pairs.iter().map(pair)))
}

fn written_value(literal: Option<Literal>) -> Element {
    let Some(Literal { kind, text, .. }) = literal else { return Element::new("Value").with("i:nil", "true") };
    Element::with_text("Value", text).with("xmlns:d6p1", SCHEMA).with("i:type", format!("d6p1:{kind}"))
}
