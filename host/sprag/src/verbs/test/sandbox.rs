//! A project with all its brokers and databases replaced by one embedded engine.

use std::{path::Path, sync::Arc, time::Duration};

use sprag_assembly::{
    engine::HostEngine,
    failure::Failure,
    migrations::{self, Target},
    resources::{self, Resources},
    terminal,
};
use sprag_build::{Components, Progress, Toolbox, default_tools_folder};
use sprag_config::{self as config, Config, Destination, DestinationNames, Mode, Queue, Remote, StoreRef};
use sprag_core::{
    format::PublishFormat, ids::EntityName, limits::Violation, machine::PassRule, message::Message, retry::Jitter,
};
use sprag_embedded::{Engine, FilterSpec, Tier};
use sprag_macros::async_trait;
use sprag_runtime::{Destinations, Registry, ResolvedDestination, watch::Roster};
use sprag_scenarios::{Project, ProjectError, Variables};
use sprag_worker::EndpointConfig;

/// Locks expire in real time, so they get the longest duration that the engine allows.
const LOCK_DURATION: Duration = Duration::from_secs(300);

pub(super) struct Sandbox {
    pub(super) config: Config,
    /// Per endpoint, whether its real source is on a remote broker.
    is_remote: Vec<bool>,
    /// Per endpoint, as its real source decides it.
    pass_rules: Vec<PassRule>,
    migrations: Vec<Target>,
    registry: Arc<Registry>,
}

impl Sandbox {
    pub(super) fn load(file: &Path, variables: Variables, should_build: bool) -> Result<Self, Failure> {
        let directory = file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let mut config = if file.exists() { Config::load_offline(file) } else { Config::for_folder(directory) }?;
        let has_default_endpoint = config.file.is_none() || config.endpoints.is_empty();
        if config.endpoints.is_empty() {
            config = config.with_folder(directory);
        }
        build(directory, &config.host.handlers, should_build).map_err(|error| Failure::failed(error.to_string()))?;
        let registry = Registry::new(if has_default_endpoint { Vec::new() } else { resources::handlers_of(&config) });
        load_handlers(&config, variables, &registry)?;
        if has_default_endpoint {
            config = sprag_assembly::endpoints_for(directory, config, &registry);
            registry.set_endpoints(resources::handlers_of(&config));
        }
        for endpoint in &config.endpoints {
            registry.ready(&endpoint.name).map_err(|cause| {
                Failure::failed(format!("endpoint {:?} cannot process messages: {cause}", endpoint.name))
                    .code("SPR0405")
                    .help(format!("build its handlers into {}", config.host.handlers.display()))
            })?;
        }
        let is_remote = config.endpoints.iter().map(|endpoint| endpoint.namespace().is_some()).collect();
        let pass_rules = pass_rules(&config);
        let mut config = localize(config);
        localize_schedules(&mut config);
        Ok(Self { migrations: migrations::targets(&config)?, config, is_remote, pass_rules, registry })
    }

    /// For a handler that runs in a unit test's process.
    pub(super) fn without_handlers(config: Config) -> Self {
        let is_remote = vec![false; config.endpoints.len()];
        let pass_rules = pass_rules(&config);
        Self {
            config: localize(config),
            is_remote,
            pass_rules,
            migrations: Vec::new(),
            registry: Registry::new(Vec::new()),
        }
    }
}

fn pass_rules(config: &Config) -> Vec<PassRule> {
    config.endpoints.iter().map(|endpoint| sprag_assembly::pass_rule(config, endpoint)).collect()
}

/// Builds the projects that `dev` would, and warns about every other component that may be stale.
fn build(directory: &Path, out: &Path, should_build: bool) -> Result<(), sprag_build::Error> {
    let toolbox = match Toolbox::new(default_tools_folder()) {
        // Prebuilt components can be tested where the cache directory is read-only.
        Err(error) if !should_build || sprag_build::discover(directory)?.handlers.is_empty() => {
            terminal::warn(&format!("cannot check whether the components are up to date: {error}"));
            return Ok(());
        }
        toolbox => toolbox?.with_quick_builds(),
    };
    let mut discovery = sprag_build::discover(directory)?;
    let mut components = Components::new(out, &toolbox);
    let mut built = Vec::new();
    let mut report = |progress: Progress<'_>| {
        if let Progress::Step(step) = progress {
            anstream::eprintln!("{}", terminal::safe(step));
        } else if let Progress::Warning(warning) = progress {
            terminal::warn(warning);
        }
    };
    if should_build {
        let others = components.other_projects(&discovery.handlers)?;
        for (_, project) in discovery.handlers.drain(..).chain(others) {
            built.push(sprag_build::build_project(&project?, Some(out), &toolbox, &mut report)?.name);
        }
    }
    for error in discovery.handlers.iter().filter_map(|(_, project)| project.as_ref().err()) {
        terminal::warn(&error.to_string());
    }
    components.stale(&discovery, &built)?.iter().for_each(|message| terminal::warn(message));
    Ok(())
}

