//! A PostgreSQL server in a folder of its own.

use std::{
    fs::{self, File, TryLockError},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    os::unix::{
        fs::{DirBuilderExt as _, chown},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio_postgres::{Client, NoTls};

use super::{PASSWORD, USER, folder, ports::Ports, programs};
use crate::wait::HANG_GUARD;

/// How long the shared folder outlives its last use.
const IDLE_SECONDS: u32 = 20;
/// The SCRAM verifier of [`PASSWORD`] with one iteration. The usual 4,096 dominate the CPU time of unoptimised tests.
const VERIFIER: &str = "SCRAM-SHA-256$1:c3ByYWctdGVzdC1zYWx0IQ==$\
    lb/NJMhYwaqFaUmh0hwXiIMLUIe844TrVAoRIRG5wCM=:S5FvSKVl92hwiJ30gdX+dl2GXQEPBeHASYcU+IBqngY=";

/// What a server of a test's own is started with.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    /// Settings as in `postgresql.conf`.
    pub settings: Vec<(String, String)>,
    /// Of the server's process.
    pub environment: Vec<(String, String)>,
    /// Files for the data folder (name, text), readable by the server only: a certificate and its key.
    pub files: Vec<(String, String)>,
}

/// A server of a test's own. It is gone when this is dropped.
pub struct Server {
    folder: PathBuf,
    port: u16,
    setup: Setup,
    _ports: Ports,
    _use: folder::Use,
}

impl Server {
    pub fn start(setup: Setup) -> Self {
        Self::start_with(setup, |folder, setup| {
            let shared = folder::named("");
            let shared_guard = folder::lock(&shared);
            let _shared_use = folder::enter(&shared, &shared_guard, IDLE_SECONDS);
            let initial = initial_data(&shared, &shared_guard);
            drop(shared_guard);
            initialize(folder, &initial, setup);
        })
    }

    /// Starts a streaming standby of this server, with the same settings.
    pub fn start_standby(&self) -> Self {
        Self::start_with(self.setup.clone(), |folder, _| {
            let data = folder.join("data");
            fs::DirBuilder::new().mode(0o700).create(&data).expect("create the data directory");
            if let Some(owner) = programs::owner() {
                chown(&data, Some(owner.uid), Some(owner.gid)).expect("change the data directory's owner");
            }
            let mut backup = programs::command("pg_basebackup", folder);
            backup.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest", "-D"]).arg(data);
            let output = backup.args(["-d", &self.url("postgres")]).output().expect("run pg_basebackup");
            assert!(output.status.success(), "{output:?}");
        })
    }

    /// Makes this standby a primary, and returns when it accepts writes.
    pub async fn promote(&self) {
        let promoted = self.client("postgres").await.execute("SELECT WHERE pg_promote()", &[]).await;
        assert_eq!(promoted.expect("the server is a standby"), 1, "the promotion timed out");
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// Runs `psql` with this connection string, ignoring the user's own files, and returns whether it connects.
    pub fn psql_connects(url: &str, environment: &[(&str, &Path)]) -> bool {
        let mut psql = Command::new(programs::folder().join("psql"));
        psql.env_clear().env("HOME", "/nonexistent").envs(environment.iter().copied());
        psql.args(["-Xwc", "SELECT", url]).output().expect("run psql").status.success()
    }

    fn start_with(setup: Setup, create_data: impl FnOnce(&Path, &Setup)) -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let folder = folder::named(&format!("-{}-{number}", std::process::id()));
        let guard = folder::lock(&folder);
        let in_use = folder::enter(&folder, &guard, 0);
        create_data(&folder, &setup);
        let ports = Ports::reserve();
        let port = run(&folder, &setup, Some(ports.first));
        Self { folder, port, setup, _ports: ports, _use: in_use }
    }

    /// The URL of a database on it; `postgres` is always there.
    pub fn url(&self, database: &str) -> String {
        url(self.port, database)
    }

    /// Ends it as a crash would: connections break, and it recovers when it is started.
    pub fn stop(&self) {
        stop(&self.folder, Signal::QUIT);
    }

    /// Ends it as an operator does: it tells those who are connected (57P01) and writes everything down.
    pub fn stop_in_order(&self) {
        stop(&self.folder, Signal::INT);
    }

    /// Kills every process of it at once (`SIGKILL`), as the machine's end does: nobody is told, and it recovers when it is started.
    pub fn kill(&self) {
        self.signal_all(Signal::KILL);
        stop(&self.folder, Signal::KILL);
    }

    /// Stops every process of it where it is (`SIGSTOP`): connections stay, new ones are taken by the kernel, and nothing answers.
    pub fn freeze(&self) {
        self.signal_all(Signal::STOP);
    }

    /// Lets them go on, with whatever was asked of them meanwhile.
    pub fn thaw(&self) {
        self.signal_all(Signal::CONT);
    }

    /// A plain connection to a database on it, without TLS.
    pub async fn client(&self, database: &str) -> Client {
        connect(&self.url(database)).await
    }

    /// Starts it again on the same port.
    pub fn start_again(&self) {
        run(&self.folder, &self.setup, Some(self.port));
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).expect("it has a log")
    }

    /// What its processes have used of the processors so far; those that have ended are not in it.
    pub fn processor_time(&self) -> Duration {
        let first = postmaster(&self.folder).expect("it runs").pid;
        let of = |process: Pid| on_processor(&format!("/proc/{}", process.as_raw_nonzero()));
        children(first).into_iter().chain(std::iter::once(first)).map(of).sum()
    }

    fn signal_all(&self, signal: Signal) {
        let first = postmaster(&self.folder).expect("it runs").pid;
        // Stopped, it starts no others meanwhile. One of them that has just ended has nothing to be told.
        let _ = kill_process(first, Signal::STOP);
        for process in children(first).into_iter().chain(std::iter::once(first)) {
            let _ = kill_process(process, signal);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _guard = folder::lock(&self.folder);
        if postmaster(&self.folder).is_some() {
            // A frozen one would not end.
            self.thaw();
        }
        stop(&self.folder, Signal::QUIT);
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            // The watcher tries again.
            eprintln!("{}: {error}", self.folder.display());
        }
    }
}

