//! Collects the warnings of the current thread, which under virtual time runs every task.

use std::{fmt::Debug, sync::Arc};

use parking_lot::Mutex;
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span, subscriber::DefaultGuard};

pub struct Warnings {
    fields: Arc<Mutex<Vec<String>>>,
    _guard: DefaultGuard,
}

impl Warnings {
    pub fn capture() -> Self {
        let fields = Arc::default();
        Self { _guard: tracing::subscriber::set_default(Collector(Arc::clone(&fields))), fields }
    }

    /// Checks the warnings since the last call.
    #[track_caller]
    pub fn assert_logged(&self, text: &str) {
        let fields = std::mem::take(&mut *self.fields.lock());
        assert!(fields.iter().any(|field| field.contains(text)), "{fields:?}");
    }
}

struct Collector(Arc<Mutex<Vec<String>>>);

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, value: &dyn Debug| self.0.lock().push(format!("{value:?}")));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
