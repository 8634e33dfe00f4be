//! The host's figures, each beside the limit it is compared to, measured in the same run.
//!
//! `./x bench [--quick] [--json FILE] [--only PART]`. Parts: end-to-end, latency, start, inbox-cost, big-inbox, memory. What one run of a handler costs against
//! bare wasmtime is `cargo bench -p sprag-runtime`, and the broker over AMQP `cargo bench -p sprag-gateway`; `./x bench` runs both too.

mod host;
mod inbox;
#[path = "../../../host/storage/embedded/benches/limit/mod.rs"]
mod limit;
mod start;

use std::{collections::BTreeMap, path::Path, time::Duration};

use host::Kept;
use serde_json::{Value, json};
use sprag_tests::machine;

/// As in the command: messages are made by one thread and dropped by another: glibc's allocator pays for that with locks and fragments.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What it should reach on two shared cores.
const END_TO_END_GOAL: f64 = 12_000.0;
const OF_LIMIT_GOAL: f64 = 0.35;
const BIG_INBOX_GOAL: f64 = 0.65;
const READY_GOAL: f64 = 500.0;
const RELOAD_GOAL: f64 = 300.0;
const MEMORY_GOAL_MIB: f64 = 300.0;

struct Arguments {
    quick: bool,
    json: Option<String>,
    only: Option<String>,
    /// Set in the child process that measures memory, so that nothing else of a benchmark counts.
    memory_child: bool,
}

fn arguments() -> Arguments {
    let mut arguments = Arguments { quick: false, json: None, only: None, memory_child: false };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--quick" => arguments.quick = true,
            "--json" => arguments.json = Some(words.next().expect("--json takes a file")),
            "--only" => arguments.only = Some(words.next().expect("--only takes a part")),
            "--memory-child" => arguments.memory_child = true,
            // `cargo bench` passes this.
            "--bench" => {}
            // `cargo nextest` lists and `cargo test` runs benches to see that they start; that is not a measurement.
            "--test" | "--list" => std::process::exit(0),
            other => panic!("no such option: {other}"),
        }
    }
    const PARTS: [&str; 6] = ["end-to-end", "latency", "start", "inbox-cost", "big-inbox", "memory"];
    if let Some(only) = &arguments.only {
        assert!(PARTS.contains(&only.as_str()), "no such part: {only}; there are {PARTS:?}");
    }
    arguments
}

fn main() {
    let arguments = arguments();
    let base = tempfile::tempdir().expect("a temporary folder");
    let executor = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("an executor");
    if arguments.memory_child {
        executor.block_on(host::memory(base.path()));
        return;
    }
    let mut report = Report::default();
    println!("machine   {}", machine::describe(base.path()));
    println!("command   ./x bench{}", if arguments.quick { " --quick" } else { "" });
    let wanted = |part: &str| arguments.only.as_deref().is_none_or(|only| only == part);
    if wanted("end-to-end") {
        end_to_end(&executor, base.path(), arguments.quick, &mut report);
    }
    if wanted("latency") {
        latency(&executor, base.path(), arguments.quick, &mut report);
    }
    if wanted("start") {
        start(arguments.quick, &mut report);
    }
    if wanted("inbox-cost") {
        inbox::cost(&executor, base.path(), arguments.quick, &mut report);
    }
    if wanted("big-inbox") && !arguments.quick {
        big_inbox(&executor, base.path(), &mut report);
    }
    if wanted("memory") && !arguments.quick {
        memory(&mut report);
    }
    if let Some(file) = arguments.json {
        report.put("machine", machine::describe(base.path()));
        let text = serde_json::to_string_pretty(&report.0).expect("numbers and texts are JSON");
        std::fs::write(&file, text + "\n").unwrap_or_else(|error| panic!("{file}: {error}"));
        println!("written   {file}");
    }
}

#[derive(Default)]
struct Report(BTreeMap<String, Value>);

impl Report {
    fn put(&mut self, name: &str, value: impl Into<Value>) {
        self.0.insert(name.into(), value.into());
    }
}

/// Median, and the two ends.
struct Spread {
    low: f64,
    median: f64,
    high: f64,
}

impl Spread {
    fn of(mut values: Vec<f64>) -> Self {
        values.sort_unstable_by(f64::total_cmp);
        Self { low: values[0], median: values[values.len() / 2], high: values[values.len() - 1] }
    }

    fn json(&self) -> Value {
        json!({ "min": self.low, "median": self.median, "max": self.high })
    }
}

impl std::fmt::Display for Spread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match f.precision() {
            Some(digits) => {
                write!(f, "{:.*} ({:.*} to {:.*})", digits, self.median, digits, self.low, digits, self.high)
            }
            None => write!(f, "{:.0} ({:.0} to {:.0})", self.median, self.low, self.high),
        }
    }
}

fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "MISSED" }
}

