//! Builds the tree of messages that an event belongs to, from the events' history.
//!
//! A history entry names the message that caused its event, and the messages that its run published. The builder
//! follows the first link up to the root, and the second down from there, breadth first.

mod ancestors;
mod queues;

use std::collections::{HashMap, VecDeque};

use sprag_api::{
    Result,
    view::{Flow, FlowKind, FlowNode, FlowState},
};
use sprag_core::{
    call::{self, Record},
    effect::{HistoryLine, Published, PublishedMessage},
    ids::{EndpointName, EventId, MessageId},
    seal::Seal,
    time::Timestamp,
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::query::EventRow;

use self::queues::{MessageRoute, QueueReader};
use crate::{detail, listings};

const MAX_NODES: usize = 500;

type EventKey = (EndpointName, EventId);

/// An event with its history.
struct TrackedEvent {
    store: usize,
    row: EventRow,
    history: Vec<HistoryLine>,
}

impl TrackedEvent {
    async fn load(directory: &EndpointDirectory, (store, row): (usize, EventRow)) -> Result<Self> {
        let history = directory.stores()[store].history(&row.endpoint, &row.outcome.event_id).await?;
        Ok(Self { store, row, history })
    }

    fn key(&self) -> EventKey {
        key_of(&self.row)
    }

    /// Whether the event, or a message that delivered it, has this id.
    fn has_id(&self, id: &MessageId) -> bool {
        let event = &self.row.outcome;
        let deliveries = self.history.iter().map(|line| &line.message_id);
        event.event_id.as_str() == id.as_str()
            || deliveries.chain([&event.message_id, &event.source_id]).flatten().any(|own| own == id)
    }

    /// The message that the sender named as the cause. NimBus writes `self` if there is none.
    fn cause(&self) -> Option<&MessageId> {
        self.history.iter().filter_map(|line| line.cause.as_ref()).find(|id| id.as_str() != "self")
    }

    fn published(&self) -> impl Iterator<Item = (Timestamp, &Published)> {
        self.history.iter().filter_map(|line| Some((line.at, line.published.as_deref()?)))
    }

    /// The published messages that the history lists, with the time of their run.
    fn listed(&self) -> impl Iterator<Item = (Timestamp, &PublishedMessage)> {
        self.published().flat_map(|(at, published)| published.first.iter().map(move |message| (at, message)))
    }

    /// The number of published messages that the history only counts.
    fn unlisted(&self) -> u32 {
        let listed = u32::try_from(self.listed().count()).unwrap_or(u32::MAX);
        self.published().fold(0_u32, |sum, (_, it)| sum.saturating_add(it.count)).saturating_sub(listed)
    }

    /// `link` says how the event's message was sent.
    fn node(&self, link: FlowNode) -> FlowNode {
        let event = sprag_api::view::Event::from(self.row.clone());
        let took = self.history.iter().rev().find_map(|line| line.took);
        FlowNode {
            state: FlowState::Event,
            endpoint: Some(event.endpoint.clone()),
            message_id: link.message_id.clone().or_else(|| self.row.outcome.source_id.clone()),
            event_type: Some(event.event_type.clone()),
            session: event.session.clone(),
            took_ms: took.map(|took| u64::try_from(took.as_millis()).unwrap_or(u64::MAX)),
            retry_at: detail::retry_at(&self.row, &self.history).map(Into::into),
            event: Some(event),
            ..link
        }
    }
}

fn key_of(row: &EventRow) -> EventKey {
    (row.endpoint.clone(), row.outcome.event_id.clone())
}

/// A published message whose events have not been looked up yet.
struct SentMessage {
    parent: usize,
    /// Its position among the parent's messages.
    position: usize,
    at: Timestamp,
    message: PublishedMessage,
}

impl SentMessage {
    fn link(&self) -> FlowNode {
        let message = &self.message;
        let kind = match message {
            PublishedMessage { timer: Some(_), .. } => FlowKind::Timer,
            PublishedMessage { due: Some(_), .. } => FlowKind::Scheduled,
            PublishedMessage { is_reply: true, .. } => FlowKind::Reply,
            _ => FlowKind::Message,
        };
        FlowNode {
            parent: Some(self.parent),
            kind: Some(kind),
            entity: Some(message.entity.clone()),
            message_id: message.message_id.clone(),
            event_type: Some(message.event_type.clone()),
            session: message.session.clone(),
            sent_at: Some(self.at.into()),
            due_at: message.due.map(|at| Timestamp(at).into()),
            ..FlowNode::default()
        }
    }
}

/// The position of a node that its parent's history does not list.
const LAST: usize = usize::MAX;

struct FlowBuilder<'a> {
    directory: &'a EndpointDirectory,
    seal: &'a Seal,
    only: Option<&'a EndpointName>,
    queues: QueueReader<'a>,
    /// In the order in which they were found, each with its position among its siblings.
    nodes: Vec<(usize, FlowNode)>,
    /// The node that has each event's children.
    indexes: HashMap<EventKey, usize>,
    events: HashMap<usize, TrackedEvent>,
    pending: VecDeque<SentMessage>,
    notes: Vec<String>,
}

