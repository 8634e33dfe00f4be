//! Calls that share a round trip (spec 4), next to a round trip for each, and next to nothing but inserts of the same rows.
//!
//! Beside each rate stands what a message uses of the processors, here and in the server: with both on one machine that is what bounds the rate, and it
//! says more than the rate where others use the machine too.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use deadpool_postgres::{Manager, ManagerConfig, Pool, RecyclingMethod, Runtime};
use sprag_core::{
    effect::StoreWrite,
    identity::IdentityHash,
    ids::{EndpointName, EventId, MessageId},
};
use sprag_postgres::Options;
use sprag_sql::SqlStore;
use sprag_store::{Question, Records as _, Written};
use sprag_testkit::databases::processor_time;
use tokio_postgres::{Client, NoTls, Statement};

use crate::{
    Bench, endpoint,
    report::{Report, Spread, verdict},
};

/// What it should reach: so many times row by row, and so much of the bulk limit.
const ROWS_GOAL: f64 = 8.0;
const BULK_GOAL: f64 = 0.5;

/// Sessions that are at work at the same time, each at one message.
const SESSIONS: [usize; 2] = [64, 512];
/// Rows of one insert of the limit: as many as the store sends together at most.
const BULK: usize = 256;
/// Connections that the limit is tried with, to take it at its best.
const BULK_CONNECTIONS: [usize; 4] = [1, 2, 4, 8];

// The store's statements for one message, without the questions about ids that it does not have.
const ROW_CHECK: &str = "SELECT EXISTS (SELECT 1 FROM sprag_inbox WHERE hash = $1), EXISTS (SELECT 1 FROM sprag_final WHERE hash = $1), \
     d.outcome, d.rest FROM (SELECT 1) one LEFT JOIN sprag_decision d ON d.hash = $1";
const ROW_RECORD: &str = "INSERT INTO sprag_inbox (hash, endpoint, message_id, recorded_at) \
     VALUES ($1, $2, $3, (extract(epoch FROM clock_timestamp()) * 1000)::bigint) ON CONFLICT (hash) DO NOTHING";
const BULK_RECORD: &str = "INSERT INTO sprag_inbox (hash, endpoint, message_id, recorded_at) \
     SELECT r.hash, r.endpoint, r.id, (extract(epoch FROM clock_timestamp()) * 1000)::bigint \
     FROM unnest($1::bytea[], $2::text[], $3::text[]) AS r(hash, endpoint, id)";

/// An id that no message had before, as long as a UUID.
fn fresh_id() -> MessageId {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    MessageId::from(format!("message-{:028}", NUMBER.fetch_add(1, Ordering::Relaxed)))
}

/// Somebody who does one thing after another.
trait Worker: Send + Sync + 'static {
    /// Answers how many messages' rows it wrote.
    fn step(&self) -> impl Future<Output = usize> + Send;
}

/// What was measured of a variant.
#[derive(Debug, Clone, Copy)]
struct Measured {
    /// Messages per second.
    rate: f64,
    /// Microseconds on a processor for each message: of this process, and of the server's.
    client: f64,
    server: f64,
}

/// All of them, for about that time: what has begun is waited for. Answers how many messages, and in how many seconds.
async fn work<W: Worker>(workers: Vec<W>, time: Duration) -> (f64, f64) {
    let begun = Instant::now();
    let tasks: Vec<_> = workers
        .into_iter()
        .map(|worker| {
            tokio::spawn(async move {
                let mut done = 0;
                while begun.elapsed() < time {
                    done += worker.step().await;
                }
                done
            })
        })
        .collect();
    let mut messages = 0;
    for task in tasks {
        messages += task.await.expect("a worker ends well");
    }
    (messages as f64, begun.elapsed().as_secs_f64())
}

/// A session: a check and a record for each message, through the store.
#[derive(Clone)]
struct Coalesced {
    store: SqlStore,
    endpoint: EndpointName,
}

