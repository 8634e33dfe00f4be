//! Finds waiting work that would lose its handler in a change of versions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use sprag_api::{Cancellation, Result};
use sprag_core::{
    excerpt::excerpt,
    ids::{EntityName, EventType, SequenceNumber},
    machine::Arrival,
    message::{Message, MessageType},
    outcome::Outcome,
    seal::Seal,
    timer::{self, Timer},
};
use sprag_endpoints::{EndpointDirectory, ScanBudget, events::find_row, kept::as_first_delivery};
use sprag_schedules::Schedule;
use sprag_store::query::{EventFilter, EventRow, Page};
use sprag_transport::{Error as TransportError, Part, Peeked, Scan};
use sprag_worker::{config::EndpointConfig, dead_letters, handlers};

use crate::claims::TypeChange;

/// Producers choose the types that a handler of `*` gets, so further types are counted together.
const MAX_GROUPS: usize = 20;
const MAX_TYPE_BYTES: usize = 200;
/// Sprag's own engines also limit a page's bytes. A remote broker does not, so it gets smaller requests.
const LOCAL_PAGE: usize = 1_000;
const REMOTE_PAGE: usize = 100;

#[derive(Clone)]
pub(crate) struct OrphanSearch {
    pub(crate) directory: EndpointDirectory,
    pub(crate) seal: Seal,
    pub(crate) schedules: Arc<[Schedule]>,
}

impl OrphanSearch {
    /// One sentence for each endpoint, type and place whose waiting work would lose its handler, with its count.
    pub(crate) async fn find(&self, changes: &[TypeChange], cancellation: &Cancellation) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let mut budget = ScanBudget::new(cancellation);
        for TypeChange { endpoint, before, after } in changes {
            if before.iter().all(|claimed| handles(after, std::slice::from_ref(claimed))) {
                continue;
            }
            let endpoint = self.directory.endpoint(endpoint)?;
            let search = EndpointSearch {
                directory: &self.directory,
                seal: &self.seal,
                endpoint,
                before,
                after,
                counts: BTreeMap::new(),
                problems: Vec::new(),
            };
            problems.extend(search.run(&self.schedules, &mut budget).await?);
        }
        Ok(problems)
    }

    /// For changes that cannot be refused: a changed file, and the withdrawal of a canary.
    pub(crate) async fn warn(self, changes: Vec<TypeChange>) {
        match self.find(&changes, &Cancellation::default()).await {
            Ok(orphans) => {
                for text in orphans {
                    tracing::warn!("a type is no longer handled: {text}");
                }
            }
            Err(error) => tracing::warn!(%error, "cannot check whether a dropped type is in use"),
        }
    }
}

/// Whether a handler takes a message that has these type names.
fn handles(claimed: &[EventType], names: &[EventType]) -> bool {
    claimed.iter().any(|claimed| claimed.as_str() == "*" || names.contains(claimed))
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum WaitingPlace {
    Queued,
    Parked,
    /// In the endpoint's source, or in an entity that passes the message on when it is due.
    Scheduled(EntityName),
    Timer,
    Retry,
    Failed,
    Handoff,
    Schedule,
}

impl WaitingPlace {
    /// Singular and plural.
    fn nouns(&self) -> (&'static str, &'static str) {
        match self {
            Self::Queued => ("queued message", "queued messages"),
            Self::Parked => ("parked message", "parked messages"),
            Self::Scheduled(_) => ("scheduled message", "scheduled messages"),
            Self::Timer => ("timer", "timers"),
            Self::Retry => ("retry", "retries"),
            Self::Failed => ("failed event", "failed events"),
            Self::Handoff => ("handed-off event", "handed-off events"),
            Self::Schedule => ("recurring schedule", "recurring schedules"),
        }
    }

    fn command(&self, endpoint: &EndpointConfig) -> String {
        let name = shell_word(endpoint.name.as_str());
        match self {
            Self::Queued => format!("sprag peek {}", shell_word(endpoint.source.as_str())),
            Self::Parked => format!("sprag parked --endpoint {name}"),
            Self::Scheduled(entity) => format!("sprag scheduled --entity {}", shell_word(entity.as_str())),
            Self::Timer => format!("sprag state --timers --endpoint {name}"),
            Self::Retry => format!("sprag scheduled --endpoint {name}"),
            Self::Failed => format!("sprag events --endpoint {name} --outcome failed"),
            Self::Handoff => format!("sprag events --endpoint {name} --outcome handoff"),
            Self::Schedule => "sprag schedules".to_owned(),
        }
    }
}

fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

struct EndpointSearch<'a> {
    directory: &'a EndpointDirectory,
    seal: &'a Seal,
    endpoint: &'a EndpointConfig,
    before: &'a [EventType],
    after: &'a [EventType],
    /// A key without a type counts those beyond [`MAX_GROUPS`].
    counts: BTreeMap<(Option<EventType>, WaitingPlace), u64>,
    problems: Vec<String>,
}