pub(super) async fn build(
    directory: &EndpointDirectory,
    seal: &Seal,
    id: &str,
    endpoint: Option<&EndpointName>,
    only: Option<&EndpointName>,
) -> Result<Flow> {
    let mut found = listings::find_all(directory, id, endpoint.or(only)).await?;
    found.sort_by_key(|(_, row)| key_of(row));
    let selected: Vec<EventKey> = found.iter().map(|(_, row)| key_of(row)).collect();
    let mut builder = FlowBuilder {
        directory,
        seal,
        only,
        queues: QueueReader::new(directory),
        nodes: Vec::new(),
        indexes: HashMap::new(),
        events: HashMap::new(),
        pending: VecDeque::new(),
        notes: Vec::new(),
    };
    if let Some(only) = only {
        builder.note(format!("This token sees only endpoint {only}, so the flow ends at other endpoints."));
    }
    // The paths to the requested events come first, so that a flow that is cut still has them.
    for event in found {
        if !builder.indexes.contains_key(&key_of(&event.1)) {
            builder.add_path(TrackedEvent::load(directory, event).await?).await?;
        }
    }
    while builder.nodes.len() < MAX_NODES
        && let Some(sent) = builder.pending.pop_front()
    {
        builder.resolve(sent).await?;
    }
    Ok(builder.finish(&selected))
}

