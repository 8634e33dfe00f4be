//! Lets a scenario undo the numbers that a run has drawn before a simulated crash.

use sprag_store::Error;

use crate::{Engine, serials::SerialCounters};

impl Engine {
    /// The counters of handlers' serial columns.
    pub async fn serial_counters(&self) -> Result<SerialCounters, Error> {
        let counters = self.shared.write(0, |tx| {
            tx.local.serials.save(tx.connection)?;
            Ok(SerialCounters::load(tx.connection)?)
        });
        Ok(counters.await?)
    }

    /// Sets them back to an earlier result of [`Self::serial_counters`].
    pub async fn restore_serial_counters(&self, counters: SerialCounters) -> Result<(), Error> {
        let restored = self.shared.write(0, move |tx| {
            tx.local.serials.clear();
            Ok(counters.replace_saved(tx.connection)?)
        });
        Ok(restored.await?)
    }
}
