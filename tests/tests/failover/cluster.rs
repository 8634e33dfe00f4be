//! The servers and hosts, and the faults that they suffer.

use std::{fs, net::TcpListener};

use sprag_testkit::databases::{
    Client,
    rabbitmq::{self, RabbitMq},
};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until, until_none_is_left_expiring},
    random::is_soak,
};
use tokio::runtime::{Builder, Runtime};

use super::{HostFault, database::Database};

pub(super) const HOSTS: usize = 3;

pub(super) struct Cluster {
    /// `None` while killed.
    hosts: [Option<Host>; HOSTS],
    directories: [Place; HOSTS],
    client: Client,
    runtime: Runtime,
    pub(super) database: Database,
    pub(super) rabbitmq: RabbitMq,
    /// The HTTP server that the probe handler may call.
    pub(super) probe_listener: TcpListener,
}

impl Cluster {
    pub(super) fn start() -> Self {
        let database = Database::start();
        let rabbitmq = RabbitMq::start(rabbitmq::Setup::default());
        let probe_listener = TcpListener::bind("127.0.0.1:0").expect("bind a port");
        probe_listener.set_nonblocking(true).expect("configure the listener");
        let config = include_str!("sprag.toml")
            .replace("LEASE", if is_soak() { "1s" } else { "5m" })
            .replace("PROBE", &probe_listener.local_addr().expect("the listener is bound").to_string());
        let directories: [Place; HOSTS] = std::array::from_fn(|host| {
            let directory = Place::new(&config, &[("test-counter", "counter"), ("conformance-rust", "probe")]);
            for (name, url) in [("database.txt", database.url(host)), ("rabbitmq.txt", rabbitmq.url())] {
                fs::write(directory.path().join(name), url).expect("write the URL");
            }
            directory
        });
        directories[0].sprag(&["topology", "apply"]).done();
        rabbitmq.pika("channel.queue_declare('out', durable=True); channel.queue_bind('out', 'out')");
        let hosts = directories.each_ref().map(|directory| Some(directory.run()));
        let runtime = Builder::new_current_thread().enable_all().build().expect("create a runtime");
        let client = runtime.block_on(database.client());
        Self { hosts, directories, client, runtime, database, rabbitmq, probe_listener }
    }

    pub(super) fn host(&self, index: usize) -> &Host {
        self.hosts[index].as_ref().expect("the host is running")
    }

    /// Runs a query that returns one text column.
    pub(super) fn query(&self, sql: &str) -> Vec<String> {
        let rows = self.runtime.block_on(self.client.query(sql, &[])).expect(sql);
        rows.iter().map(|row| row.get(0)).collect()
    }

    pub(super) fn count(&self, from: &str) -> usize {
        self.query(&format!("SELECT count(*)::text FROM {from}"))[0].parse().expect("a count")
    }

    /// Waits until `left` is zero, and expires the long leases that hold up the work.
    #[track_caller]
    pub(super) fn wait(&self, what: &str, left: impl FnMut() -> usize) {
        let expire = || {
            if !is_soak() {
                flow::execute(&self.runtime, &self.client, flow::EXPIRE_LEASES);
                flow::execute(&self.runtime, &self.client, flow::EXPIRE_CLAIMS);
            }
        };
        until_none_is_left_expiring(what, left, expire, || self.describe());
    }

    pub(super) fn fail(&mut self, victim: usize, fault: HostFault) {
        match fault {
            HostFault::Freeze => self.host(victim).signal(libc::SIGSTOP).expect("freeze the host"),
            HostFault::Partition => self.database.partition(victim),
            HostFault::Kill | HostFault::Wipe => self.hosts[victim].take().expect("the host is running").kill(),
        }
        if matches!(fault, HostFault::Wipe) {
            fs::remove_dir_all(self.directories[victim].path().join(".sprag")).expect("delete the data directory");
        }
    }

    pub(super) fn recover(&mut self, victim: usize) {
        self.database.end_silence();
        match &self.hosts[victim] {
            Some(running) => running.signal(libc::SIGCONT).expect("resume the host"),
            None => self.hosts[victim] = Some(self.directories[victim].run()),
        }
    }

    pub(super) fn restart_postgres(&mut self, crash: bool) {
        self.database.restart_primary(crash);
        self.client = self.runtime.block_on(self.database.client());
    }

    pub(super) fn promote_standby(&mut self) {
        self.database.promote_standby();
        self.client = self.runtime.block_on(self.database.client());
    }

    pub(super) fn wait_for_log(&self, text: &str) {
        until(text, PATIENCE, || self.hosts.iter().flatten().find(|host| host.log().contains(text)).map(drop));
    }

    pub(super) fn restart_rabbitmq(&self, crash: bool) {
        match crash {
            true => self.rabbitmq.kill(),
            false => self.rabbitmq.stop(),
        }
        self.rabbitmq.start_again();
    }

    /// The engine's unfinished work, for a failure message.
    fn describe(&self) -> String {
        let queries = [
            "entity, token, ready_at - extract(epoch FROM now()) * 1000 AS ready_in, head, \
             encode(state, 'escape') AS state FROM sprag_lane",
            "entity, part, session, reason, min(seq), count(*) FROM sprag_message GROUP BY 1, 2, 3, 4",
            "session, error, count(*) FROM sprag_outbox GROUP BY 1, 2",
            "state, wait_event, left(query, 200) FROM pg_stat_activity WHERE state <> 'idle'",
        ];
        queries.map(|query| self.query(&format!("SELECT to_json(r)::text FROM (SELECT {query}) r"))).concat().join("\n")
    }

    pub(super) fn stop(mut self) {
        for host in self.hosts.iter_mut().filter_map(Option::take) {
            assert_eq!(host.log().lines().find(|line| line.contains("panicked")), None);
            assert_eq!(host.stop(), Some(0));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (index, directory) in self.directories.iter().enumerate() {
                let log = fs::read_to_string(directory.path().join("host.log"));
                print_tail(&format!("host {index}"), &log.unwrap_or_else(|error| error.to_string()));
            }
            print_tail("PostgreSQL", &self.database.primary().log());
            print_tail("RabbitMQ", &self.rabbitmq.log());
        }
    }
}

fn print_tail(name: &str, log: &str) {
    let lines: Vec<&str> = log.lines().collect();
    eprintln!("--- {name} ---\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
}