impl FlowBuilder<'_> {
    fn note(&mut self, text: String) {
        if !self.notes.contains(&text) {
            self.notes.push(text);
        }
    }

    fn is_visible(&self, endpoint: &EndpointName) -> bool {
        self.only.is_none_or(|only| only == endpoint)
    }

    /// The visible events with this id, in a stable order.
    async fn find(&self, id: &str) -> Result<Vec<TrackedEvent>> {
        let mut events = Vec::new();
        for event in self.directory.stores().find_events(id).await? {
            if self.is_visible(&event.1.endpoint) {
                events.push(TrackedEvent::load(self.directory, event).await?);
            }
        }
        events.sort_by_key(TrackedEvent::key);
        Ok(events)
    }

    /// Adds an event with its ancestors.
    async fn add_path(&mut self, event: TrackedEvent) -> Result<()> {
        let mut parent = None;
        for event in self.ancestors(event).await? {
            let key = event.key();
            if !self.indexes.contains_key(&key) {
                self.attach(parent, event).await?;
            }
            parent = self.indexes.get(&key).copied();
        }
        // The last event of the path is the requested one. Its messages are looked up first.
        self.pending.make_contiguous().sort_by_key(|sent| Some(sent.parent) != parent);
        Ok(())
    }

    /// Adds an event of a path, together with the events of the same message at other endpoints.
    async fn attach(&mut self, parent: Option<usize>, event: TrackedEvent) -> Result<()> {
        let Some(parent) = parent else { return self.add_roots(event).await };
        let is_its = |sent: &SentMessage| {
            sent.parent == parent && sent.message.message_id.as_ref().is_some_and(|id| event.has_id(id))
        };
        while let Some(sent) = self.pending.iter().position(is_its).and_then(|index| self.pending.remove(index)) {
            self.resolve(sent).await?;
        }
        if !self.indexes.contains_key(&event.key()) {
            let omitted = &mut self.nodes[parent].1.omitted;
            *omitted = omitted.saturating_sub(1);
            let link = FlowNode { parent: Some(parent), kind: Some(FlowKind::Message), ..FlowNode::default() };
            self.add_event(LAST, link, event).await?;
        }
        Ok(())
    }

    /// Adds the first event of a flow, and the events of its message at the topic's other subscriptions.
    async fn add_roots(&mut self, root: TrackedEvent) -> Result<()> {
        let topic_of = |event: &TrackedEvent| {
            let source = &self.directory.endpoint(&event.row.endpoint).ok()?.source;
            Some(source.as_str().rsplit_once('/')?.0.to_owned())
        };
        let mut roots = Vec::new();
        if let Some(topic) = topic_of(&root) {
            roots = self.find(root.row.outcome.event_id.as_str()).await?;
            roots.retain(|other| {
                other.key() != root.key()
                    && other.row.outcome.source_id == root.row.outcome.source_id
                    && topic_of(other).as_ref() == Some(&topic)
            });
        }
        roots.push(root);
        roots.sort_by_key(TrackedEvent::key);
        for root in roots {
            if !self.indexes.contains_key(&root.key()) {
                self.add_event(0, FlowNode::default(), root).await?;
            }
        }
        Ok(())
    }

    async fn add_event(&mut self, position: usize, link: FlowNode, event: TrackedEvent) -> Result<()> {
        let mut node = event.node(link);
        if let Some(&first) = self.indexes.get(&event.key()) {
            // A handler that forwards its input's properties names its own cause as the cause of what it publishes.
            // The history that lists the message is the better evidence.
            if self.nodes[first].0 == LAST && !self.descends_from(node.parent, first) {
                node.omitted = self.nodes[first].1.omitted;
                self.nodes[first] = (position, node);
            } else {
                self.nodes.push((position, FlowNode { repeats: Some(first), ..node }));
            }
            return Ok(());
        }
        let parent = self.nodes.len();
        node.omitted = event.unlisted();
        let is_root = node.parent.is_none();
        self.nodes.push((position, node));
        for (position, (at, message)) in event.listed().enumerate() {
            self.pending.push_back(SentMessage { parent, position, at, message: message.clone() });
        }
        // Handlers cannot send calls, so only a root can be one.
        if is_root && let Some(reply) = self.reply_to_caller(&event).await? {
            self.nodes.push((LAST, FlowNode { parent: Some(parent), ..reply }));
        }
        self.indexes.insert(event.key(), parent);
        self.events.insert(parent, event);
        Ok(())
    }

    fn descends_from(&self, node: Option<usize>, ancestor: usize) -> bool {
        std::iter::successors(node, |index| self.nodes[*index].1.parent).any(|index| index == ancestor)
    }

    /// The reply to a call is not published. It is in the call's record for as long as that is kept.
    async fn reply_to_caller(&self, event: &TrackedEvent) -> Result<Option<FlowNode>> {
        let endpoint = &event.row.endpoint;
        let outcome = &event.row.outcome;
        let Some(id) = &outcome.source_id else { return Ok(None) };
        let stored = self.directory.stores()[event.store].state_get(endpoint, &call::key(id.as_str())).await?;
        let record = stored.and_then(|stored| Record::decode(&stored.value).ok());
        Ok(record.and_then(|record| record.reply).map(|reply| FlowNode {
            kind: Some(FlowKind::Reply),
            state: FlowState::Answered,
            entity: Some(call::CALLER.into()),
            event_type: reply.event_type.map(Into::into),
            sent_at: Some(outcome.at.into()),
            ..FlowNode::default()
        }))
    }

    /// The events of a published message. Handlers may reuse an id, so an equal id alone does not make an event its.
    async fn events_of(&self, sent: &SentMessage, route: &MessageRoute<'_>) -> Result<Vec<TrackedEvent>> {
        let Some(id) = &sent.message.message_id else { return Ok(Vec::new()) };
        let sender = &self.events[&sent.parent];
        let mut events = self.find(id.as_str()).await?;
        events.retain(|event| {
            route.readers.iter().any(|reader| reader.name == event.row.endpoint)
                || (!route.is_complete && event.cause().is_some_and(|cause| sender.has_id(cause)))
        });
        Ok(events)
    }

    /// Adds a node for each endpoint that has or will get the message, or else one that says where it is.
    async fn resolve(&mut self, sent: SentMessage) -> Result<()> {
        let sender = self.events[&sent.parent].row.endpoint.clone();
        let route = self.queues.route(&sender, &sent.message).await?;
        let (visible, hidden): (Vec<_>, Vec<_>) =
            route.readers.iter().copied().partition(|reader| self.is_visible(&reader.name));
        let mut events = self.events_of(&sent, &route).await?;
        let has_event = |events: &[TrackedEvent], name: &EndpointName| events.iter().any(|it| it.row.endpoint == *name);
        let mut queued = Vec::new();
        for reader in visible.iter().copied().filter(|reader| !has_event(&events, &reader.name)) {
            queued.push((reader, self.queues.state_at(reader, &sender, &sent.message).await?));
        }
        if queued.iter().any(|(_, state)| *state == FlowState::NoRecord) {
            // The message may have been processed between the two lookups.
            events = self.events_of(&sent, &route).await?;
            queued.retain(|(reader, _)| !has_event(&events, &reader.name));
        }
        // A subscription's filter may never have let the message through.
        if visible.len() > 1 || !hidden.is_empty() || !events.is_empty() {
            queued.retain(|(_, state)| *state != FlowState::NoRecord);
        }
        let mut others: Vec<_> = queued.into_iter().map(|(reader, state)| (Some(reader.name.clone()), state)).collect();
        // A topic applies its filters only when a scheduled message is due.
        if others.len() > 1 && others.iter().all(|(_, state)| *state == FlowState::Scheduled) {
            others = vec![(None, FlowState::Scheduled)];
        }
        if !hidden.is_empty() {
            others.push((None, FlowState::Hidden));
        } else if events.is_empty() && others.is_empty() {
            others.push((None, if visible.is_empty() { FlowState::NoEndpoint } else { FlowState::NoRecord }));
        }
        for event in events {
            self.add_event(sent.position, sent.link(), event).await?;
        }
        for (endpoint, state) in others {
            self.nodes.push((sent.position, FlowNode { endpoint, state, ..sent.link() }));
        }
        Ok(())
    }

    fn add_closing_notes(&mut self) {
        if self.nodes.iter().any(|(_, node)| node.omitted > 0) {
            self.note(format!("The history lists only the first {} messages of a run.", Published::MOST));
        }
        if !self.pending.is_empty() {
            self.note(format!("The flow is cut at {MAX_NODES} messages. Open the flow of a later event to see more."));
        }
        if self.nodes.iter().any(|(_, node)| node.state == FlowState::NoRecord) {
            let text = "A message with no record was purged, deleted, filtered out or has expired. Anything that it \
                        caused is missing.";
            self.note(text.to_owned());
        }
        for note in std::mem::take(&mut self.queues.notes) {
            self.note(note);
        }
    }

    /// Puts the nodes in depth-first order.
    fn finish(mut self, selected: &[EventKey]) -> Flow {
        self.add_closing_notes();
        for sent in &self.pending {
            let omitted = &mut self.nodes[sent.parent].1.omitted;
            *omitted = omitted.saturating_add(1);
        }
        for index in selected.iter().filter_map(|key| self.indexes.get(key)) {
            self.nodes[*index].1.selected = true;
        }
        let last_child_first = |parent: Option<usize>| {
            let mut children: Vec<usize> =
                (0..self.nodes.len()).filter(|it| self.nodes[*it].1.parent == parent).collect();
            children.sort_by_key(|index| std::cmp::Reverse((self.nodes[*index].0, *index)));
            children
        };
        let mut order = Vec::new();
        let mut new_indexes = vec![0; self.nodes.len()];
        let mut stack = last_child_first(None);
        while let Some(index) = stack.pop() {
            new_indexes[index] = order.len();
            order.push(index);
            stack.extend(last_child_first(Some(index)));
        }
        let renumber = |index: Option<usize>| index.map(|index| new_indexes[index]);
        let nodes = order.into_iter().map(|index| {
            let node = self.nodes[index].1.clone();
            FlowNode { parent: renumber(node.parent), repeats: renumber(node.repeats), ..node }
        });
        Flow { nodes: nodes.collect(), notes: self.notes }
    }
}
