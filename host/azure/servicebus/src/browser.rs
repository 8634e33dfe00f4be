//! Peeks through an entity, or one session of it, within the peek budget.
//!
//! Azure peeks a session reliably only for the holder of its lock. So a browser uses the link on which this host holds
//! the session, or locks it briefly. If another receiver holds it, the browser peeks the whole entity and filters.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::ids::{EntityName, SequenceNumber, SessionId};
use sprag_transport::Error;

use crate::{
    fault::{Fault, condition},
    link::Link,
    management::{Management, PAGE},
    message::Received,
    transport::Shared,
};

/// Azure keeps the partition in the top 16 bits of a sequence number.
const FIRST_PARTITIONED: i64 = 1 << 48;

/// The links of the sessions that this host is processing.
#[derive(Default)]
pub(crate) struct HeldLinks(Mutex<HashMap<(EntityName, SessionId), Weak<Link>>>);

impl HeldLinks {
    pub(crate) fn register(&self, entity: &EntityName, session: &SessionId, link: Link) -> Arc<Link> {
        let link = Arc::new(link);
        let mut links = self.0.lock();
        links.retain(|_, link| link.strong_count() > 0);
        links.insert((entity.clone(), session.clone()), Arc::downgrade(&link));
        link
    }

    fn get(&self, entity: &EntityName, session: &SessionId) -> Option<Arc<Link>> {
        self.0.lock().get(&(entity.clone(), session.clone()))?.upgrade().filter(|link| link.end().is_none())
    }
}

pub(crate) struct Browser<'a> {
    shared: &'a Shared,
    entity: &'a EntityName,
    session: Option<&'a SessionId>,
    link: Option<Arc<Link>>,
    owns_link: bool,
}

impl<'a> Browser<'a> {
    /// Takes no lock, and filters by `session`.
    pub(crate) fn unlocked(shared: &'a Shared, entity: &'a EntityName, session: Option<&'a SessionId>) -> Self {
        Self { shared, entity, session, link: None, owns_link: false }
    }

    /// Uses the session's lock if possible.
    pub(crate) async fn open(
        shared: &'a Shared,
        entity: &'a EntityName,
        session: Option<&'a SessionId>,
    ) -> Result<Self, Fault> {
        let unlocked = Self::unlocked(shared, entity, session);
        let Some(session) = session else { return Ok(unlocked) };
        // Waiting with the lock would delay the session's messages.
        shared.client.peek_budget.wait().await;
        if let Some(link) = shared.held.get(entity, session) {
            return Ok(Self { link: Some(link), ..unlocked });
        }
        match shared.named(entity, session, Duration::ZERO).await {
            Ok((link, _since)) => Ok(Self { link: Some(Arc::new(link)), owns_link: true, ..unlocked }),
            Err(fault) if fault.is(condition::SESSION_HELD) => Ok(unlocked),
            // The entity has no sessions, though its messages may have session ids.
            Err(fault) if matches!(fault.clone().about(entity), Error::Refused(_)) => Ok(unlocked),
            Err(fault) => Err(fault),
        }
    }

    /// The link that holds the session, unless another host has it.
    pub(crate) fn link(&self) -> Option<&Link> {
        self.link.as_deref()
    }

    /// Whether the session was free, so that this browser has locked it.
    pub(crate) fn owns_link(&self) -> bool {
        self.owns_link
    }

    /// Visits messages until `visit` has accepted `max` of them, then releases the session. If it examines `limit`
    /// messages first, it returns where to continue.
    pub(crate) async fn scan(
        mut self,
        mut from: SequenceNumber,
        max: usize,
        limit: usize,
        mut visit: impl FnMut(Received) -> bool + Send,
    ) -> Result<Option<SequenceNumber>, Fault> {
        let (mut accepted, mut examined) = (0, 0);
        while accepted < max && examined < limit {
            let wanted = if accepted == examined { max - accepted } else { PAGE };
            let start = from;
            for received in self.page(start, wanted.min(limit - examined)).await? {
                examined += 1;
                from = from.max(received.next_sequence());
                let in_session = self.session.is_none_or(|id| received.message.session_id.as_ref() == Some(id));
                accepted += usize::from(accepted < max && in_session && visit(received));
            }
            if from == start {
                break;
            }
            if from.0 > FIRST_PARTITIONED {
                let text = "the entity is partitioned, which Sprag does not support; listings may omit messages";
                self.shared.warn_once(self.entity, text);
            }
        }
        if let Some(link) = self.link().filter(|_| self.owns_link) {
            link.close().await;
        }
        Ok((accepted < max && examined >= limit).then_some(from))
    }

    async fn page(&mut self, from: SequenceNumber, count: usize) -> Result<Vec<Received>, Fault> {
        let client = &self.shared.client;
        client.peek_budget.wait().await;
        let charge = |page: &Vec<Received>| client.peek_budget.charge(page.len());
        if let Some(link) = &self.link {
            let page = Management::of_link(link, self.entity).peek(self.session, from, count).await.inspect(charge);
            if link.end().is_none() && !page.as_ref().is_err_and(Fault::is_lock_lost) {
                return page;
            }
            self.link = None;
        }
        Management::of(client, self.entity).peek(None, from, count).await.inspect(charge)
    }
}
