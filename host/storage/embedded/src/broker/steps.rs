//! [`StepSupport`] on the embedded engine, whose steps all run in this process.

use sprag_core::ids::{EntityName, SequenceNumber, SessionId};
use sprag_macros::async_trait;
use sprag_transport::{Error, LocalSteps, StepSupport};

use crate::{Engine, index::Place};

#[async_trait]
impl StepSupport for Engine {
    async fn next_queued(
        &self,
        source: &EntityName,
        session: &SessionId,
        from: SequenceNumber,
    ) -> Result<Option<SequenceNumber>, Error> {
        let entity = self.shared.topology().address(source)?.entity;
        let index = self.shared.index.lock();
        let first = |from| {
            let found = index.browse(entity, Some(session), from, 1, |place| place == Place::Active);
            found.first().map(|(slot, _)| slot.seq)
        };
        Ok(first(0).and_then(|head| first(from.0.max(head + 1))).map(SequenceNumber))
    }

    fn has_default_ttl(&self, source: &EntityName) -> Result<bool, Error> {
        self.shared.topology().has_default_ttl(source)
    }

    fn local_steps(&self) -> &LocalSteps {
        &self.inner.steps
    }
}
