//! Runs a connector between a fake broker and a fake engine, on virtual time.

mod fakes;

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use fakes::{
    Effect::{self, *},
    Fakes, LEASE,
};
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{Connector, ConnectorOptions, ConnectorStatus};

const NO_LIMIT: u64 = 1000;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const STARTED: [Effect; 4] = [Connected, Acquired, TookOver, Subscribed];
const FULL_DISK: &str = "cannot store messages: the disk is full";
const NO_DATABASE: &str = "cannot store messages: the transport is not available: no database";

struct Fixture {
    fakes: Fakes,
    status: ConnectorStatus,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Fixture {
    /// The connector first runs when the test waits.
    fn new(max_backlog: u64) -> Self {
        let fakes = Fakes::default();
        fakes.broker().prefetch = 4;
        let status = ConnectorStatus::new("connector billing", "the fake broker");
        let host = fakes.clone();
        let has_workflows = Box::new(move || !host.engine().lacks_workflows);
        let options = ConnectorOptions {
            target: "billing.inbound".into(),
            max_backlog,
            needs_more: Box::new(|| false),
            has_workflows,
        };
        let connector = Connector::new(fakes.clone(), options, status.clone());
        let (stop, stopped) = oneshot::channel();
        let shutdown = Box::pin(async move { stopped.await.unwrap_or_default() });
        let task = tokio::spawn(connector.run(Arc::new(fakes.clone()), shutdown));
        Self { fakes, status, stop, task }
    }

    async fn subscribed(max_backlog: u64) -> Self {
        let fixture = Self::new(max_backlog);
        assert_eq!(fixture.run_for(MINUTE).await, STARTED);
        fixture
    }

    fn publish(&self, numbers: RangeInclusive<u32>) {
        self.fakes.broker().last_published = Some(*numbers.end());
        self.fakes.broker().ready.extend(numbers);
    }

    fn watermark_age(&self) -> Duration {
        sprag_clock::now().since(self.fakes.engine().watermark.expect("a watermark was reported"))
    }

    /// Advances virtual time, and returns the effects since the previous call.
    async fn run_for(&self, duration: Duration) -> Vec<Effect> {
        sleep(duration).await;
        self.fakes.take_journal()
    }

    async fn shut_down(self) -> Vec<Effect> {
        self.stop.send(()).unwrap();
        timeout(MINUTE, self.task).await.expect("the connector stops").unwrap();
        self.fakes.take_journal()
    }

    #[track_caller]
    fn assert_problem(&self, problem: Option<&str>) {
        assert_eq!(self.status.problem().as_deref(), problem);
    }
}

fn simulate(test: impl Future<Output = ()>) {
    sprag_clock::simulate(1, test);
}

#[test]
fn a_batch_is_acknowledged_only_after_it_is_stored() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.engine().store_time = MINUTE;
        fixture.publish(1..=3);
        assert_eq!(fixture.run_for(MINUTE - SECOND).await, []);
        assert_eq!(
            fixture.run_for(2 * MINUTE).await,
            [Stored(vec![1, 2]), Acknowledged(vec![1, 2]), Stored(vec![3]), Acknowledged(vec![3])]
        );
    });
}

#[test]
fn a_batch_that_follows_a_receipt_is_stored_before_the_acknowledgement() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.broker().follow_up = Some(9);
        fixture.publish(1..=1);
        assert_eq!(fixture.run_for(MINUTE).await, [Stored(vec![1]), Stored(vec![9]), Acknowledged(vec![1, 9])]);
    });
}

#[test]
fn a_failed_store_is_retried_on_the_same_connection_before_later_messages() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.engine().is_disk_full = true;
        fixture.publish(1..=3);
        assert_eq!(fixture.run_for(MINUTE).await, []);
        fixture.assert_problem(Some(FULL_DISK));

        fixture.fakes.engine().is_disk_full = false;
        assert_eq!(
            fixture.run_for(MINUTE).await,
            [Stored(vec![1, 2]), Acknowledged(vec![1, 2]), Stored(vec![3]), Acknowledged(vec![3])]
        );
        fixture.assert_problem(None);
    });
}

#[test]
fn unacknowledged_messages_are_stored_again_in_order_after_a_reconnect() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.engine().store_time = 2 * SECOND;
        fixture.publish(1..=3);
        assert_eq!(fixture.run_for(SECOND).await, []);
        fixture.fakes.broker().is_down = true;
        assert_eq!(fixture.run_for(MINUTE).await, [Stored(vec![1, 2]), Requeued(vec![1, 2]), Closed, Released]);
        fixture.assert_problem(Some("the broker is down"));

        fixture.fakes.broker().is_down = false;
        let effects = fixture.run_for(MINUTE).await;
        assert_eq!(effects[..4], STARTED);
        assert_eq!(
            effects[4..],
            [Stored(vec![1, 2]), Acknowledged(vec![1, 2]), Stored(vec![3]), Acknowledged(vec![3])]
        );
        fixture.assert_problem(None);
    });
}

