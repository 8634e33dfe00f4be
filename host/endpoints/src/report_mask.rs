//! Masks a replay's report. The effects are compared first, so a change in a hidden value still counts as a change.

use std::collections::HashMap;

use sprag_api::{
    mask::{HIDDEN, Masks, log::LogMask},
    replay::{EffectDifference, ReplayReport},
};
use sprag_core::{
    format::FormatConfig,
    ids::Digest,
    message::{Body, Message},
};
use sprag_replay::{Data, Report, RunResult};

use crate::workflow_values::MaskedValues;

const MAX_TEXT: usize = 64 << 10;

pub struct ReportMask {
    /// Finds masked values wherever the handler copied them. `None` hides everything: the message is not JSON.
    words: Option<LogMask>,
    /// The masked form of each written value and body, by its text in the report.
    bodies: HashMap<String, String>,
}

impl ReportMask {
    pub fn new(masks: &Masks, formats: &FormatConfig, message: &Message, report: &Report) -> Self {
        let mut bodies = HashMap::new();
        if masks.is_empty() {
            return Self { words: Some(LogMask::default()), bodies };
        }
        let as_message = |data: &Data| Message { body: Body::Data(data.0.clone()), ..Message::default() };
        let mut values = MaskedValues::new(masks, vec![formats]);
        values.add_message(message);
        for data in &report.documents {
            values.add_recorded(data.0.clone());
        }
        let words = values.has_all_words().then_some(values.words);
        for effects in &report.effects {
            let values = effects.state.iter().filter_map(|change| change.value.as_ref());
            let sent = effects.published.iter().map(|it| &it.body).chain(effects.http.iter().map(|it| &it.body));
            for data in values.chain(sent).filter(|data| !data.0.is_empty()) {
                let masked = masks.view(&as_message(data), [formats]).body;
                bodies.insert(data.to_string(), masked.unwrap_or_else(|| HIDDEN.to_owned()));
            }
        }
        Self { words, bodies }
    }

    /// Also hides the masked values of earlier messages, which may have reached this one through the state.
    pub fn after(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        self.with_words(earlier.words)
    }

    /// Also hides these words. `None` hides everything.
    pub fn with_words(self, words: Option<LogMask>) -> Self {
        Self { words: words.zip(self.words).map(|(words, own)| words.union(own)), ..self }
    }

    pub fn apply(&self, report: &Report, recorded_digest: String, digest: Digest) -> ReplayReport {
        let result = |run: &RunResult| RunResult { status: run.status, detail: self.text(&run.detail) }.to_string();
        let value = |text: &String| self.text(self.body(text));
        let differences = report.differences.iter().filter(|it| it.area != "result").map(|it| EffectDifference {
            area: it.area.to_owned(),
            subject: self.text(&it.subject),
            before: it.before.as_ref().map(value),
            after: it.after.as_ref().map(value),
        });
        let log: Vec<String> = report.logs.iter().map(|line| format!("{} {}", line.level, line.text)).collect();
        ReplayReport {
            verdict: report.verdict.name().to_owned(),
            fails: report.after.status.is_failure(),
            conclusive: report.conclusive,
            recorded_digest,
            digest: digest.to_string(),
            before: result(&report.before),
            after: result(&report.after),
            differences: differences.collect(),
            unrecorded: report.unrecorded.iter().map(|read| self.text(read)).collect(),
            stopped_at: report.stopped_at.as_deref().map(|request| self.text(request)),
            stubbed: report.stubbed.iter().map(|request| self.text(request)).collect(),
            truncated: report.truncated,
            log: self.text(&log.join("\n")),
        }
    }

    /// A written value or body without the values at masked paths. Copies of them remain until [`Self::text`].
    pub fn body<'a>(&'a self, text: &'a str) -> &'a str {
        self.bodies.get(text).map_or(text, String::as_str)
    }

    pub fn text(&self, text: &str) -> String {
        let masked = match &self.words {
            Some(words) => words.apply(text),
            None if text.is_empty() => String::new(),
            None => HIDDEN.to_owned(),
        };
        if masked.len() <= MAX_TEXT {
            return masked;
        }
        format!("{}… ({} bytes in total)", &masked[..masked.floor_char_boundary(MAX_TEXT)], masked.len())
    }
}
