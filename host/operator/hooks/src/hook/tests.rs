use std::time::Duration;

use serde_json::Value;
use sprag_core::{
    ids::SequenceNumber,
    message::{Body, Message, property},
    outcome::{Failure, Outcome},
    time::Timestamp,
};
use sprag_testkit::memory_transport::{EntityConfig, MemoryTransport};
use sprag_transport::{MessageBrowser as _, Part};
use sprag_worker::signal::{SignalKind, Signals};

use super::*;
use crate::Hooks;

const BOUND: Duration = Duration::from_secs(3_600);

fn transport() -> Arc<MemoryTransport> {
    Arc::new(MemoryTransport::new([EntityConfig::sessions("operations")]))
}

fn config(transport: &Arc<MemoryTransport>) -> Config {
    Config {
        name: "ops".to_owned(),
        signals: Lifecycle::ALL.into(),
        endpoints: None,
        texts: true,
        capacity: 10,
        attempts: 1_000,
        to: To::Entity {
            transport: Arc::clone(transport) as _,
            entity: "operations".into(),
            readers: ["desk".into()].into(),
        },
    }
}

/// A failure at an endpoint, of an event of this name.
fn failed(endpoint: &str, event: &str) -> Signal {
    Signal {
        kind: SignalKind::Outcome {
            outcome: Outcome::Failed,
            reason: None,
            reason_kind: None,
            error: Some(Failure::new("refused", "card 4711 is refused")),
            retry_in: None,
        },
        endpoint: endpoint.into(),
        session: Some("anna".into()),
        event_id: event.into(),
        event_type: "Order".into(),
        handler: Some("payment".into()),
        attempt: 1,
        took: None,
        is_echo: false,
    }
}

struct Desk {
    transport: Arc<MemoryTransport>,
    hooks: Hooks,
}

