//! The pool's deadline and idle time, on Tokio's paused clock.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use deadpool::managed::{self, Metrics, RecycleResult};
use sprag_sql::pool::{ConnectionPool, Manager};
use sprag_store::Error;
use tokio::time::{Instant, sleep};

const WAIT: Duration = Duration::from_secs(10);

/// Accepts the first login and refuses each later one after a delay. A connection is the number of its login.
struct Server {
    logins: AtomicUsize,
    refusal_delay: Duration,
}

impl Server {
    fn new(refusal_delay: Duration) -> Self {
        Self { logins: AtomicUsize::new(0), refusal_delay }
    }
}

impl managed::Manager for Server {
    type Type = usize;
    type Error = String;

    async fn create(&self) -> Result<usize, String> {
        let login = self.logins.fetch_add(1, Relaxed);
        if login == 0 {
            return Ok(login);
        }
        sleep(self.refusal_delay).await;
        Err("login refused".to_owned())
    }

    async fn recycle(&self, _: &mut usize, _: &Metrics) -> RecycleResult<String> {
        Ok(())
    }
}

impl Manager for Server {
    fn is_full(_: &String, has_reusable: bool) -> bool {
        has_reusable
    }

    fn unavailable(text: String) -> String {
        text
    }
}

#[tokio::test(start_paused = true)]
async fn a_login_that_fails_after_the_deadline_is_not_repeated() {
    let pool = ConnectionPool::new(Server::new(WAIT * 2), 2, WAIT);
    let _busy = pool.lend().await.unwrap();
    let began = Instant::now();
    assert!(matches!(pool.lend().await, Err(Error::Unavailable(text)) if text == "login refused"));
    assert_eq!(began.elapsed().as_secs(), (WAIT * 2).as_secs());
}

#[tokio::test(start_paused = true)]
async fn no_login_starts_at_the_deadline() {
    // The second refusal arrives after 9 s, and the next attempt would be due after 11 s.
    let pool = ConnectionPool::new(Server::new(Duration::from_millis(3_500)), 2, WAIT);
    let _busy = pool.lend().await.unwrap();
    let began = Instant::now();
    assert!(matches!(pool.lend().await, Err(Error::Unavailable(text)) if text == "login refused"));
    assert_eq!(began.elapsed().as_secs(), WAIT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn idle_time_counts_from_the_return() {
    let pool = ConnectionPool::new(Server::new(Duration::ZERO), 1, WAIT);
    let mut connection = pool.lend().await.unwrap();
    sleep(Duration::from_secs(60)).await;
    connection.set_clean(true);
    drop(connection);

    sleep(Duration::from_secs(3)).await;
    let mut connection = pool.lend().await.expect("the connection is still open");
    connection.set_clean(true);
    drop(connection);

    sleep(Duration::from_secs(6)).await;
    assert!(pool.lend().await.is_err(), "the connection was closed, and the server refuses another");
}

#[tokio::test(start_paused = true)]
async fn a_returned_connection_is_used_after_the_deadline_while_another_login_runs() {
    let pool = ConnectionPool::new(Server::new(Duration::from_millis(12_500)), 3, WAIT);
    let mut busy = pool.lend().await.unwrap();
    let later = async {
        sleep(Duration::from_secs(1)).await;
        pool.lend().await.is_ok()
    };
    let returning = async {
        sleep(Duration::from_millis(12_200)).await;
        busy.set_clean(true);
        drop(busy);
    };
    let (first, second, ()) = tokio::join!(pool.lend(), later, returning);
    assert!(first.is_ok() && !second);
}
