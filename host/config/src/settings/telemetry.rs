//! The export of traces and metrics.

use std::fmt;

use sprag_telemetry::otlp::Settings;

/// OTLP settings whose `Debug` omits the headers, which are secrets.
#[derive(Clone, Default)]
pub struct Telemetry(pub Settings);

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telemetry").field("collector", &self.0.collector).finish_non_exhaustive()
    }
}
