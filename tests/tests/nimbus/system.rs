//! A Sprag endpoint `billing` between fakes of NimBus's publisher, Manager, subscriber and Resolver.
//!
//! Rules and messages follow NimBus 3.1.2: `TopologyDescriptor`, `MessageHelper`, `PublisherClient` and `ManagerClient`.

use std::{fs, sync::Arc};

use serde_json::{Value as Json, json};
use sprag_core::{
    ids::SequenceNumber,
    message::{Body, Message, Value, uuid_text},
};
use sprag_servicebus::{
    Config, ConnectionString, EntitySettings, ServiceBus,
    administration::{self, Administration, Entity, Path, Rule, Setting},
};
use sprag_tests::host::{Host, PATIENCE, Place};
use sprag_transport::{MessageBrowser as _, MessageReceiver as _, MessageSender as _, Part, Session, Settlement};
use tokio::runtime::{Builder, Runtime};

pub(super) const HANDLER: &str =
    "[handler.echo]\nlimits.time = '1h'\ngrant = ['state', 'http:127.0.0.1']\nconfig = { unused = 1 }";
const SESSION: &str = "customer-1";

/// A host that acts as a namespace of the Standard tier.
pub(crate) struct Namespace {
    _host: Host,
    _place: Place,
    pub(crate) amqp: String,
    pub(crate) administration_port: u16,
}

impl Namespace {
    const KEY: &str = "a key for the tests of this file";

    pub(crate) fn start(entities: &str) -> Self {
        let config = format!(
            "host = {{ console = '127.0.0.1:0' }}\n[embedded]\nemulate = 'standard'\nlisten = '127.0.0.1:0'\n\
             administration = '127.0.0.1:0'\nkeys = [{{ name = 'all', key = 'file:key' }}]\n{entities}"
        );
        let place = Place::new(&config, &[]);
        fs::write(place.path().join("key"), Self::KEY).expect("the key is written");
        let host = place.run();
        let file = fs::read(place.path().join(".sprag/host.json")).expect("host.json exists");
        let file: Json = serde_json::from_slice(&file).expect("JSON");
        let port = file["administration"].as_str().and_then(|address| address.rsplit(':').next()?.parse().ok());
        let amqp = file["amqp"].as_str().expect("an address").to_owned();
        Self { _host: host, _place: place, amqp, administration_port: port.expect("a port") }
    }

    pub(crate) fn connection(&self) -> String {
        let (address, key) = (&self.amqp, Self::KEY);
        format!("Endpoint=sb://{address};SharedAccessKeyName=all;SharedAccessKey={key};UseDevelopmentEmulator=true")
    }

    /// A project that has this namespace as `[servicebus.azure]`. `rest` continues that table.
    pub(crate) fn project(&self, rest: &str, handlers: &[(&str, &str)]) -> Place {
        let config = format!(
            "host = {{ console = '127.0.0.1:0', control_key = 'file:key' }}\n\
             [servicebus.azure]\nconnection = 'file:connection'\nadministration_port = {}\n{rest}",
            self.administration_port
        );
        let place = Place::new(&config, handlers);
        fs::write(place.path().join("key"), Self::KEY).expect("the key is written");
        fs::write(place.path().join("connection"), self.connection()).expect("the connection string is written");
        place
    }
}

/// The producer's topic, with a subscription that forwards these types.
pub(super) fn forwarding(producer: &str, event_types: &[&str], consumer: &str) -> String {
    let rule = |event_type: &&str| {
        format!(
            r#"[[topic.subscriptions.rules]]
name = "{event_type}"
filter = "user.EventTypeId = '{event_type}' AND user.From IS NULL"
action = "SET user.From = '{producer}'; SET user.EventId = newid(); SET user.To = '{consumer}';"
"#
        )
    };
    let rules: String = event_types.iter().map(rule).collect();
    format!(
        "[[topic]]\nname = '{producer}'\n[[topic.subscriptions]]\nname = '{consumer}'\nforward_to = '{consumer}'\n{rules}"
    )
}

const CRM: &str = r#"
[[topic]]
name = "crm"
subscriptions = [{ name = "crm", requires_session = true, lock_duration = "5m", filter = "user.To = 'crm'" }]
"#;
pub(super) const RESOLVER: &str = r#"
[[topic]]
name = "Resolver"
subscriptions = [{ name = "Resolver", requires_session = true, lock_duration = "5m" }]
"#;

pub(super) struct System {
    pub(super) place: Place,
    pub(super) client: ServiceBus,
    pub(super) runtime: Runtime,
    /// The subscription of the endpoint under test.
    source: String,
    administration: Administration,
    _namespace: Namespace,
}

