//! A RabbitMQ server for one test, and `pika` as an independent client (Debian: `rabbitmq-server`, `python3-pika`).

use std::{
    fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{PASSWORD, USER, ports::Ports, server::pause};
use crate::wait::HANG_GUARD;

const LAUNCHER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../samples/rabbitmq/local-rabbitmq");
/// The launcher uses the three ports before this one.
const TLS_PORT_OFFSET: u16 = 3;

#[derive(Debug, Clone, Default)]
pub struct Setup {
    /// Lines for `rabbitmq.conf`.
    pub settings: String,
    /// Adds a TLS listener with this certificate and key: absolute paths of PEM files.
    pub tls: Option<(PathBuf, PathBuf)>,
}

/// Dropping it ends the server and deletes its data.
pub struct RabbitMq {
    process: Mutex<Option<Child>>,
    directory: TempDir,
    ports: Ports,
    /// The port of the cluster's first node.
    seed: u16,
    tls: bool,
}

impl RabbitMq {
    /// Returns once the server accepts connections.
    pub fn start(setup: Setup) -> Self {
        Self::start_node(setup, None)
    }

    /// Starts another node in this one's cluster. It needs this node's port mapper, so end this node last.
    pub fn add_node(&self) -> Self {
        Self::start_node(Setup::default(), Some(self))
    }

    fn start_node(setup: Setup, first: Option<&Self>) -> Self {
        let (directory, ports) = (tempfile::tempdir().expect("create a temporary directory"), Ports::reserve());
        let seed = first.map_or(ports.first, Self::port);
        let server = Self { process: Mutex::new(None), directory, ports, seed, tls: setup.tls.is_some() };
        let mut config = format!("default_user = {USER}\ndefault_pass = {PASSWORD}\n{}\n", setup.settings);
        if let Some(first) = first {
            const COOKIE: &str = ".erlang.cookie";
            fs::copy(first.directory().join(COOKIE), server.directory().join(COOKIE)).expect("copy the cookie");
            config += &format!(
                "cluster_formation.peer_discovery_backend = classic_config\n\
                 cluster_formation.classic_config.nodes.1 = sprag@localhost\n\
                 cluster_formation.classic_config.nodes.2 = sprag{}@localhost\n",
                server.port()
            );
        }
        if let Some((certificate, key)) = setup.tls {
            config += &format!(
                "listeners.ssl.1 = 127.0.0.1:{}\nssl_options.certfile = {}\nssl_options.keyfile = {}\n\
                 ssl_options.verify = verify_none\n",
                server.tls_port(),
                certificate.display(),
                key.display()
            );
        }
        fs::write(server.directory().join("rabbitmq.conf"), config).expect("write rabbitmq.conf");
        server.start_again();
        server
    }

    pub fn port(&self) -> u16 {
        self.ports.first
    }

    pub fn tls_port(&self) -> u16 {
        assert!(self.tls, "the server has no TLS listener");
        self.port() + TLS_PORT_OFFSET
    }

    pub fn url(&self) -> String {
        format!("amqp://{USER}:{PASSWORD}@127.0.0.1:{}/%2F", self.port())
    }

    pub fn tls_url(&self) -> String {
        format!("amqps://{USER}:{PASSWORD}@localhost:{}/%2F", self.tls_port())
    }

    /// An orderly shutdown, which notifies clients.
    pub fn stop(&self) {
        self.end(Signal::TERM);
    }

    pub fn kill(&self) {
        self.end(Signal::KILL);
    }

    /// Starts the server after `stop` or `kill`, with the same ports and data.
    pub fn start_again(&self) {
        let mut process = self.process.lock();
        assert!(process.is_none(), "RabbitMQ is already running");
        let path = self.directory().join("log");
        let log = || fs::File::options().create(true).append(true).open(&path).expect("open the log");
        let child = process.insert(self.launcher().stdout(log()).stderr(log()).spawn().expect("run the launcher"));
        let accepts = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_ok();
        let mut progress = Progress::of(child);
        while !(accepts(self.port()) && (!self.tls || accepts(self.tls_port()))) {
            assert!(is_running(child) && !progress.is_hung(), "RabbitMQ did not start:\n{}", self.log());
            pause();
        }
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory().join("log")).expect("read the log")
    }

    /// Runs `rabbitmqctl` and returns its output. Each call starts an Erlang VM.
    #[track_caller]
    pub fn ctl(&self, arguments: &[&str]) -> String {
        run(self.launcher().arg("--silent").args(arguments))
    }

    /// The system's Python, which has `pika`, with this server's URL in `RABBITMQ_URL`.
    pub fn python(&self) -> Command {
        let mut command = Command::new("/usr/bin/python3");
        command.arg("-B").env("RABBITMQ_URL", self.url());
        command
    }

    /// Runs Python code and returns its output. `json`, `pika`, `connection` and a `channel` with publisher confirms
    /// are in scope. The code may be indented.
    #[track_caller]
    pub fn pika(&self, code: &str) -> String {
        const WRAPPER: &str = "import json, os, pika, sys, textwrap\n\
            connection = pika.BlockingConnection(pika.URLParameters(os.environ['RABBITMQ_URL']))\n\
            channel = connection.channel()\n\
            channel.confirm_delivery()\n\
            exec(textwrap.dedent(sys.argv[1]))\n\
            if connection.is_open: connection.close()";
        run(self.python().args(["-c", WRAPPER, code]))
    }

    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn launcher(&self) -> Command {
        let mut command = Command::new(LAUNCHER);
        command.arg(self.directory()).arg(self.port().to_string()).stdin(Stdio::null());
        command.env("SEED_PORT", self.seed.to_string());
        command
    }

    fn end(&self, signal: Signal) {
        let mut process = self.process.lock();
        if let Some(child) = process.as_mut()
            && is_running(child)
        {
            kill_process(Pid::from_child(child), signal).expect("signal RabbitMQ");
            let mut progress = Progress::of(child);
            // The port mapper ends shortly after the server.
            while is_running(child) || !self.ports.are_free() {
                assert!(!progress.is_hung(), "RabbitMQ did not stop:\n{}", self.log());
                pause();
            }
        }
        *process = None;
    }
}

impl Drop for RabbitMq {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Tells a slow server from a hung one. Even without data, a start needs several seconds of CPU time, which a busy
/// machine can spread over minutes.
struct Progress {
    process: u32,
    first_cpu_time: Duration,
    /// When the server last completed a second of CPU time, and its total at that moment.
    since: Instant,
    cpu_time: Duration,
}

impl Progress {
    fn of(child: &Child) -> Self {
        let cpu_time = cpu_time(child.id()).unwrap_or_default();
        Self { process: child.id(), first_cpu_time: cpu_time, since: Instant::now(), cpu_time }
    }

    /// Whether the server has been idle for the length of the hang guard, or has computed for that long.
    fn is_hung(&mut self) -> bool {
        if let Some(now) = cpu_time(self.process).filter(|now| *now >= self.cpu_time + Duration::from_secs(1)) {
            self.since = Instant::now();
            self.cpu_time = now;
        }
        self.since.elapsed() > HANG_GUARD || self.cpu_time > self.first_cpu_time + HANG_GUARD
    }
}

/// `None` once the process has ended.
fn cpu_time(process: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // After the name, the 12th and 13th fields are the user and system time in hundredths of a second.
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks: u64 = fields.map(|field| field.parse::<u64>().expect("a number of ticks")).sum();
    Some(Duration::from_millis(10 * ticks))
}

fn is_running(child: &mut Child) -> bool {
    child.try_wait().expect("poll the process").is_none()
}

#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().expect("start the command");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?} failed:\n{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}
