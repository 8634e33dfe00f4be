//! Messages that somebody has deferred at the broker: they come only to who names their numbers (A01, A11).
//!
//! A host defers nothing there, because what waits behind a block is parked. Another program that has read the entity may have, and what it has
//! forgotten is found and fetched here. No link has seen these messages, so requests alone settle them.

use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::Message,
};
use sprag_transport::{Error, Settlement};

use crate::{
    browser::Browser,
    fault::{Fault, condition},
    link::Link,
    management::Management,
    message::State,
    transport::ServiceBus,
};

/// Deferred messages in hand. Those of a session hold it until this is dropped.
pub struct Deferred {
    source: EntityName,
    session: Option<SessionId>,
    management: Management,
    _link: Option<Link>,
    messages: Vec<(SequenceNumber, Message)>,
    locks: Vec<[u8; 16]>,
}

impl ServiceBus {
    /// The numbers of what is deferred, of one session or of all.
    pub async fn deferred(
        &self,
        source: &EntityName,
        session: Option<&SessionId>,
    ) -> Result<Vec<SequenceNumber>, Error> {
        let mut found = Vec::new();
        let look = Browser::open(&self.shared, source, session).await.map_err(|fault| fault.about(source))?;
        let walked = look.scan(SequenceNumber(0), usize::MAX, usize::MAX, |received| {
            found.extend((received.state == State::Deferred).then_some(received.sequence));
            true
        });
        walked.await.map_err(|fault| fault.about(source))?;
        Ok(found)
    }

    /// Locks deferred messages, all or none. In an entity with sessions they are of one session, and [`Error::SessionHeld`] says that somebody has it.
    pub async fn receive_deferred(
        &self,
        source: &EntityName,
        session: Option<&SessionId>,
        sequences: &[SequenceNumber],
    ) -> Result<Deferred, Error> {
        let failed = |fault: Fault| match session {
            Some(session) if fault.is(condition::SESSION_HELD) => Error::SessionHeld(session.clone()),
            _ if fault.is(condition::MESSAGE_NOT_FOUND) => Error::Refused(fault.to_string()),
            _ => fault.about(source),
        };
        let link = match session {
            Some(session) => {
                let (link, _since) =
                    self.shared.named(source, session, std::time::Duration::ZERO).await.map_err(failed)?;
                Some(link)
            }
            None => None,
        };
        let management = match &link {
            Some(link) => Management::of_link(link, source),
            None => Management::of(&self.shared.client, source),
        };
        let received = management.receive_deferred(session, sequences).await.map_err(failed)?;
        let way = self.shared.way(source);
        let (messages, locks) = received
            .into_iter()
            .map(|(mut received, lock)| {
                way.read(&mut received.message);
                ((received.sequence, received.message), lock)
            })
            .unzip();
        let (source, session) = (source.clone(), session.cloned());
        Ok(Deferred { source, session, management, _link: link, messages, locks })
    }
}

impl Deferred {
    pub fn messages(&self) -> &[(SequenceNumber, Message)] {
        &self.messages
    }

    /// Abandoned or released, a message is deferred as before.
    pub async fn settle(&self, sequence: SequenceNumber, settlement: Settlement) -> Result<(), Error> {
        let at = self.messages.iter().position(|(number, _)| *number == sequence).ok_or(Error::LockLost)?;
        let settlement = if settlement == Settlement::Release { Settlement::Abandon } else { settlement };
        let settled = self.management.settle(self.session.as_ref(), [self.locks[at]], &settlement).await;
        settled.map_err(|fault| fault.about(&self.source))
    }
}
