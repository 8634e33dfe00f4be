//! Where a published message goes, and where it is while it has no event.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use sprag_api::{Result, view::FlowState};
use sprag_core::{
    effect::PublishedMessage,
    ids::{EndpointName, EntityName, MessageId, SequenceNumber, SessionId},
    timer,
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::query::Page;
use sprag_transport::{Error, Part, SCAN_LIMIT, Transport};
use sprag_worker::config::EndpointConfig;
use tokio::time::{Instant, timeout_at};

/// For all peeks of one flow. A remote broker that is down must not hold up the rest.
const PEEK_TIME: Duration = Duration::from_secs(5);
/// Peeked messages are in memory with their bodies.
const PEEK_SIZE: usize = 100;
const OUTBOX_SIZE: u32 = 1_000;

/// The endpoints that a message to an entity can reach.
#[derive(Clone)]
pub(super) struct MessageRoute<'a> {
    pub(super) readers: Vec<&'a EndpointConfig>,
    /// False for a remote broker, which may forward messages in ways that the host does not know.
    pub(super) is_complete: bool,
}

/// The ids of the first messages in a queue.
#[derive(Default)]
struct QueueContents {
    ids: HashSet<MessageId>,
    is_complete: bool,
}

impl QueueContents {
    /// `None`: the message may be further back.
    fn has(&self, id: &MessageId) -> Option<bool> {
        if self.ids.contains(id) { Some(true) } else { self.is_complete.then_some(false) }
    }
}

/// Reads each route and queue once per flow.
pub(super) struct QueueReader<'a> {
    directory: &'a EndpointDirectory,
    peek_time: Duration,
    routes: HashMap<EntityName, MessageRoute<'a>>,
    contents: HashMap<(EntityName, Part, Option<SessionId>), QueueContents>,
    outboxes: HashMap<EndpointName, QueueContents>,
    pub(super) notes: Vec<String>,
}

impl<'a> QueueReader<'a> {
    pub(super) fn new(directory: &'a EndpointDirectory) -> Self {
        Self {
            directory,
            peek_time: PEEK_TIME,
            routes: HashMap::new(),
            contents: HashMap::new(),
            outboxes: HashMap::new(),
            notes: Vec::new(),
        }
    }

