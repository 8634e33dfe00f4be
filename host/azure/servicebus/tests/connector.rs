//! The connector between an emulated namespace and an embedded engine, on virtual time. No inbox hides a repeat.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use sprag_connector::{Connector, ConnectorOptions, ConnectorStatus};
use sprag_core::{
    ids::SequenceNumber,
    message::{Body, Message},
    time::Timestamp,
};
use sprag_embedded::{Engine, EntitySpec, EntityStatus, Options};
use sprag_engine::POSITIONS;
use sprag_servicebus::{
    ServiceBus,
    administration::Setting,
    connector::{QueueSource, SourceAlerts, SourceOptions, SourceQueue, run_connector},
    topology,
};
use sprag_store::Store;
use sprag_testkit::network::Network;
use sprag_transport::{
    EntityMonitor as _, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Part, Peeked, Settlement,
    Watermark,
};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::support::{
    GatewayConfig,
    proxy::Proxy,
    simulated::{SimulatedBroker, simulate},
};

/// The queue's name on both sides.
const QUEUE: &str = "orders";
const SECOND: Duration = Duration::from_secs(1);
const LOCK: Duration = Duration::from_secs(6);
/// One way.
const LATENCY: Duration = Duration::from_millis(10);
const UNLIMITED: u64 = 1_000_000;

struct Fixture {
    broker: SimulatedBroker,
    engine: Engine,
    _folder: tempfile::TempDir,
}

struct RunningConnector {
    task: JoinHandle<()>,
    network: Network,
    status: ConnectorStatus,
    alerts: SourceAlerts,
}

impl RunningConnector {
    /// The machine vanishes without closing its connection, so its locks expire.
    async fn crash(self) {
        self.network.set_stalled(true);
        self.task.abort();
        sleep(3 * LOCK).await;
        self.network.set_refusing(true);
        self.network.cut();
    }
}

impl Fixture {
    async fn new(requires_session: bool, max_delivery_count: u32) -> Self {
        let spec = EntitySpec { lock_duration: LOCK, ..EntitySpec::queue(QUEUE) };
        let remote = EntitySpec { requires_session, max_delivery_count, ..spec.clone() };
        let folder = tempfile::tempdir().expect("a temporary folder");
        let engine = Engine::open(Options { inline: true, ..Options::new(folder.path()) }).expect("the folder opens");
        engine.declare(vec![spec]).await.expect("the queue is valid");
        let broker = SimulatedBroker::start(vec![remote]).await;
        Self { broker, engine, _folder: folder }
    }

    /// The client assumes a delivery limit of 10. It thus prefetches where a limit of 1 exposes every lost delivery.
    fn start(&self, max_backlog: u64) -> RunningConnector {
        self.start_on(self.connect(10), max_backlog)
    }

    fn connect(&self, max_delivery_count: u32) -> (ServiceBus, Network) {
        self.broker.connect(|config| {
            for entity in &mut config.entities {
                entity.max_delivery_count = max_delivery_count;
            }
        })
    }

    async fn ledger_entries(&self) -> usize {
        let store: &dyn Store = &self.engine;
        let position = store.state_get(&POSITIONS.into(), "servicebus/orders").await.expect("the engine works");
        position.map_or(0, |row| row.value.len() / 16)
    }

    async fn has_watermark_passed(&self, time: Timestamp) -> bool {
        let pending = self.engine.pending_input(&QUEUE.into(), &"s0".into(), time).await.expect("the queue exists");
        pending.is_some_and(|pending| matches!(pending.watermark, Watermark::At(at) if at > time))
    }

    fn start_on(&self, connection: (ServiceBus, Network), max_backlog: u64) -> RunningConnector {
        Self::start_for(&self.engine, connection, max_backlog)
    }

    fn start_for(engine: &Engine, (client, network): (ServiceBus, Network), max_backlog: u64) -> RunningConnector {
        network.set_latency(LATENCY);
        let alerts = SourceAlerts::default();
        let status = ConnectorStatus::new("connector", "Service Bus");
        let source = QueueSource::new(SourceOptions {
            queue: SourceQueue { transport: Arc::new(client), name: QUEUE.into() },
            store: Arc::new(engine.clone()),
            target: QUEUE.into(),
            max_backlog,
            max_message_size: 256 << 10,
            alerts: alerts.clone(),
        });
        let options = ConnectorOptions {
            target: QUEUE.into(),
            max_backlog,
            needs_more: Box::new(|| false),
            has_workflows: Box::new(|| true),
        };
        let connector = Connector::new(source, options, status.clone());
        let task = tokio::spawn(run_connector(connector, Arc::new(engine.clone()), Box::pin(pending())));
        RunningConnector { task, network, status, alerts }
    }

