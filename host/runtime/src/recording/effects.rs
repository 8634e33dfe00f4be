//! The effects of a run as values that can be stored, printed and compared.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use sprag_core::{
    message::Body,
    run::{End, Outgoing, StateWrite},
    sql::Mode,
    time::Timestamp,
};

use super::value::{Data, Scalar, Visitor, visit_text};

/// Everything that a run changes. A run that does not commit has only its result and HTTP requests.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Effects {
    pub result: RunResult,
    pub state: Vec<StateChange>,
    pub published: Vec<Published>,
    pub sql: Vec<SqlStatement>,
    pub http: Vec<HttpRequest>,
}

impl Effects {
    /// Visits every text and value that the handler chose.
    pub fn for_each_data(&mut self, visit: &mut dyn FnMut(&mut Data)) {
        visit_text(&mut self.result.detail, visit);
        self.state.iter_mut().for_each(|change| change.visit(visit));
        self.published.iter_mut().for_each(|message| message.visit(visit));
        self.sql.iter_mut().for_each(|statement| statement.visit(visit));
        self.http.iter_mut().for_each(|request| request.visit(visit));
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    #[default]
    Completed,
    Discarded,
    Handoff,
    Transient,
    Failed,
    DeadLettered,
}

impl Status {
    pub fn name(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Discarded => "discarded",
            Self::Handoff => "handoff",
            Self::Transient => "transient",
            Self::Failed => "failed",
            Self::DeadLettered => "dead-lettered",
        }
    }

    pub fn is_failure(self) -> bool {
        matches!(self, Self::Transient | Self::Failed | Self::DeadLettered)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RunResult {
    pub status: Status,
    /// The reason or error text. Empty for a completed run.
    pub detail: String,
}

impl From<&End> for RunResult {
    fn from(end: &End) -> Self {
        let (status, mut detail) = match end {
            End::Done => (Status::Completed, String::new()),
            End::Discard { reason } => (Status::Discarded, reason.clone()),
            End::Handoff { reason, .. } => (Status::Handoff, reason.clone()),
            End::Transient { text, .. } => (Status::Transient, text.clone()),
            End::Failed { failure, .. } => (Status::Failed, format!("{}: {}", failure.kind, failure.text)),
            End::DeadLetter { reason, text } => (Status::DeadLettered, format!("{reason}: {text}")),
        };
        if let End::Transient { retry_after, .. } | End::Failed { retry_after, .. } = end {
            detail.extend(retry_after.map(|delay| format!(" (retry after {delay:?})")));
        }
        if let End::Handoff { external_id, expected_by, .. } = end {
            detail.extend(external_id.as_ref().map(|id| format!(" (external id {id})")));
            detail.extend(expected_by.map(|time| format!(" (expected by {time})")));
        }
        Self { status, detail }
    }
}

impl fmt::Display for RunResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.detail.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.status.name(), self.detail)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChange {
    pub key: String,
    /// `None` deletes the key.
    pub value: Option<Data>,
    pub ttl_ms: Option<u64>,
}

impl From<&StateWrite> for StateChange {
    fn from(write: &StateWrite) -> Self {
        let ttl_ms = write.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        Self { key: write.key.clone(), value: write.value.clone().map(Data), ttl_ms }
    }
}

impl StateChange {
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        visit_text(&mut self.key, visit);
        self.value.iter_mut().for_each(visit);
    }
}

/// A message as the handler published it, before the endpoint's `publish_format` is applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    pub entity: String,
    pub event_type: String,
    pub body: Data,
    pub scheduled_for: Option<Timestamp>,
    /// The system properties that are set, such as `message_id` and `session_id`.
    pub system: BTreeMap<String, String>,
    pub properties: BTreeMap<String, Scalar>,
}

impl From<&Outgoing> for Published {
    fn from(outgoing: &Outgoing) -> Self {
        let message = &outgoing.message;
        let system = [
            ("message_id", message.message_id.as_ref().map(|id| id.as_str())),
            ("session_id", message.session_id.as_ref().map(|id| id.as_str())),
            ("correlation_id", message.correlation_id.as_deref()),
            ("content_type", message.content_type.as_deref()),
            ("reply_to", message.reply_to.as_deref()),
            ("reply_to_session_id", message.reply_to_session_id.as_deref()),
        ];
        Self {
            entity: outgoing.entity.to_string(),
            event_type: message.event_type().to_string(),
            // Handlers publish exactly one data section.
            body: if let Body::Data(bytes) = &message.body { Data(bytes.clone()) } else { Data::default() },
            scheduled_for: message.scheduled_for,
            system: system.into_iter().filter_map(|(name, value)| Some((name.into(), value?.into()))).collect(),
            properties: message.properties.iter().map(|(name, value)| (name.to_string(), value.into())).collect(),
        }
    }
}

impl Published {
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        for text in [&mut self.entity, &mut self.event_type].into_iter().chain(self.system.values_mut()) {
            visit_text(text, visit);
        }
        visit(&mut self.body);
        for (mut name, mut property) in std::mem::take(&mut self.properties) {
            visit_text(&mut name, visit);
            visit(&mut property.value);
            self.properties.insert(name, property);
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlStatement {
    pub text: String,
    pub parameters: Vec<Scalar>,
    /// A typed statement has other results than the same text without types, so neither replays as the other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub typed: bool,
    /// Set for a statement in text mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameter_types: Option<Vec<u32>>,
}

impl From<&sprag_core::sql::Statement> for SqlStatement {
    fn from(statement: &sprag_core::sql::Statement) -> Self {
        let parameter_types = match &statement.mode {
            Mode::Text { parameter_types } => Some(parameter_types.clone()),
            Mode::Untyped | Mode::Typed | Mode::Settings => None,
        };
        let typed = statement.mode == Mode::Typed;
        let text = crate::sql_text::text_without_timeout(statement).to_owned();
        let recorded = Self { text, parameters: Vec::new(), typed, parameter_types };
        Self { parameters: recorded.scalars(&statement.parameters), ..recorded }
    }
}

impl SqlStatement {
    /// The recorded form of this statement's parameters, or of a row of its result.
    pub(super) fn scalars(&self, values: &[sprag_core::sql::Value]) -> Vec<Scalar> {
        match self.parameter_types {
            Some(_) => values.iter().map(Scalar::from_sql_text).collect(),
            None => values.iter().map(Scalar::from).collect(),
        }
    }

    /// The column behind an ORM's label, as in `users.password AS users_password`.
    pub(super) fn labelled_column(&self, label: &str) -> Option<&str> {
        self.parameter_types.as_ref()?;
        let is_boundary = |it: char| !it.is_alphanumeric() && it != '_';
        let mut aliases = self.text.match_indices(" AS ").chain(self.text.match_indices(" as "));
        let (at, _) = aliases.find(|(at, keyword)| {
            let rest = self.text[at + keyword.len()..].trim_start_matches('"').strip_prefix(label);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(is_boundary))
        })?;
        self.text[..at].trim_end_matches('"').rsplit(is_boundary).next()
    }

    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        visit_text(&mut self.text, visit);
        self.parameters.iter_mut().for_each(|parameter| parameter.visit(visit));
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HttpRequest {
    pub method: String,
    pub url: String,
    /// Names are in lower case. `host`, `content-length` and the host's trace context are left out.
    pub headers: Vec<(String, String)>,
    pub body: Data,
}

impl HttpRequest {
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        visit_text(&mut self.url, visit);
        self.headers.iter_mut().for_each(|(_, value)| visit_text(value, visit));
        visit(&mut self.body);
    }
}
