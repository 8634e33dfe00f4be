//! Turns the replay of one message into masked groups of differences.

use std::collections::HashSet;

use sprag_api::releases::{ShadowDifference, ShadowExample, ShadowType};
use sprag_core::{
    excerpt::excerpt,
    ids::{EndpointName, EventId, EventType, SessionId},
};
use sprag_endpoints::ReportMask;
use sprag_replay::{FieldDifference, Report, diff_fields};

use super::ids::{fold_field, fold_subject};

/// The longest text in a report, in bytes.
const MAX_TEXT: usize = 240;
const UNRECORDED: &str = "unrecorded";

/// Identifies the message of a comparison.
pub(crate) struct SampleOrigin {
    pub(crate) endpoint: EndpointName,
    pub(crate) event_id: EventId,
    pub(crate) event_type: EventType,
    pub(crate) session: Option<SessionId>,
}

impl SampleOrigin {
    pub(crate) fn unchanged(&self) -> ShadowType {
        let event_type = shorten(self.event_type.as_str()).into();
        ShadowType { event_type, compared: 1, different: 0, inconclusive: 0, differences: Vec::new() }
    }

    pub(crate) fn not_replayed(&self, error: &str) -> ShadowType {
        let group = self.group(UNRECORDED, shorten(error), None, None, [None, None]);
        ShadowType { inconclusive: 1, differences: vec![group], ..self.unchanged() }
    }

    pub(crate) fn compare(&self, report: &Report, mask: &ReportMask) -> ShadowType {
        let [live, candidate] = &report.effects;
        let mut differences = diff_fields(live, candidate, &|body| mask.body(body).to_owned());
        if report.truncated {
            // An effect that is missing from the recording would look new.
            differences.retain(|difference| difference.area == "result");
        } else if live.result.status.is_failure() != candidate.result.status.is_failure() {
            // A failed run commits nothing, so every effect of the other run would be listed.
            differences.retain(|difference| matches!(difference.area, "result" | "http"));
        }
        let different = u64::from(!differences.is_empty());
        let truncation = report.truncated.then_some("inputs or effects beyond limits.recording");
        differences.extend(report.unrecorded.iter().map(String::as_str).chain(truncation).map(|read| {
            FieldDifference { area: UNRECORDED, subject: read.to_owned(), field: None, before: None, after: None }
        }));

        // Masking comes before shortening, which could cut a masked word so that it no longer matches.
        let show = |text: &str| shorten(&mask.text(text));
        let mut groups = Vec::new();
        let mut seen = HashSet::new();
        for FieldDifference { area, subject, field, before, after } in differences {
            let state_key = state_key(area, &subject).map(show);
            let subject = match area {
                "result" => subject,
                "sql" | "published" => show(&subject),
                UNRECORDED if subject.starts_with("SQL ") => show(&subject),
                _ => show(&fold_subject(&subject, self.session.as_ref().map(SessionId::as_str))),
            };
            let field = field.map(|field| if area == "sql" { field } else { show(&fold_field(&field)) });
            if seen.insert((area, subject.clone(), field.clone())) {
                groups.push(self.group(
                    area,
                    subject,
                    field,
                    state_key,
                    [before, after].map(|value| value.as_deref().map(show)),
                ));
            }
        }
        ShadowType { different, inconclusive: u64::from(!report.conclusive), differences: groups, ..self.unchanged() }
    }

    fn group(
        &self,
        area: &str,
        subject: String,
        field: Option<String>,
        state_key: Option<String>,
        values: [Option<String>; 2],
    ) -> ShadowDifference {
        let [live, candidate] = values;
        let example = ShadowExample {
            event_id: self.event_id.clone(),
            endpoint: self.endpoint.clone(),
            session: self.session.clone(),
            state_key,
            live,
            candidate,
        };
        ShadowDifference { area: area.to_owned(), subject, field, count: 1, examples: vec![example] }
    }
}

/// The state key or scanned prefix that a difference is about.
pub(crate) fn state_key<'a>(area: &str, subject: &'a str) -> Option<&'a str> {
    match area {
        "state" => Some(subject),
        UNRECORDED => {
            let read = subject.strip_prefix("state key ").or_else(|| subject.strip_prefix("state scan "))?;
            Some(read.rsplit_once(" (").map_or(read, |(key, _)| key))
        }
        _ => None,
    }
}

fn shorten(text: &str) -> String {
    excerpt(text, MAX_TEXT).into_owned()
}

#[cfg(test)]
mod tests {
    use sprag_api::mask::Masks;
    use sprag_core::{
        format::FormatConfig,
        message::{Body, Message},
        sql::Value,
        time::Timestamp,
    };
    use sprag_replay::{Effects, Published, RunResult, SqlStatement, StateChange, Status, Verdict};

    use super::*;

    fn publishes(body: &str) -> Effects {
        let message = Published {
            entity: "billing".into(),
            event_type: "Priced".into(),
            body: body.into(),
            scheduled_for: None,
            system: Default::default(),
            properties: Default::default(),
        };
        Effects { published: vec![message], ..Effects::default() }
    }

    fn writes(key: &str, value: &str) -> Effects {
        let change = StateChange { key: key.into(), value: Some(value.into()), ttl_ms: None };
        Effects { state: vec![change], ..Effects::default() }
    }

    fn report(mut effects: [Effects; 2]) -> Report {
        let mut documents = Vec::new();
        for effects in &mut effects {
            effects.for_each_data(&mut |data| documents.push(data.clone()));
        }
        Report {
            verdict: Verdict::Changed,
            conclusive: true,
            before: effects[0].result.clone(),
            after: effects[1].result.clone(),
            differences: Vec::new(),
            unrecorded: Vec::new(),
            stopped_at: None,
            stubbed: Vec::new(),
            truncated: false,
            logs: Vec::new(),
            effects,
            documents,
        }
    }

