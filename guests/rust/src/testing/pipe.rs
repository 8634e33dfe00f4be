//! The pipe to `sprag test --pipe`, which runs the workflows. Tests reuse each other's processes.
#![allow(clippy::disallowed_types, reason = "the SDK does not depend on parking_lot")]

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};

use serde_json::{Value, json};

const PROTOCOL: u64 = 1;
const REMEDY: &str = "Install the sprag that wrote this SDK on the PATH, or set the variable SPRAG to its path";

/// They end when the test program does, because that closes their input.
static IDLE: Mutex<Vec<Process>> = Mutex::new(Vec::new());

struct Process {
    program: String,
    child: Child,
    output: BufReader<ChildStdout>,
    created_hosts: u64,
    dropped_hosts: Vec<u64>,
}

impl Process {
    fn start() -> Self {
        let program = std::env::var("SPRAG").ok().filter(|path| !path.is_empty()).unwrap_or_else(|| "sprag".to_owned());
        let mut command = Command::new(&program);
        command.args(["test", "--pipe"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        // It survives an interrupt, and deletes its files when its input ends.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut child = command.spawn().unwrap_or_else(|error| fail(&program, &error));
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let mut process = Self { program, child, output, created_hosts: 0, dropped_hosts: Vec::new() };
        let greeting = process.read();
        assert!(
            greeting["protocol"] == PROTOCOL,
            "sprag {} does not match this SDK's test host. {REMEDY}, or run sprag build --update-sdk",
            greeting["version"]
        );
        process
    }

    fn write(&mut self, value: &Value) {
        let input = self.child.stdin.as_mut().expect("the input is piped");
        input.write_all(format!("{value}\n").as_bytes()).unwrap_or_else(|error| fail(&self.program, &error));
    }

    fn read(&mut self) -> Value {
        let mut line = String::new();
        match self.output.read_line(&mut line) {
            Ok(0) => fail(&self.program, &"it has ended, and may be older than this SDK"),
            Ok(_) => serde_json::from_str(&line).unwrap_or_else(|error| fail(&self.program, &error)),
            Err(error) => fail(&self.program, &error),
        }
    }
}

fn fail(program: &str, cause: &dyn std::fmt::Display) -> ! {
    panic!("workflow tests need `{program} test --pipe`, which has failed: {cause}\n{REMEDY}")
}

/// A process that one test host and its clones use. It is `None` during a request, and after one that has panicked.
struct Connection(RefCell<Option<Process>>);

impl Connection {
    fn take(&self) -> Process {
        self.0.take().expect("the test host cannot be used from a stub, or after its pipe has failed")
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        IDLE.lock().unwrap_or_else(PoisonError::into_inner).extend(self.0.take());
    }
}

/// A test host's engine in the other process.
pub(super) struct RemoteHost {
    connection: Rc<Connection>,
    id: u64,
    /// The host that its first request copies.
    original: Option<u64>,
}

impl RemoteHost {
    pub fn new() -> Self {
        let idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner).pop();
        Self::on(Rc::new(Connection(RefCell::new(Some(idle.unwrap_or_else(Process::start))))), None)
    }

    /// Its first request must precede this host's next one.
    pub fn copy(&self) -> Self {
        Self::on(Rc::clone(&self.connection), Some(self.id))
    }

    fn on(connection: Rc<Connection>, original: Option<u64>) -> Self {
        let mut process = connection.take();
        process.created_hosts += 1;
        let id = process.created_hosts;
        connection.0.replace(Some(process));
        Self { connection, id, original }
    }

    /// Sends a request, and replies to the server's questions. Returns its report or its error.
    pub fn send(&self, mut request: Value, mut reply: impl FnMut(&Value) -> Value) -> Value {
        let mut process = self.connection.take();
        request["host"] = json!(self.id);
        request["copyOf"] = json!(self.original);
        request["droppedHosts"] = json!(std::mem::take(&mut process.dropped_hosts));
        process.write(&request);
        loop {
            let output = process.read();
            if output["tag"] == "report" || output["tag"] == "error" {
                self.connection.0.replace(Some(process));
                return output;
            }
            process.write(&reply(&output));
        }
    }
}

impl Drop for RemoteHost {
    fn drop(&mut self) {
        if let Some(process) = self.connection.0.borrow_mut().as_mut() {
            process.dropped_hosts.push(self.id);
        }
    }
}