/// Send, run, record, outcome, settle: 1 KB bodies, 512 sessions, a no-op Rust handler, a fresh instance each, everything durable.
fn end_to_end(executor: &tokio::runtime::Runtime, base: &Path, quick: bool, report: &mut Report) {
    let (rounds, messages) = if quick { (3, 20_000) } else { (5, 100_000) };
    let (mut rates, mut limits, mut ratios) = (vec![], vec![], vec![]);
    for round in 0..rounds {
        let dir = base.join(format!("round-{round}"));
        std::fs::create_dir(&dir).expect("a folder");
        let limit = limit::sqlite(&dir, messages, host::SESSIONS, host::BODY);
        let rate = executor.block_on(host::end_to_end(&dir, messages, 0, Kept::default()));
        rates.push(rate);
        limits.push(limit);
        ratios.push(rate / limit);
        std::fs::remove_dir_all(&dir).expect("removed");
    }
    let (rate, limit, ratio) = (Spread::of(rates), Spread::of(limits), Spread::of(ratios));
    println!("\nend to end, {messages} messages, {rounds} rounds: median (least to most)");
    println!("  plain batched SQLite   {limit} messages/s");
    println!(
        "  end to end             {rate} messages/s   goal {END_TO_END_GOAL:.0}: {}",
        verdict(rate.median >= END_TO_END_GOAL)
    );
    println!("  of that limit          {ratio:.2}   goal {OF_LIMIT_GOAL}: {}", verdict(ratio.median >= OF_LIMIT_GOAL));
    report.put("end_to_end_per_s", rate.median);
    report.put("of_sqlite_limit", ratio.median);
    report.put("end_to_end", rate.json());
    report.put("sqlite_limit", limit.json());
}

/// One message at a time on an idle host: from before the send until its outcome is committed.
fn latency(executor: &tokio::runtime::Runtime, base: &Path, quick: bool, report: &mut Report) {
    let dir = base.join("latency");
    std::fs::create_dir(&dir).expect("a folder");
    let before = machine::fsyncs(&dir, 100).expect("fsync");
    let mut took = executor.block_on(host::one_at_a_time(&dir, if quick { 100 } else { 500 }));
    let after = machine::fsyncs(&dir, 100).expect("fsync");
    took.sort_unstable();
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    let fsync = millis(before[50]).midpoint(millis(after[50]));
    let (median, p99) = (millis(took[took.len() / 2]), millis(took[took.len() * 99 / 100]));
    let goal = 2.0 * fsync + 2.0;
    println!("\none message at a time on an idle host, {} messages", took.len());
    println!("  fsync                  {fsync:.3} ms (median of 100 before and 100 after)");
    println!(
        "  send to completed      {median:.3} ms median, {p99:.3} ms p99   goal {goal:.3} (2 fsyncs + 2 ms): {}",
        verdict(median <= goal)
    );
    report.put("fsync_ms", fsync);
    report.put("idle_send_to_completed_ms", json!({ "median": median, "p99": p99, "goal": goal }));
}

/// The real process, with the shop's three handlers.
fn start(quick: bool, report: &mut Report) {
    let times = if quick { 5 } else { 15 };
    let millis = |times: Vec<Duration>| Spread::of(times.into_iter().map(|time| time.as_secs_f64() * 1e3).collect());
    let (ready, reload) = (millis(start::ready(times)), millis(start::reload(times)));
    println!("\nthe real process with three handlers (Rust, JavaScript, Python), {times} times");
    println!("  ready, warm cache      {ready} ms   goal {READY_GOAL:.0}: {}", verdict(ready.median < READY_GOAL));
    println!("  rebuilt handler serves {reload} ms   goal {RELOAD_GOAL:.0}: {}", verdict(reload.median < RELOAD_GOAL));
    report.put("ready_ms", ready.json());
    report.put("reload_ms", reload.json());
}

/// Five million records in the inbox against none, in turns.
fn big_inbox(executor: &tokio::runtime::Runtime, base: &Path, report: &mut Report) {
    const ROWS: usize = 5_000_000;
    let run = |name: &str, rows| {
        let dir = base.join(name);
        std::fs::create_dir(&dir).expect("a folder");
        let rate = executor.block_on(host::end_to_end(&dir, 100_000, rows, Kept::default()));
        std::fs::remove_dir_all(&dir).expect("removed");
        rate
    };
    let none = run("none", 0);
    let many = run("many", ROWS);
    let none = none.midpoint(run("none-again", 0));
    let ratio = many / none;
    println!("\n{ROWS} inbox rows (SQLite page cache 64 MiB)");
    println!("  without                {none:.0} messages/s (mean of one run before and one after)");
    println!(
        "  with                   {many:.0} messages/s = {ratio:.2}   goal {BIG_INBOX_GOAL}: {}",
        verdict(ratio >= BIG_INBOX_GOAL)
    );
    report.put("with_5m_inbox_rows", json!({ "without_per_s": none, "with_per_s": many, "ratio": ratio }));
}

/// 100,000 idle sessions with history and 1,000,000 inbox rows, in a process of its own.
fn memory(report: &mut Report) {
    let output = std::process::Command::new(std::env::current_exe().expect("this program"))
        .arg("--memory-child")
        .output()
        .expect("the child runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mib: f64 = String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number");
    println!("\n100,000 idle sessions with history and 1,000,000 inbox rows");
    println!("  resident               {mib:.0} MiB   goal {MEMORY_GOAL_MIB:.0}: {}", verdict(mib < MEMORY_GOAL_MIB));
    report.put("resident_mib", mib);
}
