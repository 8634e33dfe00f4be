//! Stores on a server of the tests' own, which is a fake (`sprag_testkit::databases::tds`), or on that of `SPRAG_TEST_SQLSERVER`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use sprag_sql::SqlStore;
use sprag_sqlserver::{Options, SqlServerStore, removal_sql};
use sprag_testkit::{
    databases::tds::Fake,
    wait::{HANG_GUARD, guarded, skip},
};
pub(crate) use sprag_testkit::{
    databases::{
        suite::{ask, shop, success},
        until_blocking,
    },
    wait::{ENDLESS, until, with_stopped_clock},
};

pub(crate) fn options(url: &str) -> Options {
    Options { pool_size: 8, statement_timeout: HANG_GUARD, connect_timeout: HANG_GUARD, ..Options::new(url) }
}

pub(crate) async fn open(options: Options) -> SqlStore {
    SqlServerStore::open(options).await.expect("the store opens")
}

pub(crate) async fn fake() -> (Arc<SqlStore>, Fake) {
    let fake = Fake::start_migrated().await;
    (Arc::new(open(options(&fake.url())).await), fake)
}

/// For the real server, if there is one: a schema of the test's own.
pub(crate) fn real() -> Option<Options> {
    let url = std::env::var("SPRAG_TEST_SQLSERVER").ok()?;
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis();
    let schema = format!("sprag_test_{now}_{}_{number}", std::process::id());
    Some(Options { inbox_schema: schema.clone(), schema, ..options(&url) })
}

/// What a test runs on, until it ends.
pub(crate) enum Server {
    Fake { _fake: Fake },
    Real { _made: Box<Made> },
}

/// What a test has made on the real server. It goes with this, however the test ends.
pub(crate) struct Made {
    options: Options,
    /// Statements that remove what is not the store's.
    others: Vec<String>,
    /// Keeps other tests' processes from tables that have to have one name.
    _lock: Option<std::fs::File>,
}

impl Made {
    pub(crate) fn new(options: &Options, others: Vec<String>, lock: Option<std::fs::File>) -> Self {
        Self { options: options.clone(), others, _lock: lock }
    }
}

impl Drop for Made {
    fn drop(&mut self) {
        let options = Options { pool_size: 1, ..self.options.clone() };
        let removal = removal_sql(&options).expect("the names were taken before");
        let batches = std::mem::take(&mut self.others).into_iter().chain(removal).collect();
        // A thread with a runtime of its own: the test's may be the one that is ending.
        let removed = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a small runtime");
            runtime.block_on(SqlServerStore::prepare(&options, batches))
        });
        match removed.join() {
            Ok(Ok(())) => {}
            other => eprintln!("schema {} is left on the server: {other:?}", self.options.schema),
        }
    }
}

/// On the real server if there is one.
pub(crate) async fn fresh() -> (Arc<SqlStore>, Server) {
    match real() {
        Some(options) => {
            let made = Made::new(&options, vec![], None);
            (Arc::new(open(options).await), Server::Real { _made: made.into() })
        }
        None => {
            let (store, fake) = fake().await;
            (store, Server::Fake { _fake: fake })
        }
    }
}

/// Runs a call until the fake has received a statement with `text`, and then lets `limit` pass on Tokio's clock.
pub(crate) async fn time_out<T>(fake: &Fake, text: &str, limit: Duration, call: impl Future<Output = T>) -> T {
    fake.sent();
    let mut call = std::pin::pin!(call);
    tokio::select! {
        _ = &mut call => panic!("the call ended before its time"),
        () = until("the statement arrives", async || fake.sent().iter().any(|sent| sent.text.contains(text))) => {}
    }
    skip(limit).await;
    guarded("the call times out", call).await
}