#[test]
fn a_full_queue_pauses_the_source_after_the_prefetched_messages() {
    simulate(async {
        let fixture = Fixture::subscribed(2).await;
        fixture.publish(1..=5);
        assert_eq!(
            fixture.run_for(MINUTE).await,
            [Stored(vec![1, 2]), Stored(vec![3, 4]), Paused, Acknowledged(vec![1, 2, 3, 4])]
        );
        fixture.assert_problem(None);

        fixture.fakes.engine().backlog = 2;
        assert_eq!(fixture.run_for(MINUTE).await, []);
        fixture.fakes.engine().backlog = 0;
        assert_eq!(fixture.run_for(MINUTE).await, [Subscribed, Stored(vec![5]), Acknowledged(vec![5])]);
    });
}

#[test]
fn a_queue_that_was_emptied_meanwhile_causes_no_pause() {
    simulate(async {
        let fixture = Fixture::subscribed(2).await;
        for number in 1..=3 {
            fixture.publish(number..=number);
            assert_eq!(fixture.run_for(MINUTE).await, [Stored(vec![number]), Acknowledged(vec![number])]);
            fixture.fakes.engine().backlog = 0;
        }
    });
}

#[test]
fn the_drain_before_a_pause_ends_at_the_brokers_limit() {
    simulate(async {
        let fixture = Fixture::subscribed(2).await;
        fixture.fakes.broker().prefetch = 100;
        fixture.fakes.engine().store_time = 6 * SECOND;
        fixture.publish(1..=100);
        assert_eq!(
            fixture.run_for(MINUTE).await,
            [Stored(vec![1, 2]), Stored(vec![3, 4]), Stored(vec![5, 6]), Paused, Acknowledged(vec![1, 2, 3, 4, 5, 6])]
        );
    });
}

#[test]
fn a_standby_host_is_healthy_and_reads_once_it_has_taken_over() {
    simulate(async {
        let fixture = Fixture::new(NO_LIMIT);
        fixture.fakes.engine().is_leased = true;
        fixture.fakes.broker().has_predecessor = true;
        fixture.publish(1..=1);
        assert_eq!(fixture.run_for(MINUTE).await, [Connected]);
        fixture.assert_problem(None);

        fixture.fakes.engine().is_leased = false;
        assert_eq!(fixture.run_for(MINUTE).await, [Acquired]);
        fixture.fakes.broker().has_predecessor = false;
        assert_eq!(fixture.run_for(MINUTE).await, [TookOver, Subscribed, Stored(vec![1]), Acknowledged(vec![1])]);
    });
}

#[test]
fn a_lost_lease_stops_an_idle_subscription() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.engine().is_leased = true;
        assert_eq!(fixture.run_for(MINUTE).await, [Closed, Released, Connected]);
        fixture.publish(1..=2);
        assert_eq!(fixture.run_for(MINUTE).await, []);
    });
}

#[test]
fn a_fenced_store_is_neither_retried_nor_acknowledged() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        // Halfway between two renewals, so that the store is the first to notice.
        assert_eq!(fixture.run_for(LEASE / 6).await, []);
        fixture.fakes.engine().is_leased = true;
        fixture.publish(1..=2);
        assert_eq!(fixture.run_for(Duration::from_millis(50)).await, [Requeued(vec![1, 2]), Closed, Released]);
        fixture.assert_problem(Some("the connector's lease expired"));
    });
}

#[test]
fn an_unreachable_engine_ends_the_subscription_when_the_lease_expires() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.engine().is_down = true;
        fixture.publish(1..=2);
        assert_eq!(fixture.run_for(LEASE / 2).await, []);
        assert_eq!(fixture.run_for(LEASE).await, [Requeued(vec![1, 2]), Closed, Released, Connected]);
        fixture.assert_problem(Some(NO_DATABASE));
    });
}

