//! The real process in a folder of its own, as a user runs it.
//!
//! Tests here take nothing from inside: they start `sprag`, speak to its API, call its verbs, send it signals, and read what it left on the disk.
//! Everything that is waited for has a bound, and says at the end what it waited for and what the host wrote.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;

/// The hang guard of a wait for a condition.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// A start may have to compile a handler. This is below nextest's limit, so that a failure shows the host's log.
const START_PATIENCE: Duration = Duration::from_secs(150);

/// Every test host gets these variables. Without them, a managed identity would query the cloud's instance metadata
/// service. Nothing can listen on port 0.
pub const LOOPBACK_IDENTITY: [(&str, &str); 2] =
    [("IDENTITY_ENDPOINT", "http://127.0.0.1:0/"), ("IDENTITY_HEADER", "unused")];

/// `target/PROFILE`, where this test was built.
fn built() -> PathBuf {
    let test = std::env::current_exe().expect("a process knows its file");
    test.parent().and_then(Path::parent).expect("tests are built into target/PROFILE/deps").to_owned()
}

/// The command that is tested. `SPRAG_BINARY` names another build of it (`tests/deploy/static`).
pub fn binary() -> PathBuf {
    let path = std::env::var_os("SPRAG_BINARY").map_or_else(|| built().join("sprag"), PathBuf::from);
    assert!(path.exists(), "{} is missing: ./x setup builds it", path.display());
    path
}

/// A component that `./x setup` has built.
pub fn guest(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../guests/out/{name}.wasm"));
    assert!(path.exists(), "{} is missing: ./x setup builds it", path.display());
    path
}

/// Looks again and again until there is an answer; `what` says in the failure what was waited for. Most of the time belongs to the host: a look that is
/// expensive for it (a long listing) is taken less often.
pub fn until<T>(what: &str, patience: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        let looked = Instant::now();
        if let Some(found) = look() {
            return found;
        }
        assert!(began.elapsed() < patience, "waited {patience:?} in vain: {what}");
        pass_after(looked.elapsed(), began.elapsed());
    }
}

/// Like [`until`], for work whose duration depends on the machine. It fails once `progress`, such as a count of runs,
/// has not changed for [`PATIENCE`].
#[track_caller]
pub fn until_unless_stalled<T>(what: &str, progress: impl Fn() -> usize, mut look: impl FnMut() -> Option<T>) -> T {
    let (mut since, mut last) = (Instant::now(), None);
    loop {
        let looked = Instant::now();
        if let Some(found) = look() {
            return found;
        }
        pass_after(looked.elapsed(), since.elapsed());
        // Most waits end at once, and need not ask for the progress.
        if last.is_none() && since.elapsed() > Duration::from_secs(1) || since.elapsed() > PATIENCE {
            let now = Some(progress());
            assert_ne!(now, last, "no progress for {PATIENCE:?}: {what}");
            (since, last) = (Instant::now(), now);
        }
    }
}

/// Waits until nothing is left of work that gets less. However much it is, and however slow the machine: only a standstill fails, and `state` says then
/// how things are.
#[track_caller]
pub fn until_none_is_left(what: &str, mut left: impl FnMut() -> usize, state: impl FnOnce() -> String) {
    let (mut since, mut least) = (Instant::now(), usize::MAX);
    loop {
        let looked = Instant::now();
        let now = left();
        if now == 0 {
            return;
        }
        if now < least {
            (since, least) = (Instant::now(), now);
        }
        if since.elapsed() > PATIENCE {
            panic!("for {PATIENCE:?} no fewer than {least} were left: {what}\n{}", state());
        }
        pass_after(looked.elapsed(), since.elapsed());
    }
}

/// Like [`until_none_is_left`], for work that may be stuck behind the long leases of a failed host. `expire` ends all
/// leases when the work stands still. The interval doubles each time, so that a slow host can finish too.
#[track_caller]
pub fn until_none_is_left_expiring(
    what: &str,
    mut left: impl FnMut() -> usize,
    mut expire: impl FnMut(),
    state: impl FnOnce() -> String,
) {
    let (mut since, mut least, mut interval) = (Instant::now(), usize::MAX, Duration::from_millis(500));
    let poll = || {
        let now = left();
        if now < least {
            (since, least) = (Instant::now(), now);
        } else if since.elapsed() > interval {
            expire();
            (since, interval) = (Instant::now(), interval * 2);
        }
        now
    };
    until_none_is_left(what, poll, state);
}