impl Desk {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let transport = transport();
        let mut config = config(&transport);
        change(&mut config);
        let hooks = Hooks::start(vec![config], &Signals::default()).expect("nothing can fail");
        Self { transport, hooks }
    }

    fn happens(&self, signal: &Signal) {
        Sorter(Arc::clone(&self.hooks.hooks)).signal(signal, None);
    }

    fn figures(&self) -> Figures {
        self.hooks.view().figures().remove(0)
    }

    async fn messages(&self) -> Vec<Message> {
        let entity = "operations".into();
        let found = self.transport.peek(&entity, Part::Active, None, SequenceNumber(0), 10_000).await;
        found.expect("it can be looked at").into_iter().map(|peeked| peeked.message).collect()
    }

    /// Waits until so many messages are there. Time is the test's: it passes as fast as nothing happens.
    async fn told(&self, count: usize) -> Vec<Value> {
        let wait = async {
            loop {
                let messages = self.messages().await;
                if messages.len() >= count {
                    return messages.iter().map(body).collect::<Vec<_>>();
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let told = tokio::time::timeout(BOUND, wait).await.expect("they are told");
        assert_eq!(told.len(), count, "{told:?}");
        told
    }
}

fn body(message: &Message) -> Value {
    let Body::Data(bytes) = &message.body else { panic!("{message:?}") };
    serde_json::from_slice(bytes).expect("it is JSON")
}

#[tokio::test(start_paused = true)]
async fn a_signal_is_a_message_that_any_endpoint_can_take() {
    let _clock = sprag_clock::VirtualClock::stopped(Timestamp(1_796_000_461_007), 0).inject();
    let desk = Desk::new(|_| {});
    desk.happens(&failed("billing", "order-1"));
    let told = desk.told(1).await.remove(0);
    assert_eq!(told["type"], "failed");
    assert_eq!(told["timestamp"], "2026-11-30T01:01:01.007Z");
    assert_eq!((&told["data"]["kind"], &told["data"]["event_id"]), (&told["type"], &Value::from("order-1")));
    assert_eq!(told["data"]["error"]["text"], "card 4711 is refused");
    let message = desk.messages().await.remove(0);
    assert_eq!(message.session_id.as_ref().map(|it| it.as_str()), Some("billing"));
    assert_eq!(message.event_type().as_str(), "failed");
    assert_eq!(message.text_property(property::SIGNAL), Some("ops"));
    assert!(message.message_id.is_some_and(|id| id.as_str().starts_with("sig_")));
}

#[tokio::test(start_paused = true)]
async fn texts_of_handlers_can_be_kept_back() {
    let desk = Desk::new(|config| config.texts = false);
    desk.happens(&failed("billing", "order-1"));
    let told = desk.told(1).await.remove(0);
    assert_eq!((&told["data"]["error"]["kind"], &told["data"]["error"]["text"]), (&"refused".into(), &"".into()));
    assert!(!told.to_string().contains("4711"), "{told}");
}

/// What comes of signals is told to nobody as a message; neither is anything about who reads these.
#[tokio::test(start_paused = true)]
async fn no_signal_causes_the_next() {
    let desk = Desk::new(|config| config.endpoints = Some(["billing".into(), "desk".into()].into()));
    desk.happens(&Signal { is_echo: true, ..failed("billing", "echo") });
    desk.happens(&failed("desk", "reader"));
    desk.happens(&failed("shipping", "not asked for"));
    desk.happens(&failed("billing", "order-1"));
    assert_eq!(desk.told(1).await[0]["data"]["event_id"], "order-1");
    assert_eq!(desk.figures(), Figures { name: "ops".to_owned(), told: 1, dropped: 0, failures: 0, waiting: 0 });
}

#[tokio::test(start_paused = true)]
async fn who_does_not_listen_loses_the_newest_and_is_told_how_many() {
    let desk = Desk::new(|_| {});
    desk.transport.refuse_sends(Some("out of order"));
    desk.happens(&failed("billing", "0"));
    let wait = async {
        while desk.figures().failures < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(BOUND, wait).await.expect("it is tried again");
    // One is in hand, ten wait.
    for n in 1..=15 {
        desk.happens(&failed("billing", &n.to_string()));
    }
    let figures = desk.figures();
    assert_eq!((figures.waiting, figures.dropped, figures.told), (11, 5, 0));
    let check = desk.hooks.view().checks().remove(0);
    assert_eq!((check.name.as_str(), check.ok, check.needed), ("webhook ops", false, false));
    let reason = check.reason.expect("it says why");
    assert!(reason.contains("out of order") && reason.contains("11 signals queued, 5 dropped"), "{reason}");

    desk.transport.refuse_sends(None);
    let told = desk.told(12).await;
    let missed: Vec<_> = told.iter().filter(|it| it["type"] == "missed").map(|it| &it["data"]["text"]).collect();
    assert_eq!(missed, ["5"]);
    let events: Vec<_> = told.iter().filter_map(|it| it["data"]["event_id"].as_str()).collect();
    assert_eq!(events, (0..=10).map(|n| n.to_string()).collect::<Vec<_>>(), "in order");
    let wait = async {
        while desk.hooks.view().checks().iter().any(|check| !check.ok) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(BOUND, wait).await.expect("it is well again");
}

/// One that is never taken holds the others up for as long as its tries last.
#[tokio::test(start_paused = true)]
async fn a_signal_is_given_up_after_its_attempts() {
    let desk = Desk::new(|config| config.attempts = 3);
    desk.transport.refuse_sends(Some("out of order"));
    desk.happens(&failed("billing", "order-1"));
    let wait = async {
        while desk.figures().dropped < 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(BOUND, wait).await.expect("it is given up");
    assert_eq!(desk.figures(), Figures { name: "ops".to_owned(), told: 0, dropped: 1, failures: 3, waiting: 0 });
}

#[tokio::test(start_paused = true)]
async fn an_end_tells_what_waits_and_takes_no_longer_than_it_may() {
    let desk = Desk::new(|_| {});
    for n in 0..5 {
        desk.happens(&failed("billing", &n.to_string()));
    }
    let (transport, view) = (Arc::clone(&desk.transport), desk.hooks.view());
    desk.hooks.close(Duration::from_secs(5)).await;
    let entity = "operations".into();
    let told = transport.peek(&entity, Part::Active, None, SequenceNumber(0), 100).await.expect("a look").len();
    assert_eq!((told, view.figures()[0].told), (5, 5));

    let desk = Desk::new(|_| {});
    desk.transport.refuse_sends(Some("out of order"));
    for n in 0..5 {
        desk.happens(&failed("billing", &n.to_string()));
    }
    let view = desk.hooks.view();
    let began = tokio::time::Instant::now();
    desk.hooks.close(Duration::from_secs(5)).await;
    assert!(began.elapsed() <= Duration::from_secs(5));
    let figures = view.figures().remove(0);
    assert_eq!((figures.told, figures.dropped, figures.waiting), (0, 5, 0));
}
