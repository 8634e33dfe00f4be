//! Runs the shared scenarios on the SDK's test host, so that it follows the same rules as the real host.

use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::Deserialize;
use serde_json::{Map, Value};
use sprag_handler::http::HttpError;
use sprag_handler::testing::{Request, Response, SqlResult, TestHost};

use crate::Work;

/// A test is native code, in which `HashSet` and `rand` get their seeds from the operating system.
const NEEDS_COMPONENT: [&str; 3] =
    ["determinism/hash-order.toml", "determinism/random-bytes.toml", "determinism/random-numbers.toml"];

/// The parts of a scenario that the test host provides. `sprag` reads the steps and checks their expectations.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Setup {
    given: Given,
    http: Vec<Stub>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Given {
    state: State,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct State {
    work: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stub {
    url: String,
    times: Option<u32>,
    status: Option<u16>,
    error: Option<String>,
}

#[test]
fn the_test_host_passes_the_shared_scenarios() {
    let mut files = list_scenarios();
    files.retain(|file| !file.parent().unwrap().ends_with("scripts"));
    files.retain(|file| !NEEDS_COMPONENT.iter().any(|name| file.ends_with(name)));
    assert!(!files.is_empty());
    let mut failed = Vec::new();
    for file in &files {
        let name = file.strip_prefix(root()).unwrap();
        println!("running {}", name.display());
        if catch_unwind(|| run(file)).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these scenarios failed: {failed:#?}");
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios")
}

fn list_scenarios() -> Vec<PathBuf> {
    let list = |directory: PathBuf| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = list(root()).flat_map(list).collect();
    files.sort();
    files
}

fn run(file: &Path) {
    let Setup { given, mut http } = toml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
    let mut host = TestHost::new::<Work>();
    host.now = Some(UNIX_EPOCH);
    for (key, value) in &given.state.work {
        host.state.set_json(key, value);
    }
    host.http(move |request| respond(&mut http, request));
    host.sql(|_| SqlResult::Changed(1));
    host.__run_scenario(file, &root().join("../sprag.toml"));
}

fn respond(stubs: &mut [Stub], request: &Request) -> Result<Response, HttpError> {
    let is_match = |url: &str| url.strip_suffix('*').map_or(url == request.url, |start| request.url.starts_with(start));
    let stub = stubs.iter_mut().find(|stub| stub.times != Some(0) && is_match(&stub.url));
    let stub = stub.expect("each request has a stub");
    stub.times = stub.times.map(|times| times - 1);
    match &stub.error {
        Some(error) => Err(HttpError::Failed(error.clone())),
        None => Ok(Response::new(stub.status.unwrap_or(200))),
    }
}
