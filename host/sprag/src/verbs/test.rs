//! `sprag test`.

mod database;
pub(crate) mod sandbox;

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, GOOD},
};
use sprag_config::{self as config, Config};
use sprag_scenarios::{Project, ProjectError, Report, junit, test_host};

use self::{database::DatabaseServer, sandbox::Sandbox};
use crate::{args::LogFormat, output};

const DIRECTORY: &str = "scenarios";
/// The JUnit report has the whole trace.
const TRACE_LINES: usize = 40;

#[derive(Debug, Args)]
#[command(after_help = "\
Builds the handlers and runs each scenarios/*.toml on a temporary engine, with virtual time and stubbed HTTP.
Exits with 1 if a scenario fails or is invalid. `sprag explain SPR0701` shows a scenario file.

Examples:
  sprag test
  sprag test scenarios/refund.toml
  sprag test --database env:TEST_DATABASE_URL
  sprag test --no-build --junit report.xml")]
pub(crate) struct TestArgs {
    /// Projects, directories of scenarios, or scenario files
    #[arg(default_value = ".")]
    paths: Vec<PathBuf>,
    /// Run only scenarios whose path contains this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Also write a JUnit XML report
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Run each scenario once, without duplicates and crashes
    #[arg(long)]
    no_faults: bool,
    /// Do not build handlers; test the existing components
    #[arg(long)]
    no_build: bool,
    /// Configuration file [default: the nearest sprag.toml above each scenario]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Run migrations and SQL in a temporary schema on this PostgreSQL server; pass env:NAME or file:PATH to keep the
    /// password out of the process list
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// Use a temporary database instead of a schema, for SQL that names a schema
    #[arg(long, requires = "database")]
    temporary_database: bool,
    /// Serve the SDKs' TestHost on standard input and output
    #[arg(long, hide = true)]
    pipe: bool,
}

fn serve_test_hosts() -> Outcome {
    let project = Sandbox::without_handlers(Config::parse(test_host::CONFIG, Path::new("."))?);
    let load = |file: &Path| -> Result<Box<dyn Project>, ProjectError> {
        Ok(Box::new(Sandbox::without_handlers(Config::load_offline(file)?)))
    };
    let served = test_host::serve(&project, &load);
    served.map_err(|error| Failure::failed(format!("the pipe to the test's process has failed: {error}")))?;
    Ok(Exit::Done)
}

pub(crate) fn test(args: &TestArgs) -> Outcome {
    super::serve::start_log(LogFormat::Human, "off")?;
    if args.pipe {
        return serve_test_hosts();
    }
    let mut files = Vec::new();
    for path in &args.paths {
        files.extend(discover(path)?);
    }
    files.retain(|file| args.filter.as_ref().is_none_or(|text| file.to_string_lossy().contains(text)));
    if files.is_empty() {
        return Err(Failure::usage("no scenario's path contains the text of --filter"));
    }
    if let Some(file) = args.config.as_ref().filter(|file| !file.is_file()) {
        return Err(Failure::usage(format!("--config: {} is not a file", file.display())));
    }
    let config_of = |file: &Path| args.config.clone().unwrap_or_else(|| find_config(file));
    let server = args.database.as_ref().map(|url| DatabaseServer::connect(url, args.temporary_database)).transpose()?;
    let mut reports = Vec::new();
    // An invalid scenario is reported when it runs.
    let variables_of = |file: &Path| sprag_scenarios::variables(file).unwrap_or_default();
    for files in files.chunk_by(|a, b| config_of(a) == config_of(b) && variables_of(a) == variables_of(b)) {
        let config_file = config_of(&files[0]);
        let sandbox = Sandbox::load(&config_file, variables_of(&files[0]), !args.no_build)?;
        let production = config_file.exists().then(|| Config::load_offline(&config_file)).transpose()?;
        let on_postgres = server.as_ref().map(|server| server.host(&sandbox, production.as_ref())).transpose()?;
        let project = on_postgres.as_ref().map_or(&sandbox as &dyn Project, |project| project);
        let mut warned = BTreeSet::new();
        for file in files {
            let report = sprag_scenarios::run(project, file, !args.no_faults);
            let cleaned = server.as_ref().map_or(Ok(()), DatabaseServer::clean_up);
            print(&report)?;
            cleaned?;
            for warning in &report.warnings {
                if warned.insert(warning.clone()) {
                    terminal::warn(warning);
                }
            }
            reports.push(report);
        }
    }
    let failed = reports.iter().filter(|report| report.result.is_err()).count();
    output::line(&format!("{} passed, {failed} failed", reports.len() - failed))?;
    if let Some(file) = &args.junit {
        let directory = file.parent().map_or(Ok(()), fs::create_dir_all);
        let written = directory.and_then(|()| fs::write(file, junit::render(&reports)));
        written.map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
    }
    Ok(if failed == 0 { Exit::Done } else { Exit::Failed })
}

fn discover(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let is_project = [config::FILE, DIRECTORY, "handlers", "Cargo.toml"].iter().any(|name| path.join(name).exists());
    let directory = if is_project { path.join(DIRECTORY) } else { path.to_owned() };
    let cause = match walk(&directory) {
        Ok(files) if !files.is_empty() => return Ok(files),
        Ok(_) => "it has no .toml files".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::usage(format!("no scenarios in {}: {cause}", directory.display()))
        .code("SPR0701")
        .help("`sprag explain SPR0701` shows a scenario file"))
}

fn walk(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with('.') {
            continue;
        }
        if path.join(config::FILE).is_file() {
            files.extend(
                path.join(DIRECTORY).is_dir().then(|| walk(&path.join(DIRECTORY))).transpose()?.into_iter().flatten(),
            );
        } else if path.is_dir() {
            files.extend(walk(&path)?);
        } else if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")) {
            files.push(path.strip_prefix(".").unwrap_or(&path).to_owned());
        }
    }
    files.sort();
    Ok(files)
}

/// The configuration file of a scenario's project. A project that has none runs with the defaults of `dev`.
fn find_config(scenario: &Path) -> PathBuf {
    let absolute = scenario.canonicalize().unwrap_or_else(|_| scenario.to_owned());
    let with = |name: &str| absolute.ancestors().find(|directory| directory.join(name).exists());
    with(config::FILE).or_else(|| with(DIRECTORY)).unwrap_or(Path::new(".")).join(config::FILE)
}

fn print(Report { file, schedules, took, result, .. }: &Report) -> Result<(), Failure> {
    let Err(problem) = result else {
        let file = terminal::safe(&file.display().to_string());
        let seconds = took.as_secs_f64();
        let plural = if *schedules == 1 { "" } else { "s" };
        return output::line(&format!(
            "{GOOD}ok{GOOD:#}      {file} {FAINT}({schedules} execution{plural}, {seconds:.1} s){FAINT:#}"
        ));
    };
    let indent = |text: &str| terminal::safe(text).replace('\n', "\n        ");
    let status = if problem.is_failure { "FAILED" } else { "ERROR " };
    output::line(&format!("{BAD}{status}{BAD:#}  {}", indent(&problem.describe(file))))?;
    let omitted = problem.trace.len().saturating_sub(TRACE_LINES);
    let notice = (omitted > 0).then(|| format!("({omitted} earlier lines; --junit keeps them all)"));
    let mut trace = notice.iter().chain(&problem.trace[omitted..]);
    trace.try_for_each(|line| output::line(&format!("        {FAINT}| {}{FAINT:#}", indent(line))))
}
