//! Reads a session's parked messages in the order in which a drain takes them.

use std::collections::{BTreeMap, VecDeque};

use sprag_api::{Cancellation, Error, Result};
use sprag_core::ids::{SequenceNumber, SessionId};
use sprag_endpoints::ScanBudget;
use sprag_transport::{Part, Peeked, Scan};
use sprag_worker::EndpointConfig;

/// More than fit into a page, so that its size ends it. Only such a page has the lowest sequence numbers.
const PEEK_COUNT: usize = 100_000;

/// The bodies may not fit in memory together, so only the order and one page are held.
pub(super) struct ParkedMessages<'a> {
    endpoint: &'a EndpointConfig,
    session: &'a SessionId,
    budget: ScanBudget<'a>,
    order: VecDeque<SequenceNumber>,
    page: BTreeMap<SequenceNumber, Peeked>,
}

impl<'a> ParkedMessages<'a> {
    pub(super) async fn list(
        endpoint: &'a EndpointConfig,
        session: &'a SessionId,
        cancellation: &'a Cancellation,
    ) -> Result<Self> {
        let budget = ScanBudget::new(cancellation);
        let mut parked = Self { endpoint, session, budget, order: VecDeque::new(), page: BTreeMap::new() };
        let mut order = Vec::new();
        let mut next = Some(SequenceNumber(0));
        while let Some(from) = next {
            let Scan { messages, resume_at, .. } = parked.peek(from).await?;
            order.extend(messages.iter().map(|message| (message.parked_as, message.sequence)));
            next =
                resume_at.or_else(|| messages.iter().map(|it| SequenceNumber(it.sequence.0.saturating_add(1))).max());
        }
        // The second pass, for the bodies, examines the same messages again.
        parked.budget = ScanBudget::new(cancellation);
        order.sort_unstable();
        parked.order.extend(order.into_iter().map(|(_, sequence)| sequence));
        Ok(parked)
    }

    pub(super) fn remaining(&self) -> u64 {
        self.order.len() as u64
    }

    pub(super) async fn next(&mut self) -> Result<Option<Peeked>> {
        let Some(sequence) = self.order.pop_front() else { return Ok(None) };
        if !self.page.contains_key(&sequence) {
            let messages = self.peek(sequence).await?.messages;
            self.page = messages.into_iter().map(|message| (message.sequence, message)).collect();
        }
        let gone = || Error::Conflict("a parked message left the session during the rehearsal; try again".to_owned());
        self.page.remove(&sequence).map(Some).ok_or_else(gone)
    }

    async fn peek(&mut self, from: SequenceNumber) -> Result<Scan> {
        let EndpointConfig { transport, source, .. } = self.endpoint;
        Ok(self.budget.peek(&**transport, source, Part::Parked, Some(self.session), from, PEEK_COUNT).await?)
    }
}