/// A reservation of one database on the server that all tests share.
pub(super) struct Shared {
    pub(super) port: u16,
    _reservation: Reservation,
    _use: folder::Use,
}

/// A locked file named after a database. A file that nobody has locked marks a database that can be dropped.
pub(super) struct Reservation {
    pub(super) database: String,
    path: PathBuf,
    _lock: File,
}

impl Reservation {
    fn take(directory: &Path, database: String) -> Option<Self> {
        let path = directory.join(&database);
        let file = folder::open(&path).expect("the folder can be written");
        match file.try_lock() {
            Ok(()) => Some(Self { database, path, _lock: file }),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Error(error)) => panic!("cannot lock {}: {error}", path.display()),
        }
    }

    pub(super) fn delete(self) {
        // The previous holder may have deleted the file after this one had opened it.
        if let Err(error) = fs::remove_file(&self.path) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{}", self.path.display());
        }
    }
}

impl Shared {
    /// Also takes over the reservations that have ended.
    pub(super) fn join(database: String) -> (Self, Vec<Reservation>) {
        let folder = folder::named("");
        let guard = folder::lock(&folder);
        let in_use = folder::enter(&folder, &guard, IDLE_SECONDS);
        let running = postmaster(&folder).filter(|found| found.ready).map(|found| found.port);
        let port = running.unwrap_or_else(|| {
            let _ = fs::remove_dir_all(folder.join("data"));
            // Nothing of it must survive the machine. Autovacuum would change query plans at random moments.
            let settings =
                [("fsync", "off"), ("full_page_writes", "off"), ("autovacuum", "off"), ("max_connections", "300")];
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let setup = Setup { settings, ..Setup::default() };
            initialize(&folder, &initial_data(&folder, &guard), &setup);
            run(&folder, &setup, None)
        });
        let directory = folder.join("reservations");
        fs::create_dir_all(&directory).expect("the folder can be written");
        let files: Vec<_> = fs::read_dir(&directory).expect("the folder can be read").collect();
        let names = files.into_iter().map(|file| file.expect("the folder can be read").file_name());
        let ended = names.filter_map(|name| Reservation::take(&directory, name.into_string().ok()?)).collect();
        let reservation = Reservation::take(&directory, database).expect("the name is new");
        (Self { port, _reservation: reservation, _use: in_use }, ended)
    }
}