impl Worker for Coalesced {
    async fn step(&self) -> usize {
        let id = fresh_id();
        let event_id = EventId::from(id.as_str());
        let question = Question {
            endpoint: &self.endpoint,
            message_id: Some(&id),
            source_id: None,
            event_id: &event_id,
            inbox: true,
            outcome: false,
        };
        let answer = self.store.check(question).await.expect("an answer");
        assert!(!answer.own_recorded && !answer.is_final, "{id} is new");
        let write = StoreWrite { record: vec![id], ..StoreWrite::default() };
        assert_eq!(self.store.write(&self.endpoint, write).await.expect("it is written"), Written::Done);
        1
    }
}

/// The same with a statement, and so a transaction, for each check and each record, on as many connections as the store has.
#[derive(Clone)]
struct RowByRow {
    pool: Pool,
    endpoint: EndpointName,
}

impl RowByRow {
    fn new(url: &str) -> Self {
        let config = url.parse().expect("the server's URL");
        let recycling = ManagerConfig { recycling_method: RecyclingMethod::Fast };
        let manager = Manager::from_config(config, NoTls, recycling);
        let pool = Pool::builder(manager).max_size(Options::new(url).pool_size).runtime(Runtime::Tokio1);
        Self { pool: pool.build().expect("a pool"), endpoint: endpoint() }
    }
}

impl Worker for RowByRow {
    async fn step(&self) -> usize {
        let id = fresh_id();
        let hash = IdentityHash::of(&self.endpoint, &id).0;
        let hash = hash.as_slice();
        {
            let client = self.pool.get().await.expect("a connection");
            let statement = client.prepare_cached(ROW_CHECK).await.expect("a statement");
            let row = client.query_one(&statement, &[&hash]).await.expect("an answer");
            assert!(!row.get::<_, bool>(0) && !row.get::<_, bool>(1), "{id} is new");
        }
        let client = self.pool.get().await.expect("a connection");
        let statement = client.prepare_cached(ROW_RECORD).await.expect("a statement");
        let written = client.execute(&statement, &[&hash, &self.endpoint.as_str(), &id.as_str()]).await;
        assert_eq!(written.expect("it is written"), 1);
        1
    }
}

/// A connection with nothing but inserts, [`BULK`] rows in each.
#[derive(Clone)]
struct Bulk {
    client: Arc<Client>,
    statement: Statement,
    endpoint: EndpointName,
}

impl Bulk {
    async fn new(bench: &Bench) -> Self {
        let client = Arc::new(bench.client().await);
        let statement = client.prepare(BULK_RECORD).await.expect("a statement");
        Self { client, statement, endpoint: endpoint() }
    }
}

impl Worker for Bulk {
    async fn step(&self) -> usize {
        let ids: Vec<MessageId> = (0..BULK).map(|_| fresh_id()).collect();
        let hashes: Vec<[u8; 32]> = ids.iter().map(|id| IdentityHash::of(&self.endpoint, id).0).collect();
        let hashes: Vec<&[u8]> = hashes.iter().map(<[u8; 32]>::as_slice).collect();
        let endpoints = vec![self.endpoint.as_str(); BULK];
        let ids: Vec<&str> = ids.iter().map(MessageId::as_str).collect();
        let written = self.client.execute(&self.statement, &[&hashes, &endpoints, &ids]).await;
        assert_eq!(written.expect("they are written"), BULK as u64);
        BULK
    }
}

struct Variants<'a> {
    bench: &'a Bench,
    /// For what is not measured.
    client: Client,
    coalesced: Coalesced,
    row_by_row: RowByRow,
    /// As many connections as are best.
    bulk: Vec<Bulk>,
}

pub(crate) async fn run(bench: &Bench, report: &mut Report) {
    let coalesced = Coalesced { store: bench.store().await, endpoint: endpoint() };
    let row_by_row = RowByRow::new(&bench.url());
    let mut variants = Variants { bench, client: bench.client().await, coalesced, row_by_row, bulk: Vec::new() };
    variants.best_bulk().await;
    for sessions in SESSIONS {
        variants.compare(sessions, report).await;
    }
}

