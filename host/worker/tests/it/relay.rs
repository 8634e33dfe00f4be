//! The outbox relay with several messages in one claim (P33).

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use sprag_clock::VirtualClock;
use sprag_core::{
    effect::StoreWrite,
    message::{Body, Message},
    run::{End, Outgoing, UnitOfWork},
};
use sprag_store::{
    ENDPOINT_FENCE_KEY, Try,
    query::{OutboxListRow, Page},
    shared::SharedState,
};
use sprag_testkit::{
    faulty_store::{self, FaultyStore, Interceptor, Reply},
    memory_transport::Call,
};
use sprag_transport::{Error, Part};
use sprag_worker::{Broker, Named, Sink};
use tokio::time::sleep;

use crate::{
    outage::Lines,
    world::{Bench, ENDPOINT, OUT, SOURCE, Setup, World, simulated, until, until_within},
};

simulated! {
    a_session_waits_for_its_message_that_failed
    a_claim_that_lapsed_is_not_used
    a_host_of_the_former_mode_sends_nothing
    sent_messages_are_marked_together
    an_outage_makes_nothing_poison
    what_is_refused_for_good_becomes_poison
    a_host_that_is_ahead_tries_again_in_time
    each_session_costs_one_send_and_so_do_all_messages_without_one
    a_refused_batch_blames_only_its_poison_row
    a_destination_that_refuses_batches_gets_only_one
    rows_for_an_unreachable_transport_are_left_to_other_hosts
    a_silent_broker_keeps_its_rows_and_delays_no_other
    a_stop_records_the_send_in_progress_and_starts_no_other
    a_short_outage_of_the_store_repeats_nothing
    unconfirmed_messages_do_not_stop_their_sink
    a_stalled_entity_does_not_stop_its_namespace
    rows_that_are_being_released_are_not_overtaken
    a_throttled_sink_gets_each_message_once
    delayed_messages_reach_a_sink_by_time_and_block_nothing
    an_endpoint_with_a_concurrency_of_one_publishes_in_order
}

/// Longer than any pause between two tries.
const WITH_PAUSES: Duration = Duration::from_secs(60);

async fn world() -> World {
    World::start(Bench::Memory, Setup::default(), |_, _| End::Done).await
}

/// Leaves messages in the outbox as one run would: session and id.
async fn leave(world: &World, messages: &[(&str, &str)]) {
    leave_for(world, OUT, messages).await;
}

async fn leave_for(world: &World, entity: &str, messages: &[(&str, &str)]) {
    let outgoing = |(session, id): &(&str, &str)| Outgoing {
        entity: entity.into(),
        message: Message {
            message_id: Some((*id).into()),
            session_id: (!session.is_empty()).then(|| (*session).into()),
            ..Message::default()
        },
    };
    let unit = UnitOfWork { outgoing: messages.iter().map(outgoing).collect(), ..UnitOfWork::default() };
    world.store.write(&ENDPOINT.into(), StoreWrite { unit, ..StoreWrite::default() }).await.expect("it is written");
}

/// Leaves the first message of so many sessions, and then the second of each.
async fn leave_pairs(world: &World, sessions: usize) {
    let messages: Vec<_> =
        (1..=2).flat_map(|n| (0..sessions).map(move |s| (format!("s{s}"), format!("s{s}-{n}")))).collect();
    leave(world, &messages.iter().map(|(session, id)| (session.as_str(), id.as_str())).collect::<Vec<_>>()).await;
}

/// Whether both messages of each session have arrived, the first one first.
fn are_in_order(arrived: &[String], sessions: usize) {
    let place = |id: String| arrived.iter().position(|found| *found == id).expect("it has arrived");
    assert!((0..sessions).all(|s| place(format!("s{s}-1")) < place(format!("s{s}-2"))), "{arrived:?}");
}

async fn waiting(world: &World) -> Vec<OutboxListRow> {
    world.store.outbox(&Page::default()).await.expect("the outbox is listed").items
}

async fn sent(world: &World) -> Vec<String> {
    let found = world.peek(OUT, Part::Active).await;
    found.iter().filter_map(|peeked| peeked.message.message_id.as_ref()).map(ToString::to_string).collect()
}

async fn fail_store_for(world: &World, time: Duration) {
    world.memory().store.faults().outage(Some(sprag_store::Error::Unavailable("planned".to_owned())));
    sleep(time).await;
    world.memory().store.faults().outage(None);
}

