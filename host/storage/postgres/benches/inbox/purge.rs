//! Inserts while a purge goes on (spec 4, A48 to A50), next to the same inserts without one.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use serde_json::json;
use sprag_core::{effect::StoreWrite, ids::MessageId, time::Timestamp};
use sprag_sql::SqlStore;
use sprag_store::{Written, prelude::*};
use tokio_postgres::Client;

use crate::{
    Bench, endpoint, millis,
    report::{Report, Spread, verdict},
};

/// What it should reach.
const WORST_GOAL: f64 = 5.0;
pub(crate) const RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// As `host/worker/src/upkeep.rs` has them.
pub(crate) const BATCH: u32 = 1_000;
pub(crate) const PASS: Duration = Duration::from_secs(30);
const QUICK_PASS: Duration = Duration::from_secs(5);
/// Time between two inserts, whatever becomes of those before: 500 each second.
const PACE: Duration = Duration::from_millis(2);
/// How often the backlog is noted.
const LOOK: Duration = Duration::from_secs(1);

/// Rows as a host would have written them in the course of two weeks, the first of them before its retention began.
const FILL: &str = "INSERT INTO sprag_inbox (hash, endpoint, message_id, recorded_at) \
     SELECT sha256(m.id::bytea), $1, m.id, m.at FROM (SELECT $2::text || '-' || lpad(n::text, 28, '0') AS id, CASE WHEN n <= $3::bigint \
     THEN $5::bigint - 604800000 + (n - 1) * 604800000 / $3::bigint \
     ELSE $5::bigint + 3600000 + (n - $3::bigint) * 600000000 / ($4::bigint - $3::bigint + 1) END AS at \
     FROM generate_series(1::bigint, $4::bigint) n) m";

pub(crate) async fn run(bench: &Bench, rows: u64, report: &mut Report) {
    let store = bench.store().await;
    let client = bench.client().await;
    let pass = if bench.quick { QUICK_PASS } else { PASS };
    let before = sprag_clock::now().before(RETENTION);
    let part = Part { store, client, before, pass };
    let old = rows / 10 * 9;
    println!(
        "\npurge: {rows} rows, {old} of them past retention; an insert each {} ms; batches of {BATCH} for at most {} s; {} rounds of both",
        PACE.as_millis(),
        pass.as_secs(),
        bench.rounds()
    );
    part.client.batch_execute("TRUNCATE sprag_inbox").await.expect("an empty table");
    part.fill("fill", old, rows).await;
    let mut rounds = Vec::new();
    for round in 1..=bench.rounds() {
        let backlog = part.backlog().await;
        if backlog < old / 2 {
            part.fill(&format!("again{round}"), old - backlog, old - backlog).await;
        }
        let one = part.round().await;
        println!("round {round}\n  without  {}\n  with     {}", Latency::of(&one.without), Latency::of(&one.with));
        println!("  {}", one.purge);
        rounds.push(one);
    }
    summary(&rounds, report);
}

fn summary(rounds: &[Round], report: &mut Report) {
    let latencies = |of: fn(&Round) -> &Vec<f64>| rounds.iter().map(|round| Latency::of(of(round))).collect::<Vec<_>>();
    let (without, with) = (latencies(|round| &round.without), latencies(|round| &round.with));
    println!("over all rounds: median (least to most)");
    for (name, which) in [("without", &without), ("with", &with)] {
        let spread = |of: fn(&Latency) -> f64| Spread::of(which.iter().map(of).collect());
        let (median, p99, worst) = (spread(|it| it.median), spread(|it| it.p99), spread(|it| it.worst));
        println!("  {name:<8} median {median:.2} ms, p99 {p99:.2} ms, worst {worst:.2} ms");
        let all = json!({ "median": median.json(), "p99": p99.json(), "worst": worst.json() });
        report.put(&format!("inbox_insert_{name}_purge_ms"), all);
    }
    let worst = |of: &[Latency]| of.iter().map(|it| it.worst).fold(0.0, f64::max);
    let ratio = worst(&with) / worst(&without);
    let ratios = Spread::of(with.iter().zip(&without).map(|(with, without)| with.worst / without.worst).collect());
    let falls = rounds.iter().all(|round| round.purge.falls());
    println!(
        "  worst of all with, by worst of all without: {ratio:.2}   goal at most {WORST_GOAL}: {}",
        verdict(ratio <= WORST_GOAL)
    );
    // One bad moment without a purge must not hide what a purge does: both count.
    println!(
        "  the same, by round       {ratios:.2}   goal at most {WORST_GOAL}: {}",
        verdict(ratios.median <= WORST_GOAL)
    );
    println!("  the backlog falls        {}", verdict(falls));
    report.put("inbox_purge_worst_ratio", ratio);
    report.put("inbox_purge_worst_ratio_by_round", ratios.json());
    report.put("inbox_purge_per_s", Spread::of(rounds.iter().map(|round| round.purge.rate()).collect()).json());
    report.put("inbox_backlog", rounds.iter().map(|round| round.purge.backlog.clone()).collect::<Vec<_>>());
}

pub(crate) struct Part {
    pub(crate) store: SqlStore,
    /// For what is not measured.
    pub(crate) client: Client,
    pub(crate) before: Timestamp,
    pub(crate) pass: Duration,
}

/// How long each insert took, in milliseconds, and what the purge did.
struct Round {
    without: Vec<f64>,
    with: Vec<f64>,
    purge: Purged,
}

