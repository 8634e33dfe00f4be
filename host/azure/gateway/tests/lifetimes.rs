//! The lifetime that a receiver sees on a scheduled message.

use std::time::Duration;

use sprag_core::message::Message;
use sprag_embedded::{EntitySpec, FilterSpec};
use sprag_transport::MessageSender as _;

use crate::support::SimulatedBroker;

const HOUR: Duration = Duration::from_secs(3_600);
const DELAY: Duration = Duration::from_secs(8);

#[test]
fn a_scheduled_message_has_its_whole_lifetime_once_it_is_enqueued() {
    for (target, source) in [("q", "q"), ("t", "t/Subscriptions/s")] {
        for (time_to_live, expected) in [(None, 3_600_000), (Some(240 * HOUR), 3_600_000), (Some(DELAY / 2), 4_000)] {
            sprag_clock::simulate(1, async {
                let entities = [EntitySpec::queue("q"), EntitySpec::topic("t")];
                let mut specs = Vec::from(entities.map(|spec| EntitySpec { default_ttl: Some(HOUR), ..spec }));
                specs.push(EntitySpec::subscription(&"t".into(), "s", FilterSpec::All));
                let broker = SimulatedBroker::start(specs).await;
                let scheduled_for = Some(sprag_clock::now().after(DELAY));
                let message = Message { time_to_live, scheduled_for, ..Message::default() };
                broker.engine.send(&target.into(), vec![message]).await.unwrap();
                // The broker notices a second late that the message is due.
                tokio::time::advance(DELAY + Duration::from_secs(1)).await;

                let mut client = broker.client().await;
                let receiver = client.receiver(source, 1).await.unwrap();
                let sections = client.receive(receiver).await.sections;
                let properties = sections.properties().unwrap().unwrap();
                let lifetime = properties.absolute_expiry_time.unwrap() - properties.creation_time.unwrap();
                assert_eq!(lifetime, i64::from(expected), "{target} {time_to_live:?}");
                assert_eq!(sections.header().unwrap().unwrap().ttl, Some(expected), "{target} {time_to_live:?}");
            });
        }
    }
}