/// A failed send keeps the later messages of its session back, and no other's.
async fn a_session_waits_for_its_message_that_failed() {
    let world = world().await;
    let transport = &world.memory().transport;
    transport.faults().fail(Call::Send, 1, Error::Unavailable("planned".to_owned()));
    leave(&world, &[("s", "1"), ("s", "2"), ("t", "3"), ("s", "4"), ("t", "5")]).await;
    until("all are sent", async || sent(&world).await.len() == 5).await;
    assert_eq!(sent(&world).await, ["3", "5", "1", "2", "4"]);
    world.end().await;
}

/// Sessions are sent side by side, 32 of them at most, each in its order. What was claimed longer ago than claims last may be another host's, and is not
/// begun.
async fn a_claim_that_lapsed_is_not_used() {
    let world = world().await;
    world.memory().transport.freeze();
    leave_pairs(&world, 40).await;
    // The relay claims them, waits in its first sends, and cannot renew its claims.
    sleep(Duration::from_secs(5)).await;
    fail_store_for(&world, Duration::from_secs(35)).await;
    let hour = Duration::from_secs(3_600);
    let others = world.store.outbox_claim(&[ENDPOINT.into()], Try::First, 100, hour).await.expect("it answers");
    assert_eq!(others.len(), 80, "the relay's claims have lapsed");
    world.memory().transport.thaw();
    until("what was under way has arrived", async || sent(&world).await.len() >= 64).await;
    sleep(Duration::from_secs(10)).await;
    let first: BTreeSet<String> = (0..32).flat_map(|s| [1, 2].map(|n| format!("s{s}-{n}"))).collect();
    assert_eq!(sent(&world).await.into_iter().collect::<BTreeSet<_>>(), first);
    let left: Vec<i64> = others[32..40].iter().chain(&others[72..]).map(|row| row.id).collect();
    world.store.outbox_release(&left).await.expect("it is noted");
    until("the others have arrived", async || sent(&world).await.len() == 80).await;
    are_in_order(&sent(&world).await, 40);
    world.end().await;
}

/// What was sent is marked in groups: a hundred messages do not cost a hundred calls.
async fn sent_messages_are_marked_together() {
    let world = world().await;
    let calls = || world.memory().store.faults().calls(sprag_testkit::faulty_store::Call::Outbox);
    let before = calls();
    leave_pairs(&world, 50).await;
    until("all have left", async || waiting(&world).await.is_empty()).await;
    let made = calls() - before;
    assert!(made < 50, "{made} calls for 100 messages");
    assert_eq!(sent(&world).await.len(), 100);
    world.end().await;
}

/// However long a broker is down or full, no message becomes poison: all leave when it is back, each session's in order, and the log was told now and then.
async fn an_outage_makes_nothing_poison() {
    let lines = Arc::new(AtomicU64::new(0));
    let _counted = tracing::subscriber::set_default(Lines(Arc::clone(&lines)));
    let world = world().await;
    let transport = &world.memory().transport;
    let down = || transport.faults().outage(Some(Error::Unavailable("the broker is down".to_owned())));
    let full = || transport.refuse_sends(Some("it is full"));
    for (n, begin) in [&down as &dyn Fn(), &full].into_iter().enumerate() {
        begin();
        let told = lines.load(Ordering::SeqCst);
        leave_pairs(&world, 20).await;
        sleep(Duration::from_secs(1_800)).await;
        let left = waiting(&world).await;
        assert_eq!(left.len(), 40);
        assert!(left.iter().all(|row| !row.poison), "{left:?}");
        assert!(left.iter().any(|row| row.error.is_some()), "an operator sees why: {left:?}");
        let told = lines.load(Ordering::SeqCst) - told;
        assert!((1..=220).contains(&told), "{told} lines in half an hour");

        transport.faults().outage(None);
        transport.refuse_sends(None);
        until_within(WITH_PAUSES, "all have left", async || waiting(&world).await.is_empty()).await;
        let arrived = sent(&world).await.split_off(40 * n);
        are_in_order(&arrived, 20);
    }
    world.end().await;
}

/// What the broker refuses for good waits for an operator after ten tries.
async fn what_is_refused_for_good_becomes_poison() {
    let world = world().await;
    let outgoing = Outgoing { entity: "nowhere".into(), message: Message::default() };
    let unit = UnitOfWork { outgoing: vec![outgoing], ..UnitOfWork::default() };
    world.store.write(&ENDPOINT.into(), StoreWrite { unit, ..StoreWrite::default() }).await.expect("it is written");
    until_within(Duration::from_secs(300), "it is poison", async || waiting(&world).await[0].poison).await;
    assert_eq!(waiting(&world).await[0].tries, 10);
    world.end().await;
}

