//! Adds the product's warnings to the trace, and notices panics in its tasks, which Tokio would swallow.

use std::{
    cell::RefCell,
    fmt::{self, Write as _},
    sync::{Arc, Once},
};

use tracing::{
    Event, Level, Subscriber,
    field::Field,
    subscriber::{DefaultGuard, set_default},
};
use tracing_subscriber::{
    Layer,
    filter::Targets,
    layer::{Context, SubscriberExt as _},
    registry,
};

use super::trace::Trace;

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct ToTrace(Arc<Trace>);

impl<S: Subscriber> Layer<S> for ToTrace {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let written = match field.name() {
                "message" => write!(text, "{value:?};"),
                "endpoint" => Ok(()),
                name => write!(text, " {name}={value:?}"),
            };
            written.expect("a string has room");
        });
        self.0.log("log", text.trim_end_matches(';'));
    }
}

/// Captures this thread's logs until the guard is dropped. `SPRAG_LOG=sprag=debug` captures more.
pub(super) fn capture(trace: &Arc<Trace>) -> DefaultGuard {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
            previous(panic);
        }));
    });
    let filter = match std::env::var("SPRAG_LOG") {
        Ok(filter) => filter.parse().expect("SPRAG_LOG is a list of target=level"),
        Err(_) => Targets::new().with_target("sprag", Level::WARN),
    };
    set_default(registry().with(ToTrace(Arc::clone(trace))).with(filter))
}

pub(super) fn take_panics() -> Vec<String> {
    PANICS.take()
}
