//! What this machine offers: for a person who wonders why something is slow or missing.

use std::{
    io::Write as _,
    net::{SocketAddr, TcpListener},
    path::Path,
    time::Duration,
};

use serde::Serialize;
use sprag_api::view::{Handler, Health, Listing, Worker, WorkerState};
use sprag_assembly::{
    databases::{self, Problem},
    engine::reject_embedded_data,
    failure::{Exit, Failure, Outcome},
    hostfile::HostFile,
    resources,
    terminal::{self, GOOD, WAITING},
};
use sprag_build::{Language, Toolbox, default_tools_folder};
use sprag_config::{self as config, Config, StoreKind};
use sprag_operations::describe_skew;
use sprag_runtime::{Mode, Runtime, RuntimeConfig};

use super::{offsets::describe_lag, workers};
use crate::{
    args::DoctorArgs,
    client::{Client, HostArgs},
    output,
};

#[derive(Debug, Serialize)]
struct Finding {
    name: String,
    ok: bool,
    text: String,
}

pub(crate) fn doctor(args: &DoctorArgs) -> Outcome {
    let mut host_args = args.plain.host.clone();
    if let Some(folder) = &args.folder {
        host_args.dir.clone_from(folder);
    }
    // This machine is not the one of a host elsewhere.
    let findings = match &host_args.host {
        Some(address) => elsewhere(address, &host_args),
        None => here(args.config.as_deref(), &host_args),
    };
    if args.plain.json {
        output::json(&Listing::whole(findings))?;
        return Ok(Exit::Done);
    }
    // No table, which would cut what to do about a finding.
    let width = findings.iter().map(|finding| finding.name.chars().count()).max().unwrap_or_default();
    for Finding { name, ok, text } in &findings {
        let (mark, style) = if *ok { ("ok  ", GOOD) } else { ("note", WAITING) };
        output::line(&format!("{style}{mark}{style:#}  {name:width$}  {}", terminal::safe(text)))?;
    }
    Ok(Exit::Done)
}

fn here(config: Option<&Path>, args: &HostArgs) -> Vec<Finding> {
    let folder = args.dir.as_path();
    let file = config.map_or_else(|| folder.join(config::FILE), Path::to_owned);
    let read = if config.is_some() || file.exists() { Config::load(&file) } else { Config::for_folder(folder) };
    // Where the host writes, as soon as it has.
    let data = read.as_ref().ok().map(|config| config.host.data.clone()).filter(|data| data.is_dir());
    let data = data.as_deref().unwrap_or(folder);
    let configured = match &read {
        Ok(config) => ports(config, folder),
        Err(wrong) => vec![finding("configuration", false, wrong.to_string())],
    };
    let storage = read.as_ref().ok().and_then(postgres_engine).unwrap_or_else(|| fsync(data));
    [kernel(), pool(), processors(), memory(read.as_ref().ok().and_then(|it| it.host.memory)), disk(data), storage]
        .into_iter()
        .chain(read.iter().flat_map(stores))
        .chain(read.iter().flat_map(kafka))
        .chain(configured)
        .chain(proxy_variables())
        .chain(host(args))
        .chain(compilers(folder))
        .collect()
}

/// The lag and the problems of each source on Kafka, and the topics that cannot be published to.
fn kafka(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for name in config.kafka.keys() {
        let label = format!("kafka {name}");
        let inspected = resources::executor().and_then(|it| it.block_on(sprag_assembly::kafka::inspect(config, name)));
        let report = match inspected {
            Ok(report) => report,
            Err(failure) => {
                findings.push(finding(label, false, format!("{}; {}", failure.text, failure.help.unwrap_or_default())));
                continue;
            }
        };
        findings.extend(report.publish_errors.iter().map(|text| finding(&label, false, text)));
        for source in &report.sources {
            let label = format!("offsets {}", source.endpoint);
            findings.extend(source.problems.iter().map(|problem| finding(&label, false, &problem.text)));
            if !source.partitions.is_empty() {
                findings.push(finding(label, true, describe_lag(source)));
            }
        }
    }
    findings
}

