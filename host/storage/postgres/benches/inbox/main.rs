//! The inbox on PostgreSQL, next to what the same server does with the same rows in the same run.
//!
//! Part of `./x bench`; alone: `cargo bench --workspace --bench inbox -- [--quick] [--json FILE] [--only PART] [--rows N]`. Parts:
//! coalescing, purge, hosts, which takes ten minutes and is only run by name (`--part` is another word for `--only`). Figures are added to those that the file has.
//!
//! The server is one of this benchmark's own: that of the tests does not write to the disk, and nothing measured there would say anything.
//! Clients and server share the machine.

mod coalescing;
mod hosts;
mod purge;
mod report;

use std::{
    fs::File,
    io::Write as _,
    path::Path,
    time::{Duration, Instant},
};

use report::{Report, Spread};
use sprag_core::ids::EndpointName;
use sprag_postgres::{Options, PostgresStore};
use sprag_sql::SqlStore;
use sprag_testkit::databases::{Server, Setup};
use tokio_postgres::{Client, NoTls};

/// As in the command.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The first three are what makes a commit last; they are the defaults, said here because the server of the tests is without. The others are
/// what whoever runs a server of this size sets.
const SETTINGS: [(&str, &str); 6] = [
    ("fsync", "on"),
    ("synchronous_commit", "on"),
    ("full_page_writes", "on"),
    ("shared_buffers", "1GB"),
    ("max_wal_size", "4GB"),
    ("max_connections", "100"),
];
/// Rows for the purge.
const ROWS: u64 = 5_000_000;
const QUICK_ROWS: u64 = 200_000;

struct Arguments {
    quick: bool,
    json: Option<String>,
    only: Option<String>,
    rows: Option<u64>,
}

fn arguments() -> Arguments {
    let mut arguments = Arguments { quick: false, json: None, only: None, rows: None };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--quick" => arguments.quick = true,
            "--json" => arguments.json = Some(words.next().expect("--json takes a file")),
            "--only" | "--part" => arguments.only = Some(words.next().expect("--only takes a part")),
            "--rows" => {
                let rows = words.next().and_then(|word| word.parse().ok());
                arguments.rows = Some(rows.filter(|rows| *rows >= 1_000).expect("--rows takes a number from 1000 on"));
            }
            // `cargo bench` passes this.
            "--bench" => {}
            // `cargo nextest` lists and `cargo test` runs benches to see that they start; that is not a measurement.
            "--test" | "--list" => std::process::exit(0),
            other => panic!("no such option: {other}"),
        }
    }
    const PARTS: [&str; 3] = ["coalescing", "purge", "hosts"];
    if let Some(only) = &arguments.only {
        assert!(PARTS.contains(&only.as_str()), "no such part: {only}; there are {PARTS:?}");
    }
    arguments
}

fn main() {
    let arguments = arguments();
    let rows = arguments.rows.unwrap_or(if arguments.quick { QUICK_ROWS } else { ROWS });
    let data = std::env::temp_dir();
    let machine = report::machine(&data);
    println!("machine   {machine}");
    println!("command   {}", std::env::args().skip(1).fold("inbox".to_owned(), |all, word| all + " " + &word));
    let settings = SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let server = Server::start(Setup { settings, ..Setup::default() });
    let executor = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("an executor");
    let bench = Bench { server, quick: arguments.quick };
    println!("server    {}", executor.block_on(bench.settings()));
    let fsync = fsync(&data);
    println!("disk      8 KiB and fsync: {fsync:.2} ms, the median (least to most)");
    let mut report = Report::default();
    report.put("inbox_fsync_ms", fsync.json());
    let wanted = |part: &str| arguments.only.as_deref().is_none_or(|only| only == part);
    if wanted("coalescing") {
        executor.block_on(coalescing::run(&bench, &mut report));
    }
    if wanted("purge") {
        executor.block_on(purge::run(&bench, rows, &mut report));
    }
    if arguments.only.as_deref() == Some("hosts") {
        executor.block_on(hosts::run(&bench, rows, &mut report));
    }
    if let Some(file) = arguments.json {
        report.add_to(&file, machine);
        println!("written   {file}");
    }
}

struct Bench {
    server: Server,
    quick: bool,
}

impl Bench {
    fn rounds(&self) -> usize {
        if self.quick { 3 } else { 5 }
    }

    /// Without TLS: what is measured is the same for all, and the store's `prefer` comes to that with this server.
    fn url(&self) -> String {
        self.server.url("postgres").replace("sslmode=prefer", "sslmode=disable")
    }

    /// A plain connection.
    async fn client(&self) -> Client {
        let (client, connection) = tokio_postgres::connect(&self.url(), NoTls).await.expect("the server lets us in");
        tokio::spawn(async move {
            // Its error is the client's next one too.
            let _ = connection.await;
        });
        client
    }

    async fn store(&self) -> SqlStore {
        PostgresStore::open(Options::new(self.url())).await.expect("the store opens")
    }

    /// What the server itself says of how it runs.
    async fn settings(&self) -> String {
        let names: Vec<&str> = SETTINGS.iter().map(|(name, _)| *name).chain(["wal_sync_method"]).collect();
        let client = self.client().await;
        let mut said = vec![format!("PostgreSQL {}", show(&client, "server_version").await)];
        for name in names {
            said.push(format!("{name} {}", show(&client, name).await));
        }
        said.join(", ")
    }
}

async fn show(client: &Client, name: &str) -> String {
    client.query_one(&format!("SHOW {name}"), &[]).await.expect("a setting").get(0)
}

fn endpoint() -> EndpointName {
    "shop".into()
}

/// What one page and its way to the disk take here, in milliseconds.
fn fsync(folder: &Path) -> Spread {
    let path = folder.join(format!("sprag-bench-{}", std::process::id()));
    let mut file = File::create(&path).expect("a file");
    let one = |_| {
        let begun = Instant::now();
        file.write_all(&[7; 8192]).and_then(|()| file.sync_data()).expect("a page can be written");
        millis(begun.elapsed())
    };
    let times = (0..100).map(one).collect();
    std::fs::remove_file(&path).expect("it was just made");
    Spread::of(times)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
