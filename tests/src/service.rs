//! A fake worker for a service handler. A test decides when its jobs end, and when it connects or disconnects.

mod socket;

use std::{
    collections::BTreeMap,
    net::Shutdown,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::{Value, json};

pub use self::socket::{Received, Socket};
use crate::host::{Host, PATIENCE, pass, until};

/// Well below the lease of `sprag dev`, because tests share their machine.
const HELLO_INTERVAL: Duration = Duration::from_millis(250);

/// The result of a job that has succeeded.
pub fn done() -> Value {
    json!({ "result": "done" })
}

/// A `hello` of a worker that takes every type, and has no jobs.
pub fn hello(worker: &str, connection: u64, concurrency: u32) -> Value {
    json!({
        "frame": "hello", "protocol": 1, "worker": worker, "connection": connection, "types": ["*"],
        "concurrency": concurrency, "jobs": [],
    })
}

/// A `run` frame.
#[derive(Debug, Clone)]
pub struct Run {
    pub id: String,
    pub types: Value,
    pub time_ms: u64,
    pub event: Value,
    /// The frame as it has arrived.
    pub text: String,
}

/// Returns a job's result, or `None` to let it run until [`FakeWorker::finish`].
type Script = Arc<dyn Fn(&Run) -> Option<Value> + Send + Sync>;

pub struct WorkerBuilder {
    handler: String,
    token: Option<String>,
    hello: Value,
    script: Script,
}

impl WorkerBuilder {
    pub fn name(mut self, name: &str) -> Self {
        self.hello["name"] = json!(name);
        self
    }

    pub fn types(mut self, types: &[&str]) -> Self {
        self.hello["types"] = json!(types);
        self
    }

    pub fn concurrency(mut self, concurrency: u32) -> Self {
        self.hello["concurrency"] = json!(concurrency);
        self
    }

    /// Replaces the host's own token.
    pub fn token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    /// See [`FakeWorker::answer`].
    pub fn answer(self, script: impl Fn(&Run) -> Option<Value> + Send + Sync + 'static) -> Self {
        Self { script: Arc::new(script), ..self }
    }

    /// Returns after the first `welcome`.
    #[track_caller]
    pub fn connect(self, host: &Host) -> FakeWorker {
        let Self { handler, token, hello, script } = self;
        let state = State {
            hello,
            script,
            connection: 0,
            sender: None,
            jobs: BTreeMap::new(),
            runs: Vec::new(),
            dones: Vec::new(),
            welcome: Value::Null,
            hellos: 0,
            welcomes: 0,
            ending: None,
        };
        let worker = FakeWorker { handler, token, state: Arc::new(Mutex::new(state)) };
        worker.reconnect(host);
        worker
    }
}

struct State {
    hello: Value,
    script: Script,
    connection: u64,
    sender: Option<Socket>,
    /// The listed jobs. One that has ended has its `result` frame.
    jobs: BTreeMap<String, Option<String>>,
    runs: Vec<Run>,
    dones: Vec<String>,
    welcome: Value,
    /// Those of the latest connection.
    hellos: usize,
    welcomes: usize,
    ending: Option<Received>,
}

impl State {
    fn is_current(&self, connection: u64) -> bool {
        self.connection == connection && self.sender.is_some()
    }

    /// The receiving thread records the end of a connection.
    fn send(&mut self, frame: impl ToString) {
        if let Some(sender) = &mut self.sender {
            sender.send(frame);
        }
    }

    fn send_hello(&mut self) {
        let mut hello = self.hello.clone();
        hello["connection"] = json!(self.connection);
        hello["jobs"] = json!(Vec::from_iter(self.jobs.keys()));
        self.hellos += 1;
        self.send(hello);
    }

    fn finish(&mut self, run: &Run, members: &str) {
        let frame = format!(r#"{{"frame":"result","run":{},{members}}}"#, json!(run.id));
        self.send(&frame);
        self.jobs.insert(run.id.clone(), Some(frame));
    }

    fn receive(&mut self, text: String) {
        let frame: Value = serde_json::from_str(&text).expect("frames are JSON");
        let id = frame["run"].as_str().unwrap_or_default().to_owned();
        match frame["frame"].as_str() {
            Some("welcome") => self.welcomes += 1,
            Some("run") if !self.jobs.contains_key(&id) => {
                let time_ms = frame["time_ms"].as_u64().expect("a run has a time");
                let run = Run { id, types: frame["types"].clone(), time_ms, event: frame["event"].clone(), text };
                self.jobs.insert(run.id.clone(), None);
                if let Some(result) = (self.script)(&run) {
                    self.finish(&run, &format!(r#""result":{result}"#));
                }
                self.runs.push(run);
            }
            Some("done") => {
                self.jobs.retain(|job, result| *job != id || result.is_none());
                self.dones.push(id);
            }
            _ => {}
        }
    }
}

/// Dropping it is a crash.
pub struct FakeWorker {
    handler: String,
    token: Option<String>,
    state: Arc<Mutex<State>>,
}

impl FakeWorker {
    /// By default, the worker takes every type and 16 jobs, which run until [`Self::finish`].
    pub fn build(handler: &str) -> WorkerBuilder {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let hello = hello(&format!("fake-{}", COUNT.fetch_add(1, Relaxed)), 0, 16);
        WorkerBuilder { handler: handler.to_owned(), token: None, hello, script: Arc::new(|_| None) }
    }

    #[track_caller]
    pub fn connect(host: &Host, handler: &str) -> Self {
        Self::build(handler).connect(host)
    }

    /// Opens the next connection, and sends the kept results after its first `welcome`.
    #[track_caller]
    pub fn reconnect(&self, host: &Host) {
        self.disconnect();
        let token = self.token.as_deref().unwrap_or(host.token());
        let mut socket = Socket::with_token(host.address(), &self.handler, token).expect("the host accepts the worker");
        let mut state = self.state.lock();
        state.connection += 1;
        (state.sender, state.ending) = (Some(socket.sender()), None);
        (state.hellos, state.welcomes) = (0, 1);
        state.send_hello();
        state.welcome = socket.expect("welcome");
        for result in Vec::from_iter(state.jobs.values().flatten().cloned()) {
            state.send(result);
        }
        let (shared, connection) = (Arc::clone(&self.state), state.connection);
        thread::spawn(move || receive_frames(socket, &shared, connection));
        let shared = Arc::clone(&self.state);
        thread::spawn(move || send_hellos(&shared, connection));
    }

    /// Ends the connection without a close frame. The jobs continue.
    pub fn disconnect(&self) {
        if let Some(mut sender) = self.state.lock().sender.take() {
            // This fails only if the host has already ended the connection.
            _ = sender.stream().shutdown(Shutdown::Both);
        }
    }

    /// Announces a stop, and waits until the host has stored it.
    #[track_caller]
    pub fn begin_stop(&self) {
        let mut state = self.state.lock();
        state.hello["concurrency"] = json!(0);
        state.send_hello();
        let hellos = state.hellos;
        drop(state);
        self.wait("the host answers", |state| (state.welcomes >= hellos).then_some(()));
    }

    /// Announces a stop, waits until every job has had its `done`, and closes the connection.
    #[track_caller]
    pub fn stop(&self) {
        self.begin_stop();
        self.wait("all jobs are done", |state| state.jobs.is_empty().then_some(()));
        self.state.lock().sender.as_mut().expect("a connection").close();
        assert_eq!(self.wait_for_close().0, 1000);
    }

    /// Decides about each later run. `None` lets the job run until [`Self::finish`].
    pub fn answer(&self, script: impl Fn(&Run) -> Option<Value> + Send + Sync + 'static) {
        self.state.lock().script = Arc::new(script);
    }

    /// `result` is JSON, or its text.
    pub fn finish(&self, run: &Run, result: impl std::fmt::Display) {
        self.state.lock().finish(run, &format!(r#""result":{result}"#));
    }

    /// Ends a job with a result that is not its own answer.
    pub fn finish_with_cause(&self, run: &Run, result: Value, cause: &str) {
        self.state.lock().finish(run, &format!(r#""result":{result},"cause":"{cause}""#));
    }

    /// Ends a job with the result that `once` has stored for an earlier run.
    pub fn finish_as_repeat(&self, run: &Run, result: Value) {
        self.state.lock().finish(run, &format!(r#""result":{result},"repeat":true"#));
    }

    /// Drops a job, as if its `run` had been lost.
    pub fn forget(&self, run: &Run) {
        self.state.lock().jobs.remove(&run.id);
    }

    /// The first `welcome` of the latest connection.
    pub fn welcome(&self) -> Value {
        self.state.lock().welcome.clone()
    }

    pub fn runs(&self) -> Vec<Run> {
        self.state.lock().runs.clone()
    }

    /// The ids of the events of all runs, in the order of their arrival.
    pub fn event_ids(&self) -> Vec<String> {
        self.runs().iter().map(|run| run.event["id"].as_str().expect("an event has an id").to_owned()).collect()
    }

    /// Waits until at least `count` runs of the event have arrived, and returns all of them.
    #[track_caller]
    pub fn runs_of(&self, event: &str, count: usize) -> Vec<Run> {
        self.wait(&format!("{count} runs of {event} arrive"), |state| {
            let found = Vec::from_iter(state.runs.iter().filter(|run| run.event["id"] == event).cloned());
            (found.len() >= count).then_some(found)
        })
    }

    /// Waits for the event's first run.
    #[track_caller]
    pub fn run_of(&self, event: &str) -> Run {
        self.runs_of(event, 1).remove(0)
    }

    #[track_caller]
    pub fn wait_for_done(&self, run: &Run) {
        self.wait("the run is done", |state| state.dones.contains(&run.id).then_some(()));
    }

    /// Waits until the host has renewed the lease this many more times, which is about four times a second.
    #[track_caller]
    pub fn wait_for_welcomes(&self, count: usize) {
        let target = self.state.lock().welcomes + count;
        self.wait("the host renews the lease", |state| (state.welcomes >= target).then_some(()));
    }

    /// Returns the code and the reason.
    #[track_caller]
    pub fn wait_for_close(&self) -> (u16, String) {
        match self.wait("the host closes the connection", |state| state.ending.clone()) {
            Received::Close(code, reason) => (code, reason),
            other => panic!("{other:?} instead of a close frame"),
        }
    }

    #[track_caller]
    fn wait<T>(&self, what: &str, find: impl Fn(&State) -> Option<T>) -> T {
        until(what, PATIENCE, || {
            let state = self.state.lock();
            let found = find(&state);
            assert!(found.is_some() || state.ending.is_none(), "{:?} before {what}", state.ending);
            found
        })
    }
}

impl Drop for FakeWorker {
    fn drop(&mut self) {
        self.disconnect();
    }
}

fn receive_frames(mut socket: Socket, state: &Mutex<State>, connection: u64) {
    loop {
        let received = socket.receive();
        let mut state = state.lock();
        match received {
            _ if !state.is_current(connection) => return,
            Received::Text(text) => state.receive(text),
            ending => {
                (state.sender, state.ending) = (None, Some(ending));
                return;
            }
        }
    }
}

fn send_hellos(state: &Mutex<State>, connection: u64) {
    loop {
        pass(HELLO_INTERVAL);
        let mut state = state.lock();
        if !state.is_current(connection) {
            return;
        }
        state.send_hello();
    }
}
