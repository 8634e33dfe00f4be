//! Fakes with the signatures of the generated bindings.

pub(crate) use super::outgoing;
use super::run::Run;
#[cfg(feature = "sql")]
pub(crate) use super::sql;
#[cfg(feature = "state")]
pub(crate) use super::state;
pub(crate) use super::workflow;

#[cfg(feature = "config")]
pub(crate) mod config {
    use super::Run;

    pub fn get(key: &str) -> Option<String> {
        Run::with(|run| run.host.config.get(key).cloned())
    }

    pub fn all() -> Vec<(String, String)> {
        Run::with(|run| run.host.config.clone().into_iter().collect())
    }
}

pub(crate) mod context {
    use super::Run;
    use crate::context::TraceContext;
    #[cfg(feature = "http")]
    pub use crate::testing::http::classify;

    pub fn endpoint() -> String {
        Run::with(|run| run.host.endpoint.clone())
    }

    pub fn handler() -> String {
        "test".to_owned()
    }

    pub fn attempt() -> u32 {
        Run::with(|run| run.host.attempt)
    }

    pub fn delivery_count() -> u32 {
        Run::with(|run| run.host.delivery_count)
    }

    pub fn remaining() -> u64 {
        5000
    }

    pub fn trace() -> Option<TraceContext> {
        let property = |name| Run::with(|run| run.message.text_property(name).map(str::to_owned));
        Some(TraceContext { traceparent: property("traceparent")?, tracestate: property("tracestate") })
    }

    #[cfg(feature = "state")]
    pub fn session_id() -> Option<String> {
        Run::with(|run| run.message.session_id.clone())
    }

    pub fn frozen_time() -> Option<std::time::SystemTime> {
        Run::try_with(|run| run.host.now)?
    }
}

pub(crate) mod envelope {
    use super::Run;
    use crate::{Metadata, Property};

    pub fn get_metadata() -> Metadata {
        Run::with(|Run { host, message, .. }| {
            host.metadata.clone().unwrap_or_else(|| Metadata {
                format: "plain".to_owned(),
                event_types: vec![message.event_type.clone()],
                deduplication_id: message.message_id.clone(),
                payload_content_type: message.content_type.clone(),
                attributes: Vec::new(),
                system_properties: Vec::from_iter(
                    host.reply_to_session_id.clone().map(|id| Property::new("reply-to-session-id", id)),
                ),
                annotations: Vec::new(),
                footer: Vec::new(),
            })
        })
    }
}

pub(crate) mod log {
    use super::Run;
    pub use crate::testing::Level;
    use crate::testing::LogLine;

    pub fn write(level: Level, text: &str) {
        if Run::try_with(|run| run.is_muted()) == Some(true) {
            return;
        }
        // The test harness shows this output when a test fails.
        eprintln!("{level:?} {text}");
        Run::try_with(|run| run.output.logs.push(LogLine { level, text: text.to_owned() }));
    }
}
