//! `[[schedule]]`: messages that are sent at recurring times.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use sprag_core::{
    ids::{EntityName, SessionId},
    limits::MAX_ID,
};
use sprag_schedules::{Expression, Missed, Schedule, Timetable, Zone};
use toml::de::DeValue;

use super::entities::check_entity;
use crate::{
    config::Config,
    document::{BAD_VALUE, DUPLICATE, Node, UNKNOWN_NAME, suggest},
    json::to_json,
    schema::{mirror_enum, name},
};

/// The name is part of message and session ids, which have at most [`MAX_ID`] characters.
const MAX_NAME: usize = 64;

mirror_enum!(MissedRule => Missed: Latest, All, Skip);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ScheduleSection {
    /// Up to 64 letters, digits, `-` and `_`. A renamed schedule is a new one.
    #[schemars(transform = name, example = &"daily-total")]
    name: String,
    /// Minute, hour, day of month, month and day of week, as in crontab. A sixth field, in front, is the second.
    #[schemars(example = &"0 2 * * *")]
    cron: String,
    /// IANA time zone of `cron`, such as Europe/Berlin.
    #[schemars(extend("default" = "UTC"))]
    timezone: String,
    /// Queue, topic or exchange that receives the messages, on any broker (docs/connect/publishing.md).
    #[schemars(transform = name, example = &"orders")]
    entity: EntityName,
    /// Event type of the messages.
    #[serde(rename = "type")]
    #[schemars(transform = name, example = &"DailyTotalDue")]
    event_type: String,
    /// Session of all messages, which then run in order and wait behind a failed one. Default: a new session each time.
    #[schemars(transform = name, example = &"totals")]
    session: Option<SessionId>,
    /// Message body: a string, or a table that is sent as JSON. Default: empty.
    #[schemars(extend("type" = ["string", "object", "null"]), example = json!({ "currency": "EUR" }))]
    #[expect(dead_code, reason = "read from the TOML tree, which keeps the digits of decimals")]
    body: Option<Value>,
    /// Which times to send if they come while the last run is unfinished, or are a minute or more late.
    #[schemars(extend("default" = "latest"))]
    missed: MissedRule,
}