pub(super) fn url(port: u16, database: &str) -> String {
    format!("postgres://{USER}:{PASSWORD}@127.0.0.1:{port}/{database}?sslmode=prefer")
}

/// The output of `initdb`, kept in the shared folder. Copying it takes a tenth of the CPU time of running `initdb`.
fn initial_data(folder: &Path, _: &folder::Guard) -> PathBuf {
    let (initial, data) = (folder.join("initial"), folder.join("incomplete"));
    if initial.exists() {
        return initial;
    }
    if data.exists() {
        fs::remove_dir_all(&data).expect("the folder can be written");
    }
    fs::create_dir_all(&data).expect("the folder can be written");
    let password = folder.join("password");
    fs::write(&password, VERIFIER).expect("the folder can be written");
    if let Some(owner) = programs::owner() {
        chown(&data, Some(owner.uid), Some(owner.gid)).expect("root may give it away");
    }
    let common = ["--no-sync", "-E", "UTF8", "-A", "scram-sha-256", "-U", USER, "--locale=C.UTF-8"];
    let initialize = |more: &[&str]| {
        let output = programs::command("initdb", folder)
            .args(common)
            .args(more)
            .arg("-D")
            .arg(&data)
            .arg("--pwfile")
            .arg(&password)
            .env("LC_ALL", "C.UTF-8")
            .env("TZ", "UTC")
            .output()
            .expect("initdb can be started");
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    };
    // A collation of a language, where there is one: what must compare by bytes has to say so.
    if initialize(&["--locale-provider=icu", "--icu-locale=en-US"]).is_err() {
        initialize(&[]).unwrap_or_else(|problem| panic!("initdb failed: {problem}"));
    }
    fs::rename(&data, &initial).expect("the folder can be written");
    initial
}

fn initialize(folder: &Path, initial: &Path, setup: &Setup) {
    let (data, owner) = (folder.join("data"), programs::owner());
    let copied = Command::new("cp").arg("-a").arg(initial).arg(&data).status().expect("cp can be started");
    assert!(copied.success(), "cannot copy {}", initial.display());
    for (name, text) in &setup.files {
        use std::os::unix::fs::PermissionsExt as _;
        let file = data.join(name);
        fs::write(&file, text).expect("the folder can be written");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("it is ours");
        if let Some(owner) = owner {
            chown(&file, Some(owner.uid), Some(owner.gid)).expect("root may give it away");
        }
    }
}

