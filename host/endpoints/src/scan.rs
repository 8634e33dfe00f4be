//! Bounds a search through the queues of a remote broker, which bills and throttles every peeked message.

use sprag_core::ids::{EntityName, SequenceNumber, SessionId};
use sprag_transport::{Cancellation, Error, Part, SEARCH_LIMIT, Scan, Transport};

/// Shared by all peeks of one search. Peeks of Sprag's own engines are free, and are neither counted nor cancelled.
pub struct ScanBudget<'a> {
    cancellation: &'a Cancellation,
    examined: usize,
}

impl<'a> ScanBudget<'a> {
    pub fn new(cancellation: &'a Cancellation) -> Self {
        Self { cancellation, examined: 0 }
    }

    /// Fails if the search has used a remote broker and its request has been cancelled.
    pub fn check_cancelled(&self) -> Result<(), Error> {
        if self.examined == 0 { Ok(()) } else { self.cancellation.check() }
    }

    /// Fails with [`Error::ScanLimit`] once more than [`SEARCH_LIMIT`] messages have been examined.
    pub async fn peek(
        &mut self,
        transport: &dyn Transport,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Scan, Error> {
        if transport.metered().is_none() {
            return transport.peek_bounded(entity, part, session, from, max).await;
        }
        self.check_cancelled()?;
        if self.examined > SEARCH_LIMIT {
            return Err(Error::ScanLimit(format!(
                "the search stopped at its limit of {SEARCH_LIMIT} messages of a remote broker"
            )));
        }
        let scan = transport.peek_bounded(entity, part, session, from, max).await?;
        self.examined += scan.examined;
        Ok(scan)
    }
}