impl Part {
    pub(crate) async fn fill(&self, name: &str, old: u64, rows: u64) {
        let begun = Instant::now();
        let number = |n: u64| i64::try_from(n).expect("not that many");
        let endpoint = endpoint();
        self.client
            .execute(FILL, &[&endpoint.as_str(), &name, &number(old), &number(rows), &self.before.0])
            .await
            .expect("rows");
        println!("  {rows} rows written in {:.0} s", begun.elapsed().as_secs_f64());
    }

    pub(crate) async fn backlog(&self) -> u64 {
        let sql = "SELECT count(*) FROM sprag_inbox WHERE endpoint = $1 AND recorded_at < $2";
        let row = self.client.query_one(sql, &[&endpoint().as_str(), &self.before.0]).await.expect("a number");
        u64::try_from(row.get::<_, i64>(0)).expect("not negative")
    }

    /// What each half begins with: nothing dead in the table, nothing left for the next checkpoint.
    pub(crate) async fn settle(&self) {
        for sql in ["VACUUM (ANALYZE) sprag_inbox", "CHECKPOINT"] {
            self.client.batch_execute(sql).await.expect("it may");
        }
    }

    async fn round(&self) -> Round {
        self.settle().await;
        let mut without = inserts(&self.store, PACE, tokio::time::sleep(self.pass)).await;
        self.settle().await;
        let before = self.backlog().await;
        let mut purge = None;
        let with = inserts(&self.store, PACE, async { purge = Some(self.purge(before).await) }).await;
        let mut purge: Purged = purge.expect("it has ended");
        purge.backlog.push(self.backlog().await);
        // The longer one has more chances of a bad moment.
        without.retain(|insert| insert.due < purge.took);
        let times = |inserts: Vec<Insert>| inserts.iter().map(|insert| insert.took).collect();
        Round { without: times(without), with: times(with), purge }
    }

    /// One pass, as the worker does it; and each second what is left.
    async fn purge(&self, backlog: u64) -> Purged {
        let begun = Instant::now();
        let (mut deleted, mut batches, mut looks) = (0, Vec::new(), vec![backlog]);
        loop {
            let batch = Instant::now();
            let gone = self.store.purge_inbox(&endpoint(), self.before, BATCH).await.expect("a purge");
            batches.push(millis(batch.elapsed()));
            deleted += u64::from(gone);
            let took = begun.elapsed();
            if took >= LOOK * u32::try_from(looks.len()).expect("not that many") {
                looks.push(backlog - deleted);
            }
            if gone < BATCH || took >= self.pass {
                return Purged { took, deleted, batches: Spread::of(batches), backlog: looks };
            }
        }
    }
}

/// What a pass of the purge did.
struct Purged {
    took: Duration,
    deleted: u64,
    /// How long one took, in milliseconds.
    batches: Spread,
    /// Rows past retention: at the start, then each second, and what is there at the end.
    backlog: Vec<u64>,
}

impl Purged {
    /// It never grows, and there is less in the end.
    fn falls(&self) -> bool {
        self.backlog.is_sorted_by(|before, after| before >= after) && self.backlog.last() < self.backlog.first()
    }

    fn rate(&self) -> f64 {
        self.deleted as f64 / self.took.as_secs_f64()
    }
}

impl fmt::Display for Purged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let backlog: Vec<String> = self.backlog.iter().map(|rows| (rows / 1_000).to_string()).collect();
        write!(
            f,
            "purge    {} rows in {:.1} s, a batch {:.1} ms; backlog each second, in thousands: {}",
            self.deleted,
            self.took.as_secs_f64(),
            self.batches,
            backlog.join(" ")
        )
    }
}

/// How long inserts took, in milliseconds.
pub(crate) struct Latency {
    median: f64,
    p99: f64,
    pub(crate) worst: f64,
    count: usize,
}

impl Latency {
    pub(crate) fn of(times: &[f64]) -> Self {
        let mut times = times.to_vec();
        times.sort_unstable_by(f64::total_cmp);
        let at = |part: f64| times[((times.len() - 1) as f64 * part) as usize];
        Self { median: at(0.5), p99: at(0.99), worst: at(1.0), count: times.len() }
    }
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { median, p99, worst, count } = self;
        write!(f, "{count} inserts, median {median:.2} ms, p99 {p99:.2} ms, worst {worst:.2} ms")
    }
}

/// One insert.
pub(crate) struct Insert {
    /// Since the first.
    due: Duration,
    /// From when it was due until the store said that it is written: whatever it waited for is in it.
    pub(crate) took: f64,
}

/// Inserts at a steady pace for as long as the other goes on, and at least one.
pub(crate) async fn inserts(store: &SqlStore, pace: Duration, meanwhile: impl Future<Output = ()>) -> Vec<Insert> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let mut tasks = Vec::new();
    let mut pace = tokio::time::interval(pace);
    let begun = tokio::time::Instant::now();
    let insert = |due: tokio::time::Instant| {
        let (store, id) = (store.clone(), format!("insert-{:029}", NUMBER.fetch_add(1, Ordering::Relaxed)));
        tokio::spawn(async move {
            let write = StoreWrite { record: vec![MessageId::from(id)], ..StoreWrite::default() };
            assert_eq!(store.write(&endpoint(), write).await.expect("it is written"), Written::Done);
            Insert { due: due.saturating_duration_since(begun), took: millis(due.elapsed()) }
        })
    };
    tokio::pin!(meanwhile);
    loop {
        tokio::select! {
            due = pace.tick() => tasks.push(insert(due)),
            () = &mut meanwhile => break,
        }
    }
    let mut done = Vec::new();
    for task in tasks {
        done.push(task.await.expect("an insert ends well"));
    }
    done
}
