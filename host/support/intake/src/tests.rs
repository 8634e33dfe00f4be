use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{
    Budget, Refusal, Reservation, Room, Usage,
    lanes::Lanes,
    reservation::{MAX_WAIT, PATIENCE},
};

const MIB: usize = 1 << 20;
/// Large requests get 100 MiB of it.
const CAPACITY: usize = 400 * MIB;

struct Counter(AtomicUsize);

impl Budget for Counter {
    fn room(&self) -> Room {
        let charged = self.0.load(Relaxed);
        Room { capacity: CAPACITY, charged, spare: CAPACITY.saturating_sub(charged), is_spent: charged >= CAPACITY }
    }

    fn charge(&self, bytes: usize) {
        self.0.fetch_add(bytes, Relaxed);
    }

    fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Relaxed);
    }
}

struct Host {
    budget: &'static Counter,
    lanes: &'static Mutex<Lanes>,
}

impl Host {
    fn new() -> Self {
        let budget: &'static Counter = Box::leak(Box::new(Counter(AtomicUsize::new(0))));
        let mut lanes = Lanes::new();
        lanes.budget = budget;
        Self { budget, lanes: Box::leak(Box::new(Mutex::new(lanes))) }
    }

    fn request(&self) -> Reservation {
        Reservation::in_lanes(self.lanes)
    }

    #[track_caller]
    fn upload(&self, mebibytes: usize, is_granted: bool) -> Reservation {
        let mut request = self.request();
        assert_eq!(request.try_charge(arrived(mebibytes)), Ok(is_granted));
        request
    }

    /// Uploads that take the lane's share and its margin.
    fn fill(&self) -> [Reservation; 2] {
        [self.upload(100, true), self.upload(10, true)]
    }
}

fn arrived(mebibytes: usize) -> Usage {
    Usage::arriving(mebibytes * MIB, 0)
}

#[tokio::test(start_paused = true)]
async fn concurrent_uploads_all_finish_within_the_share_and_one_margin() {
    let host = Host::new();
    let uploads = [(); 32].map(|()| {
        let (mut request, budget) = (host.request(), host.budget);
        tokio::spawn(async move {
            let mut peak = 0;
            for usage in (1..=28).map(arrived).chain([Usage::processing(28 * MIB)]) {
                request.charge(usage).await.unwrap();
                peak = peak.max(budget.room().charged);
                tokio::task::yield_now().await;
            }
            peak
        })
    });
    for upload in uploads {
        assert!(upload.await.unwrap() <= (100 + 4 * 28 + 12) * MIB);
    }
    assert_eq!(host.budget.room().charged, 0);
}

#[tokio::test(start_paused = true)]
async fn a_small_request_waits_neither_for_uploads_nor_for_handlers() {
    let host = Host::new();
    let _uploads = (host.fill(), host.upload(1, false));
    host.budget.charge(CAPACITY);
    let mut sends = [(); 100].map(|()| host.request());
    assert!(sends.iter_mut().all(|send| send.try_charge(Usage::processing(1_024)) == Ok(true)));
}

#[tokio::test(start_paused = true)]
async fn memory_goes_to_the_oldest_request() {
    let host = Host::new();
    let [_share, margin] = host.fill();
    let [mut older, mut younger] = [host.upload(20, false), host.upload(1, false)];
    drop(margin);
    assert_eq!(younger.try_charge(arrived(1)), Ok(false));
    assert_eq!(older.try_charge(arrived(20)), Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_a_refusal() {
    let host = Host::new();
    let _uploads = host.fill();
    let (mut first, mut second) = (host.request(), host.request());
    let started = Instant::now();
    let results = tokio::join!(first.charge(arrived(1)), second.charge(arrived(1)));
    assert_eq!((results, started.elapsed()), ((Err(Refusal::Busy), Err(Refusal::Busy)), MAX_WAIT));
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_is_refused_only_while_it_keeps_others_waiting() {
    let host = Host::new();
    let [slow, _margin] = host.fill();
    assert!(timeout(Duration::from_secs(3_600), slow.until_too_slow()).await.is_err());
    let mut waiting = host.upload(30, false);
    let started = Instant::now();
    assert_eq!((slow.until_too_slow().await, started.elapsed()), (Refusal::TooSlow, PATIENCE));
    drop(slow);
    waiting.charge(arrived(30)).await.unwrap();

    // The time that it has waited itself does not count.
    let _next = host.upload(80, false);
    let started = Instant::now();
    assert_eq!((waiting.until_too_slow().await, started.elapsed()), (Refusal::TooSlow, PATIENCE));
}

#[tokio::test(start_paused = true)]
async fn an_upload_takes_the_memory_that_handlers_free() {
    let host = Host::new();
    host.budget.charge(CAPACITY - MIB);
    let mut upload = host.upload(30, false);
    host.budget.release(20 * MIB);
    assert_eq!((host.budget.room().spare, upload.try_charge(arrived(30))), (0, Ok(false)));
    host.budget.release(20 * MIB);
    assert_eq!(upload.try_charge(arrived(30)), Ok(true));
}

#[test]
fn a_request_that_can_never_fit_is_refused_at_once() {
    let refusal = Host::new().request().try_charge(arrived(401));
    assert_eq!(refusal, Err(Refusal::TooLarge { needed: 401 * MIB, capacity: CAPACITY }));
}

#[test]
fn a_connection_returns_the_margin_when_its_messages_are_stored() {
    let host = Host::new();
    let [_share, mut connection] = host.fill();
    let mut waiting = host.upload(5, false);
    assert_eq!(connection.try_charge(arrived(1)), Ok(true));
    assert_eq!(waiting.try_charge(arrived(5)), Ok(true));
    assert_eq!(host.budget.room().charged, 106 * MIB);
}