impl System {
    /// The endpoint's host is not started yet. It has an inbox, unless `settings` say otherwise.
    pub(super) fn new(settings: &str) -> Self {
        let rules = forwarding("shop", &["Conformance"], "billing") + &forwarding("billing", &["Report"], "crm");
        let endpoint = "name = 'billing'\nsource = { topology = 'nimbus', transport = 'azure' }\nsingle_host = true";
        let inbox = if settings.starts_with("inbox") { "" } else { "inbox = {}" };
        let config = format!("[[endpoint]]\n{endpoint}\n{inbox}\n{settings}\n{HANDLER}");
        Self::start(&(rules + CRM + RESOLVER), &config, ("conformance-rust", "echo"), "billing", &["crm/crm"])
    }

    /// The test can receive from the Resolver's subscription, the endpoint's, and the `others`.
    pub(super) fn start(entities: &str, config: &str, handler: (&str, &str), endpoint: &str, others: &[&str]) -> Self {
        let namespace = Namespace::start(entities);
        let place = namespace.project(config, &[handler]);
        place.sprag(&["topology", "apply"]).done();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let source = format!("{endpoint}/{endpoint}");
        let names = [&["Resolver/Resolver", &source], others].concat();
        let entities = names.into_iter().map(|name| EntitySettings {
            name: name.into(),
            requires_session: true,
            lock_duration: 5 * PATIENCE,
            max_delivery_count: 10,
        });
        let connection = ConnectionString::parse(&namespace.connection()).expect("a connection string");
        let port = Some(namespace.administration_port);
        let options = administration::Config { port, ..administration::Config::new(connection.clone()) };
        let administration = Administration::new(options).expect("an administration client");
        let config = Config { entities: entities.collect(), nimbus: vec![endpoint.into()], ..Config::new(connection) };
        let client = runtime.block_on(async { ServiceBus::new(config) }).expect("a client");
        Self { place, client, runtime, source, administration, _namespace: namespace }
    }

    pub(super) fn update(&self, path: &Path, settings: &[Setting]) -> Entity {
        self.runtime.block_on(self.administration.update(path, settings)).expect("the entity is updated")
    }

    fn create(&self, path: &Path, settings: &[Setting], rule: Option<&Rule>) {
        self.runtime.block_on(self.administration.create(path, settings, rule)).expect("the entity is created");
    }

    /// Adds a session subscription for the messages whose `To` is its name.
    pub(super) fn add_subscription(&self, topic: &str, name: &str) {
        let rule = Rule::of("address", Some(&format!("user.To = '{name}'")));
        self.create(&Path::subscription(topic, name), &[Setting::RequiresSession(true)], Some(&rule));
    }

    /// Adds a consumer of the endpoint's events, with the forwarding rule of a NimBus version that has routing keys.
    pub(super) fn add_consumer(&self, name: &str, event_type: &str, keys: &str) {
        self.create(&Path::topic(name), &[], None);
        self.add_subscription(name, name);
        let filter = format!(
            "user.EventTypeId = '{event_type}' AND user.MessageType = 'EventRequest' AND user.From IS NULL AND {keys}"
        );
        let action = format!("SET user.From = 'billing'; SET user.EventId = newid(); SET user.To = '{name}';");
        let rule = Rule::of(event_type, Some(&filter)).with_action(action);
        self.create(&Path::subscription("billing", name), &[Setting::ForwardTo(Some(name.into()))], Some(&rule));
    }

    pub(super) fn send(&self, topic: &str, message: Message) {
        self.runtime.block_on(self.client.send(&topic.into(), vec![message])).expect("the message is sent");
    }

    fn in_session<T>(&self, source: &str, work: impl AsyncFnOnce(&Arc<dyn Session>) -> T) -> T {
        self.lock_session(source, SESSION, work)
    }

    fn lock_session<T>(&self, source: &str, id: &str, work: impl AsyncFnOnce(&Arc<dyn Session>) -> T) -> T {
        self.runtime.block_on(async {
            let session = self.client.accept(&source.into(), &id.into(), PATIENCE).await.expect("the session");
            let result = work(&session).await;
            session.release(std::time::Duration::ZERO).await.expect("the session is released");
            result
        })
    }

    pub(super) fn set_session_state(&self, state: &Json) {
        self.set_state_of(SESSION, state);
    }

    /// NimBus clears a state to zero bytes.
    pub(super) fn set_state_of(&self, id: &str, state: &Json) {
        let bytes = Some(if state.is_null() { String::new() } else { state.to_string() }.into());
        self.lock_session(&self.source, id, async |session| session.set_state(bytes).await).expect("the state is set");
    }

    pub(super) fn state_of(&self, id: &str) -> Json {
        let state = self.lock_session(&self.source, id, async |session| session.state().await);
        serde_json::from_slice(&state.expect("the broker answers").expect("a state")).expect("JSON")
    }

    /// The retries and deadlines of a session, including those that were released.
    pub(super) fn scheduled(&self, session: &str) -> Vec<Message> {
        let (source, session) = (self.source.as_str().into(), session.into());
        let peek = self.client.peek(&source, Part::Scheduled, Some(&session), SequenceNumber(0), 100);
        self.runtime.block_on(peek).expect("the broker answers").into_iter().map(|peeked| peeked.message).collect()
    }