    async fn send(&self, messages: impl IntoIterator<Item = Message>) {
        for batch in Vec::from_iter(messages).chunks(100) {
            self.broker.engine.send(&QUEUE.into(), batch.to_vec()).await.expect("the broker takes them");
        }
    }

    async fn wait_until_drained(&self) {
        until(async || active(&self.broker.engine).await == 0).await;
        assert_eq!(peek(&self.broker.engine, Part::DeadLetters).await.len(), 0);
    }

    async fn stored(&self) -> Vec<Message> {
        peek(&self.engine, Part::Active).await.into_iter().map(|peeked| peeked.message).collect()
    }

    async fn take(&self, max: usize) -> Vec<Message> {
        let queue = QUEUE.into();
        let mut messages = Vec::new();
        for delivery in self.engine.receive(&queue, max, Duration::ZERO).await.expect("the queue exists") {
            self.engine.settle(&queue, delivery.lock, Settlement::Complete).await.expect("the lock is held");
            messages.push(Message::clone(&delivery.message));
        }
        messages
    }
}

/// Has no id.
fn numbered(session: usize, number: usize) -> Message {
    Message {
        session_id: Some(format!("s{session}").into()),
        subject: Some(number.to_string().into()),
        body: Body::Data("{}".into()),
        ..Message::default()
    }
}

fn number_of(message: &Message) -> usize {
    message.subject.as_deref().and_then(|subject| subject.parse().ok()).expect("it is numbered")
}

fn assert_each_once(messages: &[Message], count: usize, is_ordered: bool) {
    let mut numbers: Vec<_> = messages.iter().map(number_of).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..count));
    let mut last = BTreeMap::new();
    for message in messages.iter().filter(|_| is_ordered) {
        assert!(last.insert(&message.session_id, number_of(message)) < Some(number_of(message)), "{message:?}");
    }
}

async fn peek(engine: &Engine, part: Part) -> Vec<Peeked> {
    engine.peek(&QUEUE.into(), part, None, SequenceNumber(0), 100_000).await.expect("the queue exists")
}

async fn active(engine: &Engine) -> u64 {
    engine.describe(&QUEUE.into()).await.expect("the queue exists").active
}

async fn set_status(engine: &Engine, status: EntityStatus) {
    let spec = engine.entity(&QUEUE.into()).expect("the queue exists").spec;
    engine.update_entity(EntitySpec { status, ..spec }).await.expect("the status is valid");
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < 200 * SECOND, "the condition was never met");
        sleep(LATENCY).await;
    }
}

#[test]
fn messages_without_ids_are_stored_once_through_kills_cuts_and_lost_locks() {
    for has_sessions in [true, false] {
        simulate(async {
            let fixture = Fixture::new(has_sessions, 100).await;
            let mut connector = fixture.start(UNLIMITED);
            for round in 0..9 {
                fixture.send((20 * round..20 * round + 20).map(|number| numbered(number % 3, number))).await;
                let before = active(&fixture.engine).await;
                while active(&fixture.engine).await == before {
                    sleep(LATENCY / 2).await;
                }
                // The completions are in transit, or else their confirmations.
                sleep(LATENCY.mul_f64(sprag_clock::random())).await;
                match round % 3 {
                    0 => connector.network.cut(),
                    1 => {
                        connector.network.set_stalled(true);
                        sleep(2 * LOCK).await;
                        connector.network.set_stalled(false);
                    }
                    _ => {
                        connector.task.abort();
                        connector.network.set_refusing(true);
                        connector.network.cut();
                        connector = fixture.start(UNLIMITED);
                    }
                }
            }
            fixture.wait_until_drained().await;
            assert_each_once(&fixture.stored().await, 180, has_sessions);

            sleep(130 * SECOND).await;
            fixture.send([numbered(0, 180)]).await;
            fixture.wait_until_drained().await;
            assert_eq!(fixture.ledger_entries().await, 1, "only the last message is left in the position");
        });
    }
}