/// Starts the server and waits until it answers. Without a port it gets a free one.
fn run(folder: &Path, setup: &Setup, port: Option<u16>) -> u16 {
    let log = folder.join("log");
    let first = Instant::now();
    // A given port is the one that it had, and the processes of the one before may need a moment to end.
    for tried in 0.. {
        if tried >= 5 && (port.is_none() || first.elapsed() > HANG_GUARD) {
            break;
        }
        let chosen = port.unwrap_or_else(|| {
            let free = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
            free.local_addr().expect("it is bound").port()
        });
        let output = fs::File::options().create(true).append(true).open(&log).expect("the folder can be written");
        let mut command = programs::command("postgres", folder);
        command.arg("-D").arg(folder.join("data")).arg("-p").arg(chosen.to_string());
        let settings = [("listen_addresses", "127.0.0.1"), ("unix_socket_directories", "")];
        let own = setup.settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in settings.into_iter().chain(own) {
            command.arg("-c").arg(format!("{name}={value}"));
        }
        command.envs(setup.environment.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        command.stdout(output.try_clone().expect("a file can be opened twice")).stderr(output).process_group(0);
        let ended = programs::wait_aside(command.spawn().expect("postgres can be started"));
        let begun = Instant::now();
        while begun.elapsed() < HANG_GUARD && !ended.load(Ordering::Relaxed) {
            if postmaster(folder).is_some_and(|found| found.ready && found.port == chosen) {
                return chosen;
            }
            pause();
        }
    }
    panic!("postgres did not start: {}", fs::read_to_string(&log).unwrap_or_default());
}

fn stop(folder: &Path, signal: Signal) {
    let Some(found) = postmaster(folder) else { return };
    // Gone already is as good.
    let _ = kill_process(found.pid, signal);
    let begun = Instant::now();
    while test_kill_process(found.pid).is_ok() {
        assert!(begun.elapsed() < HANG_GUARD, "postgres did not stop");
        pause();
        // A connection that arrives during the shutdown gets a process that waits a minute for its startup packet.
        // If its client is a task of this thread, that packet never comes.
        if signal == Signal::QUIT {
            for child in children(found.pid) {
                let _ = kill_process(child, signal);
            }
        }
    }
    let _ = fs::remove_file(folder.join("data/postmaster.pid"));
}

/// What a process has used of the processors so far, those of its threads that have ended too.
pub fn processor_time(process: u32) -> Duration {
    /// The kernel tells it in hundredths of a second (`USER_HZ`).
    const TICK: Duration = Duration::from_millis(10);
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).expect("the process is there");
    // After the name, which is in brackets and can hold anything, the 12th and the 13th: in the program, and in the kernel for it.
    let (_, rest) = stat.rsplit_once(')').expect("the name has an end");
    let ticks: u32 = rest.split_whitespace().skip(11).take(2).map(|it| it.parse::<u32>().expect("a number")).sum();
    TICK * ticks
}

/// The first number of `schedstat`, in nanoseconds. One that has just ended has none.
fn on_processor(task: &str) -> Duration {
    let stat = fs::read_to_string(format!("{task}/schedstat")).unwrap_or_default();
    Duration::from_nanos(stat.split(' ').next().and_then(|time| time.parse().ok()).unwrap_or(0))
}

/// The processes that this one has started, as the kernel lists them.
fn children(parent: Pid) -> Vec<Pid> {
    let of_parent = |folder: &Path| {
        let stat = fs::read_to_string(folder.join("stat")).ok()?;
        // After the name, which is in brackets and can hold anything: state, parent.
        let (_, rest) = stat.rsplit_once(')')?;
        let found: i32 = rest.split_whitespace().nth(1)?.parse().ok()?;
        (found == parent.as_raw_nonzero().get()).then_some(())?;
        Pid::from_raw(folder.file_name()?.to_str()?.parse().ok()?)
    };
    let all = fs::read_dir("/proc").expect("the kernel lists its processes");
    all.filter_map(|entry| of_parent(&entry.ok()?.path())).collect()
}

struct Postmaster {
    pid: Pid,
    port: u16,
    ready: bool,
}

/// What the server's own file says of it; none when it does not run.
fn postmaster(folder: &Path) -> Option<Postmaster> {
    let text = fs::read_to_string(folder.join("data/postmaster.pid")).ok()?;
    let mut lines = text.lines();
    let pid = Pid::from_raw(lines.next()?.trim().parse().ok()?)?;
    test_kill_process(pid).ok()?;
    let port = lines.nth(2).and_then(|line| line.trim().parse().ok()).unwrap_or(0);
    let ready = lines.nth(3).is_some_and(|line| line.trim() == "ready");
    Some(Postmaster { pid, port, ready })
}

#[expect(clippy::disallowed_methods, reason = "another program's file is looked at again and again, within a bound")]
pub(super) fn pause() {
    std::thread::sleep(Duration::from_millis(5));
}

/// Connects without TLS; the task of the connection ends with the client.
pub async fn connect(url: &str) -> Client {
    let plain = url.replace("sslmode=prefer", "sslmode=disable");
    let (client, connection) = tokio_postgres::connect(&plain, NoTls).await.expect("the test server lets us in");
    tokio::spawn(async move {
        // Its error is the client's next one too.
        let _ = connection.await;
    });
    client
}