impl EndpointSearch<'_> {
    async fn run(mut self, schedules: &[Schedule], budget: &mut ScanBudget<'_>) -> Result<Vec<String>> {
        let endpoint = self.endpoint;
        // In the order in which messages move, so that one that moves during the search is found in its next place.
        let found = self.upstream().await;
        for entity in self.report("the entities that forward to it", found) {
            let result = self.scan(&entity, Part::Scheduled, budget).await;
            self.report(&format!("the scheduled messages of {entity}"), result);
        }
        for (part, name) in [(Part::Scheduled, "scheduled"), (Part::Active, "queued"), (Part::Parked, "parked")] {
            let result = self.scan(&endpoint.source, part, budget).await;
            self.report(&format!("its {name} messages"), result);
        }
        // Unlike the problems, a cancellation cannot be overridden.
        budget.check_cancelled()?;
        let result = self.scan_blockers().await;
        self.report("the events that block its sessions", result);
        self.scan_schedules(schedules).await;

        let sentences = self.counts.iter().map(|((event_type, place), count)| {
            let (one, many) = place.nouns();
            let noun = if *count == 1 { one } else { many };
            let pronoun = if *count == 1 { "it" } else { "them" };
            let kind = match event_type {
                Some(name) => format!("type {:?}", excerpt(name.as_str(), MAX_TYPE_BYTES)),
                None => "other types".to_owned(),
            };
            let name = &endpoint.name;
            let command = place.command(endpoint);
            format!("endpoint {name}: {count} {noun} of {kind} would have no handler; `{command}` lists {pronoun}")
        });
        Ok(sentences.chain(self.problems).collect())
    }

    /// A place that cannot be listed may hold anything, so that is a problem too.
    fn report<T: Default>(&mut self, subject: &str, result: Result<T>) -> T {
        result.unwrap_or_else(|error| {
            self.problems.push(format!("endpoint {}: cannot check {subject}: {error}", self.endpoint.name));
            T::default()
        })
    }

    fn is_dropped(&self, names: &[EventType]) -> bool {
        handles(self.before, names) && !handles(self.after, names)
    }

    fn count(&mut self, event_type: EventType, place: WaitingPlace) {
        let mut key = (Some(event_type), place);
        if self.counts.len() >= MAX_GROUPS && !self.counts.contains_key(&key) {
            key.0 = None;
        }
        *self.counts.entry(key).or_default() += 1;
    }

    /// The other entities whose scheduled messages can reach the endpoint: topics, and queues that forward.
    async fn upstream(&self) -> Result<BTreeSet<EntityName>> {
        let EndpointConfig { transport, source, .. } = self.endpoint;
        let mut found = BTreeSet::new();
        let Some(routing) = transport.call_support() else {
            // On a remote broker, a subscription that forwards to the source is known by its dead-letter queue.
            for place in transport.dead_letter_places(source).iter().filter(|it| it.is_optional && it.is_transports) {
                let subscription = place.entity.as_str().strip_suffix("/$DeadLetterQueue");
                let subscription = subscription.filter(|name| !name.ends_with("/$Transfer"));
                if let Some((topic, _)) = subscription.and_then(|name| name.rsplit_once('/')) {
                    found.insert(EntityName::from(topic));
                }
            }
            return Ok(found);
        };
        for entity in transport.names().await? {
            match routing.destinations(&entity, None).await {
                Ok(all) if entity != *source && all.iter().any(|it| it.entity == *source) => _ = found.insert(entity),
                // Another operator can delete an entity meanwhile.
                Ok(_) | Err(TransportError::NoSuchEntity(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }

    /// Whether filters and forwarding take a message from `entity` to the endpoint. Assumes so if they cannot be
    /// evaluated, as on a remote broker.
    async fn reaches(&self, entity: &EntityName, message: &Message) -> bool {
        let EndpointConfig { transport, source, .. } = self.endpoint;
        let Some(routing) = transport.call_support().filter(|_| entity != source) else { return true };
        let due = Message { scheduled_for: None, ..message.clone() };
        let destinations = match routing.destinations(entity, Some(&due)).await {
            // The entity may refuse new messages, and still pass on those that it has.
            Err(_) => routing.destinations(entity, None).await,
            found => found,
        };
        destinations.ok().is_none_or(|all| all.iter().any(|it| it.entity == *source && it.rejection.is_none()))
    }

    async fn scan(&mut self, entity: &EntityName, part: Part, budget: &mut ScanBudget<'_>) -> Result<()> {
        let endpoint = self.endpoint;
        let is_remote = endpoint.transport.metered().is_some();
        let size = if is_remote { REMOTE_PAGE } else { LOCAL_PAGE };
        let started = self.directory.now_at(endpoint);
        let mut from = SequenceNumber(0);
        loop {
            let Scan { messages: page, resume_at, .. } =
                budget.peek(&*endpoint.transport, entity, part, None, from, size).await?;
            for peeked in &page {
                from = from.max(SequenceNumber(peeked.sequence.0.saturating_add(1)));
                let arrival = dead_letters::read(endpoint, self.seal, peeked);
                if dead_letters::is_of_event(&arrival)
                    && arrival.unsigned_control.is_none()
                    && self.is_dropped(&handlers::names(&endpoint.formats, &arrival))
                    && self.reaches(entity, &peeked.message).await
                    && let Some(place) = self.classify(entity, part, &arrival).await?
                {
                    self.count(arrival.event_type, place);
                }
            }
            // A busy queue may never return an empty page. A short page of new messages is its end too, and so is any
            // short page of a remote broker.
            let is_new = |peeked: &Peeked| part == Part::Active && peeked.enqueued_at > started;
            match resume_at {
                Some(next) => from = from.max(next),
                None if page.len() < size && (is_remote || page.iter().all(is_new)) => return Ok(()),
                None => {}
            }
        }
    }

    /// `None` for a cancelled or replaced timer and for an outdated retry, which stay queued but never run.
    async fn classify(&self, entity: &EntityName, part: Part, arrival: &Arrival) -> Result<Option<WaitingPlace>> {
        if arrival.kind == MessageType::Retry {
            let row = find_row(self.endpoint, &arrival.event_id).await?;
            if row.is_some_and(|row| row.outcome.outcome.is_final() || row.outcome.attempts != arrival.follows) {
                return Ok(None);
            }
        }
        let timer = Timer::of(&arrival.message);
        if let Some(Timer { id, name }) = timer {
            let key = timer::key(arrival.session.as_ref(), name);
            let current = self.endpoint.store.state_get(&self.endpoint.name, &key).await?;
            if current.is_none_or(|current| current.value[..] != *id.as_bytes()) {
                return Ok(None);
            }
        }
        Ok(Some(match part {
            Part::Scheduled if arrival.kind == MessageType::Retry => WaitingPlace::Retry,
            _ if timer.is_some() => WaitingPlace::Timer,
            Part::Scheduled => WaitingPlace::Scheduled(entity.clone()),
            Part::Parked => WaitingPlace::Parked,
            Part::Active | Part::DeadLetters => WaitingPlace::Queued,
        }))
    }

    /// Without its handler, an event that blocks a session can only be skipped.
    async fn scan_blockers(&mut self) -> Result<()> {
        let endpoint = self.endpoint;
        if !endpoint.engine.settings().await?.requires_session {
            return Ok(());
        }
        let outcomes = vec![Outcome::Failed, Outcome::Handoff];
        let filter = EventFilter { endpoint: Some(endpoint.name.clone()), outcomes, ..EventFilter::default() };
        let mut page = Page { after: None, limit: 1_000 };
        loop {
            let listing = endpoint.records.events(&filter, &page).await?;
            for row in listing.items {
                // The row has only the first of the message's type names.
                if !handles(self.after, std::slice::from_ref(&row.outcome.event_type))
                    && self.is_dropped(&self.type_names(&row).await?)
                {
                    let place = if row.outcome.outcome == Outcome::Failed {
                        WaitingPlace::Failed
                    } else {
                        WaitingPlace::Handoff
                    };
                    self.count(row.outcome.event_type, place);
                }
            }
            let Some(next) = listing.next else { return Ok(()) };
            page.after = Some(next);
        }
    }

    async fn type_names(&self, row: &EventRow) -> Result<Vec<EventType>> {
        let Some(message) = self.endpoint.records.kept_message(&row.endpoint, &row.outcome.event_id).await? else {
            return Ok(vec![row.outcome.event_type.clone()]);
        };
        let peeked = as_first_delivery(message, row.outcome.enqueued_at);
        Ok(handlers::names(&self.endpoint.formats, &dead_letters::read(self.endpoint, self.seal, &peeked)))
    }

    async fn scan_schedules(&mut self, schedules: &[Schedule]) {
        let EndpointConfig { transport, destinations, .. } = self.endpoint;
        let is_on_transport = |schedule: &Schedule| {
            let destination = destinations.resolve(&schedule.entity);
            destination.is_ok_and(|it| it.prefix.is_none() && it.entity != schedule.entity)
        };
        for schedule in schedules {
            if self.is_dropped(std::slice::from_ref(&schedule.event_type))
                && (transport.call_support().is_some() || is_on_transport(schedule))
                && self.reaches(&schedule.entity, &schedule.message(self.directory.now())).await
            {
                self.count(schedule.event_type.clone(), WaitingPlace::Schedule);
            }
        }
    }
}