#[test]
fn a_host_without_the_broker_or_the_source_reports_it_and_takes_no_lease() {
    simulate(async {
        let fixture = Fixture::new(NO_LIMIT);
        fixture.assert_problem(Some("connecting to the fake broker"));
        fixture.fakes.broker().is_down = true;
        assert_eq!(fixture.run_for(MINUTE).await, []);
        fixture.assert_problem(Some("the broker is down"));

        fixture.fakes.broker().is_down = false;
        fixture.fakes.broker().is_source_missing = true;
        let effects = fixture.run_for(MINUTE).await;
        assert!(effects.len() > 2 && effects.chunks(2).all(|attempt| attempt == [Connected, Closed]), "{effects:?}");
        fixture.assert_problem(Some("no such source"));

        fixture.fakes.broker().is_source_missing = false;
        assert_eq!(fixture.run_for(MINUTE).await, STARTED);
        fixture.assert_problem(None);
    });
}

#[test]
fn a_paused_connector_notices_a_lost_connection() {
    simulate(async {
        let fixture = Fixture::new(1);
        fixture.fakes.engine().backlog = 1;
        assert_eq!(fixture.run_for(MINUTE).await, [Connected, Acquired, TookOver]);
        fixture.assert_problem(None);
        fixture.fakes.broker().is_down = true;
        assert_eq!(fixture.run_for(MINUTE).await, [Closed, Released]);
        fixture.assert_problem(Some("the broker is down"));
    });
}

#[test]
fn shutdown_finishes_the_store_and_drains_briefly_before_it_releases_the_lease() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.engine().store_time = 2 * SECOND;
        fixture.fakes.broker().withheld = Some(9);
        fixture.fakes.broker().prefetch = 100;
        fixture.publish(1..=8);
        assert_eq!(fixture.run_for(SECOND).await, []);
        assert_eq!(
            fixture.shut_down().await,
            [
                Stored(vec![1, 2]),
                Acknowledged(vec![1, 2]),
                Stored(vec![9]),
                Stored(vec![3, 4]),
                Paused,
                Acknowledged(vec![9, 3, 4]),
                Closed,
                Released
            ]
        );
    });
}

#[test]
fn shutdown_interrupts_every_wait() {
    type Obstacle = fn(&Fakes);
    let cases: [(Obstacle, &[Effect]); 4] = [
        (|fakes| fakes.broker().is_down = true, &[]),
        (|fakes| fakes.engine().is_leased = true, &[Closed]),
        (|fakes| fakes.broker().has_predecessor = true, &[Closed, Released]),
        (|fakes| fakes.engine().backlog = NO_LIMIT, &[Closed, Released]),
    ];
    for (obstruct, expected) in cases {
        simulate(async {
            let fixture = Fixture::new(NO_LIMIT);
            obstruct(&fixture.fakes);
            assert!(!fixture.run_for(MINUTE).await.contains(&Subscribed));
            assert_eq!(fixture.shut_down().await, expected);
        });
    }
}

#[test]
fn the_watermark_passes_a_message_only_after_it_is_stored() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        assert!(fixture.watermark_age() < SECOND, "an idle connector keeps reporting");
        fixture.fakes.engine().store_time = MINUTE;
        fixture.publish(1..=1);
        fixture.run_for(MINUTE / 2).await;
        assert!(fixture.watermark_age() >= MINUTE / 2);
        fixture.publish(2..=2);
        assert_eq!(fixture.run_for(MINUTE).await, [Stored(vec![1]), Acknowledged(vec![1])]);
        assert!(fixture.watermark_age() >= MINUTE, "the second message is not stored yet");
        fixture.run_for(MINUTE).await;
        assert!(fixture.watermark_age() < SECOND);
    });
}

#[test]
fn a_failing_probe_holds_the_watermark_but_not_the_messages() {
    simulate(async {
        let fixture = Fixture::subscribed(NO_LIMIT).await;
        fixture.fakes.broker().refuses_probes = true;
        fixture.publish(1..=1);
        assert_eq!(fixture.run_for(MINUTE).await, [Stored(vec![1]), Acknowledged(vec![1])]);
        assert!(fixture.watermark_age() >= MINUTE);
        fixture.fakes.broker().refuses_probes = false;
        fixture.run_for(SECOND).await;
        assert!(fixture.watermark_age() < SECOND);
    });
}

#[test]
fn the_broker_is_probed_only_once_the_endpoint_has_workflows() {
    simulate(async {
        let fixture = Fixture::new(NO_LIMIT);
        fixture.fakes.engine().lacks_workflows = true;
        assert_eq!(fixture.run_for(MINUTE).await, STARTED);
        assert_eq!(fixture.fakes.engine().watermark, None);
        fixture.fakes.engine().lacks_workflows = false;
        fixture.run_for(SECOND).await;
        assert!(fixture.watermark_age() < SECOND);
    });
}