fn load_handlers(config: &Config, variables: Variables, registry: &Arc<Registry>) -> Result<(), Failure> {
    let mut settings = config.clone();
    for (name, given) in variables {
        let name = name.as_str().into();
        let mut handler = config.handler(&name);
        config::override_variables(&mut handler, given);
        settings.handlers.insert(name, handler);
    }
    for handler in settings.handlers.values_mut() {
        // HTTP is stubbed, and the CA files may exist only in production.
        handler.authorities.clear();
        // On a database server this limits one statement, but here it would limit the whole transaction.
        handler.limits.sql_time = handler.limits.sql_time.max(handler.limits.time);
    }
    match sprag_assembly::load_all(&settings, registry, Roster::default())?.first() {
        Some((name, cause)) => Err(Failure::failed(format!("{name}.wasm: {cause}")).code("SPR0405")),
        None => Ok(()),
    }
}

/// Moves every endpoint to the embedded engine, and removes the settings that depend on real time or chance.
pub(crate) fn localize(mut config: Config) -> Config {
    let remote: Vec<_> = config.remote_destinations().map(|name| config::default_queue(name.as_str())).collect();
    config.queues.extend(remote);
    config.host.engine = None;
    config.servicebus.clear();
    config.stores.clear();
    for mut endpoint in std::mem::take(&mut config.endpoints) {
        if let Some(remote) = endpoint.remote.take() {
            declare_source(&mut config, &endpoint.source, remote);
        }
        if let Some(source) = endpoint.servicebus.take() {
            declare_connector(&mut config, &endpoint.source, source);
        }
        if !endpoint.reply_queues.is_empty() {
            config.queues.push(config::default_queue(endpoint.reply_queues_name().as_str()));
        }
        endpoint.store = StoreRef::Embedded(endpoint.store.name().to_owned());
        endpoint.circuit = None;
        endpoint.resolver = None;
        endpoint.rabbitmq = None;
        endpoint.kafka = None;
        if let Some(inbox) = &mut endpoint.inbox {
            inbox.store = endpoint.store.clone();
            // A lease only separates concurrent copies, and scenarios run one message at a time.
            if inbox.mode == Mode::Lease {
                inbox.mode = Mode::Record;
            }
        }
        if let Some(retry) = &mut endpoint.retry {
            let schedules = retry.rules.iter_mut().filter_map(|rule| rule.schedule.as_mut());
            schedules.chain([&mut retry.schedule]).for_each(|schedule| schedule.jitter = Jitter::None);
        }
        config.endpoints.push(endpoint);
    }
    let subscriptions = config.topics.iter_mut().flat_map(|topic| &mut topic.subscriptions);
    config.queues.iter_mut().chain(subscriptions).for_each(|queue| queue.lock_duration = LOCK_DURATION);
    config
}

fn declare_source(config: &mut Config, source: &EntityName, remote: Remote) {
    let Remote { requires_session, max_delivery_count, duplicate_window, subscription, topology, .. } = remote;
    let queue =
        Queue { requires_session, max_delivery_count, duplicate_window, ..config::default_queue(source.as_str()) };
    match source.as_str().split_once('/').filter(|_| topology == config::Topology::Nimbus) {
        Some((topic, _)) => subscribe(config, topic, queue),
        None => config.queues.push(queue),
    }
    if let Some(config::Subscription { topic, name, filter }) = subscription {
        let defaults = config::default_queue(&format!("{topic}/{name}"));
        let filter = filter.map(|sql| FilterSpec::Sql(sql.as_str().into()));
        subscribe(config, topic.as_str(), Queue { filter, forward_to: Some(source.clone()), ..defaults });
    }
}

/// Replaces the connector by forwarding, so that scenarios send to the same names in both modes.
fn declare_connector(config: &mut Config, inbound: &EntityName, source: config::ServiceBusSource) {
    let forwarding =
        |name: &EntityName| Queue { forward_to: Some(inbound.clone()), ..config::default_queue(name.as_str()) };
    if let Some(subscription) = source.remote.subscription {
        let filter = subscription.filter.as_deref().map(|sql| FilterSpec::Sql(sql.into()));
        subscribe(config, subscription.topic.as_str(), Queue { filter, ..forwarding(&subscription.entity()) });
    }
    if !config.sources().any(|queue| queue.name == source.queue) {
        config.queues.push(Queue { duplicate_window: source.remote.duplicate_window, ..forwarding(&source.queue) });
    }
}