impl ScheduleSection {
    /// `config` holds the schedules that precede this one.
    pub(crate) fn resolve(self, node: &Node<'_>, config: &Config) -> Option<Schedule> {
        if config.schedules.iter().any(|other| other.name == self.name) {
            node.get("name").report(DUPLICATE, format!("there are two schedules named {:?}", self.name));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if self.name.len() > MAX_NAME || !self.name.chars().all(is_allowed) {
            reject(node, "name", format!("use at most {MAX_NAME} ASCII letters, digits, `-` and `_`"));
        }
        if self.session.as_ref().is_some_and(|session| session.as_str().encode_utf16().count() > MAX_ID) {
            reject(node, "session", format!("a session id has at most {MAX_ID} characters"));
        }
        let (body, content_type) = read_body(node);
        let entity = self.resolve_entity(node, config, body.len() as u64);
        // `resolve_entity` has reported an unknown destination.
        let readers = config.destination(&self.entity).map(|it| config.remote_readers(&it)).unwrap_or_default();
        Some(Schedule {
            timetable: self.timetable(node)?,
            name: self.name,
            missed: self.missed.into(),
            entity,
            remote_readers: readers.iter().map(|reader| reader.name.clone()).collect(),
            event_type: self.event_type.into(),
            session: self.session,
            body: body.into(),
            content_type,
        })
    }

    fn timetable(&self, node: &Node<'_>) -> Option<Timetable> {
        let expression = node.get("cron").check(BAD_VALUE, Expression::parse(&self.cron));
        let zone = Zone::get(&self.timezone).ok_or_else(|| {
            let advice = suggest(&self.timezone, &Vec::from_iter(Zone::names()));
            let advice = advice.as_deref().unwrap_or("use a name such as \"Europe/Berlin\"");
            format!("{:?} is not an IANA time zone; {advice}", self.timezone)
        });
        let timetable = Timetable { zone: node.get("timezone").check(BAD_VALUE, zone)?, expression: expression? };
        if timetable.next_after(sprag_clock::now()).is_none() {
            reject(node, "cron", format!("{:?} never fires: no time in {} matches it", self.cron, self.timezone));
        }
        Some(timetable)
    }

    fn resolve_entity(&self, node: &Node<'_>, config: &Config, body_size: u64) -> EntityName {
        let entity = &self.entity;
        match (config.destination(entity), entity.as_str().split_once('/')) {
            (Ok(destination), _) => {
                let name = destination.name();
                let queues = config.queues.iter().map(|queue| (&queue.name, queue.max_message_size));
                let topics = config.topics.iter().map(|topic| (&topic.name, topic.max_message_size));
                let local = queues.chain(topics).find(|(other, _)| **other == name);
                let limit = local.map_or_else(|| config.remote_size_limit(&destination) as u64, |(_, limit)| limit);
                if body_size > limit {
                    reject(node, "body", format!("it has {body_size} bytes, but {entity:?} accepts at most {limit}"));
                }
                let readers = config.remote_readers(&destination);
                if let Some(reader) = readers.iter().find(|it| it.inbox.is_none() && it.inbox_keys.is_none()) {
                    let fix = format!("add `inbox = true` to endpoint {:?}", reader.name);
                    reject(node, "entity", format!("a crash can repeat a message to a remote broker; {fix}"));
                }
                return name;
            }
            (Err(_), Some((topic, _))) => {
                reject(node, "entity", format!("a subscription cannot be sent to; use its topic {topic:?}"));
            }
            (Err(error), None) if !config.namespaces.is_empty() => node.get("entity").report(UNKNOWN_NAME, error),
            (Err(_), None) => check_entity(&node.get("entity"), entity, config.destinations()),
        }
        entity.clone()
    }
}

/// The body and its content type.
fn read_body(node: &Node<'_>) -> (String, Option<&'static str>) {
    match node.get("body").value {
        None => (String::new(), None),
        Some(DeValue::String(text)) => (text.to_string(), None),
        Some(table @ DeValue::Table(_)) => (to_json(table), Some("application/json")),
        Some(other) => {
            reject(node, "body", format!("expected a string or a table, not a value of type {}", other.type_str()));
            (String::new(), None)
        }
    }
}

fn reject(node: &Node<'_>, key: &str, cause: String) {
    node.reject(key, format!("{}: {cause}", node.get(key).subject));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::parse::parse;

    const VALID: &str = "[[queue]]\nname = 'q'\nmax_message_size = '1KiB'\n\
                         [[schedule]]\nname = 's'\ncron = '0 2 * * *'\nentity = 'q'\ntype = 'T'\n";

    #[test]
    fn errors_name_the_key_and_the_cause() {
        let with = |line: &str| format!("{VALID}{line}");
        let cron = |cron| VALID.replace("0 2 * * *", cron);
        for (text, key, cause) in [
            (cron("0 2 * *"), "`cron`", "expected 5 fields"),
            (cron("0 0 2 * * * 2030"), "`cron`", "or 6 with seconds first"),
            (cron("0 24 * * *"), "`cron`", "hour 0-23"),
            (cron("*/0 * * * *"), "`cron`", "not a cron expression"),
            (cron("@reboot"), "`cron`", "@daily"),
            (cron("0 0 31 4 *"), "`cron`", "never fires"),
            (with("timezone = 'Europe/Berln'"), "`timezone`", "did you mean \"Europe/Berlin\"?"),
            (with("missed = 'first'"), "`missed`", "latest, all, skip"),
            (with("session = ''"), "`session`", "blank"),
            (with(&format!("session = '{}'", "s".repeat(129))), "`session`", "at most 128"),
            (with("body = [1]"), "`body`", "a string or a table"),
            (with(&format!("body = '{}'", "b".repeat(1025))), "`body`", "at most 1024"),
            (VALID.replace("'s'", "'a/b'"), "`name`", "letters, digits"),
            (VALID.replace("type = 'T'", ""), "`type`", "needs"),
            (VALID.replace("entity = 'q'", "entity = 't/s'"), "`entity`", "use its topic"),
            (VALID.replace("entity = 'q'", "entity = 'qq'"), "queue \"qq\"", "did you mean \"q\"?"),
            (with(&VALID[VALID.find("[[schedule").unwrap()..]), "named \"s\"", "two schedules"),
        ] {
            let findings = parse(&text, Path::new(".")).expect_err(&text);
            let is_clear = matches!(&findings[..], [only] if only.text.contains(key) && only.text.contains(cause));
            assert!(is_clear, "{text}\n{findings:?}");
        }
    }
}
