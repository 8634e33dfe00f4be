//! `sprag handlers shadow`.

use sprag_api::releases::{ShadowDifference, ShadowReport, ShadowType};
use sprag_assembly::{
    failure::Outcome,
    terminal::{self, BAD, GOOD},
};

use super::format::{grouped, inline};
use crate::{
    args::ReportArgs,
    client::{Client, encode},
    output::{self, cell, id_cell},
    verbs::list::short,
};

pub(crate) fn run(args: &ReportArgs) -> Outcome {
    let path = format!("handlers/{}/shadow", encode(&args.name));
    let report: ShadowReport = Client::connect(&args.plain.host)?.get(&path)?;
    output::result(args.plain.json, &report, &format_report(&report))
}

fn format_report(report: &ShadowReport) -> String {
    let mut paragraphs = vec![format!(
        "{}: shadow trial of version {} ({}), started {}",
        terminal::id(report.name.as_str()),
        report.version,
        short(Some(&report.digest)),
        output::time(report.started_at).0
    )];
    let row = |it: &ShadowType| {
        let counts = [it.compared, it.different, it.inconclusive].map(|count| cell(grouped(count)));
        Vec::from_iter(std::iter::once(id_cell(&it.event_type)).chain(counts))
    };
    let rows = Vec::from_iter(report.types.iter().map(row));
    let counts = if rows.is_empty() {
        "no message has been compared yet".to_owned()
    } else {
        output::format_table(&["TYPE", "COMPARED", "DIFFERENT", "INCONCLUSIVE"], rows)
    };
    paragraphs.push(format!("{counts}\ndropped because a host was busy: {}", grouped(report.dropped)));
    for of_type in &report.types {
        paragraphs.extend(of_type.differences.iter().map(|difference| format_difference(of_type, difference)));
    }
    paragraphs.join("\n\n")
}

fn format_difference(of_type: &ShadowType, difference: &ShadowDifference) -> String {
    let mut text = format!(
        "of {} {}, {} {}",
        grouped(of_type.compared),
        terminal::id(of_type.event_type.as_str()),
        grouped(difference.count),
        inline(&predicate(difference))
    );
    let value = |value: &Option<String>| value.as_deref().map_or_else(|| "(none)".to_owned(), inline);
    for example in &difference.examples {
        text +=
            &format!("\n  {} at {}", terminal::id(example.event_id.as_str()), terminal::id(example.endpoint.as_str()));
        if example.live.is_some() || example.candidate.is_some() {
            let live = value(&example.live);
            let candidate = value(&example.candidate);
            text += &format!("\n    {BAD}live       {live}{BAD:#}\n    {GOOD}candidate  {candidate}{GOOD:#}");
        }
    }
    text
}

/// Completes "of 12,000 OrderPlaced, 3 …".
fn predicate(difference: &ShadowDifference) -> String {
    let subject = &difference.subject;
    let (verb, object) = match (difference.area.as_str(), &difference.field) {
        (area, None) if subject == "order" => ("change", format!("the order of the `{area}` effects")),
        ("published", Some(field)) => ("publish", format!("another `{field}` in {subject}")),
        ("published", None) => ("publish", format!("{subject} differently")),
        ("state", Some(field)) => ("store", format!("another `{field}` in the state key {subject}")),
        ("state", None) => ("write", format!("the state key {subject} differently")),
        ("sql", Some(field)) => ("use", format!("another `{field}` in the statement {subject}")),
        ("sql", None) => ("differ", format!("in the statement {subject}")),
        ("http", Some(field)) => ("send", format!("another `{field}` in the request {subject}")),
        ("http", None) => ("differ", format!("in the request {subject}")),
        ("result", _) => ("return", format!("another result ({subject})")),
        ("unrecorded", _) => ("need", format!("an input that the live run did not read: {subject}")),
        _ => ("differ", "in other ways".to_owned()),
    };
    let ending = match difference.count {
        1 if verb.ends_with("sh") => "es",
        1 => "s",
        _ => "",
    };
    format!("{verb}{ending} {object}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_read_as_sentences_and_values_stay_on_their_line() {
        let example = json!({"event_id": "o 1", "endpoint": "shop", "live": "1\n\u{7}2", "candidate": null});
        let report = json!({
            "name": "orders", "version": 2, "digest": "d", "started_at": "2027-01-01T00:00:00Z", "dropped": 1_005,
            "types": [{
                "event_type": "OrderPlaced", "compared": 12_000, "different": 3, "inconclusive": 0,
                "differences": [
                    {"area": "published", "subject": "Invoice", "field": "total", "count": 3, "examples": [example]},
                    {"area": "published", "subject": "A\nB", "field": null, "count": 1, "examples": []},
                ],
            }],
        });
        let text = format_report(&serde_json::from_value(report).unwrap());
        let text = anstream::adapter::strip_str(&text).to_string();
        let expected = "\
OrderPlaced  12,000    3          0
dropped because a host was busy: 1,005

of 12,000 OrderPlaced, 3 publish another `total` in Invoice
  'o 1' at shop
    live       1  2
    candidate  (none)

of 12,000 OrderPlaced, 1 publishes A B differently";
        assert!(text.ends_with(expected), "{text}");
    }
}