fn proxy_variables() -> Vec<Finding> {
    let problems = sprag_assembly::proxy::check().unwrap_or_else(|invalid| vec![invalid.to_string()]);
    problems.into_iter().map(|text| finding("proxy", false, text)).collect()
}

fn finding(name: impl Into<String>, ok: bool, text: impl Into<String>) -> Finding {
    Finding { name: name.into(), ok, text: text.into() }
}

/// Replaces the fsync measurement, because such a host commits nothing to its own disk.
fn postgres_engine(config: &Config) -> Option<Finding> {
    let name = config.host.engine.as_ref()?;
    let steps = databases::schema_steps(config, name, &config.stores[name], None);
    let (ok, text) = match reject_embedded_data(config).and_then(|()| resources::executor()?.block_on(steps)) {
        Ok(steps) if steps.found == 0 => {
            (false, format!("[store.{name}] has no tables; start a host or see `sprag schema {name}`"))
        }
        Ok(steps) if steps.sql.is_empty() => (true, format!("[store.{name}] is reachable and has the current schema")),
        Ok(_) => (false, format!("[store.{name}] has an older schema; run `sprag upgrade`")),
        Err(failure) => (false, failure.text),
    };
    Some(finding("engine", ok, text))
}

/// Compares each SQL database's clock with this machine's, and reports a PostgreSQL store's access and condition.
fn stores(config: &Config) -> Vec<Finding> {
    let runtime = match resources::executor() {
        Ok(runtime) => runtime,
        Err(failure) => return vec![finding("clock", false, failure.text)],
    };
    let mut findings = Vec::new();
    for (name, database) in &config.stores {
        let mut warnings = Vec::new();
        let inspected = runtime.block_on(databases::inspect(config, name, database, |text| warnings.push(text)));
        let about_pool = warnings.extract_if(.., |text| text.starts_with(databases::POOL_WARNING));
        findings.extend(about_pool.map(|text| finding(format!("pool {name}"), false, text)));
        if database.kind == StoreKind::Postgres {
            let label = format!("access {name}");
            findings.extend(warnings.iter().map(|text| finding(&label, false, text)));
            match &inspected {
                Ok(_) if warnings.is_empty() => {
                    let text = "only the store's user, the owner and superusers can read Sprag's tables";
                    findings.push(finding(label, true, text));
                }
                // A pooler, a missing grant or an unusable `sql_role`.
                Err(Problem::Other(text)) => {
                    findings.push(finding(label, false, text));
                    continue;
                }
                _ => {}
            }
            if matches!(inspected, Ok(_) | Err(Problem::Schema(_) | Problem::Outdated(_))) {
                match runtime.block_on(databases::diagnose(config, name, database)) {
                    Ok(found) => findings
                        .extend(found.into_iter().map(|it| finding(format!("{} {name}", it.topic), it.ok, it.text))),
                    Err(problem) => findings.push(finding(format!("snapshot {name}"), false, problem.text())),
                }
            }
        }
        let (ok, text) = match inspected {
            Ok(None) => continue,
            Ok(Some(skew)) => {
                describe_skew(skew).map_or((true, "agrees with this machine's".to_owned()), |text| (false, text))
            }
            Err(Problem::Outdated(text)) => (false, format!("not compared: {text}; run `sprag upgrade`")),
            Err(problem) => (false, format!("not compared: {}", problem.text())),
        };
        findings.push(finding(format!("clock {name}"), ok, text));
    }
    findings
}

fn kernel() -> Finding {
    let uname = rustix::system::uname();
    let system = [uname.sysname(), uname.release(), uname.machine()].map(|part| part.to_string_lossy()).join(" ");
    let fallback = if sprag_platform::current().is_portable() { ", portable fallback" } else { "" };
    finding("kernel", true, format!("{system}{fallback}"))
}