impl Variants<'_> {
    fn time(&self) -> Duration {
        Duration::from_secs(if self.bench.quick { 2 } else { 8 })
    }

    /// On an empty table, after a moment that is not measured: each finds what the others found.
    async fn measure<W: Worker + Clone>(&self, workers: Vec<W>) -> Measured {
        work(workers.clone(), self.time() / 10).await;
        self.client.batch_execute("TRUNCATE sprag_inbox; CHECKPOINT").await.expect("an empty table");
        let used = || [processor_time(std::process::id()), self.bench.server.processor_time()];
        let before = used();
        let (messages, seconds) = work(workers, self.time()).await;
        let after = used();
        let each = |n: usize| after[n].saturating_sub(before[n]).as_secs_f64() * 1e6 / messages;
        Measured { rate: messages / seconds, client: each(0), server: each(1) }
    }

    /// Finds with how many connections the limit is highest.
    async fn best_bulk(&mut self) {
        println!("\nlimit: inserts of {BULK} of the same rows, nothing asked, once with each number of connections");
        let mut best = 0.0;
        for connections in BULK_CONNECTIONS {
            let mut bulk = Vec::new();
            for _ in 0..connections {
                bulk.push(Bulk::new(self.bench).await);
            }
            let rate = self.measure(bulk.clone()).await.rate;
            println!("  {connections} connections {rate:>10.0} rows/s");
            if rate > best {
                (best, self.bulk) = (rate, bulk);
            }
        }
    }

    async fn compare(&self, sessions: usize, report: &mut Report) {
        let rounds = self.bench.rounds();
        println!(
            "\n{sessions} sessions, each a check and a record for one message after another, {rounds} rounds in turn: median (least to most)"
        );
        let mut measured: [Vec<Measured>; 3] = Default::default();
        for round in 0..rounds {
            // In another order each time: no variant always comes after the same one.
            for turn in 0..measured.len() {
                let variant = (round + turn) % measured.len();
                measured[variant].push(match variant {
                    0 => self.measure(vec![self.coalesced.clone(); sessions]).await,
                    1 => self.measure(vec![self.row_by_row.clone(); sessions]).await,
                    _ => self.measure(self.bulk.clone()).await,
                });
            }
        }
        let spread = |of: fn(&Measured) -> f64| {
            measured.each_ref().map(|rounds| Spread::of(rounds.iter().map(of).collect::<Vec<_>>()))
        };
        let (clients, servers) = (spread(|it| it.client), spread(|it| it.server));
        let rates = measured.each_ref().map(|rounds| rounds.iter().map(|it| it.rate).collect::<Vec<_>>());
        let [coalesced, row_by_row, bulk] = &rates;
        let ratios = |of: &[f64]| Spread::of(coalesced.iter().zip(of).map(|(own, other)| own / other).collect());
        let (of_rows, of_bulk) = (ratios(row_by_row), ratios(bulk));
        let [coalesced, row_by_row, bulk] = rates.map(Spread::of);
        println!(
            "  row by row              {row_by_row} messages/s, {} connections",
            self.row_by_row.pool.status().max_size
        );
        println!("  limit, {} connections    {bulk} rows/s", self.bulk.len());
        println!("  coalesced               {coalesced} messages/s");
        for (n, name) in ["coalesced", "row by row", "limit"].iter().enumerate() {
            println!(
                "  on a processor, {name:<10}  {:.1} us a message here, {:.1} us in the server",
                clients[n], servers[n]
            );
        }
        println!("  times row by row        {of_rows:.1}   goal {ROWS_GOAL}: {}", verdict(of_rows.median >= ROWS_GOAL));
        println!("  of the limit            {of_bulk:.2}   goal {BULK_GOAL}: {}", verdict(of_bulk.median >= BULK_GOAL));
        for (name, spread) in [
            ("coalesced_per_s", coalesced),
            ("row_by_row_per_s", row_by_row),
            ("bulk_limit", bulk),
            ("times_row_by_row", of_rows),
            ("of_bulk_limit", of_bulk),
        ] {
            report.put(&format!("inbox_{sessions}_{name}"), spread.json());
        }
    }
}
