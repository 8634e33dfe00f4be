//! The effects that a run has asked for and was refused, for want of an API, a grant or room under a limit.
//!
//! Jobs often catch their providers' errors, and would catch a refusal too. It therefore decides the run's result.

pub(crate) mod effects;
mod refusal;

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_core::{ids::HandlerName, outcome::clip, run::End};

pub(crate) use self::refusal::Refusal;
use crate::{
    config::HandlerConfig,
    log::{Level, Sink},
    shared::Shared,
};

/// Stops a run that asks for another effect after a refusal.
#[derive(Debug, thiserror::Error)]
#[error("the run was stopped after the refusal")]
pub(crate) struct StoppedAfterRefusal;

/// Where a run's own result comes from.
#[derive(Clone, Copy)]
pub(crate) enum EndSource {
    /// The handler has returned this error.
    Handler,
    /// The host has stopped the run because of the refusal.
    Refusal,
    /// Any other cause, such as a trap or the time limit.
    Host,
}

/// Shared by an instance and its requests in flight.
pub(crate) struct Refusals {
    shared: Arc<Shared>,
    sink: Arc<Sink>,
    /// The first limit, or else the first refusal.
    decisive: Mutex<Option<Refusal>>,
}

impl Refusals {
    pub(crate) fn new(shared: Arc<Shared>, sink: Arc<Sink>) -> Arc<Self> {
        Arc::new(Self { shared, sink, decisive: Mutex::default() })
    }

    pub(crate) fn clear(&self) {
        self.decisive.lock().take();
    }

    pub(crate) fn add(&self, refusal: Refusal) {
        if is_ignored(&self.shared.config, &refusal.name) {
            self.sink.line(Level::Debug, &refusal.text);
            return;
        }
        self.sink.line(Level::Warn, &refusal.text);
        let mut decisive = self.decisive.lock();
        if decisive.as_ref().is_none_or(|earlier| refusal.is_limit() && !earlier.is_limit()) {
            *decisive = Some(refusal);
        }
    }

    /// Whether the run is going to fail, whatever it returns.
    pub(crate) fn fails_run(&self) -> bool {
        self.decisive.lock().is_some()
    }

    /// The result of a run that would otherwise end as `own`.
    pub(crate) fn conclude(&self, own: End, source: EndSource) -> End {
        let Some(refusal) = self.decisive.lock().take() else { return own };
        let reported = match &own {
            End::Failed { failure, .. } => Some(failure.text.as_str()),
            End::Transient { text, .. } => Some(text.as_str()),
            End::Done | End::Discard { .. } | End::Handoff { .. } | End::DeadLetter { .. } => None,
        };
        let Refusal { kind, name, text } = &refusal;
        let mut text = explain_refusal(&self.shared.name, name, text);
        if let Some(reported) = reported.filter(|reported| !reported.contains(&refusal.text)) {
            match source {
                EndSource::Handler => text = format!("{text}; the handler reported: {reported}"),
                EndSource::Host => text = format!("{text}; the run then failed: {reported}"),
                EndSource::Refusal => {}
            }
        }
        let text = self.shared.mask.as_ref().map_or_else(|| text.clone(), |mask| mask.apply(&text));
        End::failed(kind, clip(&text))
    }
}

pub(crate) fn is_ignored(config: &HandlerConfig, name: &str) -> bool {
    config.ignore_refusals.iter().any(|pattern| matches(pattern, name))
}

/// Adds the line that ignores the refusal to its text.
pub(crate) fn explain_refusal(handler: &HandlerName, name: &str, text: &str) -> String {
    format!("{text}. If the handler can do without it: [handler.{handler}] ignore_refusals = [{name:?}]")
}

/// A pattern is a name, or the start of names followed by `*`.
fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}