/// P33: when a message is tried again is reckoned by the store's clock, whatever the time is at the host.
async fn a_host_that_is_ahead_tries_again_in_time() {
    let _for_the_store = VirtualClock::running(sprag_clock::now(), 0).inject();
    let world = World::start(Bench::Memory, Setup::default(), |_, _| End::Done).await;
    let _for_the_host = VirtualClock::running(sprag_clock::now().after(Duration::from_secs(86_400)), 0).inject();
    world.memory().transport.faults().fail(Call::Send, 1, Error::Unavailable("planned".to_owned()));
    leave(&world, &[("s", "1"), ("s", "2")]).await;
    until("both have arrived", async || sent(&world).await == ["1", "2"]).await;
    world.end().await;
}

async fn each_session_costs_one_send_and_so_do_all_messages_without_one() {
    let world = world().await;
    let ids: Vec<_> = (0..90).map(|n| n.to_string()).collect();
    let messages: Vec<_> = ["s", "t", ""].into_iter().cycle().zip(ids.iter().map(String::as_str)).collect();
    leave(&world, &messages).await;
    until("all are sent", async || waiting(&world).await.is_empty()).await;
    assert_eq!(world.memory().transport.faults().calls(Call::Send), 3);
    let expected: Vec<_> = (0..3).flat_map(|lane| ids.iter().skip(lane).step_by(3).cloned()).collect();
    assert_eq!(sent(&world).await, expected);
    world.end().await;
}

async fn a_refused_batch_blames_only_its_poison_row() {
    for (session, arrived, tries) in [("s", &["1"][..], &[1, 0][..]), ("", &["1", "3"], &[1])] {
        let world = world().await;
        // The batch, and then its second message alone.
        for nth in [1, 3] {
            world.memory().transport.faults().fail(Call::Send, nth, Error::TooLarge("planned".to_owned()));
        }
        leave(&world, &["1", "2", "3"].map(|id| (session, id))).await;
        until("the refusal is recorded", async || {
            waiting(&world).await.iter().map(|row| row.tries).eq(tries.iter().copied())
        })
        .await;
        assert_eq!(sent(&world).await, arrived);
        world.end().await;
    }
}

async fn a_destination_that_refuses_batches_gets_only_one() {
    let world = world().await;
    let faults = world.memory().transport.faults();
    faults.fail(Call::Send, 1, Error::Refused("a batch needs a partition key".to_owned()));
    // The refused batch and its rows, three single rows, and a batch with a session.
    for (session, calls) in [("", 4), ("", 7), ("s", 8)] {
        leave(&world, &["1", "2", "3"].map(|id| (session, id))).await;
        until("all are sent", async || waiting(&world).await.is_empty()).await;
        assert_eq!(faults.calls(Call::Send), calls);
    }
    world.end().await;
}

/// Counts the messages that it gets.
#[derive(Default)]
struct CountingSink(AtomicU64);