#[test]
fn a_full_backlog_and_an_engine_that_refuses_writes_use_up_no_delivery() {
    for has_sessions in [true, false] {
        simulate(async {
            let fixture = Fixture::new(has_sessions, 1).await;
            fixture.send((0..100).map(|number| numbered(number % 4, number))).await;
            set_status(&fixture.engine, EntityStatus::SendDisabled).await;
            let connector = fixture.start(10);
            sleep(3 * LOCK).await;
            assert!(connector.status.problem().unwrap().contains("cannot store"));
            set_status(&fixture.engine, EntityStatus::Active).await;
            let mut taken = Vec::new();
            for _ in 0..10 {
                sleep(2 * LOCK).await;
                assert!(active(&fixture.engine).await <= 50);
                assert!(!has_sessions || fixture.broker.held_sessions(QUEUE).await == 1, "only the owner's is held");
                taken.extend(fixture.take(10).await);
            }
            assert_each_once(&taken, 100, has_sessions);
        });
    }
}

#[test]
fn a_second_engine_is_refused_until_the_first_has_died() {
    simulate(async {
        let fixture = Fixture::new(true, 10).await;
        let other = Fixture::new(true, 10).await;
        let first = fixture.start(UNLIMITED);
        sleep(SECOND).await;
        let second = Fixture::start_for(&other.engine, fixture.connect(10), UNLIMITED);
        for number in 0..30 {
            fixture.send([numbered(0, number)]).await;
            sleep(3 * SECOND).await;
            // A reconnection does not hand the queue over.
            if number % 4 == 0 {
                first.network.cut();
            }
        }
        fixture.wait_until_drained().await;
        assert_each_once(&fixture.stored().await, 30, true);
        assert!(second.status.problem().unwrap().contains("another host reads orders"));

        first.crash().await;
        fixture.send([numbered(0, 30)]).await;
        fixture.wait_until_drained().await;
        assert_eq!((other.stored().await.len(), second.status.problem()), (1, None));
    });
}

#[test]
fn sessions_share_their_round_trips() {
    simulate(async {
        let fixture = Fixture::new(true, 1).await;
        fixture.send((0..500).map(|number| numbered(number, number))).await;
        let began = Instant::now();
        fixture.start(UNLIMITED);
        fixture.wait_until_drained().await;
        // One session alone takes five round trips.
        assert!(began.elapsed() < 150 * 2 * LATENCY, "{:?}", began.elapsed());
        assert_each_once(&fixture.stored().await, 500, true);
    });
}

#[test]
fn a_session_whose_link_keeps_failing_backs_off_and_does_not_stop_the_others() {
    simulate(async {
        let fixture = Fixture::new(true, 10).await;
        fixture.send([Message { body: Body::Data(vec![b'x'; 2_000].into()), ..numbered(0, 0) }]).await;
        let proxy = Proxy::with_size_limit(1_024);
        let connector = fixture.start_on(proxy.connect(&fixture.broker), UNLIMITED);
        sleep(60 * SECOND).await;
        // An idle connector alone waits in 40 accepts of a quarter of the lock each.
        assert!(proxy.accepts() < 100, "{} accepts", proxy.accepts());
        for number in 1..=20 {
            let sent_at = Instant::now();
            fixture.send([numbered(1, number)]).await;
            until(async || active(&fixture.engine).await == number as u64).await;
            assert!(sent_at.elapsed() < SECOND, "{:?} of virtual time", sent_at.elapsed());
            sleep(2 * SECOND).await;
        }
        let opens = proxy.forwarded().into_iter().filter(|(_, frame)| frame.name() == "open");
        assert_eq!((opens.count(), connector.status.problem()), (2, None));
        assert_eq!(peek(&fixture.broker.engine, Part::Active).await.len(), 1, "the large message is kept");
    });
}