/// Sleeps between two polls: longer after an expensive poll, and after waiting for a second or more.
fn pass_after(poll: Duration, waited: Duration) {
    let is_benchmark = !cfg!(debug_assertions);
    let least = Duration::from_millis(if is_benchmark || waited < Duration::from_secs(1) { 5 } else { 50 });
    pass((poll * 4).clamp(least, Duration::from_millis(500)));
}

/// Lets time pass, between two looks or because time itself is what a test is about (a kill at a random point).
#[expect(
    clippy::disallowed_methods,
    reason = "the one place: the interval of a bounded poll, or the random time of a kill"
)]
pub fn pass(time: Duration) {
    std::thread::sleep(time);
}

/// What a verb ended with.
#[derive(Debug)]
pub struct Ended {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    /// Runs the command to its end.
    pub fn of(mut command: Command) -> Self {
        let output = command.output().expect("the command runs");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("the command writes UTF-8");
        Self { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    /// Its JSON; for verbs that were called with `--json`.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("not JSON ({error}): {self:?}"))
    }

    #[track_caller]
    pub fn done(self) -> Self {
        assert_eq!(self.code, Some(0), "{self:?}");
        self
    }
}

/// A folder with a configuration and handlers.
pub struct Place {
    /// Goes away with this value.
    _dir: Option<TempDir>,
    path: PathBuf,
}

impl Place {
    /// `handlers`: which component under which name.
    pub fn new(toml: &str, handlers: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let mut place = Self::at(dir.path(), toml, handlers);
        place._dir = Some(dir);
        place
    }

    /// In a folder that the test has made.
    pub fn at(dir: &Path, toml: &str, handlers: &[(&str, &str)]) -> Self {
        let path = dir.canonicalize().expect("the folder is there");
        fs::write(path.join("sprag.toml"), toml).expect("the folder can be written");
        fs::create_dir_all(path.join("handlers")).expect("the folder can be written");
        for (component, name) in handlers {
            fs::copy(guest(component), path.join(format!("handlers/{name}.wasm"))).expect("a component can be copied");
        }
        Self { _dir: None, path }
    }

    /// A folder as it is.
    pub fn of(dir: &Path) -> Self {
        Self { _dir: None, path: dir.canonicalize().expect("the folder is there") }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn handler(&self, name: &str) -> PathBuf {
        self.path.join(format!("handlers/{name}.wasm"))
    }

    pub fn database(&self) -> PathBuf {
        self.path.join(".sprag/engine.db")
    }

    /// A command in this folder; compiled code is shared by all tests.
    pub fn command(&self, args: &[&str]) -> Command {
        let cache = std::env::var_os("SPRAG_CACHE").map_or_else(|| built().join("../tests-compiled"), PathBuf::from);
        let mut command = Command::new(binary());
        command
            .args(args)
            .current_dir(&self.path)
            .env("SPRAG_CACHE", cache)
            .env("USER", "olga")
            .envs(LOOPBACK_IDENTITY)
            .env_remove("SPRAG_HOST")
            .env_remove("SPRAG_TOKEN")
            .env_remove("SPRAG_LOG")
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
            .env_remove("SPRAG_CONFIG")
            .stdin(Stdio::null());
        command
    }

    /// Runs a verb to its end.
    pub fn sprag(&self, args: &[&str]) -> Ended {
        Ended::of(self.command(args))
    }

    /// Starts a host, and does not wait for it.
    pub fn spawn(&self, args: &[&str]) -> Host {
        self.spawn_with(args, [("", ""); 0])
    }

    /// The same with these variables in its environment.
    pub fn spawn_with(
        &self,
        args: &[&str],
        variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
    ) -> Host {
        let mut command = self.command(args);
        command.envs(variables);
        self.start(command)
    }

    /// Starts a command that becomes a host in this folder.
    pub fn start(&self, mut command: Command) -> Host {
        if !command.get_envs().any(|(name, value)| name == "IDENTITY_ENDPOINT" && value.is_some()) {
            command.envs(LOOPBACK_IDENTITY);
        }
        let log = self.path.join("host.log");
        let open = || File::options().create(true).append(true).open(&log).expect("the log can be written");
        let child = command.stdout(open()).stderr(open()).spawn().expect("the host starts");
        Host { child, path: self.path.clone(), log, agent: agent(), address: String::new(), token: String::new() }
    }

    /// Starts `sprag dev` and waits until it is ready.
    pub fn dev(&self) -> Host {
        let mut host = self.spawn(&["dev", "."]);
        host.ready();
        host
    }

    /// Starts `sprag run` and waits until it is ready.
    pub fn run(&self) -> Host {
        let mut host = self.spawn(&["run"]);
        host.ready();
        host
    }
}

fn agent() -> ureq::Agent {
    ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(PATIENCE)).proxy(None).build().into()
}

/// An answer of the API.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub json: Value,
}