#[sprag_macros::async_trait]
impl Sink for CountingSink {
    async fn send(&self, _: &Message) -> Result<(), Error> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    async fn probe(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The test's own claims stand for another host.
async fn rows_for_an_unreachable_transport_are_left_to_other_hosts() {
    let handle = |_, _| async { (End::Done, UnitOfWork::default()) };
    let (mut world, sink) = (World::build(Bench::Memory, Setup::default(), handle).await, Arc::default());
    world.sinks.insert("exchange".into(), Arc::<CountingSink>::clone(&sink));
    world.go().await;
    let transport = &world.memory().transport;
    transport.faults().outage(Some(Error::Unavailable("connection refused".to_owned())));
    leave(&world, &[("s", "1"), ("s", "2")]).await;
    sleep(Duration::from_secs(5)).await;
    assert!(waiting(&world).await[0].error.is_some(), "an operator sees why the row waits");
    let sends = transport.faults().calls(Call::Send);

    leave(&world, &[("s", "3"), ("t", "4")]).await;
    leave_for(&world, "exchange", &[("s", "5")]).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!((sink.0.load(Ordering::SeqCst), transport.faults().calls(Call::Send)), (1, sends));
    let others = world.store.outbox_claim(&[ENDPOINT.into()], Try::First, 100, WITH_PAUSES).await.expect("a claim");
    assert_eq!(others.len(), 4, "no row is claimed or delayed");

    world.store.outbox_release(&Vec::from_iter(others.iter().map(|row| row.id))).await.expect("a release");
    transport.faults().outage(None);
    until("all are sent", async || waiting(&world).await.is_empty()).await;
    assert_eq!(sent(&world).await, ["1", "2", "3", "4"]);
    world.end().await;
}

/// A fake broker with one connection, on which each send takes `delay`. Probes wait behind the sends.
#[derive(Default)]
struct SerialSink {
    delay: Duration,
    connection: tokio::sync::Mutex<()>,
    /// Messages with the id `stuck` wait for this first.
    stuck_queue: tokio::sync::Mutex<()>,
    received: parking_lot::Mutex<Vec<String>>,
}

#[sprag_macros::async_trait]
impl Sink for SerialSink {
    async fn send(&self, message: &Message) -> Result<(), Error> {
        assert_eq!(message.scheduled_for, None);
        if message.message_id == Some("stuck".into()) {
            drop(self.stuck_queue.lock().await);
        }
        let _connection = self.connection.lock().await;
        sleep(self.delay).await;
        self.received.lock().extend(message.message_id.as_ref().map(ToString::to_string));
        Ok(())
    }

    async fn probe(&self) -> Result<(), Error> {
        drop(self.connection.lock().await);
        Ok(())
    }
}

async fn world_with_sink(delay: Duration) -> (World, Arc<SerialSink>) {
    let handle = |_, _| async { (End::Done, UnitOfWork::default()) };
    let mut world = World::build(Bench::Memory, Setup::default(), handle).await;
    let sink = Arc::new(SerialSink { delay, ..SerialSink::default() });
    world.sinks.insert("topic".into(), Arc::<SerialSink>::clone(&sink));
    world.go().await;
    (world, sink)
}

async fn a_silent_broker_keeps_its_rows_and_delays_no_other() {
    let (world, sink) = world_with_sink(Duration::ZERO).await;
    world.memory().transport.freeze();
    leave(&world, &[("s", "1"), ("s", "2")]).await;
    for _ in 0..20 {
        sleep(Duration::from_secs(5)).await;
        let others = world.store.outbox_claim(&[ENDPOINT.into()], Try::First, 100, WITH_PAUSES).await.expect("a claim");
        assert_eq!(others, [], "another host would repeat the send in progress");
    }
    leave_for(&world, "topic", &[("s", "3")]).await;
    until("the other broker has its message", async || *sink.received.lock() == ["3"]).await;
    world.memory().transport.thaw();
    until("all are sent", async || waiting(&world).await.is_empty()).await;
    assert_eq!(sent(&world).await, ["1", "2"]);
    world.end().await;
}

async fn a_stop_records_the_send_in_progress_and_starts_no_other() {
    let (world, sink) = world_with_sink(Duration::from_secs(3)).await;
    leave_for(&world, "topic", &[("s", "1"), ("s", "2")]).await;
    until("a send is in progress", async || sink.connection.try_lock().is_err()).await;
    world.stop().await;
    assert_eq!(*sink.received.lock(), ["1"]);
    let rest = world.store.outbox_claim(&[ENDPOINT.into()], Try::First, 100, WITH_PAUSES).await.expect("a claim");
    assert_eq!(Vec::from_iter(rest.into_iter().map(|row| row.message.message_id)), [Some("2".into())]);
    world.end().await;
}

/// The longer outage covers both regular renewals of the claim.
async fn a_short_outage_of_the_store_repeats_nothing() {
    for (send_seconds, outage_seconds) in [(1, 2), (40, 25)] {
        let (world, sink) = world_with_sink(Duration::from_secs(send_seconds)).await;
        leave_for(&world, "topic", &[("s", "1")]).await;
        until("a send is in progress", async || sink.connection.try_lock().is_err()).await;
        fail_store_for(&world, Duration::from_secs(outage_seconds)).await;
        sleep(WITH_PAUSES * 2).await;
        assert_eq!(*sink.received.lock(), ["1"]);
        world.end().await;
    }
}

async fn unconfirmed_messages_do_not_stop_their_sink() {
    let (world, sink) = world_with_sink(Duration::ZERO).await;
    let without_quorum = sink.stuck_queue.lock().await;
    for count in 1..=40 {
        leave_for(&world, "topic", &[(&format!("s{count}"), "stuck"), ("healthy", "1")]).await;
        until("the healthy queue has its message", async || sink.received.lock().len() == count).await;
    }
    drop(without_quorum);
    until("all are sent", async || waiting(&world).await.is_empty()).await;
    assert_eq!(sink.received.lock().len(), 80);
    world.end().await;
}

/// The first claim has more stalled sessions than concurrent sends, and the later backlog fills many claims.
async fn a_stalled_entity_does_not_stop_its_namespace() {
    for prefix in ["", "prod:"] {
        let handle = |_, _| async { (End::Done, UnitOfWork::default()) };
        let mut world = World::build(Bench::Memory, Setup::default(), handle).await;
        let transport = Arc::clone(&world.memory().transport);
        transport.stall_sends(&[OUT]);
        world.brokers.insert("prod:".into(), Broker { transport, source: None });
        world.go().await;
        let stalled = format!("{prefix}{OUT}");
        let healthy = format!("{prefix}{SOURCE}");
        for round in 1..=10 {
            for session in ((round - 1) * 40..round * 40).map(|n| format!("s{n}")) {
                leave_for(
                    &world,
                    &stalled,
                    &[(&session, &format!("{session}-1")), (&session, &format!("{session}-2"))],
                )
                .await;
            }
            leave_for(&world, &healthy, &[("healthy", &round.to_string())]).await;
            until_within(Duration::from_secs(4), "the healthy entity has its message", async || {
                world.count(|counters| &counters.outbox_sent) == round
            })
            .await;
        }
        sleep(WITH_PAUSES).await;
        world.memory().transport.stall_sends(&[]);
        until("all are sent", async || waiting(&world).await.is_empty()).await;
        let arrived = sent(&world).await;
        assert_eq!(arrived.len(), 800);
        are_in_order(&arrived, 400);
        world.end().await;
    }
}

#[derive(Default)]
struct SlowOutbox {
    delays_next_call: AtomicBool,
}

#[sprag_macros::async_trait]
impl Interceptor for SlowOutbox {
    async fn before(&self, call: faulty_store::Call) -> Result<Reply, sprag_store::Error> {
        if call == faulty_store::Call::Outbox && self.delays_next_call.swap(false, Ordering::Relaxed) {
            sleep(Duration::from_secs(5)).await;
        }
        Ok(Reply::Deliver)
    }

    async fn after(&self) {}
}

/// A run's messages have no session, and need several claims and sends. Another entity keeps their batch open.
async fn rows_that_are_being_released_are_not_overtaken() {
    let handle = |_, _| async { (End::Done, UnitOfWork::default()) };
    let mut world = World::build(Bench::Memory, Setup::default(), handle).await;
    let outbox = Arc::new(SlowOutbox::default());
    world.endpoint.store = Arc::new(FaultyStore::new(Arc::clone(&world.store)).with_interceptor(outbox.clone()));
    world.endpoint.records = Named::new("main", Arc::clone(&world.endpoint.store));
    let transport = &world.memory().transport;
    transport.stall_sends(&[OUT, SOURCE]);
    leave_for(&world, SOURCE, &[("s", "stalled")]).await;
    let ids = Vec::from_iter((0..150).map(|n| n.to_string()));
    let outgoing = |id: &String| Outgoing {
        entity: OUT.into(),
        message: Message {
            message_id: Some(id.as_str().into()),
            body: Body::Data(vec![0; 4096].into()),
            ..Message::default()
        },
    };
    let unit = UnitOfWork { outgoing: ids.iter().map(outgoing).collect(), ..UnitOfWork::default() };
    world.store.write(&ENDPOINT.into(), StoreWrite { unit, ..StoreWrite::default() }).await.expect("it is written");
    world.go().await;

    // In virtual time, this is between two polls, and too late for the batch to start another send.
    sleep(Duration::from_millis(22_600)).await;
    outbox.delays_next_call.store(true, Ordering::Relaxed);
    transport.stall_sends(&[SOURCE]);
    until_within(WITH_PAUSES, "all are sent", async || sent(&world).await.len() == ids.len()).await;
    assert_eq!(sent(&world).await, ids);
    transport.stall_sends(&[]);
    world.end().await;
}

/// The first sends alone take longer than two leases.
async fn a_throttled_sink_gets_each_message_once() {
    let (world, sink) = world_with_sink(Duration::from_millis(1_500)).await;
    for session in (0..50).map(|n| format!("s{n}")) {
        leave_for(&world, "topic", &[(&session, &format!("{session}-1")), (&session, &format!("{session}-2"))]).await;
    }
    until_within(Duration::from_secs(600), "all are sent", async || {
        let rows = waiting(&world).await;
        assert!(rows.iter().all(|row| row.error.is_none()), "there is no outage: {rows:?}");
        rows.is_empty()
    })
    .await;
    sleep(WITH_PAUSES).await;
    let received = sink.received.lock().clone();
    assert_eq!(received.len(), 100);
    are_in_order(&received, 50);
    world.end().await;
}

/// A fake broker on which concurrent sends overtake each other. It is full for the first two sends of message 120, and
/// always refuses message 150.
#[derive(Default)]
struct UnevenSink {
    rejections: AtomicU64,
    received: parking_lot::Mutex<Vec<u64>>,
}

#[sprag_macros::async_trait]
impl Sink for UnevenSink {
    async fn send(&self, message: &Message) -> Result<(), Error> {
        let number: u64 = message.message_id.as_ref().and_then(|id| id.as_str().parse().ok()).expect("a number");
        sleep(Duration::from_millis(50 - number % 5 * 10)).await;
        if number == 120 && self.rejections.fetch_add(1, Ordering::SeqCst) < 2 {
            return Err(Error::Unavailable("the queue is full".to_owned()));
        }
        if number == 150 {
            return Err(Error::Refused("no queue is bound".to_owned()));
        }
        self.received.lock().push(number);
        Ok(())
    }

    async fn probe(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The messages need several claims, and a killed host has left a claim on the first ten.
async fn an_endpoint_with_a_concurrency_of_one_publishes_in_order() {
    let handle = |_, _| async { (End::Done, UnitOfWork::default()) };
    let mut world = World::build(Bench::Memory, Setup { concurrency: 1, ..Setup::default() }, handle).await;
    let sink = Arc::new(UnevenSink::default());
    world.sinks.insert("topic".into(), Arc::<UnevenSink>::clone(&sink));
    for number in 0..200 {
        let session = if number % 3 == 1 { format!("s{number}") } else { String::new() };
        leave_for(&world, "topic", &[(&session, &number.to_string())]).await;
    }
    world.store.outbox_claim(&[ENDPOINT.into()], Try::First, 10, Duration::from_secs(5)).await.expect("a claim");
    world.go().await;
    until_within(WITH_PAUSES, "both rejections are counted", async || waiting(&world).await[0].tries == 2).await;
    assert_eq!(*sink.received.lock(), Vec::from_iter(0..120));
    until_within(10 * WITH_PAUSES, "only the refused message is left", async || waiting(&world).await.len() == 1).await;
    assert!(waiting(&world).await[0].poison);
    assert_eq!(*sink.received.lock(), Vec::from_iter((0..200).filter(|number| *number != 150)));
    world.end().await;
}

async fn delayed_messages_reach_a_sink_by_time_and_block_nothing() {
    let (world, sink) = world_with_sink(Duration::ZERO).await;
    let now = sprag_clock::now();
    let message = |id: &str, seconds: Option<u64>| Outgoing {
        entity: "topic".into(),
        message: Message {
            message_id: Some(id.into()),
            session_id: Some("s".into()),
            scheduled_for: seconds.map(|seconds| now.after(Duration::from_secs(seconds))),
            ..Message::default()
        },
    };
    let late = Vec::from_iter((0..120).map(|n| format!("late-{n}")));
    let mut outgoing = Vec::from_iter(late.iter().map(|id| message(id, Some(120))));
    outgoing.extend([message("soon", Some(60)), message("now", None)]);
    let unit = UnitOfWork { outgoing, ..UnitOfWork::default() };
    world.store.write(&ENDPOINT.into(), StoreWrite { unit, ..StoreWrite::default() }).await.expect("it is written");
    sleep(Duration::from_secs(59)).await;
    assert_eq!(*sink.received.lock(), ["now"]);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(*sink.received.lock(), ["now", "soon"]);
    sleep(WITH_PAUSES).await;
    assert_eq!(sink.received.lock()[2..], late);
    world.end().await;
}

async fn a_host_of_the_former_mode_sends_nothing() {
    let world = world().await;
    world.endpoint.mode_token.get_or_init(Default::default);
    leave(&world, &[("s", "before")]).await;
    until("the message is sent", async || waiting(&world).await.is_empty()).await;

    let state = SharedState::in_namespace(world.store.clone(), ENDPOINT);
    state.insert(ENDPOINT_FENCE_KEY, &true, None).await.expect("the store works");
    leave(&world, &[("s", "after")]).await;
    // In virtual time, the relay polls many times meanwhile.
    sleep(WITH_PAUSES).await;
    assert_eq!(Vec::from_iter(waiting(&world).await.iter().map(|row| row.tries)), [0]);
}
