//! Gives the repeat of a run that has crashed the serial ids of the baseline, on the embedded engine.
//!
//! A rollback does not reset a serial, so every id after a crash would otherwise count as a difference.

use parking_lot::Mutex;
use sprag_embedded::{Engine, SerialCounters};

use crate::Problem;

pub(crate) struct Serials {
    engine: Engine,
    before_crash: Mutex<Option<Result<SerialCounters, sprag_store::Error>>>,
}

impl Serials {
    pub(crate) fn new(engine: &Engine) -> Self {
        Self { engine: engine.clone(), before_crash: Mutex::default() }
    }

    /// Precedes a run that will crash.
    pub(crate) async fn save(&self) {
        let counters = self.engine.serial_counters().await;
        *self.before_crash.lock() = Some(counters);
    }

    /// Follows the crash, once the run's transaction has been rolled back.
    pub(crate) async fn restore(&self) -> Result<(), Problem> {
        let Some(counters) = self.before_crash.lock().take() else { return Ok(()) };
        self.engine.restore_serial_counters(counters.map_err(Problem::error)?).await.map_err(Problem::error)
    }
}
