//! The transport and engine suites. They run on virtual time in `simulated`, and on threads over TCP otherwise: against
//! the embedded broker, or the namespace that `SPRAG_TEST_SERVICEBUS` names (`docs/internals/testing.md`).

use std::{any::Any, sync::Arc};

use sprag_core::ids::EntityName;
use sprag_servicebus::{
    ServiceBus,
    administration::{Administration, Path},
};
use sprag_store::memory::MemoryStore;
use sprag_testkit::{transport as conformance, transport::Bench};
use tokio::sync::oneshot;

use crate::{namespace, place, support};
use namespace::Namespace;
use place::Place;
use support::{Broker, any_port, connection_string, specs, transport};

async fn bench(entities: &[conformance::EntitySpec]) -> Bench {
    if let Some(place) = Place::of_environment() {
        return place.bench(entities).await;
    }
    let dir = tempfile::tempdir().expect("a temporary folder");
    let specs = specs(entities);
    let broker = Broker::start(dir.path(), specs.clone(), any_port()).await;
    split_bench(transport(broker.address(), &specs), (broker, dir))
}

fn split_bench(transport: ServiceBus, keep: impl Any + Send) -> Bench {
    Bench {
        engine: Box::new(sprag_testkit::engine::split),
        transport: Arc::new(transport),
        store: Arc::new(MemoryStore::new()),
        now: sprag_clock::now,
        far: true,
        confirms_settlements: true,
        keep: Box::new(keep),
    }
}

macro_rules! on_threads {
    ($rule:ident $attributes:tt $body:block) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $rule() $body
    };
}

mod variants {
    sprag_testkit::transport_conformance!(super::bench, each = on_threads!);
}

mod engine {
    use super::bench;

    sprag_testkit::engine_conformance!(bench, each = on_threads!);
}

mod simulated {
    use super::{Bench, conformance, specs, split_bench};
    use crate::support::simulated::SimulatedBroker;

    async fn bench(entities: &[conformance::EntitySpec]) -> Bench {
        let broker = SimulatedBroker::start(specs(entities)).await;
        split_bench(broker.connect(|_| {}).0, broker)
    }

    macro_rules! on_virtual_time {
        ($rule:ident $attributes:tt $body:block) => {
            #[test]
            fn $rule() {
                crate::support::simulated::simulate(async { $body });
            }
        };
    }

    sprag_testkit::transport_conformance!(bench, each = on_virtual_time!);

    mod engine {
        use super::bench;

        sprag_testkit::engine_conformance!(bench, each = on_virtual_time!);
    }
}

/// Cleans up the namespace that the environment names.
#[tokio::test]
#[ignore = "needs a Service Bus namespace in SPRAG_TEST_SERVICEBUS"]
async fn what_killed_runs_left_is_swept() {
    let place = Place::of_environment().expect("SPRAG_TEST_SERVICEBUS is set");
    let removed = place.sweep().await;
    let remaining = place.sweep().await;
    assert!(remaining.is_empty(), "removed {removed:?}, but {remaining:?} remained");
}

/// A namespace on a thread of its own: what is dropped waits for it, and would wait for ever on the same one.
struct Aside {
    place: Place,
    administration: Administration,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Aside {
    async fn start() -> Self {
        let (tell, told) = oneshot::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let serve = async move {
            let namespace = Namespace::start().await;
            let ports = (namespace.broker.address(), namespace.port);
            tell.send(ports).expect("somebody waits for it");
            let _either_way = stopped.await;
        };
        let thread = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(serve);
        });
        let (address, port) = told.await.expect("it starts");
        let place = Place::new(connection_string(address), Some(port));
        Self { administration: place.administration(), place, stop: Some(stop), thread: Some(thread) }
    }

    async fn queues(&self) -> Vec<EntityName> {
        let queues = self.administration.queues().await.expect("they are listed");
        queues.iter().map(|queue| queue.path.name()).collect()
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().map(std::thread::JoinHandle::join);
        if !std::thread::panicking() {
            assert!(matches!(ended, Some(Ok(()))), "the namespace does not panic");
        }
    }
}

/// What `SPRAG_TEST_SERVICEBUS` does, with a namespace of our own in place of Azure's.
#[tokio::test]
async fn rules_run_on_a_namespace_beside_each_other() {
    let aside = Aside::start().await;
    let entities = conformance::entities();
    let (first, second) = (aside.place.bench(entities).await, aside.place.bench(entities).await);
    let made = aside.queues().await;
    assert_eq!(made.len(), 2 * specs(entities).len(), "{made:?}");
    assert!(made.iter().all(|name| name.as_str().starts_with("sprag-test-")), "{made:?}");

    // Names go there and back, and the second does not see what the first one's rules leave in entities of the same names.
    conformance::sending::an_entity_that_is_not_there(&first).await;
    conformance::sessions::messages_come_in_order(&first).await;
    conformance::scheduled::cancelling_a_wrong_number_names_it(&first).await;
    conformance::parking::a_parked_message_is_found_again(&second).await;
    sprag_testkit::engine::commits::a_plain_delivery_is_completed(&second).await;
    drop(first);
    assert_eq!(aside.queues().await.len(), specs(entities).len(), "the other one's are still there");
    drop(second);
    assert_eq!(aside.queues().await, []);
}

#[tokio::test]
async fn a_rule_that_fails_leaves_nothing() {
    let aside = Aside::start().await;
    let place = aside.place.clone();
    let rule = async move {
        let bench = place.bench(conformance::entities()).await;
        assert!(bench.transport.entities().await.expect("a listing").is_empty(), "as a rule fails");
    };
    let failed = tokio::spawn(rule).await.expect_err("there are entities");
    assert!(failed.is_panic());
    assert_eq!(aside.queues().await, []);
}

#[tokio::test]
async fn only_what_is_old_and_ours_is_swept() {
    let aside = Aside::start().await;
    let now = place::now();
    let (old, young) = (place::prefix(now - 3_700), place::prefix(now - 3_500));
    let (old, young) = (["sessions", "sessions.deferred"].map(|name| format!("{old}{name}")), format!("{young}plain"));
    let others = ["orders", "sprag-test-1-orders", "sprag-test-1-0000000g-x", "sprag-test-x-00000000-x"];
    let all = old.iter().chain([&young]).map(String::as_str).chain(others);
    for name in all {
        aside.administration.create(&Path::queue(name), &[], None).await.expect("it is made");
    }
    let mut swept = aside.place.sweep().await;
    swept.sort();
    assert_eq!(swept, old.map(EntityName::from));
    let mut left = aside.queues().await;
    left.sort();
    let mut kept = others.map(EntityName::from).to_vec();
    kept.push(young.into());
    kept.sort();
    assert_eq!(left, kept);
    assert_eq!(aside.place.sweep().await, []);
}