    fn compare(report: &Report, masks: &[&str], body: &'static str) -> ShadowType {
        let masks = Masks::new(masks.iter().copied()).expect("valid paths");
        let message = Message { body: Body::Data(body.into()), ..Message::default() };
        let origin = SampleOrigin {
            endpoint: "orders".into(),
            event_id: "e1".into(),
            event_type: "Order".into(),
            session: Some("ada".into()),
        };
        origin.compare(report, &ReportMask::new(&masks, &FormatConfig::default(), &message, report))
    }

    fn lines(comparison: &ShadowType) -> Vec<String> {
        let line = |group: &ShadowDifference| {
            let example = &group.examples[0];
            let [field, live, candidate] =
                [&group.field, &example.live, &example.candidate].map(|text| text.as_deref().unwrap_or("-"));
            format!("{} | {} | {field} | {live} | {candidate}", group.area, group.subject)
        };
        comparison.differences.iter().map(line).collect()
    }

    fn unmasked(live: Effects, candidate: Effects) -> Vec<String> {
        lines(&compare(&report([live, candidate]), &[], "{}"))
    }

    #[test]
    fn a_message_counts_once_per_field() {
        let live = publishes(r#"{"id":9007199254740992,"lines":[{"total":1.25},{"total":2.25}],"same":1}"#);
        let candidate = publishes(r#"{"id":9007199254740993,"lines":[{"total":1.3},{"total":2.3}],"new":{},"same":1}"#);
        let expected = [
            "published | Priced to billing | id | 9007199254740992 | 9007199254740993",
            "published | Priced to billing | lines[].total | 1.25 | 1.3",
            "published | Priced to billing | new | - | {}",
        ];
        assert_eq!(unmasked(live, candidate), expected);
    }

    #[test]
    fn values_without_a_changed_field_differ_as_a_whole() {
        for (live, candidate) in [("one", "two"), ("[1]", r#"{"a":1}"#), (r#"{"a":1,"b":2}"#, r#"{"b":2,"a":1}"#)] {
            let found = unmasked(writes("cart/ada/17", live), writes("cart/ada/17", candidate));
            assert_eq!(found, [format!("state | cart/*/* | - | {live} | {candidate}")]);
        }
    }

    #[test]
    fn parameters_expiry_and_due_times_are_fields() {
        let effects = |number: u8| {
            let mut effects = Effects { state: writes("key", "1").state, ..publishes("{}") };
            let parameters = [7, number].map(|number| (&Value::Integer(number.into())).into()).to_vec();
            effects.sql.push(SqlStatement {
                text: "CALL add($1, $2)".into(),
                parameters,
                typed: false,
                parameter_types: None,
            });
            effects.state[0].ttl_ms = Some(number.into());
            effects.published[0].scheduled_for = Some(Timestamp(number.into()));
            effects
        };
        let expected = [
            "state | key | (expiry) | 1ms | 2ms".to_owned(),
            "sql | CALL add($1, $2) | $2 | 1 | 2".to_owned(),
            format!("published | Priced to billing | (due time) | {} | {}", Timestamp(1), Timestamp(2)),
        ];
        assert_eq!(unmasked(effects(1), effects(2)), expected);
    }

    #[test]
    fn a_failure_is_one_difference() {
        let result = RunResult { status: Status::Failed, detail: "no price".into() };
        let found = unmasked(publishes("{}"), Effects { result, ..Effects::default() });
        assert_eq!(found, ["result | completed → failed | - | completed | failed: no price"]);
    }

    #[test]
    fn a_truncated_recording_is_inconclusive_and_not_different() {
        let unrecorded = vec!["state key price/17 (assumed absent)".to_owned()];
        let report = report([Effects::default(), publishes("{}")]);
        let comparison = compare(&Report { truncated: true, conclusive: false, unrecorded, ..report }, &[], "{}");
        assert_eq!((comparison.compared, comparison.different, comparison.inconclusive), (1, 0, 1));
        let expected = [
            "unrecorded | state key price/* (assumed absent) | - | - | -",
            "unrecorded | inputs or effects beyond limits.recording | - | - | -",
        ];
        assert_eq!(lines(&comparison), expected);
    }

    #[test]
    fn a_change_below_a_masked_field_shows_neither_keys_nor_values() {
        let live = publishes(r#"{"card":{"visa":"one"},"total":1}"#);
        let candidate = publishes(r#"{"card":{"amex":"two"},"total":2}"#);
        let expected = [
            r#"published | Priced to billing | card | "***" | "***""#,
            "published | Priced to billing | total | 1 | 2",
        ];
        assert_eq!(lines(&compare(&report([live, candidate]), &["$.card"], "{}")), expected);
    }

    #[test]
    fn copies_of_masked_values_are_hidden_in_subjects_fields_and_examples() {
        let report = report([writes("user/hopper", "{}"), writes("user/hopper", r#"{"hopper":"Ms Hopper"}"#)]);
        let found = lines(&compare(&report, &["$.name"], r#"{"name":"Hopper"}"#));
        assert_eq!(found, [r#"state | user/*** | *** | - | "Ms ***""#]);
        // Masks cannot tell which parts of such a message are sensitive.
        assert_eq!(lines(&compare(&report, &["$.name"], "<name>Hopper</name>")), ["state | *** | *** | - | ***"]);
    }
}