/// What a host would get here, by asking for it.
fn pool() -> Finding {
    let mode = match Runtime::new(RuntimeConfig::default()) {
        Ok(runtime) => runtime.mode().clone(),
        Err(error) => return finding("instance pool", false, error.to_string()),
    };
    let platform = sprag_platform::current();
    match mode {
        // A newer kernel would not help the portable fallback.
        Mode::Pool { .. } if !platform.is_portable() && !platform.reports_written_pages() => {
            let text = format!(
                "{mode}; the kernel does not report written pages (PAGEMAP_SCAN, from Linux 6.7), so a fresh instance \
                 costs about three times as much"
            );
            finding("instance pool", false, text)
        }
        Mode::Pool { .. } => finding("instance pool", true, mode.to_string()),
        Mode::OnDemand { .. } => finding("instance pool", false, mode.to_string()),
    }
}

fn processors() -> Finding {
    match std::thread::available_parallelism() {
        Ok(count) => finding("processors", count.get() > 1, count.to_string()),
        Err(error) => finding("processors", false, error.to_string()),
    }
}

fn memory(configured: Option<u64>) -> Finding {
    let detected = sprag_platform::measure_memory().map(|memory| memory.total);
    sprag_runtime::set_memory_size(configured);
    let Some(size) = sprag_runtime::memory_size() else {
        return finding("memory", false, "unknown, so runs have no budget; set `memory` in [host]");
    };
    let source = if configured.is_some() { "`memory` in [host]" } else { "detected" };
    let text = format!("{} MiB ({source}), of which runs can use up to {} MiB", size.total >> 20, size.per_run >> 20);
    match detected.filter(|detected| configured > Some(*detected)) {
        Some(detected) => finding("memory", false, format!("{text}, but this machine has only {} MiB", detected >> 20)),
        None => finding("memory", true, text),
    }
}

fn disk(folder: &Path) -> Finding {
    match rustix::fs::statvfs(folder) {
        Ok(stat) => {
            let free = stat.f_bavail.saturating_mul(stat.f_frsize);
            finding(
                "disk",
                free > 1 << 30,
                format!("{} free in {}", bytesize::ByteSize(free).display().iec(), folder.display()),
            )
        }
        Err(error) => finding("disk", false, format!("{}: {error}", folder.display())),
    }
}

/// What one durable write costs here: the floor under every latency.
fn fsync(folder: &Path) -> Finding {
    const ROUNDS: usize = 21;
    let measure = || -> std::io::Result<Duration> {
        let mut file = tempfile::tempfile_in(folder)?;
        let mut times = Vec::with_capacity(ROUNDS);
        for _ in 0..ROUNDS {
            file.write_all(&[0; 4_096])?;
            let began = sprag_clock::real::instant();
            file.sync_data()?;
            times.push(began.elapsed());
        }
        times.sort_unstable();
        Ok(times[ROUNDS / 2])
    };
    match measure() {
        Ok(median) => finding(
            "fsync",
            median < Duration::from_millis(20),
            format!("{:.2} ms (median of {ROUNDS})", median.as_secs_f64() * 1_000.0),
        ),
        Err(error) => finding("fsync", false, format!("cannot write in {}: {error}", folder.display())),
    }
}

/// Those that `sprag dev` would take in this folder.
fn ports(config: &Config, folder: &Path) -> Vec<Finding> {
    // What the host of this folder has is where it should be.
    let of_host = HostFile::find(folder).ok().flatten().map(|(_, file)| file);
    let served: Vec<SocketAddr> = of_host
        .iter()
        .flat_map(|file| {
            let socket = |url: &str| url.strip_prefix("http://")?.parse().ok();
            [socket(&file.address), file.applications.as_deref().and_then(socket), file.amqp, file.administration]
        })
        .flatten()
        .collect();
    [
        ("port", Some(config.host.console), "`sprag dev --console 127.0.0.1:0` uses a free port"),
        ("port of applications", config.host.applications, "change [host] applications"),
        ("port of AMQP", config.embedded.listen.address, "`sprag dev --amqp 127.0.0.1:0` uses a free port"),
        (
            "port of administration",
            config.embedded.administration.address,
            "`sprag dev --administration 127.0.0.1:0` uses a free port",
        ),
    ]
    .into_iter()
    .filter(|(name, ..)| matches!(*name, "port" | "port of applications") || config.host.engine.is_none())
    .filter_map(|(name, address, advice)| Some((name, address?, advice)))
    .map(|(name, address, advice)| match TcpListener::bind(address) {
        Ok(_) => finding(name, true, format!("{address} is free")),
        Err(_) if served.contains(&address) => {
            finding(name, true, format!("{address} is used by this directory's host"))
        }
        Err(error) => finding(name, false, format!("{address}: {error}; {advice}")),
    })
    .collect()
}