#[test]
fn messages_before_an_oversized_one_are_stored_and_completed() {
    simulate(async {
        let fixture = Fixture::new(true, 10).await;
        fixture.send((0..3).map(|number| numbered(0, number))).await;
        fixture.send([Message { body: Body::Data(vec![b'x'; 2_000].into()), ..numbered(0, 3) }]).await;
        let _connector = fixture.start_on(Proxy::with_size_limit(1_024).connect(&fixture.broker), UNLIMITED);
        until(async || active(&fixture.broker.engine).await == 1).await;
        assert_each_once(&fixture.stored().await, 3, true);
        assert_eq!(peek(&fixture.broker.engine, Part::DeadLetters).await.len(), 0);
    });
}

#[test]
fn a_message_after_a_quiet_period_is_stored_on_its_first_delivery() {
    for has_sessions in [true, false] {
        simulate(async {
            let fixture = Fixture::new(has_sessions, 1).await;
            let _connector = fixture.start(UNLIMITED);
            sleep(3 * LOCK).await;
            fixture.send([numbered(0, 0)]).await;
            fixture.wait_until_drained().await;
            assert_each_once(&fixture.stored().await, 1, has_sessions);
        });
    }
}

#[test]
fn busy_sessions_do_not_starve_a_quiet_one() {
    simulate(async {
        let fixture = Fixture::new(true, 1).await;
        fixture.send((1..=2_000).map(|number| numbered(1 + number % 8, number))).await;
        fixture.send([numbered(0, 0)]).await;
        // This backlog allows four sessions at a time.
        fixture.start(4);
        until(async || fixture.take(100).await.iter().any(|message| number_of(message) == 0)).await;
        assert!(active(&fixture.broker.engine).await > 1_000);
    });
}

#[test]
fn the_watermark_waits_for_a_held_session_but_not_for_scheduled_messages_or_an_idle_queue() {
    simulate(async {
        let fixture = Fixture::new(true, 10).await;
        let has_passed = async |time| fixture.has_watermark_passed(time).await;
        let scheduled = |delay| Message { scheduled_for: Some(sprag_clock::now().after(delay)), ..numbered(0, 0) };
        fixture.send([scheduled(3_600 * SECOND), scheduled(2 * SECOND)]).await;
        let due_at = sprag_clock::now().after(2 * SECOND);
        let held = fixture.broker.engine.accept(&QUEUE.into(), &"s0".into(), SECOND).await.unwrap();
        fixture.start(UNLIMITED);
        sleep(5 * SECOND).await;
        assert!(has_passed(due_at.before(SECOND)).await && !has_passed(due_at).await);
        held.release(Duration::ZERO).await.unwrap();
        let later = sprag_clock::now().after(SECOND);
        until(async || {
            fixture.send([numbered(1, 1)]).await;
            has_passed(later).await
        })
        .await;
        let stored = fixture.stored().await.into_iter().find(|message| number_of(message) == 0).unwrap();
        assert!(stored.first_stored_at.unwrap().since(due_at) < SECOND / 10, "{stored:?}");
    });
}

#[test]
fn a_restart_does_not_peek_at_all_scheduled_messages_again() {
    simulate(async {
        let fixture = Fixture::new(true, 10).await;
        let scheduled_for = Some(sprag_clock::now().after(86_400 * SECOND));
        fixture.send((0..1_000).map(|number| Message { scheduled_for, ..numbered(0, number) })).await;
        let mut delays = Vec::new();
        for _ in 0..2 {
            let started_at = sprag_clock::now();
            let client = fixture.broker.connect(|config| config.peek_rate = 100.try_into().unwrap());
            let connector = fixture.start_on(client, UNLIMITED);
            until(async || fixture.has_watermark_passed(started_at).await).await;
            delays.push(sprag_clock::now().since(started_at));
            connector.crash().await;
        }
        assert!(delays[1] < delays[0] / 2, "{delays:?}");
    });
}

#[test]
fn only_a_message_without_a_session_expires_in_the_engine() {
    simulate(async {
        let fixture = Fixture::new(false, 10).await;
        let in_session = Message { time_to_live: Some(60 * SECOND), ..numbered(0, 0) };
        fixture.send([in_session.clone(), Message { session_id: None, ..in_session }]).await;
        fixture.start(UNLIMITED);
        fixture.wait_until_drained().await;
        sleep(61 * SECOND).await;
        assert_eq!(Vec::from_iter(fixture.take(2).await.into_iter().map(|it| it.session_id)), [Some("s0".into())]);
    });
}