    /// Delivers a copy of a scheduled message now.
    pub(super) fn release(&self, message: Message) {
        let message = Message { scheduled_for: None, ..message };
        self.runtime.block_on(self.client.enqueue(&self.source.as_str().into(), message)).expect("the message is sent");
    }

    /// Abandons the endpoint's first message until the broker dead-letters it.
    pub(super) fn exhaust_deliveries(&self) {
        self.in_session("billing/billing", async |session| {
            for _ in 0..10 {
                let delivery = session.receive(PATIENCE).await.expect("the broker answers").expect("a message");
                session.settle(delivery.lock, Settlement::Abandon).await.expect("the message is abandoned");
            }
        });
    }

    #[track_caller]
    pub(super) fn receive_in(&self, source: &str, session: &str) -> Received {
        let message = self.lock_session(source, session, async |session| {
            let delivery = session.receive(PATIENCE).await.expect("the broker answers")?;
            session.settle(delivery.lock, Settlement::Complete).await.expect("the message is completed");
            Some(delivery.message)
        });
        let Some(message) = message else {
            panic!("nothing reached {source}: {:?}", fs::read_to_string(self.place.path().join("host.log")));
        };
        Received(message)
    }

    /// Checks for the properties without which NimBus's `MessageContext` throws.
    #[track_caller]
    pub(super) fn receive(&self, source: &str) -> Received {
        let received = self.receive_in(source, SESSION);
        for name in ["From", "To", "EventId", "MessageType"] {
            assert!(!received.get(name).is_empty(), "{name} is missing: {received:?}");
        }
        received
    }

    /// The Resolver's next message, which must be this response from the endpoint.
    #[track_caller]
    pub(super) fn response(&self, event_id: &str, kind: &str) -> Received {
        let response = self.receive("Resolver/Resolver");
        let found = ["MessageType", "EventId", "From"].map(|name| response.get(name));
        assert_eq!(found, [kind, event_id, "billing"], "{response:?}");
        response
    }

    /// Sends a request. The Resolver must get its copy of it, and then this response, which names that copy.
    #[track_caller]
    pub(super) fn exchange(&self, topic: &str, request: Message, kind: &str) -> Received {
        self.send(topic, request);
        let copy = self.receive("Resolver/Resolver");
        assert_eq!(copy.get("To"), "billing", "{copy:?}");
        let response = self.response(&copy.get("EventId"), kind);
        let request_id = copy.0.message_id.as_ref().map(|id| id.as_str());
        assert_eq!(response.0.text_property("ParentMessageId"), request_id, "{response:?}");
        assert_eq!(response.0.correlation_id.as_deref(), request_id, "{response:?}");
        response
    }
}

#[derive(Debug)]
pub(super) struct Received(pub(super) Arc<Message>);

impl Received {
    /// NimBus reads every property as text.
    pub(super) fn get(&self, name: &str) -> String {
        match self.0.property(name) {
            Some(Value::Uuid(id)) => uuid_text(id),
            _ => self.0.text_property(name).unwrap_or_default().to_owned(),
        }
    }

    pub(super) fn content(&self) -> Json {
        let Body::Data(bytes) = &self.0.body else { panic!("no data: {self:?}") };
        serde_json::from_slice(bytes).expect("a JSON envelope")
    }

    pub(super) fn payload(&self) -> Json {
        serde_json::from_str(self.content()["EventContent"]["EventJson"].as_str().expect("a string")).expect("JSON")
    }
}

pub(super) fn with(mut message: Message, properties: &[(&str, &str)]) -> Message {
    message.properties.extend(properties.iter().map(|&(name, text)| (name.into(), Value::string(text))));
    message
}

/// An event as `PublisherClient` sends it. A null payload stands for no content.
pub(super) fn event(id: &str, payload: &Json) -> Message {
    let content =
        (!payload.is_null()).then(|| json!({ "EventTypeId": "Conformance", "EventJson": payload.to_string() }));
    let message = Message {
        message_id: Some(id.into()),
        session_id: Some(SESSION.into()),
        correlation_id: Some("conversation-1".into()),
        properties: [("EventId".into(), Value::Null), ("RetryCount".into(), Value::Int(0))].into(),
        body: Body::Data(format!(r#"{{"EventContent":{},"ErrorContent":null}}"#, json!(content)).into()),
        ..Message::default()
    };
    let origin = [("OriginatingMessageId", "self"), ("ParentMessageId", "self"), ("OriginatingFrom", "shop")];
    let kind = [("To", "Conformance"), ("EventTypeId", "Conformance"), ("MessageType", "EventRequest")];
    with(message, &[origin, kind].concat())
}

/// A request as `ManagerClient` sends it, without a message id.
pub(super) fn command(kind: &str, event_id: &str, payload: &Json) -> Message {
    let message = Message { message_id: None, ..event("", payload) };
    let message = with(message, &[("OriginatingFrom", "self")]);
    with(message, &[("To", "billing"), ("From", "Manager"), ("MessageType", kind), ("EventId", event_id)])
}