impl Answer {
    #[track_caller]
    pub fn ok(self) -> Value {
        assert!((200..300).contains(&self.status), "{self:?}");
        self.json
    }
}

/// What a scraper of metrics gets.
#[derive(Debug)]
pub struct Scraped {
    pub content_type: String,
    pub text: String,
}

/// Where a host can be asked. Several threads may hold one.
#[derive(Clone)]
pub struct Api {
    agent: ureq::Agent,
    address: String,
    token: String,
}

impl Api {
    pub fn get(&self, path: &str) -> Result<Answer, ureq::Error> {
        let request = self.agent.get(format!("{}{path}", self.address));
        answer(request.header("authorization", format!("Bearer {}", self.token)).call()?)
    }

    pub fn post(&self, path: &str, key: &str, body: &Value) -> Result<Answer, ureq::Error> {
        let request = self
            .agent
            .post(format!("{}{path}", self.address))
            .header("authorization", format!("Bearer {}", self.token));
        answer(request.header("idempotency-key", key).send_json(body)?)
    }

    pub fn delete(&self, path: &str) -> Result<Answer, ureq::Error> {
        let request = self.agent.delete(format!("{}{path}", self.address));
        answer(request.header("authorization", format!("Bearer {}", self.token)).call()?)
    }

    /// The same host, asked with another token.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: token.to_owned(), ..self.clone() }
    }

    /// The status of a request that calls the host by this name.
    pub fn get_as(&self, path: &str, name: &str) -> Result<u16, ureq::Error> {
        let request = self.agent.get(format!("{}{path}", self.address)).header("host", name);
        Ok(request.header("authorization", format!("Bearer {}", self.token)).call()?.status().as_u16())
    }

    /// Sends messages under their own ids.
    pub fn send(&self, entity: &str, messages: &[Value]) -> Result<Answer, ureq::Error> {
        self.send_with(&[], entity, messages)
    }

    /// The same with more headers.
    pub fn send_with(&self, headers: &[(&str, &str)], entity: &str, messages: &[Value]) -> Result<Answer, ureq::Error> {
        let mut request = self
            .agent
            .post(format!("{}/api/send", self.address))
            .header("authorization", format!("Bearer {}", self.token));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        answer(request.send_json(serde_json::json!({ "entity": entity, "messages": messages }))?)
    }
}

fn answer(mut response: ureq::http::Response<ureq::Body>) -> Result<Answer, ureq::Error> {
    let status = response.status().as_u16();
    let text = response.body_mut().with_config().limit(64 << 20).read_to_string()?;
    let json = serde_json::from_str(&text).unwrap_or(Value::String(text));
    Ok(Answer { status, json })
}

/// A running host. It is killed when this value goes.
pub struct Host {
    child: Child,
    path: PathBuf,
    log: PathBuf,
    agent: ureq::Agent,
    address: String,
    token: String,
}

impl Host {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// `http://127.0.0.1:8080`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The host's own token.
    pub fn token(&self) -> &str {
        &self.token
    }

    pub fn api(&self) -> Api {
        Api { agent: self.agent.clone(), address: self.address.clone(), token: self.token.clone() }
    }

    /// Whether its own file says where it is, by now.
    pub fn found(&mut self) -> bool {
        let Ok(text) = fs::read_to_string(self.path.join(".sprag/host.json")) else { return false };
        let file: Value = serde_json::from_str(&text).expect("host.json is written whole");
        if file["pid"] != self.pid() {
            return false;
        }
        self.address = file["address"].as_str().expect("host.json has the address").to_owned();
        self.token = file["token"].as_str().expect("host.json has the token").to_owned();
        true
    }

    /// Waits until the host says that it is ready.
    #[track_caller]
    pub fn ready(&mut self) {
        let began = Instant::now();
        while !(self.found() && self.api().get("/readyz").is_ok_and(|answer| answer.status == 200)) {
            if let Some(status) = self.ended() {
                panic!("the host ended at start: {status}\n{}", self.log());
            }
            assert!(
                began.elapsed() < START_PATIENCE,
                "the host is not ready: {:?}\n{}",
                self.api().get("/readyz").map(|it| it.json),
                self.log()
            );
            pass(Duration::from_millis(2));
        }
    }