#[test]
fn a_session_that_direct_mode_has_blocked_is_reported_and_not_read() {
    simulate(async {
        let fixture = Fixture::new(true, 1).await;
        for (session, state) in [("s0", r#"{"BlockedByEventId":"e"}"#), ("s1", "another application's")] {
            let held = fixture.broker.engine.accept(&QUEUE.into(), &session.into(), SECOND).await.unwrap();
            held.set_state(Some(state.into())).await.unwrap();
            held.release(Duration::ZERO).await.unwrap();
        }
        fixture.send([numbered(0, 1), numbered(1, 0)]).await;
        let connector = fixture.start(UNLIMITED);
        sleep(100 * SECOND).await;
        assert_each_once(&fixture.stored().await, 1, true);
        assert_eq!(active(&fixture.broker.engine).await, 1);
        assert!(connector.alerts.problem().unwrap().starts_with("session \"s0\" of orders is blocked"));
    });
}

#[test]
fn a_queue_that_refuses_receivers_stays_unhealthy_until_it_is_enabled() {
    for has_sessions in [true, false] {
        simulate(async {
            let fixture = Fixture::new(has_sessions, 1).await;
            fixture.send([numbered(0, 0)]).await;
            set_status(&fixture.broker.engine, EntityStatus::ReceiveDisabled).await;
            let connector = fixture.start(UNLIMITED);
            sleep(SECOND).await;
            for _ in 0..1_000 {
                assert!(connector.status.problem().is_some());
                sleep(LATENCY).await;
            }
            set_status(&fixture.broker.engine, EntityStatus::Active).await;
            fixture.wait_until_drained().await;
            assert_eq!(connector.status.problem(), None);
        });
    }
}

#[test]
#[ignore = "starts 195 connectors; the soak runs it"]
fn soak_a_crash_loop_stores_each_message_and_keeps_the_ledger_small() {
    for (has_sessions, limit) in [(true, 1), (true, 3), (false, 3)] {
        simulate(async {
            let fixture = Fixture::new(has_sessions, limit).await;
            // Each life is longer than the last, so several in a row end at each step of a turn.
            for life in 0..60 {
                fixture.send([numbered(life % 2, life)]).await;
                let connector = fixture.start_on(fixture.connect(limit), UNLIMITED);
                until(async || connector.status.problem().is_none()).await;
                sleep(LATENCY.mul_f64(life as f64 / 4.0)).await;
                connector.crash().await;
            }
            for number in 60..65 {
                fixture.send([numbered(0, number)]).await;
                let connector = fixture.start_on(fixture.connect(limit), UNLIMITED);
                until(async || active(&fixture.broker.engine).await == 0).await;
                connector.crash().await;
            }
            assert_each_once(&fixture.stored().await, 65, has_sessions);
            assert_eq!(fixture.ledger_entries().await, 1);
        });
    }
}

#[test]
fn a_recreated_queue_is_read_from_its_start_and_holds_back_the_watermark() {
    simulate(async {
        let old = Fixture::new(true, 10).await;
        let new = Fixture::new(true, 10).await;
        let scheduled = Message { scheduled_for: Some(sprag_clock::now().after(3_600 * SECOND)), ..numbered(0, 99) };
        let networks = [old.connect(10).1, new.connect(10).1];
        let first_network = networks[0].clone();
        let recreated_at = Instant::now() + 10 * SECOND;
        let connect = move || networks[usize::from(Instant::now() >= recreated_at)].connect();
        let (client, _) =
            old.broker.connect(|config| config.connector = Some(sprag_servicebus::Connector::new(connect)));
        old.send([scheduled.clone()]).await;
        old.send((0..5).map(|number| numbered(0, number))).await;
        old.send([scheduled.clone()]).await;
        // The backlog fills, so no receiver is open to notice the deletion.
        let connector = old.start_on((client, first_network), 5);
        sleep(10 * SECOND).await;

        new.send([scheduled]).await;
        new.send((5..8).map(|number| numbered(0, number))).await;
        let sent_at = sprag_clock::now();
        connector.network.cut();
        sleep(20 * SECOND).await;
        assert!(!old.has_watermark_passed(sent_at).await);
        let mut messages = old.take(5).await;
        until(async || old.has_watermark_passed(sent_at).await).await;
        messages.extend(old.stored().await);
        assert_each_once(&messages, 8, true);
    });
}

#[test]
fn a_buffered_message_that_another_host_has_completed_is_not_stored() {
    simulate(async {
        let fixture = Fixture::new(false, 10).await;
        let queue = QUEUE.into();
        let (client, network) = fixture.connect(10);
        // Leaves credit on the link, as a lost lease does.
        assert!(client.receive(&queue, 20, SECOND).await.unwrap().is_empty());
        network.set_stalled(true);
        fixture.send((1..=20).map(|number| numbered(0, number))).await;
        sleep(LOCK + SECOND).await;
        for delivery in fixture.broker.engine.receive(&queue, 20, SECOND).await.unwrap() {
            fixture.broker.engine.settle(&queue, delivery.lock, Settlement::Complete).await.unwrap();
        }
        assert_eq!(active(&fixture.broker.engine).await, 0);

        let connector = fixture.start_on((client, network), UNLIMITED);
        connector.network.set_latency(Duration::ZERO);
        connector.network.set_stalled(false);
        fixture.send([numbered(0, 0)]).await;
        fixture.wait_until_drained().await;
        assert_each_once(&fixture.stored().await, 1, false);
    });
}

#[test]
fn crashes_during_an_outage_do_not_use_up_the_last_delivery() {
    for (has_sessions, limit) in [(true, 1), (true, 2), (true, 3), (false, 1), (false, 2), (false, 3)] {
        simulate(async {
            let fixture = Fixture::new(has_sessions, limit).await;
            fixture.send((0..20).map(|number| numbered(0, number))).await;
            set_status(&fixture.engine, EntityStatus::SendDisabled).await;
            for _ in 0..limit {
                let connector = fixture.start_on(fixture.connect(limit), UNLIMITED);
                until(async || connector.status.problem().is_some()).await;
                sleep(SECOND).await;
                connector.crash().await;
            }
            set_status(&fixture.engine, EntityStatus::Active).await;
            fixture.start_on(fixture.connect(limit), UNLIMITED);
            until(async || active(&fixture.broker.engine).await == 0).await;
            let stored = Vec::from_iter(fixture.stored().await.iter().map(number_of));
            // Without sessions, only redeliveries are stored early.
            let first = usize::from(!has_sessions && limit == 1);
            assert_eq!(stored, Vec::from_iter(first..20), "sessions: {has_sessions}, limit: {limit}");
        });
    }
}

#[test]
fn a_topic_may_be_partitioned_only_if_its_subscription_forwards() {
    let endpoint = topology::Endpoint {
        name: QUEUE.into(),
        source: topology::Source::Topic { topic: "shop".into(), subscription: "s".into(), filter: None },
        requires_session: true,
        lock_duration: LOCK,
        max_delivery_count: 10,
    };
    for (entity, is_refused) in [(QUEUE, false), ("shop/s", true)] {
        let all = topology::wanted_by_connector(&endpoint, &entity.into());
        let topic = all.iter().find(|wanted| wanted.path.to_string() == "topic shop").unwrap();
        assert_eq!(topic.settings.contains(&Setting::Partitioned(false)), is_refused);
    }
}

#[test]
#[ignore = "moves 24,000 messages; the soak runs it"]
fn soak_a_throttled_namespace_is_drained_without_a_redelivery() {
    const COUNT: usize = 8_000;
    for (requires_session, sessions) in [(true, 64), (true, 2_000), (false, 1)] {
        simulate(async {
            let queue = EntitySpec { requires_session, max_delivery_count: 1, ..EntitySpec::queue(QUEUE) };
            let broker = SimulatedBroker::with_credits(vec![queue], GatewayConfig::default(), 1_000).await;
            let fixture = Fixture { broker, ..Fixture::new(requires_session, 1).await };
            fixture.send((0..COUNT).map(|number| numbered(number % sessions, number))).await;
            let began = Instant::now();
            fixture.start(UNLIMITED);
            fixture.wait_until_drained().await;
            println!("{sessions} sessions: {:?}", began.elapsed());
            assert_each_once(&fixture.stored().await, COUNT, requires_session);
        });
    }
}