/// Gives the schedules that send to Service Bus an entity of the engine.
fn localize_schedules(config: &mut Config) {
    for mut schedule in std::mem::take(&mut config.schedules) {
        if let Ok(Destination::ServiceBus { entity, .. }) = config.destination(&schedule.entity) {
            // On NimBus's topology, the entity is the only subscription of its topic.
            let name = entity.as_str().split_once('/').map_or(entity.as_str(), |(topic, _)| topic);
            if config.entities().all(|other| other.as_str() != name) {
                config.queues.push(config::default_queue(name));
            }
            schedule.entity = name.into();
        }
        config.schedules.push(schedule);
    }
}

/// Removes the brokers' prefixes from an endpoint's destinations.
struct SingleBroker {
    real: Arc<dyn Destinations>,
    names: DestinationNames,
    endpoint: config::Endpoint,
}

impl Destinations for SingleBroker {
    fn check(&self, name: &EntityName) -> Result<(), String> {
        self.real.check(name)
    }

    /// `real` may accept any name, and would then hide that this one is a subscription's.
    fn check_call(&self, name: &EntityName) -> Result<(), String> {
        self.real.check_call(name)?;
        if name.as_str().contains('/') { self.names.resolve(name, None, &|_| false).map(drop) } else { Ok(()) }
    }

    /// A requester's temporary queue does not exist here.
    fn reply_queue(&self, queue: &str) -> Result<EntityName, String> {
        config::check_reply_queue(&self.endpoint.reply_queues, queue).map(|()| self.endpoint.reply_queues_name())
    }

    fn resolve(&self, name: &EntityName) -> Result<ResolvedDestination, String> {
        let (Destination::Engine(entity) | Destination::Sink(entity) | Destination::ServiceBus { entity, .. }) =
            self.names.resolve(name, None, &|_| true)?;
        Ok(ResolvedDestination { prefix: None, entity })
    }

    fn publish_format(&self) -> PublishFormat {
        self.real.publish_format()
    }

    fn check_message(&self, name: &EntityName, message: &Message) -> Result<(), Violation> {
        self.real.check_message(name, message)
    }
}

fn subscribe(config: &mut Config, topic: &str, subscription: Queue) {
    match config.topics.iter_mut().find(|known| known.name.as_str() == topic) {
        Some(known) => known.subscriptions.push(subscription),
        None => config.topics.push(config::Topic { subscriptions: vec![subscription], ..config::default_topic(topic) }),
    }
}

#[async_trait]
impl Project for Sandbox {
    fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    fn tier(&self) -> Option<Tier> {
        self.config.embedded.emulate
    }

    fn schedules(&self) -> &[sprag_schedules::Schedule] {
        &self.config.schedules
    }

    async fn prepare(&self, engine: &Engine) -> Result<(), ProjectError> {
        for target in &self.migrations {
            target.apply_quietly(engine).await.map_err(|failure| {
                format!("{}\nscenarios use SQLite; NAME.sqlite.sql replaces NAME.sql there", failure.text)
            })?;
        }
        HostEngine::Embedded(engine.clone()).declare(&self.config).await.map_err(|failure| failure.text.into())
    }

    async fn endpoints(&self, engine: &Engine) -> Result<Vec<EndpointConfig>, ProjectError> {
        let parts = Resources::build(
            &HostEngine::Embedded(engine.clone()),
            sprag_store::membership::Membership::generate(),
            &self.config,
        )
        .await
        .map_err(|failure| failure.text)?;
        let endpoints = self.config.endpoints.iter().enumerate().map(|(index, endpoint)| {
            let mut assembled = parts.endpoint(endpoint, &self.config);
            // A scenario's `send` stands for a webhook too, and expects its id.
            assembled.formats.reserved_ids = Default::default();
            assembled.pass_rule = self.pass_rules[index];
            if self.is_remote[index] {
                // A remote broker has entities that the configuration does not declare.
                assembled.destinations = Arc::new(resources::PublishList::new(endpoint));
            }
            let names = DestinationNames::new(&self.config);
            assembled.destinations =
                Arc::new(SingleBroker { real: assembled.destinations, names, endpoint: endpoint.clone() });
            assembled
        });
        Ok(endpoints.collect())
    }
}