    /// What hosts of this folder have written so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.api().get(path).unwrap_or_else(|error| panic!("GET {path}: {error}\n{}", self.log())).ok()
    }

    /// All of a listing, part after part. `path` has a query already.
    pub fn all_items(&self, path: &str) -> Vec<Value> {
        let mut items = Vec::new();
        let mut part = self.get(path);
        loop {
            items.extend(part["items"].as_array().expect("a listing has items").iter().cloned());
            let Some(next) = part["next"].as_str() else { return items };
            part = self.get(&format!("{path}&after={next}"));
        }
    }

    /// `/metrics`, without a token.
    #[track_caller]
    pub fn scrape(&self) -> Scraped {
        let failed = |error: ureq::Error| -> ! { panic!("GET /metrics: {error}\n{}", self.log()) };
        let mut response = match self.agent.get(format!("{}/metrics", self.address)).call() {
            Ok(response) => response,
            Err(error) => failed(error),
        };
        assert_eq!(response.status().as_u16(), 200, "{}", self.log());
        let content_type =
            response.headers().get("content-type").and_then(|it| it.to_str().ok()).unwrap_or_default().to_owned();
        match response.body_mut().read_to_string() {
            Ok(text) => Scraped { content_type, text },
            Err(error) => failed(error),
        }
    }

    /// The items of a listing.
    #[track_caller]
    pub fn items(&self, path: &str) -> Vec<Value> {
        self.get(path)["items"].as_array().expect("a listing has items").clone()
    }

    #[track_caller]
    pub fn send(&self, entity: &str, messages: &[Value]) {
        self.api().send(entity, messages).unwrap_or_else(|error| panic!("send: {error}\n{}", self.log())).ok();
    }

    /// Waits until this event has this outcome.
    #[track_caller]
    pub fn outcome(&self, event: &str, outcome: &str) -> Value {
        let path = format!("/api/events/{event}");
        let began = Instant::now();
        loop {
            let polled = Instant::now();
            let answer = self.api().get(&path).expect("the host answers");
            if answer.json["outcome"] == outcome {
                return answer.json;
            }
            assert!(began.elapsed() < PATIENCE, "{event} is not {outcome}: {answer:?}\n{}", self.log());
            pass_after(polled.elapsed(), began.elapsed());
        }
    }

    /// The sum of all series of a metric.
    #[track_caller]
    pub fn metric(&self, name: &str) -> f64 {
        let text = self.scrape().text;
        let series = text.lines().filter_map(|line| line.strip_prefix(name)).filter(|it| it.starts_with(['{', ' ']));
        series.map(|it| it.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok()).expect("a number")).sum()
    }

    /// Waits for the gauges that appear only when this many endpoints' inboxes and outboxes have been measured.
    #[track_caller]
    pub fn wait_for_store_sizes(&self, endpoints: usize) {
        until("inboxes and outboxes are measured", PATIENCE, || {
            let text = self.scrape().text;
            let counts = ["\nsprag_inbox_rows{", "kind=\"poison\"}"].map(|series| text.matches(series).count());
            (counts == [endpoints; 2]).then_some(())
        });
    }

    /// Waits until the sum of all series of a metric is at least `least`.
    #[track_caller]
    pub fn wait_for_metric(&self, name: &str, least: usize) {
        until(&format!("{name} reaches {least}"), PATIENCE, || (self.metric(name) >= least as f64).then_some(()));
    }

    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process can be asked")
    }

    /// Waits until the process has ended, by itself or as it was told.
    #[track_caller]
    pub fn wait(&mut self, patience: Duration) -> ExitStatus {
        until("the host ends", patience, || self.ended())
    }

    pub fn signal(&self, signal: libc::c_int) -> io::Result<()> {
        let status = Command::new("kill").arg(format!("-{signal}")).arg(self.pid().to_string()).status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("kill: {status}"))) }
    }

    /// `SIGTERM`, and its exit code.
    #[track_caller]
    pub fn stop(mut self) -> Option<i32> {
        self.signal(libc::SIGTERM).expect("the host is there");
        self.wait(PATIENCE).code()
    }

    /// `SIGKILL`; fails when the host had ended by itself before.
    #[track_caller]
    pub fn kill(mut self) {
        if let Some(status) = self.ended() {
            panic!("the host ended by itself: {status}\n{}", self.log());
        }
        self.child.kill().expect("the process is ours");
        let status = self.child.wait().expect("the process is ours");
        assert_eq!(status.signal(), Some(libc::SIGKILL), "the host ended by itself\n{}", self.log());
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            _ = self.child.kill();
            _ = self.child.wait();
        }
    }
}