/// Whether one runs here, and what of it is not well: what `/readyz` says.
fn host(args: &HostArgs) -> Vec<Finding> {
    let (path, file) = match HostFile::find(&args.dir) {
        Ok(None) => return vec![finding("host", true, "not running in this directory")],
        Err(error) => return vec![finding("host", false, error.to_string())],
        Ok(Some(found)) => found,
    };
    // Its own token, whatever SPRAG_TOKEN is for.
    match ask_host(&HostArgs { token: None, ..args.clone() }, &format!("process {} at {}", file.pid, file.address)) {
        Ok(findings) => findings,
        Err(_) => vec![finding(
            "host",
            false,
            format!("{} names process {} at {}, which does not respond", path.display(), file.pid, file.address),
        )],
    }
}

fn elsewhere(address: &str, args: &HostArgs) -> Vec<Finding> {
    match ask_host(args, address) {
        Ok(findings) => findings,
        Err(failure) => vec![finding("host", false, failure.text)],
    }
}

fn ask_host(args: &HostArgs, who: &str) -> Result<Vec<Finding>, Failure> {
    let client = Client::connect(args)?;
    let mut findings = of_health(&client.get("health")?, who);
    match client.get::<Listing<Handler>>("handlers") {
        Ok(handlers) => findings.extend(handlers.items.into_iter().flat_map(of_handler)),
        Err(failure) => findings.push(finding("handler files", false, format!("not compared: {}", failure.text))),
    }
    Ok(findings)
}

/// The health check has already reported a service without workers.
fn of_handler(handler: Handler) -> Vec<Finding> {
    let Handler { name, service, file_notice, .. } = handler;
    let of_worker = |worker: Worker| {
        let ok = worker.state != WorkerState::Disconnected && worker.stalls == 0;
        finding(format!("worker of {name}"), ok, workers::describe(&worker))
    };
    let file = file_notice.map(|notice| finding(format!("file of {name}"), false, notice));
    let workers = service.and_then(|service| service.workers).unwrap_or_default();
    file.into_iter().chain(workers.into_iter().map(of_worker)).collect()
}

fn of_health(health: &Health, who: &str) -> Vec<Finding> {
    let ready = if health.ready { "ready" } else { "not ready" };
    let first = finding("host", health.ready, format!("{who} is {ready}"));
    let shown = health.checks.iter().filter(|check| !check.ok || check.name == "storage forecast");
    let parts =
        shown.map(|check| finding(format!("host: {}", check.name), check.ok, check.reason.clone().unwrap_or_default()));
    let stalls = health.stalls.iter().map(|stall| {
        let name = stall.endpoint.as_ref().map_or("stalled".to_owned(), |endpoint| format!("stalled: {endpoint}"));
        finding(name, false, stall.to_string())
    });
    std::iter::once(first).chain(parts).chain(stalls).collect()
}

/// What `sprag build` would compile with, by asking it.
fn compilers(folder: &Path) -> Vec<Finding> {
    let toolbox = match Toolbox::new(default_tools_folder()) {
        Ok(toolbox) => toolbox,
        Err(error) => return vec![finding("compilers", false, error.to_string())],
    };
    let look = |language: Language| {
        let name = format!("{language:?}");
        match sprag_build::compiler(language, folder, &toolbox) {
            Ok(found) => finding(name, true, found),
            Err(error) => finding(name, false, error.to_string()),
        }
    };
    Language::ALL.map(look).into()
}