    pub(super) async fn route(
        &mut self,
        sender: &EndpointName,
        message: &PublishedMessage,
    ) -> Result<MessageRoute<'a>> {
        let directory = self.directory;
        let entity = &message.entity;
        if message.timer.is_some() {
            return Ok(MessageRoute { readers: directory.endpoint(sender).into_iter().collect(), is_complete: true });
        }
        if let Some(route) = self.routes.get(entity) {
            return Ok(route.clone());
        }
        let mut destinations = Vec::new();
        for engine in directory.transports().iter().filter_map(|transport| transport.call_support()) {
            match engine.destinations(entity, None).await {
                Ok(found) => destinations.extend(found.into_iter().map(|destination| destination.entity)),
                Err(Error::NoSuchEntity(_) | Error::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let reads = |endpoint: &&EndpointConfig| {
            let source = endpoint.source.as_str();
            let topic = source.rsplit_once('/').map(|(topic, _)| topic);
            let is_direct =
                [Some(source), topic].into_iter().flatten().any(|it| it.eq_ignore_ascii_case(entity.as_str()));
            is_direct || destinations.iter().any(|it| it.as_str().eq_ignore_ascii_case(source))
        };
        let readers = directory.endpoints().iter().filter(reads).collect();
        let route = MessageRoute { readers, is_complete: !destinations.is_empty() };
        self.routes.insert(entity.clone(), route.clone());
        Ok(route)
    }

    /// The state of a message that has no event at `reader`.
    pub(super) async fn state_at(
        &mut self,
        reader: &EndpointConfig,
        sender: &EndpointName,
        message: &PublishedMessage,
    ) -> Result<FlowState> {
        let Some(id) = &message.message_id else { return Ok(FlowState::NoRecord) };
        let is_early = message.due.is_some_and(|due| due > self.directory.now_at(reader).0);
        let queued = if is_early { FlowState::Scheduled } else { FlowState::Waiting };
        if let Some(name) = &message.timer {
            // A timer is set for as long as its key has its id. A cancelled one stays in the queue until it is due.
            let stored = reader.store.state_get(&reader.name, &timer::key(message.session.as_ref(), name)).await?;
            let is_set = stored.is_some_and(|stored| stored.value == id.as_str().as_bytes());
            return Ok(match (is_set, is_early) {
                (true, _) => queued,
                (false, true) => FlowState::Cancelled,
                (false, false) => FlowState::NoRecord,
            });
        }
        // In the order in which a message moves, so that one that moves meanwhile is not missed.
        let mut answers = vec![self.is_in_outbox(sender, id).await?];
        let mut places = Vec::new();
        if message.due.is_some() {
            places.extend([(&message.entity, Part::Scheduled), (&reader.source, Part::Scheduled)]);
        }
        places.extend((!is_early).then_some((&reader.source, Part::Active)));
        for (entity, part) in places {
            answers.push(self.peek(&*reader.transport, entity, part, message.session.as_ref()).await.has(id));
        }
        if answers.contains(&Some(true)) {
            return Ok(queued);
        }
        if !answers.contains(&None) {
            return Ok(FlowState::NoRecord);
        }
        self.notes.push(format!(
            "A message whose state is unknown has no event. The search for it covers the first {SCAN_LIMIT} messages \
             of its session or queue, and of the outbox."
        ));
        Ok(FlowState::Unknown)
    }

    async fn is_in_outbox(&mut self, sender: &EndpointName, id: &MessageId) -> Result<Option<bool>> {
        // A store can have the events of an endpoint that this host no longer has.
        let Ok(endpoint) = self.directory.endpoint(sender) else { return Ok(Some(false)) };
        if !self.outboxes.contains_key(sender) {
            let page = endpoint.store.outbox(&Page { after: None, limit: OUTBOX_SIZE }).await?;
            let ids = page.items.into_iter().filter_map(|row| row.message_id).collect();
            self.outboxes.insert(sender.clone(), QueueContents { ids, is_complete: page.next.is_none() });
        }
        Ok(self.outboxes[sender].has(id))
    }

    async fn peek(
        &mut self,
        transport: &dyn Transport,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
    ) -> &QueueContents {
        let key = (entity.clone(), part, session.cloned());
        if !self.contents.contains_key(&key) {
            let started = Instant::now();
            let read = match self.peek_time {
                Duration::ZERO => None,
                left => timeout_at(started + left, read_ids(transport, entity, part, session)).await.ok(),
            };
            self.peek_time = self.peek_time.saturating_sub(started.elapsed());
            let contents = match read {
                Some(Ok(contents)) => contents,
                Some(Err(Error::NoSuchEntity(_))) => QueueContents { is_complete: true, ..QueueContents::default() },
                Some(Err(error)) => {
                    self.notes.push(format!("{entity} cannot be peeked: {error}."));
                    QueueContents::default()
                }
                None => {
                    self.notes.push(format!("The search of queues stopped after {} s.", PEEK_TIME.as_secs()));
                    QueueContents::default()
                }
            };
            self.contents.insert(key.clone(), contents);
        }
        &self.contents[&key]
    }
}

async fn read_ids(
    transport: &dyn Transport,
    entity: &EntityName,
    part: Part,
    session: Option<&SessionId>,
) -> std::result::Result<QueueContents, Error> {
    let mut contents = QueueContents::default();
    let mut from = SequenceNumber(0);
    let mut examined = 0;
    while examined < SCAN_LIMIT {
        let scan = transport.peek_bounded(entity, part, session, from, PEEK_SIZE).await?;
        let last = scan.messages.iter().map(|peeked| peeked.sequence).max();
        examined += scan.messages.len();
        contents.ids.extend(scan.messages.into_iter().filter_map(|peeked| peeked.message.message_id));
        match last {
            Some(last) if scan.resume_at.is_none() => from = SequenceNumber(last.0.saturating_add(1)),
            _ => return Ok(QueueContents { is_complete: scan.resume_at.is_none(), ..contents }),
        }
    }
    Ok(contents)
}
